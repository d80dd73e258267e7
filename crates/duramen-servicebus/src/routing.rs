//! Decides which records a message becomes, when it is sent.
//!
//! A topic stores a message once. If rules keep it from some subscriptions, its headers name the others,
//! and their queues filter by these. So a changed rule does not affect the backlog.

mod routed;
mod target;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::Session;
use duramen_env::Boxed;
use duramen_env::panics::lock;
use duramen_metadata::Queue;
use duramen_queue::limits::SESSION_NAME_BYTES_MAX;

pub(crate) use self::routed::Routed;
use self::target::Target;
pub(crate) use self::target::Targets;
use crate::entity::{SUBSCRIPTIONS, TOPIC_TTL};
use crate::error::{Condition, Failure};
use crate::format::Budget;
use crate::limits::{LOOKUP_WORK, VALUES_MAX};
use crate::message::{Message, Payload};
use crate::node::Node;
use crate::rules::{Evaluation, Program, Rules};
use crate::work::{self, Work};

/// Marks a record that is only for the subscriptions that have a header with [`TO`] and their name.
const ROUTED: &str = "servicebus-routed";
const TO: &str = "servicebus-to.";

/// Returns the filter of a subscription's queue.
pub(crate) fn filter_of(subscription: &str) -> String {
    format!("!exists header.{ROUTED} || exists header.{TO}{subscription}")
}

/// Routes the messages that one call sends to one entity.
pub(crate) struct Router<'a, 'w> {
    node: &'a Node,
    user: &'a Session,
    work: &'a mut Work<'w>,
    targets: Targets<'a>,
    first: Arc<Target>,
    /// The records of the current transfer.
    records: Routed,
    /// The session id that the sender gave the current message.
    sent_key: Option<String>,
}

impl<'a, 'w> Router<'a, 'w> {
    pub(crate) async fn open(
        work: &'a mut Work<'w>,
        user: &'a Session,
        path: &str,
    ) -> Result<Self, Failure> {
        let node = &*work.client().node;
        let mut targets = Targets::new(node, user);
        let first = targets.first(path).await?;
        Ok(Self { node, user, work, targets, first, records: Routed::default(), sent_key: None })
    }

    /// See [`Work::begin_transfer`].
    pub(crate) fn begin_transfer(&mut self) -> bool {
        self.work.begin_transfer()
    }

    /// Adds the records of all messages of a transfer, or of none. Returns their places.
    pub(crate) async fn route(
        &mut self,
        payload: &Payload,
        routed: &mut Routed,
    ) -> Result<Range<usize>, Failure> {
        let held_bytes = self.work.held_bytes;
        let added = self.add_all(payload).await;
        let records = std::mem::take(&mut self.records);
        if added.is_err() {
            self.work.held_bytes = held_bytes;
        }
        added.map(|()| routed.append(records))
    }

    async fn add_all(&mut self, payload: &Payload) -> Result<(), Failure> {
        let first = Arc::clone(&self.first);
        let mut budget = Budget::new(VALUES_MAX);
        let messages = payload.messages(&mut budget);
        self.spend(work::of_memory(budget.memory_bytes())).await?;
        for bytes in messages? {
            let mut budget = Budget::new(VALUES_MAX);
            let message = Message::parse(bytes, &mut budget);
            self.hold(budget.memory_bytes()).await?;
            let message = message?;
            self.sent_key.clone_from(&message.properties.group_id);
            self.add(&first, &message, 0).await?;
            self.work.held_bytes -= budget.memory_bytes();
        }
        Ok(())
    }

    async fn spend(&mut self, work: usize) -> Result<(), Failure> {
        self.work.spend(self.user, work).await
    }

    /// Counts new memory, and the work of filling it.
    async fn hold(&mut self, bytes: usize) -> Result<(), Failure> {
        self.work.held_bytes += bytes;
        self.spend(work::of_memory(bytes)).await
    }

