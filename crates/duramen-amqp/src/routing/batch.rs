//! Collects routed messages, and stores a copy in each of their queues.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use amq_protocol::types::AMQPValue;
use duramen_broker::labels::amqp::REJECT_TO_EXCHANGE;
use duramen_broker::{OnBlocked, Operation, PlainRecord, Resource, Session};
use duramen_queue::headers::{IMMEDIATE, POSTPONE, PRIORITY, TTL};
use duramen_queue::keys;
use duramen_types::QueueId;
use futures::StreamExt as _;

use super::Route;
use super::dead_letters::{Cause, DeadLetter};
use crate::error::{Code, Failure, ignore_missing};
use crate::format::as_integer;
use crate::labels::{Declared, OVERFLOW, topic_name};
use crate::limits;
use crate::message::Message;
use crate::node::{Node, with_retries};

/// The header with the milliseconds that a message waits after a delaying exchange.
const DELAY: &str = "x-delay";

/// Messages, and the queues that receive them.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    items: Vec<Item>,
    /// The size of all copies. A message without a queue counts once.
    pub(crate) bytes: usize,
    /// The number of all copies.
    pub(crate) copies: usize,
    /// By queue and level of priority.
    targets: BTreeMap<(QueueId, usize), Target>,
}

#[derive(Debug)]
struct Item {
    record: PlainRecord,
    ttl_ms: Option<u64>,
    delay_ms: Option<i64>,
    priority: u8,
}

#[derive(Debug)]
struct Target {
    queue: Declared,
    /// Whether one leader knows all consumers that wait.
    has_one_leader: bool,
    /// The indexes of its items, and whether they are delayed.
    copies: Vec<(usize, bool)>,
}

impl Batch {
    /// Adds a message for some queues. Nothing is added unless the caller may write to all.
    pub(crate) fn add(
        &mut self,
        node: &Arc<Node>,
        session: &Session,
        mut message: Message,
        routes: &[Route],
    ) -> Result<(), Failure> {
        let (ttl_ms, priority) = (message.ttl_ms()?, message.properties.priority().unwrap_or(0));
        let key = |route: &Route| (route.queue.id(), route.queue.level(priority));
        for route in routes {
            if let Entry::Vacant(vacant) = self.targets.entry(key(route)) {
                vacant.insert(Target::open(node, session, &route.queue, key(route).1)?);
            }
        }
        let is_delayed = routes.iter().any(|route| route.is_delayed);
        let delay_ms = is_delayed.then(|| take_delay(&mut message)).flatten();
        message.remove_header("BCC");
        let record = PlainRecord { timestamp: node.env.clock.now(), ..message.to_record()? };
        for route in routes {
            self.targets
                .entry(key(route))
                .and_modify(|it| it.copies.push((self.items.len(), route.is_delayed)));
        }
        self.bytes += record.memory_bytes() * routes.len().max(1);
        self.copies += routes.len();
        self.items.push(Item { record, ttl_ms, delay_ms, priority });
        Ok(())
    }

    /// Returns the topics whose permissions the copies need.
    pub(crate) fn topics(&self) -> impl Iterator<Item = String> {
        self.targets.iter().map(|((_, level), it)| topic_name(it.queue.name(), *level))
    }

    /// Removes the copies for which a queue has no room, and returns their messages' indexes.
    pub(crate) async fn reject_overflow(
        &mut self,
        node: &Arc<Node>,
        session: &Session,
    ) -> Result<BTreeSet<usize>, Failure> {
        let mut rejected = BTreeSet::new();
        for Target { queue, copies, .. } in self.targets.values_mut() {
            if !keys::rejects_overflow(&queue.0.settings) {
                continue;
            }
            let mut room =
                match with_retries(|| node.broker.queues().room(&node.own, queue.name())).await {
                    Err(failure) if failure.code == Code::NotFound => continue,
                    room => room?,
                };
            let record = |index: usize| &self.items[index].record;
            let bytes = |index| record(index).value.as_ref().map_or(0, |body| body.len() as u64);
            let excess: Vec<_> = copies
                .extract_if(.., |it| !room.try_subtract(bytes(it.0)))
                .map(|it| it.0)
                .collect();
            if queue.label(OVERFLOW) == Some(REJECT_TO_EXCHANGE) {
                let dead = excess.iter().map(|index| DeadLetter {
                    record: record(*index).clone(),
                    id: String::new(),
                    cause: Cause::Overflow,
                });
                let dead = dead.collect();
                Box::pin(node.store_dead_letters(session, queue, dead)).await?;
            }
            rejected.extend(excess);
        }
        Ok(rejected)
    }

