//! Tests admin calls against a fake cluster.

use std::time::Duration;

use super::*;
use crate::fake::{Fake, Fault};
use crate::{Client, ClientOptions, ClusterId, ErrorKind};

#[tokio::test]
async fn topics_can_be_created_changed_listed_and_deleted() {
    let fake = Fake::start(3).await;
    let admin = fake.client().await.admin();
    let created = admin.create_topic(NewTopic::new("b").partitions(4)).await.unwrap();
    assert_eq!((created.partitions.len(), created.id), (4, TopicId::from_bytes([1; 16])));
    admin.create_topic(NewTopic::new("a")).await.unwrap();
    let names = |topics: Vec<TopicDescription>| {
        topics.into_iter().map(|topic| topic.name).collect::<Vec<_>>()
    };
    assert_eq!(names(admin.list_topics().await.unwrap()), ["a", "b"]);
    let set = BTreeMap::from([("retention.ms".to_owned(), "5".to_owned())]);
    let altered = admin.alter_topic("a", set, vec![]).await.unwrap();
    assert_eq!(
        (altered.config[0].name.as_str(), altered.config[0].explicit),
        ("retention.ms", true)
    );
    let altered = admin.alter_topic("a", BTreeMap::new(), vec!["retention.ms".into()]).await;
    assert!(altered.unwrap().config.is_empty());
    admin.delete_topic("b").await.unwrap();
    assert_eq!(names(admin.list_topics().await.unwrap()), ["a"]);
    let error = admin.delete_topic("b").await.unwrap_err();
    assert!(matches!(error, ClientError::UnknownTopic { .. }), "{error:?}");
    let error = admin.create_topic(NewTopic::new("a")).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::TopicExists));
}

#[tokio::test]
async fn retry_succeeds_after_a_lost_response() {
    let fake = Fake::start(2).await;
    let admin = fake.client().await.admin();
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    let topic = admin.create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    assert_eq!(topic.partitions.len(), 2);
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    admin.delete_topic("t").await.unwrap();
    assert!(fake.lock().topics.is_empty());
    // A topic with the same name but a different number of partitions is not considered the created
    // one.
    fake.lock().create("t", 3);
    let faults = [Fault::Refuse(ErrorCode::UnknownOutcome), Fault::None];
    fake.lock().admin_faults.extend(faults);
    let error = admin.create_topic(NewTopic::new("t").partitions(2)).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::TopicExists));
}

#[tokio::test(start_paused = true)]
async fn move_without_a_response_is_checked_before_an_error_is_returned() {
    let fake = Fake::in_memory(2, 1).await;
    let options = ClientOptions { request_timeout: Duration::from_millis(200), ..fake.options() };
    let admin = Client::with_env(fake.env.clone(), options).await.unwrap().admin();
    let (from, to) = (NodeId::new(1), NodeId::new(7));
    let replica = ReplicaMove { topic: "t".into(), partition: PartitionId::ZERO, from, to };
    let busy = || std::iter::repeat_n(Fault::Refuse(ErrorCode::Unavailable), 100);

    // The second attempt is rejected because of the first one, or no attempt gets a response in
    // time.
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    assert!(replica.is_begun(&admin.move_replica(&replica).await.unwrap()));
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    assert!(!replica.is_begun(&admin.cancel_move(&replica).await.unwrap()));
    fake.lock().admin_faults.push_back(Fault::StoreAndDrop);
    fake.lock().admin_faults.extend(busy());
    assert!(replica.is_begun(&admin.move_replica(&replica).await.unwrap()));

    // Another move is in progress, so the lost attempt did not start this one.
    fake.lock().admin_faults.clear();
    fake.lock().moving = Some((2, 7));
    fake.lock().admin_faults.push_back(Fault::Refuse(ErrorCode::UnknownOutcome));
    let error = admin.move_replica(&replica).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::InvalidRequest));
}

