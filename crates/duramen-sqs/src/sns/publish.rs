//! The actions that publish messages. They store a copy in the topic of each matching queue.

use duramen_broker::labels::sns::SUBSCRIPTION;
use duramen_broker::{BrokerError, Operation, PlainRecord, Resource, Session, hashed_id};
use duramen_env::panics::lock;
use duramen_queue::headers;
use futures::StreamExt as _;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::message::Message;
use super::query::{Request, SentMessage};
use super::selection::{Selection, select};
use super::subscription::{Subscription, find_queue};
use super::topic::SnsTopic;
use super::xml;
use crate::attributes::{DELAY, Queue};
use crate::call::Call;
use crate::error::{Code, Failure};
use crate::message::DEDUPLICATION_ID;
use crate::send::{sequence_number, set_delay};
use crate::{format, limits};

/// The copies for one queue.
struct Delivery {
    queue: Queue,
    is_raw: bool,
    indexes: Vec<usize>,
}

pub(super) async fn one(call: &Call, request: Request) -> Result<Value, Failure> {
    let topic = open(call, &request.topic_arn).await?;
    let message = accept(call, &topic, request.message)?;
    let published = publish(call, &topic, vec![message]).await?;
    Ok(result(published.first().ok_or(BrokerError::UnexpectedAnswer)?))
}

pub(super) async fn batch(call: &Call, request: Request) -> Result<Value, Failure> {
    format::check_entry_ids(&Vec::from_iter(request.entries.iter().map(|it| it.0.clone())))?;
    let topic = open(call, &request.topic_arn).await?;
    let mut ids = Vec::new();
    let mut messages = Vec::new();
    let mut failed = Vec::new();
    for (id, sent) in request.entries {
        match accept(call, &topic, sent) {
            Ok(message) => {
                ids.push(id);
                messages.push(message);
            }
            // The later entries would leave a gap in their group.
            Err(failure) if topic.is_fifo() => return Err(failure),
            Err(failure) => failed.push(xml::failed_entry(&id, &failure)),
        }
    }
    if messages.iter().map(|it| it.bytes).sum::<usize>() > limits::PUBLISH_BYTES_MAX {
        let reason = format!("a batch has at most {} bytes", limits::PUBLISH_BYTES_MAX);
        return Err(Code::BatchRequestTooLong.because(reason));
    }
    let published = publish(call, &topic, messages).await?;
    let successful = published.iter().zip(ids).map(|(message, id)| {
        let mut entry = result(message);
        entry["Id"] = id.into();
        entry
    });
    Ok(json!({ "Successful": xml::list(successful), "Failed": xml::list(failed) }))
}

/// Returns the topic with all subscriptions that have been confirmed.
async fn open(call: &Call, arn: &str) -> Result<SnsTopic, Failure> {
    call.broker.metadata().await_routes().await?;
    SnsTopic::open(call, arn, Operation::Write).await
}

fn accept(call: &Call, topic: &SnsTopic, sent: SentMessage) -> Result<Message, Failure> {
    Message::new(sent)?.identify(topic, &*call.env.random)
}

fn result(message: &Message) -> Value {
    json!({ "MessageId": message.id, "SequenceNumber": message.sequence_number })
}

/// Returns the messages once all copies are stored. After an error, some queues may have theirs.
async fn publish(
    call: &Call,
    topic: &SnsTopic,
    messages: Vec<Message>,
) -> Result<Vec<Message>, Failure> {
    if topic.stored.is_restoring() {
        // Its queues may still be missing.
        return Err(Code::ServiceUnavailable.because("the topic is being restored"));
    }
    let mut subscriptions = Vec::new();
    for (queue, _) in topic.labels(SUBSCRIPTION) {
        subscriptions.extend(Subscription::read(topic, queue)?);
    }
    let has_filters = subscriptions.iter().any(Subscription::has_filter);
    let selecting = move || select(subscriptions, &messages).map(|it| (it, messages));
    let (selections, mut messages) = if has_filters {
        call.env.tasks.compute("sns-filter", selecting).await?
    } else {
        selecting()?
    };
    confirm_missing_queues(call, &selections).await?;
    let deliveries = address(call, selections)?;

    // One check of the quota covers all copies, or a repeated publish could always stop at the same queue.
    call.session.writes().admit_unknown().await?;
    let session = Session::from(call.session.self_metered());
    if topic.is_fifo() {
        number(call, &session, topic, &mut messages).await?;
    }
    let arn = topic.arn(&call.region);
    let stores: Vec<_> =
        deliveries.iter().map(|it| store(call, &session, it, &messages, &arn)).collect();
    let results: Vec<_> =
        futures::stream::iter(stores).buffer_unordered(limits::PARALLEL_COPIES).collect().await;
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(messages)
}