    /// Stores all copies. Returns the error of each message that lacks a copy.
    pub(crate) async fn store(
        &self,
        node: &Node,
        session: &Session,
        on_blocked: OnBlocked<'_>,
    ) -> BTreeMap<usize, Failure> {
        let (mut calls, mut largest) = (Vec::new(), 1);
        for (&(_, level), target) in self.targets.iter().filter(|(_, it)| !it.copies.is_empty()) {
            largest = largest
                .max(target.copies.iter().map(|it| self.items[it.0].record.memory_bytes()).sum());
            calls.push(async move {
                let records = target
                    .copies
                    .iter()
                    .map(|&(index, is_delayed)| target.copy(&self.items[index], is_delayed))
                    .collect();
                let storing = node.broker.queues().store_admitted(
                    session,
                    &target.queue.0,
                    level,
                    records,
                    on_blocked,
                );
                // Messages for a queue that was deleted after routing are dropped.
                (target, ignore_missing(storing.await))
            });
        }
        let parallel = (limits::STORING_BYTES / largest).clamp(1, limits::TOPICS_IN_PARALLEL);
        let mut results = futures::stream::iter(calls).buffer_unordered(parallel);
        let mut failures = BTreeMap::new();
        while let Some((target, result)) = results.next().await {
            if let Err(failure) = result {
                failures.extend(target.copies.iter().map(|(index, _)| (*index, failure.clone())));
            }
        }
        failures
    }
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

impl Target {
    fn open(
        node: &Arc<Node>,
        session: &Session,
        queue: &Declared,
        level: usize,
    ) -> Result<Self, Failure> {
        let name = topic_name(queue.name(), level);
        session.authorize(Operation::Write, Resource::Topic(&name))?;
        let topic = node.known_topic(&name).filter(|it| queue.0.topics.contains_key(&it.id));
        // The queue may have been deleted since the message was routed.
        if topic.is_none()
            && queue.0.holder.is_none()
            && node.known_queue(queue.name())?.is_some_and(|it| it.id() == queue.id())
        {
            return Err(Code::PreconditionFailed.because(format!(
                "queue '{}' does not read the topic '{name}'",
                queue.local_name()
            )));
        }
        node.expire_messages(session, queue);
        let is_single =
            queue.0.topics.len() <= 1 && topic.is_none_or(|it| it.partitions.len() == 1);
        Ok(Self {
            queue: queue.clone(),
            has_one_leader: is_single && node.has_level_nine(),
            copies: Vec::new(),
        })
    }

    fn copy(&self, item: &Item, is_delayed: bool) -> PlainRecord {
        let (queue, mut record) = (&self.queue, item.record.clone());
        let delay_ms = item.delay_ms.filter(|_| is_delayed);
        if let Some(millis) = delay_ms {
            record.set_header(POSTPONE, millis.to_string());
        }
        if item.priority > 0 && queue.has(keys::MAX_PRIORITY.name()) {
            record.set_header(PRIORITY, item.priority.to_string());
        }
        let is_zero = || [item.ttl_ms, queue.unenforced_ttl_ms()].contains(&Some(0));
        match queue.ttl_ms(item.ttl_ms) {
            // The queue would drop an expired message that the listener must dead-letter.
            Some(_) if queue.is_polled() => {}
            Some(_) if is_zero() && self.has_one_leader && delay_ms.is_none() => {
                record.set_header(IMMEDIATE, "")
            }
            Some(millis) => record.set_header(TTL, millis.to_string()),
            None => {}
        }
        record
    }
}
