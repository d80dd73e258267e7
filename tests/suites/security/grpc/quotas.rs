//! Quotas delay streams and reject calls.

use duramen_client::{ProducerOptions, ProducerRecord};
use futures::future::join_all;

use super::*;

async fn start(quota: Quota) -> GrpcNode {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[TOPIC, SECRET, GROUP, QUEUE].map(|resource| (All, resource))).await;
    node.run("Security/SetQuota", Quota { user: "ada".into(), ..quota }).await;
    node
}

fn assert_throttled(error: &Error) {
    assert!(error.code() == ErrorCode::Overloaded && error.retry_after_ms > 0, "{error:?}");
}

/// Makes 20 calls at once. Returns how many were not throttled.
async fn admitted(
    wire: &Wire,
    path: &str,
    request: impl prost::Message + Clone + 'static,
) -> usize {
    let results = join_all((0..20).map(|_| wire.call::<()>(path, request.clone()))).await;
    results.iter().filter_map(|it| it.as_ref().err()).for_each(|it| assert_throttled(&typed(it)));
    results.iter().flatten().count()
}

#[tokio::test]
async fn parallel_calls_do_not_evade_quotas() {
    let node = start(message!(Quota: produce_bytes = 10_u64, fetch_bytes = 10_u64)).await;
    let poll = FetchRequest { min_bytes: 1, max_wait_ms: 20_000, ..fetch() };
    let fetches = admitted(&node.ada, "Log/Fetch", poll);
    let produces = admitted(&node.ada, "Log/Produce", produce(record(1_000)));
    assert_eq!(tokio::join!(fetches, produces), (1, 1));
    let peek = message!(PeekRequest: queue = "jobs", state = MessageState::Ready);
    assert_eq!(admitted(&node.ada, "Queue/Peek", peek).await, 0);
    let request = message!(RequestRequest: topic = "orders", record = record(1));
    assert_eq!(admitted(&node.ada, "Queue/Request", request).await, 0);
    assert_eq!(admitted(&node.admin, "Log/Fetch", fetch()).await, 20);
}

#[tokio::test]
async fn outputs_of_a_commit_count_as_produced_bytes() {
    let node = start(message!(Quota: produce_bytes = 10_u64)).await;
    let commit = || node.ada.code("Group/CommitWithOutputs", commit_with_output(1_000));
    assert_ne!(commit().await, Code::ResourceExhausted);
    assert_eq!(commit().await, Code::ResourceExhausted);
    assert_eq!(admitted(&node.ada, "Log/Produce", produce(record(1))).await, 0);
}

#[tokio::test]
async fn conditional_append_counts_as_produced_bytes() {
    let node = start(message!(Quota: produce_bytes = 10_u64)).await;
    let send = || node.ada.code("Log/Append", append(record(1_000)));
    assert_ne!(send().await, Code::ResourceExhausted);
    assert_eq!(send().await, Code::ResourceExhausted);
    assert_eq!(admitted(&node.ada, "Log/Produce", produce(record(1))).await, 0);
}

#[tokio::test]
async fn records_of_a_transaction_count_as_produced_bytes() {
    let node = start(message!(Quota: produce_bytes = 10_u64)).await;
    let send = || node.ada.code("Transaction/AddRecords", add_records(record(1_000)));
    assert_ne!(send().await, Code::ResourceExhausted);
    assert_eq!(send().await, Code::ResourceExhausted);
}

#[tokio::test]
async fn throttled_receive_leaves_its_messages_to_other_workers() {
    let node = start(message!(Quota: fetch_bytes = 10_u64)).await;
    assert_eq!(admitted(&node.admin, "Log/Produce", produce(record(1_000))).await, 20);
    assert_eq!(admitted(&node.ada, "Queue/Receive", receive()).await, 1);
    let rest = ReceiveRequest { max_messages: 20, ..receive() };
    let rest: ReceiveResponse = node.admin.call("Queue/Receive", rest).await.unwrap();
    assert_eq!(rest.messages.len(), 19);
    assert!(rest.messages.iter().all(|message| message.attempt == 1));
}

#[tokio::test]
async fn exceeded_quota_does_not_stop_members_or_lease_extensions() {
    let node =
        start(message!(Quota: client_id = "app", requests = 1_u64, produce_bytes = 1_u64)).await;
    let (app, receipt) =
        (node.ada.with_header("duramen-client-id", "app"), node.receipt(record(1)).await);
    assert_eq!(app.code("Log/Produce", produce(record(100))).await, Code::Ok);
    assert!(admitted(&app, "Security/WhoAmI", ()).await < 10);
    assert_eq!(admitted(&node.ada, "Security/WhoAmI", ()).await, 20);
    let extend = settle(message!(Settlement: receipt = receipt.clone(), outcome = Outcome::Extend));
    assert_eq!(app.code("Queue/Settle", extend.clone()).await, Code::Ok);
    assert_eq!(
        app.code("Queue/Settle", settle_with_output(receipt)).await,
        Code::ResourceExhausted
    );
    first::<MemberResponse>(&app, "Group/Member", join(&["orders"], "")).await.unwrap();
    // These calls have priority, but are not free.
    assert!(admitted(&app, "Queue/Settle", extend).await < 20);
}

