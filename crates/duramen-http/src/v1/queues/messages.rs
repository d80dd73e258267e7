//! Shows and explains the messages of a queue without leasing them.

use std::time::Duration;

use duramen_broker::{ErrorCode, Explained, MessageId, PeekRequest};
use duramen_queue::{DeadCause, Peeked, Status};
use duramen_types::{Offset, PartitionId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::limits;
use crate::v1::list::within;
use crate::v1::records::format::{Decoders, RecordJson, Size};
use crate::v1::records::scan::Thread;
use crate::v1::route::{Nothing, Reply};
use crate::v1::{ApiError, Context};

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::v1) struct PeekQuery {
    state: Option<State>,
    /// An expression about the key and the headers.
    filter: Option<String>,
    /// The number of messages: 100 by default, at most 1,000.
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum State {
    Ready,
    Leased,
    Waiting,
    Dead,
    Parked,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct MessageList {
    /// A page can have fewer messages than its limit although more follow.
    messages: Vec<MessageJson>,
    next: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct MessageJson {
    #[serde(flatten)]
    record: RecordJson,
    state: State,
    deliveries: u32,
    failures: u16,
    redrives: u8,
    /// When the lease ends, when the message is due, or when it died.
    time: Option<i64>,
    worker: Option<String>,
    cause: Option<&'static str>,
    error: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::v1) struct ExplainQuery {
    /// `TOPIC/PARTITION/OFFSET`. By default, the next message of each partition.
    message: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(in crate::v1) struct MessageExplanations {
    explanations: Vec<MessageExplanation>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MessageExplanation {
    topic: String,
    partition: u32,
    offset: Option<u64>,
    reason: &'static str,
    text: String,
    time: Option<i64>,
    blocked_by: Option<u64>,
    history: Vec<MessageEvent>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MessageEvent {
    time: i64,
    text: String,
}

pub(super) fn message_id(text: &str) -> Reply<MessageId> {
    let parsed = text.split_once('/').and_then(|(topic, rest)| {
        let (partition, offset) = rest.split_once('/')?;
        let (partition, offset) =
            (PartitionId::new(partition.parse().ok()?), Offset::new(offset.parse().ok()?));
        Some(MessageId { topic: topic.to_owned(), partition, offset })
    });
    parsed.ok_or_else(|| ApiError::invalid("a message is named TOPIC/PARTITION/OFFSET"))
}

pub(in crate::v1) async fn peek(
    context: Context,
    query: PeekQuery,
    _: Nothing,
) -> Reply<MessageList> {
    let limit = within("limit", query.limit, limits::ROWS_MAX)?.unwrap_or(limits::ROWS);
    let status = query.state.map(|state| match state {
        State::Ready => Status::Ready,
        State::Leased => Status::Leased,
        State::Waiting => Status::Waiting,
        State::Dead => Status::Dead,
        State::Parked => Status::Parked,
    });
    let (filter, mut start) =
        (query.filter.unwrap_or_default(), query.after.as_deref().map(message_id).transpose()?);
    let deadline = Instant::now() + Duration::from_secs(limits::SEARCH_SECONDS);
    let (mut messages, mut bytes, decoders) = (Vec::new(), 0, Decoders::default());
    let _slot = context.shared.start_read(context.session.name())?;
    loop {
        let request = PeekRequest {
            status,
            filter: filter.clone(),
            start,
            messages_max: limit - messages.len(),
        };
        let page = page(&context, request, &decoders, Size::Preview).await?;
        (start, bytes) = (page.next, bytes + page.bytes);
        messages.extend(page.messages);
        let is_full = messages.len() >= limit || bytes >= limits::READ_BUFFER_BYTES;
        if start.is_none() || is_full || Instant::now() >= deadline {
            let next = start.map(|it| format!("{}/{}/{}", it.topic, it.partition, it.offset));
            return Ok(MessageList { messages, next });
        }
    }
}

pub(in crate::v1) async fn one(context: Context, _: Nothing, _: Nothing) -> Reply<MessageJson> {
    let (partition, offset) =
        (PartitionId::new(context.path("partition")?), Offset::new(context.path("offset")?));
    let start = Some(MessageId { topic: context.path("topic")?, partition, offset });
    let _slot = context.shared.start_read(context.session.name())?;
    let request = PeekRequest { start, messages_max: 1, ..PeekRequest::default() };
    let page = page(&context, request, &Decoders::default(), Size::Whole).await?;
    let found = page.messages.into_iter().find(|it| it.record.offset == offset.get());
    found.ok_or_else(|| ApiError::new(ErrorCode::OffsetOutOfRange, "the queue has no such message"))
}

/// Messages of one partition.
struct Page {
    messages: Vec<MessageJson>,
    next: Option<MessageId>,
    /// The size of their records.
    bytes: usize,
}

async fn page(
    context: &Context,
    request: PeekRequest,
    decoders: &Decoders,
    size: Size,
) -> Reply<Page> {
    let queue: String = context.path("queue")?;
    let page = context.broker.queues().peek(&context.session, &queue, request).await?;
    let records: Vec<_> = page.messages.iter().map(|message| message.record.clone()).collect();

    let bytes = records.iter().map(|record| record.memory_bytes()).sum();
    let known = decoders.load(context, &records).await;
    let formatting = move || {
        let Some(source) = page.source else { return Vec::new() };
        let place = (&*source.topic, source.id.partition.get());
        let format =
            |it: Peeked| MessageJson::new(RecordJson::new(place, &it.record, &known, size), it);
        page.messages.into_iter().map(format).collect()
    };
    Ok(Page {
        messages: Thread::reserve(context).await.run(formatting).await,
        next: page.next,
        bytes,
    })
}

impl MessageJson {
    fn new(record: RecordJson, message: Peeked) -> Self {
        let or_null = |text: String| Some(text).filter(|it| !it.is_empty());
        Self {
            record,
            state: match message.status {
                Status::Ready => State::Ready,
                Status::Leased => State::Leased,
                Status::Waiting => State::Waiting,
                Status::Dead => State::Dead,
                Status::Parked => State::Parked,
            },
            deliveries: message.deliveries,
            failures: message.failures,
            redrives: message.redrives,
            time: message.time.map(Timestamp::as_millis),
            worker: or_null(message.worker),
            cause: message.cause.map(DeadCause::name),
            error: or_null(message.error),
        }
    }
}

pub(in crate::v1) async fn explain(
    context: Context,
    query: ExplainQuery,
    _: Nothing,
) -> Reply<MessageExplanations> {
    let (queue, message): (String, _) =
        (context.path("queue")?, query.message.as_deref().map(message_id).transpose()?);
    let all = context.broker.queues().explain(&context.session, &queue, message.as_ref()).await?;
    let explanations =
        all.into_iter().map(|Explained { source, explanation, history }| MessageExplanation {
            topic: source.topic.to_string(),
            partition: source.id.partition.get(),
            offset: explanation.offset.map(Offset::get),
            reason: explanation.reason.name(),
            text: explanation.text,
            time: explanation.time.map(Timestamp::as_millis),
            blocked_by: explanation.blocked_by.map(Offset::get),
            history: history
                .into_iter()
                .map(|it| MessageEvent { time: it.time.as_millis(), text: it.text })
                .collect(),
        });
    Ok(MessageExplanations { explanations: explanations.collect() })
}
