//! Collects published messages, and translates their properties into the terms of each copy.

use std::collections::{BTreeMap, BTreeSet};

use amq_protocol::types::AMQPValue;
use duramen_broker::labels::amqp::REJECT_TO_EXCHANGE;
use duramen_broker::{
    Copies, DeadLetter, OnBlocked, Operation, PlainRecord, Recipient, Resource, Route, Routed,
    Session, Terms,
};
use duramen_queue::DeadCause;

use crate::error::{Code, Failure};
use crate::format::as_integer;
use crate::labels::{Declared, OVERFLOW, topic_name};
use crate::message::Message;
use crate::node::client::Client;
use crate::node::{Node, with_retries};

/// The header with the milliseconds that a message waits at a delaying exchange.
const DELAY: &str = "x-delay";

/// While it waits: the exchanges that route it afterwards, one in each line.
pub(super) const DELAYED_BY: &str = "amqp-delayed-by";

/// Messages, and the queues that receive them.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    routed: Copies,
    /// The messages that are routed later, each with its index and its delay.
    delayed: Vec<(usize, (PlainRecord, i64))>,
    /// The size of all copies. A message without a queue counts once.
    pub(crate) bytes: usize,
    /// The number of all copies.
    pub(crate) copies: usize,
}

impl Batch {
    /// Adds a message for some queues. Nothing is added unless the caller may write to all.
    pub(crate) fn add(
        &mut self,
        node: &std::sync::Arc<Node>,
        session: &Session,
        mut message: Message,
        Routed { mut routes, delays }: Routed,
    ) -> Result<(), Failure> {
        let timestamp = node.broker.now_at_latest();
        let mut delayed = None;
        if !node.has_level_fourteen() {
            routes
                .iter()
                .for_each(|it| node.start_expirer(Some(session), &Declared(it.queue.clone())));
        } else if !delays.is_empty()
            && let Some(millis) = take_delay(&mut message)
        {
            // The publisher should learn of a missing permission now.
            for route in routes.extract_if(.., |it| it.is_delayed) {
                session.authorize(
                    Operation::Write,
                    Resource::Topic(&topic_name(&route.queue.name, 0)),
                )?;
            }
            let mut record = PlainRecord { timestamp, ..message.to_record()? };
            record.set_header(DELAYED_BY, delays.join("\n"));
            delayed = Some((self.routed.records().len(), (record, millis)));
        }
        let (record, recipients) = seal(message, routes)?;
        let copies = recipients.len() + usize::from(delayed.is_some());
        let bytes =
            record.memory_bytes() * copies.max(1) + delays.iter().map(String::len).sum::<usize>();
        node.broker.queues().add_copies(
            session,
            &mut self.routed,
            PlainRecord { timestamp, ..record },
            &recipients,
        )?;
        self.delayed.extend(delayed);
        self.bytes += bytes;
        // The name of an exchange takes as much memory as several copies.
        self.copies += copies + 8 * delays.len();
        Ok(())
    }

    /// Removes the copies for which a queue has no room, and returns their messages' indexes.
    pub(crate) async fn reject_overflow(
        &mut self,
        node: &Node,
        session: &Session,
    ) -> Result<BTreeSet<usize>, Failure> {
        let mut rejected = BTreeSet::new();
        for queue in self.routed.limited_queues() {
            let queue = Declared(queue);
            let room =
                match with_retries(|| node.broker.queues().room(&node.own, queue.name())).await {
                    Err(failure) if failure.code == Code::NotFound => continue,
                    room => room?,
                };
            let excess = self.routed.limit(queue.id(), room);
            if queue.label(OVERFLOW) == Some(REJECT_TO_EXCHANGE) {
                let dead = excess.iter().map(|index| DeadLetter {
                    record: self.routed.records()[*index].clone(),
                    id: String::new(),
                    cause: DeadCause::Overflow,
                    was_delivered: false,
                });
                let dead = dead.collect();
                node.store_dead_letters(session, &queue, dead).await?;
            }
            rejected.extend(excess);
        }
        Ok(rejected)
    }

    /// Stores all copies. Returns the error of each message that lacks a copy.
    pub(crate) async fn store(
        mut self,
        client: &Client,
        session: &Session,
        on_blocked: OnBlocked<'_>,
    ) -> BTreeMap<usize, Failure> {
        let queues = client.node.broker.queues();
        let mut errors = queues.store_copies(session, &mut self.routed, on_blocked).await;
        let (indexes, delayed): (Vec<_>, Vec<_>) = self.delayed.into_iter().unzip();
        if !delayed.is_empty()
            && let Err(error) =
                queues.store_delayed(session, &client.host, delayed, on_blocked).await
        {
            errors.push((error, indexes));
        }
        let mut failures = BTreeMap::new();
        for (error, indexes) in errors {
            let mut failure = Failure::from(error);
            // The queue for delayed messages was idle, and has just been deleted.
            failure.is_temporary |= failure.code == Code::NotFound;
            failures.extend(indexes.into_iter().map(|index| (index, failure.clone())));
        }
        failures
    }
}

/// Returns the record of a message, and how each queue delivers it. A remaining delay passes in the queues.
pub(super) fn seal(
    mut message: Message,
    routes: Vec<Route>,
) -> Result<(PlainRecord, Vec<Recipient>), Failure> {
    let ttl_ms = message.ttl_ms()?;
    let priority = message.properties.priority().unwrap_or(0);
    let delay_ms =
        if routes.iter().any(|it| it.is_delayed) { take_delay(&mut message) } else { None };
    message.remove_header("BCC");
    let recipients = routes.into_iter().map(|route| {
        let queue = Declared(route.queue);
        let mut terms = Terms { priority: queue.priority(priority), ..Terms::default() };
        if route.is_delayed {
            terms.postpone_ms = delay_ms.unwrap_or(0);
        }
        // A polled queue would drop an expired message that the listener must dead-letter.
        if let Some(millis) = queue.ttl_ms(ttl_ms)
            && !queue.is_polled()
        {
            terms.ttl_ms = millis;
            terms.is_immediate =
                terms.postpone_ms == 0 && [ttl_ms, queue.unenforced_ttl_ms()].contains(&Some(0));
        }
        Recipient { level: queue.level(priority), queue: queue.0, terms }
    });
    Ok((message.to_record()?, recipients.collect()))
}

/// Returns the delay of a message. As in RabbitMQ, it becomes negative, so it applies only once.
fn take_delay(message: &mut Message) -> Option<i64> {
    let value = message.header(DELAY)?;
    let millis = as_integer(value)
        .or_else(|| crate::format::as_text(value)?.parse().ok())
        .filter(|it| *it > 0)?;
    message.set_header(
        DELAY,
        i32::try_from(-millis).map_or(AMQPValue::LongLongInt(-millis), AMQPValue::LongInt),
    );
    Some(millis)
}
