//! Tests the SDK's spans with OpenTelemetry's own implementation.

use std::sync::{Arc, Mutex};

use duramen_client::telemetry::{sending, traced};
use duramen_client::{ProducerRecord, Settled, WorkOptions};
use duramen_env::panics::lock;
use duramen_tests::processes::DEADLINE;
use duramen_tests::queues::steps::{create, produce, read, start, topic};
use opentelemetry::Context;
use opentelemetry::trace::{SpanId, SpanKind, Status, TraceContextExt as _, TracerProvider as _};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tokio::time::timeout;

use crate::program;

const FOREIGN: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[derive(Clone, Debug, Default)]
struct Spans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Spans {
    fn export(&self, batch: Vec<SpanData>) -> impl Future<Output = OTelSdkResult> + Send {
        lock(&self.0).extend(batch);
        std::future::ready(Ok(()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_connect_a_send_with_its_attempts_and_their_outputs() {
    let spans = Spans::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
    let tracer = provider.tracer("test");
    let (cluster, client) = start(&program()).await.unwrap();
    let queue = create(&client, "orders", &[("retry", "none"), ("order", "key")]).await.unwrap();
    client.admin().create_topic(topic("out")).await.unwrap();

    let mut order = ProducerRecord::new("book").key("k").header("duramen-conversation", "7");
    drop(sending(&tracer, "orders", &mut order));
    let damaged = ProducerRecord::new("damaged").key("k").header("traceparent", "00-1-2-01");
    produce(&client, "orders", [order, damaged]).await.unwrap();
    let handler = traced(tracer, |message| async move {
        tokio::task::yield_now().await;
        assert!(Context::current().span().span_context().is_valid());
        if message.offset.get() == 1 {
            return Ok(Settled::reject("damaged"));
        }
        if message.attempt == 1 {
            return Err("not yet".into());
        }
        let copied = ProducerRecord { headers: message.headers.clone(), ..Default::default() };
        let foreign = ProducerRecord::default().header("traceparent", FOREIGN);
        let done = Settled::done().send("out", ProducerRecord::default());
        Ok(done.send("out", copied).send("out", foreign))
    });
    let worker = queue.work(WorkOptions::default().max_messages(3), handler).unwrap();
    timeout(DEADLINE, worker.finished()).await.unwrap().unwrap();

    let [send, failed, done, rejected] = <[_; 4]>::try_from(lock(&spans.0).clone()).unwrap();
    assert_eq!((&*send.name, &send.span_kind), ("send orders", &SpanKind::Producer));
    assert_eq!((&*done.name, &done.span_kind), ("process orders", &SpanKind::Consumer));
    assert_eq!([failed.parent_span_id, done.parent_span_id], [send.span_context.span_id(); 2]);
    assert_eq!(rejected.parent_span_id, SpanId::INVALID);
    assert_eq!(
        [failed.status, done.status, rejected.status],
        [Status::error("not yet"), Status::Unset, Status::error("damaged")]
    );

    let own = format!("00-{}-{}-01", send.span_context.trace_id(), done.span_context.span_id());
    let outputs = timeout(DEADLINE, async {
        loop {
            let outputs = read(&client, "out").await.unwrap();
            if outputs.len() == 3 {
                return outputs;
            }
        }
    });
    let headers = outputs.await.unwrap().into_iter().flat_map(|output| output.headers);
    let parents: Vec<_> =
        headers.filter(|it| it.key == "traceparent").flat_map(|it| it.value).collect();
    assert_eq!(parents, [&own, &own, FOREIGN]);
    cluster.passed();
}
