//! Turns the messages of a send into records of the entity that it names.

mod before_finalize;
mod routed;
mod target;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::Session;
use duramen_metadata::{Queue, Topic};

pub(crate) use self::routed::Routed;
use self::target::Target;
pub(crate) use self::target::Targets;
use crate::entity::topic_ttl_ms;
use crate::error::Failure;
use crate::format::Budget;
use crate::limits::VALUES_MAX;
use crate::memory;
use crate::message::{Message, Payload, SCHEDULED, recipients};
use crate::node::Node;
use crate::work::Work;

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

    /// Returns the topic that stores scheduled messages, and whether their numbers must say so.
    pub(crate) fn schedule_topic(&mut self) -> Result<(Arc<Topic>, bool), Failure> {
        if self.targets.is_direct {
            return Ok((Arc::clone(&self.first.topic), self.first.is_converted()));
        }
        Ok((self.targets.final_topic(Arc::clone(&self.first))?, false))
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
        self.spend(memory::work_of(budget.memory_bytes())).await?;
        for bytes in messages? {
            let mut budget = Budget::new(VALUES_MAX);
            let message = Message::parse(bytes, &mut budget);
            self.hold(budget.memory_bytes()).await?;
            let message = message?;
            self.sent_key.clone_from(&message.properties.group_id);
            if self.targets.is_direct {
                if !first.forwards() {
                    first.check_session(&message)?;
                }
                self.store(&first, &message, None).await?;
            } else {
                self.add(&first, &message, 0).await?;
            }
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
        self.spend(memory::work_of(bytes)).await
    }

    async fn store(
        &mut self,
        target: &Target,
        message: &Message,
        only: Option<&[&Queue]>,
    ) -> Result<(), Failure> {
        let ttl_ms = topic_ttl_ms(&target.topic);
        let now = match message.annotation(SCHEDULED) {
            Some(_) => self.node.broker.agreed_now().await?,
            None => self.node.broker.now(),
        };
        let mut record = message.to_record(now, ttl_ms, target.has_keyed_ids);
        // An action must not choose which value is replaced.
        if target.is_compacted {
            record.key = self.sent_key.clone().map(Bytes::from);
        }
        if let Some(queues) = only {
            recipients::mark(&mut record, queues.iter().map(|it| it.name.as_str()));
        }
        // The body is a part of the transfer, which has its own charge.
        let bytes = record.memory_bytes() - record.value.as_ref().map_or(0, Bytes::len);
        self.records.push(&target.topic, record)?;
        self.work.held_bytes += bytes;
        self.spend(bytes + memory::work_of(message.memory_bytes)).await
    }
}
