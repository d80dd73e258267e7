//! Passes the messages of a sender with an address of RabbitMQ, or with none, to the exchanges.

use std::sync::Arc;

use duramen_broker::{Addressed, Operation, Publication, Resource, Session};
use duramen_metadata::aliases::topic_name;
use duramen_topology::names;
use duramen_types::ErrorKind;
use fe2o3_amqp_types::messaging::{DeliveryState, Released};
use serde_amqp::Value;
use serde_amqp::primitives::Timestamp;

use super::intake::{Arrived, Incoming, Intake};
use crate::client::link::Link;
use crate::error::{Condition, Failure, persist};
use crate::format::{Budget, as_integer, as_text};
use crate::message::Message;
use crate::rabbit::{Address, has_queue};
use crate::work::Work;
use crate::{limits, memory};

/// The priority of a message that names none.
const USUAL_PRIORITY: u8 = 4;

pub(super) async fn publish(mut intake: Intake) -> Result<(), Failure> {
    let link = Arc::clone(&intake.link);
    let session = link.client().session(&link.path)?;
    Box::pin(check_target(&link, session)).await?;
    intake.run(|intake, transfers| Box::pin(step(intake, transfers))).await
}

/// Refuses a link to what does not exist, because a released message names no cause.
async fn check_target(link: &Link, session: Session) -> Result<(), Failure> {
    let broker = &link.client().node.broker;
    let host = &link.client().host;
    // A sender without the permission does not learn which queues exist. Its messages are rejected.
    let may_send = |queue: &&str| {
        let topic = topic_name(&names::full(host, queue), 0);
        session.allows(Operation::Write, Resource::Topic(&topic))
    };
    let queue = link.rabbit.as_ref().and_then(Address::queue).filter(may_send);
    let missing = || -> Result<Option<String>, Failure> {
        if !broker.exchanges().read(|it| it.has_host(host))? {
            return Ok(Some(format!("no virtual host '{host}'")));
        }
        // The names of direct reply-to are no queues.
        let Some(queue) = queue.filter(|it| !it.starts_with("amq.")) else { return Ok(None) };
        if broker.metadata().read(|state| has_queue(state, host, queue))? {
            return Ok(None);
        }
        Ok(Some(format!("no queue '{queue}' in the virtual host '{host}'")))
    };
    if missing()?.is_some() {
        persist(|| broker.metadata().refresh()).await?;
    }
    missing()?.map_or(Ok(()), |reason| Err(Condition::NotFound.because(reason)))
}

async fn step(intake: &Intake, transfers: &mut Arrived) -> Result<(), Failure> {
    let link = &*intake.link;
    let client = link.client();
    let session = client.session(&link.path)?;
    session.requests().pay(1).await;
    let mut work = Work::begin(link).await;
    let mut messages = Vec::new();
    let mut taken = Vec::new();
    while work.held_bytes < limits::STEP_BYTES
        && work.begin_transfer()
        && let Some(transfer) = transfers.next()
    {
        match decode(link, &transfer, &session, &mut work).await {
            Ok(message) => {
                messages.push(message);
                taken.push((Ok(()), transfer));
            }
            Err(failure) => taken.push((Err(failure), transfer)),
        }
    }
    let bytes = work.held_bytes;
    let _charge = work.finish(&session, bytes).await?;
    let stopped = || Condition::Forced.because("the node is stopping");
    let listener = client.node.broker.peers().amqp_listener().ok_or_else(stopped)?;
    let mut published = listener.publish(session, client.host.clone(), messages).await.into_iter();
    let mut states = Vec::new();
    let mut unheard = Ok(());
    for (decoded, transfer) in taken {
        let state =
            decoded.and_then(|()| state_of(&transfer, published.next().ok_or_else(stopped)?));
        match transfer.id {
            Some(id) => states.push((id, state.unwrap_or_else(|failure| failure.rejected()))),
            // Only the end of the link can tell this client.
            None => unheard = unheard.and(state.map(drop)),
        }
    }
    intake.settle(&states);
    unheard
}

async fn decode(
    link: &Link,
    transfer: &Incoming,
    session: &Session,
    work: &mut Work<'_>,
) -> Result<Addressed, Failure> {
    let payload = transfer.payload.clone()?;
    if transfer.transaction.is_some() || payload.format != 0 {
        let rule = "an address of RabbitMQ takes neither transactions nor batches";
        return Err(Condition::NotImplemented.because(rule));
    }
    let mut budget = Budget::new(limits::VALUES_MAX);
    let message = Message::parse(payload.bytes, &mut budget);
    work.held_bytes += budget.memory_bytes();
    work.spend(session, memory::work_of(budget.memory_bytes())).await?;
    let message = message?;
    let own = || Address::parse(message.properties.to.as_deref()?);
    let Some(Address { exchange, key }) = link.rabbit.clone().or_else(own) else {
        let rule = "a sender without an address needs `to` with /queues/… or /exchanges/…";
        return Err(Condition::NotAllowed.because(rule));
    };
    let reply_queue = |it: &String| Some(Address::parse(it)?.queue()?.to_owned());
    let reply_to = message.properties.reply_to.as_ref();
    let priority = message.header.priority.0;
    Ok(Addressed {
        exchange,
        routing_key: key.or_else(|| message.properties.subject.clone()).unwrap_or_default(),
        record: message.to_record(link.client().now(), None, false),
        headers: typed_headers(&message),
        priority: (priority != USUAL_PRIORITY).then_some(priority),
        ttl_ms: message.header.ttl,
        content_encoding: message.properties.content_encoding.clone().map(|it| it.0),
        created_ms: message.properties.creation_time.as_ref().map(Timestamp::milliseconds),
        reply_to: reply_to.map(|it| reply_queue(it).unwrap_or_else(|| it.clone())),
    })
}

/// Returns the properties and annotations that exchanges can compare, and that the record hides.
fn typed_headers(message: &Message) -> Vec<(String, serde_json::Value)> {
    let annotations = message.annotations.iter().filter_map(|(key, it)| Some((as_text(key)?, it)));
    // As a header, an annotation would replace the property of the same name.
    let is_header = |key: &str| key.starts_with("x-") && !message.application.contains_key(key);
    let annotations = annotations.filter(|(key, _)| is_header(key));
    let properties = message.application.iter().map(|(key, value)| (key.as_str(), value));
    let properties = properties.filter(|(_, value)| as_text(value).is_none());
    let scalar = |value: &Value| match value {
        Value::Bool(flag) => Some((*flag).into()),
        Value::Double(number) => Some(number.0.into()),
        _ => as_integer(value).map(Into::into).or_else(|| as_text(value).map(Into::into)),
    };
    let all = annotations.chain(properties);
    all.filter_map(|(key, value)| Some((key.to_owned(), scalar(value)?))).collect()
}

fn state_of(transfer: &Incoming, publication: Publication) -> Result<DeliveryState, Failure> {
    match publication {
        Publication::Stored => Ok(transfer.accepted()),
        Publication::Unroutable => Ok(Released {}.into()),
        Publication::Full => Err(Condition::Limit.because("a queue is full")),
        Publication::Missing(text) => Err(Condition::NotFound.because(text)),
        Publication::Denied(text) => Err(Condition::Unauthorized.because(text)),
        Publication::Failed(ErrorKind::Retry, text) => Err(Condition::Busy.because(text)),
        Publication::Failed(_, text) => Err(Condition::NotAllowed.because(text)),
    }
}
