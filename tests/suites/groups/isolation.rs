//! A coordinator that its members reach, but its followers do not. Runs in simulated time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{GroupEvent, GroupOptions, GroupSubscription, NewTopic};
use duramen_tests::kafka::KafkaWire;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{JoinGroupRequest, OffsetCommitRequest};
use kafka_protocol::protocol::StrBytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use crate::tier::harness::{Scene, play_with};

const SESSION: Duration = Duration::from_secs(10);

/// Two of five nodes, by their distances from the coordinator.
type Pair = [u64; 2];

/// One pair has the shard's followers. The script returns whether the coordinator was replaced.
fn play_all_pairs(script: impl AsyncFn(&Scene, Pair) -> bool + Copy + 'static) {
    let is_replaced = Rc::new(Cell::new(false));
    for pair in [[1, 2], [1, 3], [1, 4], [2, 3], [2, 4], [3, 4]] {
        let is_replaced = Rc::clone(&is_replaced);
        let play = async move |scene: &Scene| {
            let topic = NewTopic::new("t").replication_factor(3);
            scene.client.admin().create_topic(topic).await.unwrap();
            if script(scene, pair).await {
                is_replaced.set(true);
            }
        };
        play_with(5, |_| (), play);
    }
    assert!(is_replaced.get(), "the leader of the metadata must not follow the coordinator");
}

async fn coordinator(scene: &Scene) -> u64 {
    scene.client.groups().describe("g").await.unwrap().coordinator.unwrap().get()
}

/// Returns whether the coordinator was replaced. It still reaches a majority of the nodes.
async fn cut_coordinator(scene: &Scene, pair: Pair) -> bool {
    let old = coordinator(scene).await;
    let others = pair.map(|distance| (old - 1 + distance) % 5 + 1);
    let cluster = scene.client.admin().describe_cluster().await.unwrap();
    // Without the metadata, the node would step aside, and so resign anyway.
    if others.contains(&cluster.controller.unwrap().get()) {
        return false;
    }
    for other in others {
        turmoil::hold(format!("node{old}"), format!("node{other}"));
    }
    sleep(SESSION).await;
    coordinator(scene).await != old
}

#[test]
fn member_leaves_an_isolated_coordinator_within_its_session() {
    play_all_pairs(async |scene: &Scene, pair| {
        let client = &scene.client;
        let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
        let topics = GroupSubscription::topics(["t"]);
        let mut member = client.group_consumer("g", topics, options).await.unwrap();
        assert!(timeout(SESSION, member.next()).await.is_err());
        let before = client.groups().describe("g").await.unwrap();
        assert!(before.partitions[0].holder.is_some());

        let reading = timeout(2 * SESSION, member.next());
        let (is_replaced, read) = futures::join!(cut_coordinator(scene, pair), reading);
        assert!(read.is_err());
        let after = client.groups().describe("g").await.unwrap();
        assert_eq!(after.partitions[0].holder, before.partitions[0].holder);
        while let Some(event) = member.events().try_next() {
            assert!(!matches!(event, GroupEvent::Lost(_)), "{event:?}");
        }
        is_replaced
    });
}

async fn connect_to_coordinator(scene: &Scene) -> KafkaWire<impl AsyncRead + AsyncWrite + Unpin> {
    let address = format!("node{}:9092", coordinator(scene).await);
    KafkaWire::new(scene.env.net.connect(&address).await.unwrap())
}

/// Joins as a new member of Kafka's classic protocol. Returns the error code.
async fn join(scene: &Scene) -> i16 {
    let request = JoinGroupRequest::default()
        .with_group_id(StrBytes::from("g").into())
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type("test".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("any".into())]);
    connect_to_coordinator(scene).await.call(&request, 3).await.unwrap().error_code
}

#[test]
fn waiting_join_leaves_an_isolated_coordinator() {
    play_all_pairs(async |scene: &Scene, pair| {
        scene.client.groups().reset("g", &[], None).await.unwrap();
        assert_eq!(join(scene).await, 0);
        // This call waits for the first member to join again.
        let mut second = Box::pin(join(scene));
        assert!(timeout(Duration::from_secs(1), &mut second).await.is_err());
        let waiting = timeout(SESSION, second);
        let (is_replaced, code) = futures::join!(cut_coordinator(scene, pair), waiting);
        assert_eq!(code.ok(), is_replaced.then_some(ResponseError::NotCoordinator.code()));
        is_replaced
    });
}

#[test]
fn waiting_commit_leaves_an_isolated_coordinator() {
    play_all_pairs(async |scene: &Scene, pair| {
        scene.client.groups().reset("g", &[], None).await.unwrap();
        let topic = OffsetCommitRequestTopic::default()
            .with_name(StrBytes::from("t").into())
            .with_partitions(vec![OffsetCommitRequestPartition::default()]);
        let request = OffsetCommitRequest::default()
            .with_group_id(StrBytes::from("g").into())
            .with_topics(vec![topic]);
        let mut wire = connect_to_coordinator(scene).await;
        let committing = timeout(SESSION / 2, async {
            loop {
                let answer = wire.call(&request, 7).await.unwrap();
                let code = answer.topics[0].partitions[0].error_code;
                if code != 0 {
                    return code;
                }
            }
        });
        let (is_replaced, code) = futures::join!(cut_coordinator(scene, pair), committing);
        assert_eq!(code.ok(), is_replaced.then_some(ResponseError::NotCoordinator.code()));
        is_replaced
    });
}