#[tokio::test]
async fn streams_are_delayed_without_errors() {
    let node = start(message!(Quota: produce_bytes = 10_000_u64, fetch_bytes = 10_000_u64)).await;
    // The last record waits for two seconds of quota, of which one is free.
    let (least, started) = (Duration::from_secs(1), Instant::now());
    let requests = vec![produce(record(5_000)); 5];
    let mut acks = node.ada.open("Log/ProduceStream", requests).await.unwrap();
    for _ in 0..5 {
        assert_eq!(next::<ProduceResponse>(&mut acks).await.unwrap().error(), None);
    }
    assert!(started.elapsed() >= least);

    let (start, started) = (Some(FetchRequest { max_bytes: 6_000, ..fetch() }), Instant::now());
    let requests = vec![FetchStreamRequest { start, ..follow() }];
    let mut records = node.ada.open("Log/FetchStream", requests).await.unwrap();
    while next::<FetchResponse>(&mut records).await.unwrap().next_offset < 5 {}
    assert!(started.elapsed() >= least);
}

#[tokio::test]
async fn produce_stream_rejects_its_backlog_before_the_requests_time_out() {
    let node = start(message!(Quota: requests = 1_u64)).await;
    let requests = vec![ProduceRequest { timeout_ms: 5_000, ..produce(record(1)) }; 20];
    let mut responses = node.ada.open("Log/ProduceStream", requests).await.unwrap();
    let mut errors = Vec::new();
    for _ in 0..20 {
        errors.extend(next::<ProduceResponse>(&mut responses).await.unwrap().error());
    }
    errors.iter().for_each(assert_throttled);
    assert!((10..20).contains(&errors.len()), "{errors:?}");
    let stored: FetchResponse = node.admin.call("Log/Fetch", fetch()).await.unwrap();
    assert_eq!(stored.high_watermark, 20 - errors.len() as u64);
}

#[tokio::test]
async fn quota_delays_a_producer_beyond_its_delivery_timeout() {
    let node = start(message!(Quota: produce_bytes = 1_000_u64)).await;
    let delivery_timeout = Duration::from_secs(3);
    let options = ProducerOptions {
        delivery_timeout,
        batch_bytes: 1,
        requests_in_flight: 1,
        ..Default::default()
    };
    let client = node.sdk().await;
    let producer = client.producer("orders", options).await.unwrap();
    let send = |bytes| producer.try_send(&ProducerRecord::new("x".repeat(bytes))).unwrap();
    let started = Instant::now();
    send(5_000).await.unwrap();
    let (sent, rejected) = (client.metrics().bytes_sent, send(1));
    // The last record must not join that request, so that it is sealed after the pause.
    let mut ticks = interval(Duration::from_millis(10));
    while client.metrics().bytes_sent == sent {
        assert!(ticks.tick().await < started + WAIT);
    }
    let stored = join_all([rejected, send(1)]).await;
    assert_eq!(stored.into_iter().map(|it| it.unwrap().offset.get()).collect::<Vec<_>>(), [1, 2]);
    assert!(started.elapsed() > delivery_timeout);
}

#[tokio::test]
async fn replies_count_as_fetched_bytes() {
    let node = start(message!(Quota: fetch_bytes = 10_u64)).await;
    let request = message!(RequestRequest: topic = "orders", record = record(1));
    let work = async {
        let mut received: ReceiveResponse =
            node.admin.call("Queue/Receive", receive()).await.unwrap();
        let (receipt, reply) = (received.messages.remove(0).receipt, Box::new(record(1_000)));
        node.run("Queue/Settle", settle(message!(Settlement: receipt = receipt, reply = reply)))
            .await;
    };
    assert_eq!(tokio::join!(node.ada.code("Queue/Request", request.clone()), work).0, Code::Ok);
    assert_eq!(admitted(&node.ada, "Queue/Request", request).await, 0);
}

#[tokio::test]
async fn produce_stream_does_not_wait_for_its_quota_while_requests_hold_much_memory() {
    let node = start(message!(Quota: produce_bytes = 1_000_u64)).await;
    let _held =
        duramen_net::Account::open(node.node.broker.client_memory()).charge(40 << 20).unwrap();
    let requests = vec![ProduceRequest { timeout_ms: 60_000, ..produce(record(20_000)) }; 2];
    let mut responses = node.ada.open("Log/ProduceStream", requests).await.unwrap();
    let mut errors = Vec::new();
    for _ in 0..2 {
        errors.extend(next::<ProduceResponse>(&mut responses).await.unwrap().error());
    }
    assert_eq!(errors.len(), 1);
    assert_throttled(&errors[0]);
}
