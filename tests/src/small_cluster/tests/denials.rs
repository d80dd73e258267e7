//! A node says that a topic does not exist only while it follows a majority.

use super::*;

const MISSED: &str = "missed";

async fn describe_at(env: &Env, node: u64, topic: &str) -> tonic::Code {
    let mut admin = AdminServiceClient::new(Channel::new(env, &format!("{}:7650", name(node))));
    let request = v1::DescribeTopicRequest { name: topic.to_owned(), metadata_index: 0 };
    admin.describe_topic(request).await.map_or_else(|status| status.code(), |_| tonic::Code::Ok)
}

async fn scenario() -> Result<(), SimError> {
    let (env, _client) = Box::pin(set_up(1)).await?;
    assert_eq!(describe_at(&env, NODES, MISSED).await, tonic::Code::NotFound);
    for peer in 1..NODES {
        turmoil::partition(name(NODES), name(peer));
    }
    tokio::time::sleep(2 * duramen_broker::limits::DENIAL_AGE_MAX).await;
    let mut admin = AdminServiceClient::new(Channel::new(&env, &format!("{}:7650", name(1))));
    let request = v1::CreateTopicRequest {
        name: MISSED.to_owned(),
        partitions: 1,
        replication_factor: 3,
        ..Default::default()
    };
    admin.create_topic(request).await?;
    assert_eq!(describe_at(&env, NODES, MISSED).await, tonic::Code::Unavailable);
    assert_eq!(describe_at(&env, NODES, TOPIC).await, tonic::Code::Ok);
    assert_eq!(describe_at(&env, 1, "never").await, tonic::Code::NotFound);

    for peer in 1..NODES {
        turmoil::repair(name(NODES), name(peer));
    }
    while describe_at(&env, NODES, "never").await != tonic::Code::NotFound {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(describe_at(&env, NODES, MISSED).await, tonic::Code::Ok);
    Ok(())
}

#[test]
fn node_that_is_cut_off_denies_no_topic_before_or_after_an_upgrade_is_finalized() {
    for level in [FeatureLevel::THIRTEEN, FeatureLevel::NEWEST] {
        let (mut sim, machines) = build(1, Duration::from_millis(1), Duration::from_secs(60), 0);
        for machine in machines.values() {
            machine.level.set(level);
        }
        sim.client("client", scenario());
        sim.run().unwrap();
    }
}
