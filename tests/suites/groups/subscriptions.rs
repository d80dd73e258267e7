//! Tests subscriptions whose topics change while a member runs.

use std::time::Duration;

use duramen_client::{GroupOptions, GroupSubscription, NewTopic, Start};
use duramen_tests::processes::Member;

use crate::{cluster_with, produce};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_created_after_the_subscription_is_read_from_its_start() {
    let (cluster, client) = cluster_with("orders-eu", 1).await.unwrap();
    produce(&cluster, "orders-eu", 0, 1).await.unwrap();
    // This member holds the new partition until it has a record.
    let mut holder = Member::join_for(&cluster, "g", ("m", 60_000), &["orders-us"]).await.unwrap();
    let pattern = GroupSubscription::pattern("orders-.*");
    let options = GroupOptions::default().start(Start::Last(0));
    let mut consumer = client.group_consumer("g", pattern, options).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders-us").partitions(1)).await.unwrap();
    holder.reads(1).await.unwrap();
    produce(&cluster, "orders-us", 0, 1).await.unwrap();
    holder.leave(false).await.unwrap();
    let next = tokio::time::timeout(Duration::from_secs(20), consumer.next()).await;
    let record = next.expect("the record must not be skipped").unwrap().unwrap();
    assert_eq!((&*record.topic, record.offset.get()), ("orders-us", 0));
    cluster.passed();
}
