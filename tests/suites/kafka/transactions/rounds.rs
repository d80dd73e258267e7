//! How many commits a transaction takes, and what may happen between them.

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

use super::*;
use crate::cluster::dev::Dev;

/// What a produce request gets while the last transaction has not finished.
const TRY_AGAIN: i16 = 7;
const FENCED_INSTANCE_ID: i16 = 82;

async fn commits(node: &Node) -> f64 {
    node.metric("duramen_commit_seconds_count").await.unwrap().unwrap()
}

/// Sends the batch of a request to the first partitions.
fn spread(mut request: ProduceRequest, partitions: i32) -> ProduceRequest {
    let data = &mut request.topic_data[0].partition_data;
    *data = (0..partitions).map(|it| data[0].clone().with_index(it)).collect();
    request
}

/// The commits open the transaction, store its record, store the verdict, and store the marker. A fifth
/// follows only if the producer pauses, which a busy machine can cause in any single transaction.
#[tokio::test]
async fn transaction_waits_for_four_commits() {
    let (cluster, at) = start(1).await;
    let mut writer = Writer::new(&at, "one", true).await;
    let mut counts = Vec::new();
    for _ in 0..20 {
        let before = commits(&cluster.nodes[0]).await;
        for _ in 0..3 {
            writer.write("a").await;
            assert_eq!(writer.end(true).await, 0);
        }
        counts.push((commits(&cluster.nodes[0]).await - before) / 3.0);
    }
    assert!(counts.iter().any(|it| (4.0..4.5).contains(it)), "{counts:?}");
    cluster.passed();
}

#[tokio::test]
async fn partitions_of_a_request_do_not_each_send_the_last_verdict_again() {
    let (mut cluster, mut wire) = nodes(3).await;
    let at = addresses(&mut wire, 3).await;
    let topic = CreatableTopic::default().with_name(text(TOPIC));
    let topic = topic.with_num_partitions(60).with_replication_factor(1);
    call(&at, CreateTopicsRequest::default().with_topics(vec![topic]), 7).await;
    let mut writer = Writer::new(&at, "one", false).await;
    let topic = AddPartitionsToTxnTopic::default().with_name(text(TOPIC));
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(text(writer.name))
        .with_v3_and_below_producer_id(writer.id.into())
        .with_v3_and_below_producer_epoch(writer.epoch)
        .with_v3_and_below_topics(vec![topic.with_partitions((0..60).collect())]);
    call(&at, add, 3).await;
    let find = FindCoordinatorRequest::default().with_key(text(writer.name)).with_key_type(1);
    let found = call(&at, find, 3).await;
    let coordinator = u64::try_from(found.node_id.0).unwrap();
    cluster.node(coordinator % 3 + 1).kill().await.unwrap();
    assert_eq!(writer.end(true).await, 0);

    let mut wire = Wire::connect(&format!("{}:{}", found.host.as_str(), found.port)).await.unwrap();
    let before = commits(cluster.node(coordinator)).await;
    let answer = wire.call(spread(writer.request("a"), 60), 12).await.unwrap();
    let added = commits(cluster.node(coordinator)).await - before;
    let parts = &answer.responses[0].partition_responses;
    assert!(parts.iter().all(|it| it.error_code != 0), "{parts:?}");
    let refused = parts.iter().filter(|it| it.error_code == TRY_AGAIN).count();
    assert!(refused >= 15, "{parts:?}");
    // A verdict for each pair of the node's 20 partitions would be 400.
    assert!(added < 200.0, "{added} commits");
    cluster.passed();
}

/// Joins as the only member, in place of the last one with the same instance id. Returns its id and
/// generation.
async fn replace_member(at: &[String]) -> (StrBytes, i32) {
    let join = JoinGroupRequest::default()
        .with_group_id(text("readers"))
        .with_group_instance_id(Some(text("host")))
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("any"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]);
    let joined = call(at, join, 5).await;
    let assigned = SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
    let sync = SyncGroupRequest::default()
        .with_group_id(text("readers"))
        .with_group_instance_id(Some(text("host")))
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id)
        .with_assignments(vec![assigned]);
    assert_eq!(call(at, sync, 3).await.error_code, 0);
    (joined.member_id, joined.generation_id)
}

/// Keeps many entries in flight, and one in the shard of the group, in case a commit waits for them.
async fn keep_busy(at: &[String]) {
    let write = async || {
        loop {
            call(at, spread(produce(batch(1, None), -1), 48), 9).await;
        }
    };
    let command = async {
        loop {
            Writer::new(at, "readers", true).await;
        }
    };
    tokio::join!(write(), write(), write(), command);
}

#[tokio::test]
async fn commit_of_a_replaced_static_member_is_refused_or_seen_by_the_next_one() {
    let home = tempfile::tempdir().unwrap();
    let plan = home.path().join("plan.toml");
    std::fs::write(&plan, "[[fault]]\nkind = 'slow_fsync'\ndelay = '40ms'\n").unwrap();
    let arguments = ["--nodes", "1", "--faults", plan.to_str().unwrap()];
    let mut dev = Dev::start(home.path(), &arguments).unwrap();
    let at = [dev.event("node").await.unwrap()["kafka"].as_str().unwrap().to_owned()];
    dev.event("ready").await.unwrap();
    let mut wire = Wire::connect(&at[0]).await.unwrap();
    wire.create(TOPIC, 48).await;
    let mut writer = Writer::new(&at, "old", true).await;
    let mut member = replace_member(&at).await;
    let replacing = async {
        for offset in 1..=10 {
            let add = AddOffsetsToTxnRequest::default()
                .with_transactional_id(text(writer.name))
                .with_producer_id(writer.id.into())
                .with_producer_epoch(writer.epoch)
                .with_group_id(text("readers"));
            assert_eq!(call(&at, add, 3).await.error_code, 0);
            let stage = writer.stage_request(offset).with_group_instance_id(Some(text("host")));
            let stage = stage.with_member_id(member.0).with_generation_id_or_member_epoch(member.1);
            let sent = wire.link.send(&stage, 3).await.unwrap();
            member = replace_member(&at).await;
            let (seen, _) = stable_offset(&at).await;
            let answer = wire.link.receive::<TxnOffsetCommitRequest>(sent, 3).await.unwrap();
            let staged = answer.topics[0].partitions[0].error_code;
            let is_safe =
                staged == FENCED_INSTANCE_ID || (staged, seen) == (0, UNSTABLE_OFFSET_COMMIT);
            assert!(is_safe, "the old member got {staged}, and the new one {seen}");
            assert_eq!(writer.end(false).await, 0);
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(replacing) => {}
        () = Box::pin(keep_busy(&at)) => {}
    }
    dev.end().await.unwrap();
}