#[tokio::test(start_paused = true)]
async fn calls_are_retried_while_the_cluster_is_busy_and_end_with_a_typed_error() {
    let fake = Fake::in_memory(2, 1).await;
    let options = ClientOptions { request_timeout: Duration::from_millis(200), ..fake.options() };
    let client = Client::with_env(fake.env.clone(), options).await.unwrap();
    fake.lock()
        .admin_faults
        .extend([Fault::Refuse(ErrorCode::Unavailable), Fault::Refuse(ErrorCode::ShuttingDown)]);
    assert_eq!(client.admin().list_topics().await.unwrap().len(), 1);
    let busy = std::iter::repeat_n(Fault::Refuse(ErrorCode::Overloaded), 100);
    fake.lock().admin_faults.extend(busy);
    let error = client.admin().list_topics().await.unwrap_err();
    assert!(matches!(error, ClientError::Timeout { maybe_done: false, .. }), "{error:?}");
    assert_eq!(error.kind(), ErrorKind::Retry);
}

#[tokio::test(start_paused = true)]
async fn unreachable_seeds_are_skipped_and_cause_a_timeout_if_there_are_no_others() {
    let fake = Fake::in_memory(1, 1).await;
    let alive = fake.options().seeds[0].clone();
    let closed = {
        let listener = fake.env.net.listen("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap().to_string()
    };
    let options = |seeds: &[&String]| ClientOptions {
        request_timeout: Duration::from_millis(300),
        ..ClientOptions::new(seeds.iter().map(|seed| seed.as_str()))
    };
    let client = Client::with_env(fake.env.clone(), options(&[&closed, &alive])).await.unwrap();
    assert_eq!(client.cluster_id(), ClusterId::from_bytes([9; 16]));
    let error = Client::with_env(fake.env.clone(), options(&[&closed])).await.unwrap_err();
    let ClientError::Timeout { last: Some(last), .. } = &error else { panic!("{error:?}") };
    assert!(matches!(**last, ClientError::Connection { .. }), "{last:?}");
    let error = Client::connect(ClientOptions::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::InvalidOption { option: "seeds", .. }), "{error:?}");
}

#[tokio::test]
async fn offsets_are_requested_from_all_leaders() {
    let fake = Fake::with_topic(3, 5).await;
    for partition in 0..5 {
        for _ in 0..=partition {
            fake.store(partition, &["a", "b"], duramen_record::Compression::None);
        }
    }
    let client = fake.client().await;
    fake.move_leader(4, 1);
    let ends = client.admin().list_offsets("t", &BTreeMap::new()).await.unwrap();
    let ends: Vec<u64> = ends.values().map(|found| found.offset.get()).collect();
    assert_eq!(ends, [2, 4, 6, 8, 10]);
    let asked = BTreeMap::from([(PartitionId::new(9), Start::First)]);
    let error = client.admin().list_offsets("t", &asked).await.unwrap_err();
    assert!(matches!(error, ClientError::UnknownPartition { .. }), "{error:?}");
}

#[tokio::test]
async fn all_pages_of_topics_are_listed() {
    let fake = Fake::start(1).await;
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        fake.lock().create(name, 1);
    }
    let topics = fake.client().await.admin().list_topics().await.unwrap();
    assert_eq!(topics.iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(), names);
}

#[tokio::test]
async fn ensure_topic_creates_a_topic_once() {
    let fake = Fake::start(1).await;
    let admin = fake.client().await.admin();
    let created = admin.ensure_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    assert_eq!(admin.ensure_topic(NewTopic::new("t").partitions(5)).await.unwrap(), created);
    fake.lock().admin_faults.push_back(Fault::Refuse(ErrorCode::Denied));
    assert_eq!(admin.ensure_topic(NewTopic::new("t")).await.unwrap(), created);
}

#[tokio::test]
async fn node_without_paging_does_not_repeat_topics() {
    let fake = Fake::start(1).await;
    for name in ["a", "b", "c"] {
        fake.lock().create(name, 1);
    }
    fake.lock().ignores_pages = true;
    assert_eq!(fake.client().await.admin().list_topics().await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn creation_with_a_lost_response_confirms_no_other_topic() {
    let fake = Fake::in_memory(3, 1).await;
    let admin = fake.client().await.admin();
    for new in [NewTopic::new("t").replication_factor(5), NewTopic::new("t").validate_only()] {
        fake.lock().admin_faults.push_back(Fault::Refuse(ErrorCode::UnknownOutcome));
        let error = admin.create_topic(new).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::TopicExists));
    }
}
