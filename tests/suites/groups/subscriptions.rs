//! Tests subscriptions whose topics change during the life of a group.

use std::time::Duration;

use duramen_client::{GroupOptions, GroupSubscription, NewTopic, Start};
use duramen_proto::v1;
use duramen_proto::v1::member_request::Request;
use duramen_tests::processes::Member;

use super::{cluster_with, commit, produce};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_to_an_invalid_pattern_is_rejected() {
    let (cluster, _client) = cluster_with("orders", 1).await.unwrap();
    let mut member = Member::join(&cluster, "g", "m", &["orders"]).await.unwrap();
    member.reads(1).await.unwrap();
    let subscription = Some(v1::Subscription { topics: vec![], pattern: "orders-(".to_owned() });
    member.send(Request::Subscribe(v1::Subscribe { epoch: member.told.epoch, subscription }));
    let error = member.revoked().await.unwrap_err();
    assert!(error.to_string().contains("pattern"), "{error}");
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_created_while_the_group_is_down_is_read_from_its_start() {
    let (cluster, client) = cluster_with("orders-eu", 1).await.unwrap();
    produce(&cluster, "orders-eu", 0, 1).await.unwrap();
    // One group ends without offsets. The member of the other is removed after the creation.
    let member = Member::join_matching(&cluster, "left", "m", "orders-.*").await.unwrap();
    member.leave(false).await.unwrap();
    commit(&cluster, "crashed", "orders-eu", 1).await.unwrap();
    let _member =
        Member::join_for(&cluster, "crashed", ("m", 60_000), &["orders-eu"]).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders-us").partitions(1)).await.unwrap();
    produce(&cluster, "orders-us", 0, 1).await.unwrap();
    client.groups().remove_member("crashed", "m").await.unwrap();
    for (group, expected) in [("left", "orders-us\n"), ("crashed", "orders-us\n"), ("new", "")] {
        let line = format!(
            "consume --pattern orders-.* --group {group} --offset last --template {{topic}}"
        );
        let read = cluster.tool().succeed(&line.split(' ').collect::<Vec<_>>()).await.unwrap();
        assert_eq!(read.stdout, expected, "{group}");
    }
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_commit_of_another_member_does_not_hide_a_new_topic() {
    let (cluster, client) = cluster_with("orders-a", 1).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders-b").partitions(1)).await.unwrap();
    // Each group is named after the topic that it commits again.
    let old = ["orders-a", "orders-b"];
    for (group, topic) in old.iter().flat_map(|group| old.map(|topic| (group, topic))) {
        commit(&cluster, group, topic, 0).await.unwrap();
    }
    client.admin().create_topic(NewTopic::new("orders-new").partitions(1)).await.unwrap();
    produce(&cluster, "orders-new", 0, 1).await.unwrap();
    for group in old {
        produce(&cluster, group, 0, 1).await.unwrap();
        commit(&cluster, group, group, 1).await.unwrap();
        let line = format!(
            "consume --pattern orders-.* --group {group} --offset last --template {{topic}}"
        );
        let read = cluster.tool().succeed(&line.split(' ').collect::<Vec<_>>()).await.unwrap();
        assert!(read.stdout.contains("orders-new"), "{group}: {}", read.stdout);
    }
    cluster.passed();
}
