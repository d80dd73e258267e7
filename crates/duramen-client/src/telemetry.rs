//! Makes OpenTelemetry spans, and passes their context on in the header `traceparent`.
//!
//! ```no_run
//! # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
//! use duramen_client::telemetry::traced;
//! use duramen_client::{Settled, WorkOptions};
//!
//! let tracer = opentelemetry::global::tracer("billing");
//! let handler = traced(tracer, |_message| async { Ok(Settled::done()) });
//! let worker = client.queue("billing").work(WorkOptions::default(), handler)?;
//! # Ok(())
//! # }
//! ```

use bytes::Bytes;
use duramen_proto::v1::{self, Outcome};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use opentelemetry::trace::{
    FutureExt as _, Span as _, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _,
    TraceFlags, TraceId, Tracer,
};
use opentelemetry::{Context, KeyValue};

use crate::handler::{HandlerError, error_text};
use crate::queue::lineage::{CAUSE, CONVERSATION, TRACE_PARENT, TRACE_STATE, place};
use crate::{ConsumerRecord, Message, ProducerRecord, Settled};

type Handling = BoxFuture<'static, Result<Settled, HandlerError>>;

/// Wraps the handler of a worker. Each attempt runs in a span, which is a child of the message's
/// context, and the parent of its outputs and its reply.
pub fn traced<T, H, F>(tracer: T, handler: H) -> impl Fn(Message) -> Handling + Send + Sync
where
    T: Tracer<Span: Send + Sync + 'static> + Send + Sync,
    H: Fn(Message) -> F + Send + Sync,
    F: Future<Output = Result<Settled, HandlerError>> + Send + 'static,
{
    move |message| {
        let context = Context::new().with_span(processing(&tracer, &message));
        let received = message.header(TRACE_PARENT).cloned();
        let cause = Bytes::from(place(&message));
        let handling = {
            let _current = context.clone().attach();
            handler(message).with_context(context.clone())
        };
        handling.map(move |result| finish(&context, received.as_ref(), &cause, result)).boxed()
    }
}

/// Starts a span for the processing of a record, as a child of that record's context.
pub fn processing<T: Tracer>(tracer: &T, record: &ConsumerRecord) -> T::Span {
    let mut attributes = attributes("process", &record.topic);
    let partition = record.partition.to_string();
    attributes.push(KeyValue::new("messaging.destination.partition.id", partition));
    attributes.push(KeyValue::new("messaging.message.id", place(record)));
    if let Some(conversation) = text(record, CONVERSATION) {
        let name = "messaging.message.conversation_id";
        attributes.push(KeyValue::new(name, conversation.to_owned()));
    }
    let parent = match parent(record) {
        Some(parent) => Context::new().with_remote_span_context(parent),
        None => Context::new(),
    };
    tracer
        .span_builder(format!("process {}", record.topic))
        .with_kind(SpanKind::Consumer)
        .with_attributes(attributes)
        .start_with_context(tracer, &parent)
}

/// Starts a span for the sending of a record, as a child of the current one, and gives the record its
/// context. Drop the span once the record is stored.
pub fn sending<T: Tracer>(tracer: &T, topic: &str, record: &mut ProducerRecord) -> T::Span {
    let span = tracer
        .span_builder(format!("send {topic}"))
        .with_kind(SpanKind::Producer)
        .with_attributes(attributes("send", topic))
        .start(tracer);
    if span.span_context().is_valid() {
        record.headers.retain(|it| it.key != TRACE_PARENT && it.key != TRACE_STATE);
        for (name, value) in headers(span.span_context()) {
            *record = std::mem::take(record).header(name, value);
        }
    }
    span
}

fn attributes(operation: &'static str, topic: &str) -> Vec<KeyValue> {
    vec![
        KeyValue::new("messaging.system", "duramen"),
        KeyValue::new("messaging.operation.name", operation),
        KeyValue::new("messaging.operation.type", operation),
        KeyValue::new("messaging.destination.name", topic.to_owned()),
    ]
}

/// Ends the span of an attempt. `received` is the message's own `traceparent`.
fn finish(
    context: &Context,
    received: Option<&Bytes>,
    cause: &Bytes,
    mut result: Result<Settled, HandlerError>,
) -> Result<Settled, HandlerError> {
    let span = context.span();
    match &mut result {
        Ok(Settled(wire)) if matches!(wire.outcome(), Outcome::Retry | Outcome::Reject) => {
            span.set_status(Status::error(wire.error.clone()));
        }
        Ok(Settled(wire)) => {
            let outputs = wire.outputs.iter_mut().filter_map(|output| output.record.as_mut());
            for record in outputs.chain(wire.reply.as_deref_mut()) {
                adopt(span.span_context(), received, record);
                record.headers.retain(|it| it.key != CAUSE);
                record
                    .headers
                    .push(v1::Header { key: CAUSE.to_owned(), value: Some(cause.clone()) });
            }
        }
        Err(error) => span.set_status(Status::error(error_text(&**error))),
    }
    span.end();
    result
}

/// Makes a span the parent of an output, unless the handler has chosen another one.
fn adopt(span: &SpanContext, received: Option<&Bytes>, record: &mut v1::Record) {
    let own = record.headers.iter().rfind(|it| it.key == TRACE_PARENT);
    if !span.is_valid() || own.is_some_and(|it| it.value.as_ref() != received) {
        return;
    }
    record.headers.retain(|it| it.key != TRACE_PARENT && it.key != TRACE_STATE);
    for (name, value) in headers(span) {
        record.headers.push(v1::Header { key: name.to_owned(), value: Some(value.into()) });
    }
}

fn headers(span: &SpanContext) -> Vec<(&'static str, String)> {
    let flags = span.trace_flags().to_u8();
    let parent = format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id());
    let mut headers = vec![(TRACE_PARENT, parent)];
    let state = span.trace_state().header();
    if !state.is_empty() {
        headers.push((TRACE_STATE, state));
    }
    headers
}

/// Returns `None` for a missing or invalid context, so that a new trace begins.
fn parent(record: &ConsumerRecord) -> Option<SpanContext> {
    let parts: Vec<&str> = text(record, TRACE_PARENT)?.splitn(5, '-').collect();
    let [version, trace, span, flags, ..] = parts[..] else { return None };
    if [version, trace, span, flags].map(str::len) != [2, 32, 16, 2] || version == "ff" {
        return None;
    }
    let trace = TraceId::from_hex(trace).ok()?;
    let span = SpanId::from_hex(span).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & TraceFlags::SAMPLED;
    let state = text(record, TRACE_STATE).and_then(|it| it.parse().ok()).unwrap_or_default();
    Some(SpanContext::new(trace, span, flags, true, state)).filter(SpanContext::is_valid)
}

fn text<'a>(record: &'a ConsumerRecord, name: &str) -> Option<&'a str> {
    str::from_utf8(record.header(name)?).ok()
}