/// Reads the newest metadata before a copy is dropped, because another node may have created its queue.
async fn confirm_missing_queues(call: &Call, selections: &[Selection]) -> Result<(), Failure> {
    if lock(&call.refreshed).is_some_and(|it| it.elapsed() < limits::MISSING_QUEUE_TRUST) {
        return Ok(());
    }
    for (subscription, _) in selections {
        if find_queue(call, &subscription.queue)?.is_none() {
            let began = Instant::now();
            call.broker.metadata().refresh().await?;
            *lock(&call.refreshed) = Some(began);
            break;
        }
    }
    Ok(())
}

/// Finds the queues, and authorizes all copies before the first one is stored.
fn address(call: &Call, selections: Vec<Selection>) -> Result<Vec<Delivery>, Failure> {
    let mut deliveries = Vec::new();
    for (subscription, indexes) in selections {
        let mut queue = find_queue(call, &subscription.queue)?;
        if let Some(name) = subscription.dead_queue.filter(|_| queue.is_none()) {
            queue = find_queue(call, &name)?;
        }
        if let Some(queue) = queue {
            call.session.authorize(Operation::Write, Resource::Topic(&queue.name))?;
            deliveries.push(Delivery { queue, is_raw: subscription.is_raw, indexes });
        }
    }
    Ok(deliveries)
}

/// Gives each message the offset of an empty record in the FIFO topic as its sequence number.
async fn number(
    call: &Call,
    session: &Session,
    topic: &SnsTopic,
    messages: &mut [Message],
) -> Result<(), Failure> {
    let record = |it: &Message| PlainRecord {
        key: it.group.clone().map(Into::into),
        ..PlainRecord::default()
    };
    let records = messages.iter().map(record).collect();
    let positions = call.broker.log().publish(session, &topic.stored.name, records).await?;
    for (message, position) in messages.iter_mut().zip(positions) {
        message.sequence_number = Some(sequence_number(position.offset));
    }
    Ok(())
}

async fn store(
    call: &Call,
    session: &Session,
    delivery: &Delivery,
    messages: &[Message],
    topic_arn: &str,
) -> Result<(), Failure> {
    let records: Vec<_> =
        delivery.indexes.iter().map(|at| copy(call, delivery, &messages[*at], topic_arn)).collect();
    session.writes().count(records.iter().map(PlainRecord::memory_bytes).sum());
    match call.broker.log().publish(session, &delivery.queue.name, records).await {
        Ok(_) => Ok(()),
        // The next attempt finds the queue's successor, or applies the redrive policy.
        Err(BrokerError::UnknownTopic { .. }) => Err(Code::ServiceUnavailable
            .because(format!("the queue {:?} was deleted during the call", delivery.queue.name))),
        Err(error) => {
            let Failure { code, message } = error.into();
            Err(code.because(format!(
                "could not store in the queue {:?}: {message}",
                delivery.queue.name
            )))
        }
    }
}

fn copy(
    call: &Call,
    Delivery { queue, is_raw, .. }: &Delivery,
    message: &Message,
    topic_arn: &str,
) -> PlainRecord {
    let mut record =
        PlainRecord { key: message.group.clone().map(Into::into), ..PlainRecord::default() };
    // With one id, a dead-letter queue that several queues share would skip all copies but the first.
    record.set_header(headers::MESSAGE_ID, hashed_id(&format!("{} {}", queue.name, message.id)));
    if let Some(id) = &message.deduplication_id {
        record.set_header(DEDUPLICATION_ID, id.clone());
    }
    set_delay(&mut record, queue.number(&DELAY));
    if *is_raw {
        message.attributes.clone().add_to(&mut record);
        record.value = Some(message.text.clone());
    } else {
        record.value = Some(message.envelope(topic_arn, call.now_ms()));
    }
    call.with_origin(record)
}
