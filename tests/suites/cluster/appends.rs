//! Tests conditional appends as a generated gRPC client sends them.

mod counter;

use bytes::Bytes;
use duramen_client::{NewTopic, PartitionId};
use duramen_proto::v1::append_response::Result as Answer;
use duramen_proto::v1::{self, ErrorCode};
use duramen_tests::processes::{Cluster, Node, eventually, refused};

use super::cluster_with;

const TOPIC: &str = "events";

/// Starts three nodes. Returns them with a producer id.
async fn start() -> (Cluster, u64) {
    let (cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    (cluster, client.new_producer_id().await.unwrap().get())
}

/// Returns a request with one record.
fn request(producer_id: u64, base_sequence: u32, expected: u64) -> v1::AppendRequest {
    let record = v1::Record { value: Some(Bytes::from_static(b"event")), ..v1::Record::default() };
    let produce = v1::ProduceRequest {
        topic: TOPIC.to_owned(),
        payload: Some(v1::produce_request::Payload::Records(v1::RecordList::new(vec![record]))),
        producer_id,
        base_sequence,
        timeout_ms: 5_000,
        ..v1::ProduceRequest::default()
    };
    v1::AppendRequest { produce: Some(produce), expected_offset: Some(expected) }
}

/// Sends a request once. The user agent lets the node pass it on.
async fn send(node: &Node, request: v1::AppendRequest) -> Result<Answer, Box<v1::Error>> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("user-agent", "test".parse().unwrap());
    match node.wire().log.append(request).await {
        Ok(response) => Ok(response.into_inner().result.unwrap()),
        Err(status) => Err(Box::new(refused(&status).unwrap())),
    }
}

/// Repeats a request while it has a temporary error.
async fn append(node: &Node, request: v1::AppendRequest) -> Result<Answer, Box<v1::Error>> {
    let temporary = [ErrorCode::NotLeader, ErrorCode::Unavailable, ErrorCode::UnknownOutcome];
    let answer =
        eventually("the append has an outcome", async || match send(node, request.clone()).await {
            Err(error) if temporary.contains(&error.code()) => Err(error.message.into()),
            answer => Ok(answer),
        });
    answer.await.unwrap()
}

/// Returns the offset of a stored append, and whether an earlier attempt has stored it.
fn stored(answer: Result<Answer, Box<v1::Error>>) -> (u64, bool) {
    let Ok(Answer::Stored(ack)) = answer else { panic!("{answer:?}") };
    (ack.base_offset, ack.duplicate)
}

const fn conflict(end_offset: u64) -> Answer {
    Answer::Conflict(v1::AppendConflict { end_offset })
}

#[tokio::test]
async fn every_node_stores_or_reports_the_end_and_a_new_leader_knows_retries() {
    let (mut cluster, producer) = start().await;
    for (sequence, node) in (0..).zip(&cluster.nodes) {
        let end = 2 * u64::from(sequence);
        assert_eq!(stored(append(node, request(producer, sequence, end)).await).0, end);
        let produce = request(0, 0, 0).produce.unwrap();
        node.wire().log.produce(produce).await.unwrap();
        // The next round uses the same sequence number.
        let stale = request(producer, sequence + 1, end + 1);
        assert_eq!(append(node, stale).await, Ok(conflict(end + 2)));
    }
    let (leader, _) = cluster.leader(TOPIC, PartitionId::ZERO).await.unwrap();
    cluster.node(leader).kill().await.unwrap();
    let node = cluster.node(leader % 3 + 1);
    assert_eq!(stored(append(node, request(producer, 2, 4)).await), (4, true));
    assert_eq!(append(node, request(producer, 3, 5)).await, Ok(conflict(6)));
    assert_eq!(stored(append(node, request(producer, 3, 6)).await).0, 6);
    // A delayed attempt of the append that had the conflict.
    let error = append(node, request(producer, 3, 5)).await.unwrap_err();
    assert!(error.message.contains("already used for the record at offset 6"), "{error:?}");
    cluster.passed();
}

#[tokio::test]
async fn invalid_append_names_its_cause_and_stores_nothing() {
    let (cluster, producer) = start().await;
    let valid = request(producer, 0, 0);
    let cases = [
        (v1::AppendRequest { expected_offset: None, ..valid.clone() }, "invalid expected_offset"),
        (v1::AppendRequest { produce: None, ..valid.clone() }, "invalid produce"),
        (request(0, 0, 0), "invalid producer_id"),
    ];
    for node in &cluster.nodes {
        for (request, cause) in cases.clone() {
            let error = append(node, request).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::InvalidRequest, "{error:?}");
            assert!(error.message.contains(cause), "{error:?}");
        }
        for expected in [1, u64::MAX] {
            let error = append(node, request(producer, 0, expected)).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::OffsetOutOfRange, "{error:?}");
            assert_eq!(error.high_watermark, Some(0));
        }
    }
    assert_eq!(stored(append(&cluster.nodes[0], valid).await).0, 0);
    cluster.passed();
}

/// Without a majority, the first attempt stays uncommitted. The end after it may never exist.
#[tokio::test]
async fn leader_without_a_majority_reports_no_conflict() {
    let (mut cluster, producer) = start().await;
    let other = cluster.client().await.unwrap().new_producer_id().await.unwrap().get();
    let (leader, _) = cluster.leader(TOPIC, PartitionId::ZERO).await.unwrap();
    assert_eq!(stored(append(cluster.node(leader), request(other, 0, 0)).await).0, 0);
    let followers = || cluster.nodes.iter().filter(|node| node.id != leader);
    followers().for_each(|node| node.freeze().unwrap());
    let node = cluster.nodes.iter().find(|node| node.id == leader).unwrap();
    let attempts = [request(producer, 0, 1), request(other, 1, 1), request(producer, 0, 1)];
    let answers = futures::future::join_all(attempts.clone().map(|it| send(node, it))).await;
    assert!(answers.iter().all(Result::is_err), "{answers:?}");
    followers().for_each(|node| node.thaw().unwrap());
    let mut winners = 0;
    for request in &attempts[..2] {
        match append(node, request.clone()).await.unwrap() {
            Answer::Stored(ack) => winners += usize::from(ack.base_offset == 1),
            answer => assert_eq!(answer, conflict(2)),
        }
    }
    assert_eq!(winners, 1);
    cluster.passed();
}
