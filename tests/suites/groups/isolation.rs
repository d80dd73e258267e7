//! A coordinator that its members reach, but its followers do not. Runs in simulated time.

use std::time::Duration;

use duramen_client::{GroupEvent, GroupOptions, GroupSubscription, NewTopic};
use tokio::time::timeout;

use crate::tier::harness::{Scene, play_with};

const SESSION: Duration = Duration::from_secs(10);

/// Cuts the coordinator from two of the other four nodes, so that it still reaches a majority of them.
async fn cut_coordinator(scene: &Scene, distances: [u64; 2]) {
    let client = &scene.client;
    client.admin().create_topic(NewTopic::new("t").replication_factor(3)).await.unwrap();
    let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
    let topics = GroupSubscription::topics(["t"]);
    let mut member = client.group_consumer("g", topics, options).await.unwrap();
    assert!(timeout(SESSION, member.next()).await.is_err());
    let before = client.groups().describe("g").await.unwrap();
    assert!(before.partitions[0].holder.is_some());

    let old = before.coordinator.unwrap().get();
    for other in distances.map(|it| (old - 1 + it) % 5 + 1) {
        turmoil::hold(format!("node{old}"), format!("node{other}"));
    }
    assert!(timeout(2 * SESSION, member.next()).await.is_err());
    let after = client.groups().describe("g").await.unwrap();
    assert_eq!(after.partitions[0].holder, before.partitions[0].holder);
    while let Some(event) = member.events().try_next() {
        assert!(!matches!(event, GroupEvent::Lost(_)), "{event:?}");
    }
}

#[test]
fn member_leaves_an_isolated_coordinator_within_its_session() {
    // One of these pairs has the other replicas of the shard.
    for distances in [[1, 2], [1, 3], [1, 4], [2, 3], [2, 4], [3, 4]] {
        play_with(5, |_| (), async move |scene: &Scene| cut_coordinator(scene, distances).await);
    }
}
