//! Tests transactions as a generated gRPC client sends them.

use bytes::Bytes;
use duramen_env::Env;
use duramen_net::Channel;
use duramen_proto::v1::produce_request::Payload;
use duramen_proto::v1::transaction_service_client::TransactionServiceClient;
use duramen_proto::v1::{self, ErrorCode};
use duramen_record::{BatchBuilder, Compression, RecordRef};
use duramen_tests::processes::{Node, eventually, refused};
use duramen_types::Timestamp;
use tonic::{Request, Response, Status};

use super::{DEBITS, start, values};

type Service = TransactionServiceClient<Channel>;
type Answer<T> = Result<T, Box<v1::Error>>;

/// Repeats a request while it has a temporary error. The user agent lets the node pass it on.
async fn call<Q: Clone, T>(
    node: &Node,
    message: Q,
    send: impl AsyncFn(&mut Service, Request<Q>) -> Result<Response<T>, Status>,
) -> Answer<T> {
    use ErrorCode::{NotLeader, Overloaded, Unavailable, UnknownOutcome};
    let mut service = Service::new(Channel::new(&Env::real(), &node.addresses.client));
    let answer = eventually("the call has an answer", async || {
        let mut request = Request::new(message.clone());
        request.metadata_mut().insert("user-agent", "test".parse().unwrap());
        let error = match send(&mut service, request).await {
            Ok(response) => return Ok(Ok(response.into_inner())),
            Err(status) => refused(&status).unwrap(),
        };
        if matches!(error.code(), NotLeader | Overloaded | Unavailable | UnknownOutcome) {
            return Err(error.message.into());
        }
        Ok(Err(Box::new(error)))
    });
    answer.await.unwrap()
}

type Handle = Option<v1::TransactionHandle>;

async fn init(node: &Node, id: &str) -> Answer<Handle> {
    let request = v1::InitTransactionsRequest { transactional_id: id.to_owned(), timeout_ms: 0 };
    Ok(call(node, request, async |to, it| to.init_transactions(it).await).await?.handle)
}

fn plain(value: &'static str) -> Payload {
    let record = v1::Record { value: Some(Bytes::from(value)), ..v1::Record::default() };
    Payload::Records(v1::RecordList::new(vec![record]))
}

/// Returns whether the records were stored before.
async fn add(node: &Node, handle: &Handle, sequence: u32, payload: Payload) -> Answer<bool> {
    let produce = v1::ProduceRequest {
        topic: DEBITS.to_owned(),
        payload: Some(payload),
        base_sequence: sequence,
        ..v1::ProduceRequest::default()
    };
    let request = v1::AddRecordsRequest { handle: handle.clone(), produce: Some(produce) };
    Ok(call(node, request, async |to, it| to.add_records(it).await).await?.ack.unwrap().duplicate)
}

async fn commit(node: &Node, handle: &Handle) -> Answer<Handle> {
    let request = v1::CommitTransactionRequest { handle: handle.clone() };
    Ok(call(node, request, async |to, it| to.commit_transaction(it).await).await?.next)
}

async fn roll_back(node: &Node, handle: &Handle) -> Answer<v1::RollbackTransactionResponse> {
    let request = v1::RollbackTransactionRequest { handle: handle.clone() };
    call(node, request, async |to, it| to.rollback_transaction(it).await).await
}

#[tokio::test]
async fn every_call_works_at_every_node_and_can_be_repeated() {
    let (cluster, client) = start().await;
    let mut handle = init(&cluster.nodes[0], "bank").await.unwrap();
    for node in &cluster.nodes {
        add(node, &handle, 0, plain("a")).await.unwrap();
        assert_eq!(add(node, &handle, 0, plain("a")).await, Ok(true));
        add(node, &handle, 1, plain("b")).await.unwrap();
        let next = commit(node, &handle).await.unwrap();
        assert_eq!(commit(node, &handle).await.unwrap(), next);
        let asked = roll_back(node, &handle).await.unwrap();
        assert_eq!((asked.committed, &asked.next), (true, &next));

        add(node, &next, 0, plain("aborted")).await.unwrap();
        let delayed = add(node, &handle, 2, plain("delayed")).await.unwrap_err();
        assert_eq!(delayed.code(), ErrorCode::ProducerFenced);
        let aborted = roll_back(node, &next).await.unwrap();
        assert!(!aborted.committed);
        assert_eq!(roll_back(node, &next).await.unwrap(), aborted);
        assert_eq!(commit(node, &next).await.unwrap_err().code(), ErrorCode::ProducerFenced);
        handle = aborted.next;
    }
    assert_eq!(values(&client, DEBITS).await, ["a", "b"].repeat(3));
}

#[tokio::test]
async fn invalid_calls_name_their_cause_and_store_nothing() {
    let (cluster, client) = start().await;
    let node = &cluster.nodes[0];
    let handle = init(node, "bank").await.unwrap();
    let mut builder = BatchBuilder::new(Compression::None);
    let record = RecordRef { key: None, value: Some(b"visible"), timestamp: Timestamp::EPOCH };
    builder.append(record, std::iter::empty()).unwrap();
    let ordinary = Payload::Batches(builder.finish(None).unwrap());
    let errors = [
        (init(node, "").await.unwrap_err(), "1 to 512 bytes"),
        (add(node, &None, 0, plain("a")).await.unwrap_err(), "handle"),
        (add(node, &handle, 0, ordinary).await.unwrap_err(), "must be transactional"),
        (commit(node, &handle).await.unwrap_err(), "must have added records or offsets"),
    ];
    for (error, cause) in errors {
        assert_eq!(error.code(), ErrorCode::InvalidRequest, "{error:?}");
        assert!(error.message.contains(cause), "{error:?}");
    }
    assert_eq!(values(&client, DEBITS).await, [""; 0]);
}
