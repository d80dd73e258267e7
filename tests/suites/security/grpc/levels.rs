//! Calls that a cluster refuses below their feature level.

use duramen_types::FeatureLevel;

use super::*;

#[tokio::test]
async fn sessions_and_strict_leases_are_refused_below_feature_level_twelve() {
    let node = GrpcNode::on(Node::at_level(Mode::Enforce, FeatureLevel::ELEVEN).await).await;
    let accept = message!(AcceptSessionRequest: queue = "jobs", token = 1_u64);
    let mut results = vec![node.admin.call::<()>("Session/AcceptSession", accept).await];
    for setting in [("sessions", "on"), ("leases", "strict")] {
        results.push(node.admin.call("Queue/CreateQueue", new_queue("new", setting)).await);
        results.push(node.admin.call("Queue/AlterQueue", new_queue("jobs", setting)).await);
    }
    for result in results {
        let error = typed(&result.unwrap_err());
        assert!(error.message.contains("needs feature level 12"), "{error:?}");
    }
}

#[tokio::test]
async fn conditional_appends_transactions_and_steps_are_refused_below_feature_level_fourteen() {
    let node = GrpcNode::on(Node::at_level(Mode::Enforce, FeatureLevel::THIRTEEN).await).await;
    let init = message!(InitTransactionsRequest: transactional_id = "bank");
    let results = [
        node.admin.call::<()>("Log/Append", append(record(1))).await,
        node.admin.call("Transaction/InitTransactions", init).await,
        node.admin.call("Transaction/AddRecords", add_records(record(1))).await,
        node.admin.call("Queue/Receive", ReceiveRequest { with_state: true, ..receive() }).await,
    ];
    for result in results {
        let error = typed(&result.unwrap_err());
        assert!(error.message.contains("needs feature level 14"), "{error:?}");
    }
}