    async fn add(
        &mut self,
        target: &Target,
        message: &Message,
        hops: usize,
    ) -> Result<(), Failure> {
        if let Some(next) = self.targets.next_hop(target.queue.as_deref(), hops)? {
            return self.forward(&next, message, hops).await;
        }
        let is_named = message
            .properties
            .group_id
            .as_ref()
            .is_some_and(|it| it.len() <= SESSION_NAME_BYTES_MAX);
        if hops == 0 && !is_named && target.requires_sessions {
            return Err(Condition::NotAllowed.because(format!("the entity requires sessions, so a message needs a SessionId of at most {SESSION_NAME_BYTES_MAX} bytes")));
        }
        let before = self.records.len();
        let mut recipients = Vec::new();
        for queue in &target.subscriptions {
            let (rules, work) = self.rules_of(queue);
            // The cache may drop them while they are in use.
            self.work.held_bytes += rules.memory_bytes;
            self.spend(work).await?;
            if self.apply(target, queue, &rules, message, hops).await? {
                recipients.push(&**queue);
            }
            self.work.held_bytes -= rules.memory_bytes;
        }
        let is_needed = !recipients.is_empty() || target.has_other_readers || target.is_compacted;
        if !is_needed && self.records.len() > before {
            return Ok(());
        }
        let is_for_all = recipients.len() == target.subscriptions.len();
        self.store(target, message, (!is_for_all).then_some(&recipients)).await
    }

    fn forward<'f>(
        &'f mut self,
        next: &'f Target,
        message: &'f Message,
        hops: usize,
    ) -> Boxed<'f, Result<(), Failure>> {
        Box::pin(self.add(next, message, hops + 1))
    }

    /// Returns the rules of a subscription, and the work of finding or parsing them.
    fn rules_of(&self, queue: &Arc<Queue>) -> (Arc<Rules>, usize) {
        if let Some(rules) = lock(&self.node.rules).get(queue) {
            return (rules, LOOKUP_WORK);
        }
        let rules = Arc::new(Rules::of(&queue.settings));
        lock(&self.node.rules).insert(queue, &rules, || self.node.env.random.next_u64());
        (rules, LOOKUP_WORK * duramen_types::label::bytes(&queue.settings))
    }

    /// Adds what a subscription copies and forwards. Returns whether it gets the topic's own record.
    async fn apply(
        &mut self,
        target: &Target,
        queue: &Queue,
        rules: &Rules,
        message: &Message,
        hops: usize,
    ) -> Result<bool, Failure> {
        let mut is_recipient = false;
        for rule in &rules.filters {
            if self.matches(rule, message).await? {
                match self.targets.next_hop(Some(queue), hops)? {
                    Some(next) => self.forward(&next, message, hops).await?,
                    None => is_recipient = true,
                }
                break;
            }
        }
        for rule in &rules.actions {
            if !self.matches(rule, message).await? {
                continue;
            }
            let next = self.targets.next_hop(Some(queue), hops)?;
            if next.is_none() && !self.may_copy(queue, target)? {
                return Ok(true);
            }
            let mut evaluation = Evaluation::new(&self.node.env);
            let copy = rule.copy(message, &mut evaluation);
            self.hold(copy.memory_bytes).await?;
            self.spend(evaluation.work()).await?;
            match next {
                Some(next) => self.forward(&next, &copy, hops).await?,
                None => self.store(target, &copy, Some(&[queue])).await?,
            }
            self.work.held_bytes -= copy.memory_bytes;
        }
        Ok(is_recipient)
    }

    async fn matches(&mut self, rule: &Program, message: &Message) -> Result<bool, Failure> {
        let mut evaluation = Evaluation::new(&self.node.env);
        let matches = rule.matches(message, &mut evaluation);
        self.spend(evaluation.work()).await?;
        Ok(matches)
    }

    /// In a compacted topic, a copy would replace a value, or be removed before it is received.
    fn may_copy(&self, queue: &Queue, target: &Target) -> Result<bool, Failure> {
        let queues = self.node.broker.queues();
        Ok(!target.is_compacted && queues.labels_may_write(queue, &target.topic.name)?)
    }

    async fn store(
        &mut self,
        target: &Target,
        message: &Message,
        only: Option<&[&Queue]>,
    ) -> Result<(), Failure> {
        let ttl_ms = target.topic.settings.get(TOPIC_TTL).and_then(|it| it.parse().ok());
        let mut record = message.to_record(self.node.env.clock.now(), ttl_ms, target.has_keyed_ids);
        // An action must not choose which value is replaced.
        if target.is_compacted {
            record.key = self.sent_key.clone().map(Bytes::from);
        }
        if let Some(queues) = only {
            let names = queues
                .iter()
                .filter_map(|it| Some(format!("{TO}{}", it.name.split_once(SUBSCRIPTIONS)?.1)));
            record.headers.extend(
                names.chain([ROUTED.to_owned()]).map(|name| (name, Some(Bytes::from_static(b"1")))),
            );
        }
        // The body is a part of the transfer, which has its own charge.
        let bytes = record.memory_bytes() - record.value.as_ref().map_or(0, Bytes::len);
        self.records.push(&target.topic, record)?;
        self.work.held_bytes += bytes;
        self.spend(bytes + work::of_memory(message.memory_bytes)).await
    }
}
