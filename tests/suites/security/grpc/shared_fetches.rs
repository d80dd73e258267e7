//! Several fetches in one stream.

use duramen_net::grpc::Messages;

use super::*;

const PATH: &str = "Log/SharedFetch";

pub(super) fn start(id: u64, topic: &str, credit_bytes: u64) -> SharedFetchRequest {
    let start = Some(FetchRequest { topic: topic.into(), ..fetch() });
    SharedFetchRequest { id, request: Some(FetchStreamRequest { start, credit_bytes }) }
}

fn credit(id: u64, credit_bytes: u64) -> SharedFetchRequest {
    SharedFetchRequest { id, request: Some(FetchStreamRequest { start: None, credit_bytes }) }
}

impl Streamed for SharedFetchResponse {
    fn error(self) -> Option<Error> {
        self.response?.error()
    }
}

/// Returns the id and the next offset of the next response with records.
async fn records(stream: &mut Messages<SharedFetchResponse>) -> (u64, u64) {
    loop {
        let SharedFetchResponse { id, response } = next(stream).await.unwrap();
        let response = response.unwrap();
        assert_eq!(response.clone().error(), None);
        if response.next_offset > response.start_offset {
            return (id, response.next_offset);
        }
    }
}

/// Returns the id of the next fetch that ends, and its error.
async fn ending(stream: &mut Messages<SharedFetchResponse>) -> (u64, ErrorCode) {
    loop {
        let answer = next(stream).await.unwrap();
        let id = answer.id;
        if let Some(error) = answer.error() {
            return (id, error.code());
        }
    }
}

#[tokio::test]
async fn each_fetch_has_its_own_credit_and_end() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(Read, TOPIC)]).await;
    for _ in 0..3 {
        node.run("Log/Produce", produce(record(1))).await;
    }
    let ended = SharedFetchRequest { id: 1, request: None };
    let requests = vec![
        start(1, "orders", 0),
        ended,
        credit(1, 999),
        credit(9, 999),
        start(2, "orders", 0),
        credit(2, 1),
    ];
    let mut stream = node.ada.open(PATH, requests).await.unwrap();
    assert_eq!(records(&mut stream).await, (2, 1));

    let requests = vec![
        start(1, "orders", 0),
        start(2, "orders", 0),
        credit(2, u64::MAX),
        credit(2, u64::MAX),
    ];
    let mut stream = node.ada.open(PATH, requests).await.unwrap();
    assert_eq!(records(&mut stream).await, (2, 3));
    node.run("Log/Produce", produce(record(1))).await;
    assert_eq!(records(&mut stream).await, (2, 4));

    let twice = vec![start(1, "orders", 0), start(1, "orders", 0)];
    let mut stream = node.ada.open::<SharedFetchResponse>(PATH, twice).await.unwrap();
    assert_eq!(next(&mut stream).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn withdrawn_permission_ends_only_the_fetches_that_need_it() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(Read, TOPIC), (Read, SECRET)]).await;
    let requests = vec![start(1, "orders", 1 << 20), start(2, "secret", 1 << 20)];
    let mut stream = node.ada.open(PATH, requests).await.unwrap();
    let secret = ProduceRequest { topic: "secret".into(), ..produce(record(1)) };
    node.run("Log/Produce", secret).await;
    assert_eq!(records(&mut stream).await, (2, 1));
    node.run("Security/RemoveAcls", AclList { acls: vec![acl(&(Read, SECRET))] }).await;
    assert_eq!(ending(&mut stream).await, (2, ErrorCode::Denied));
    while next(&mut stream).await.unwrap().response.is_some() {}
    node.run("Log/Produce", produce(record(1))).await;
    assert_eq!(records(&mut stream).await, (1, 1));
}

#[tokio::test]
async fn full_node_refuses_shared_fetches_and_the_sdk_opens_its_own_stream() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(All, TOPIC)]).await;
    node.run("Log/Produce", produce(record(1))).await;
    let most = 16_384;
    let requests = (0..=most).map(|id| start(id, "orders", 0)).collect();
    let mut stream = node.ada.open(PATH, requests).await.unwrap();
    assert_eq!(ending(&mut stream).await, (most, ErrorCode::Overloaded));

    let options = duramen_client::ConsumerOptions::default().start(duramen_client::Start::First);
    let mut consumer = node.sdk().await.consumer("orders", options).await.unwrap();
    let first = tokio::time::timeout(WAIT, consumer.next()).await.unwrap();
    assert_eq!(first.unwrap().unwrap().offset.get(), 0);
}
