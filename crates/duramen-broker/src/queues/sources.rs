//! Finds the partitions of a queue, and calls their dispatchers.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::Queue;
use duramen_metadata::aliases::DEAD_LETTERS;
use duramen_node::find_fresh;
use duramen_queue::{
    Call, Outcome, Policy, QueueError, Reply, SessionCall, Settlement, Summary, keys,
};
use duramen_types::{LedgerId, MetadataIndex, Offset, PartitionId, TopicId, TopicPartition};
use tokio::time::Instant;

use super::Queues;
use super::clients::Visit;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::{ServingNode, shown};
use crate::error::BrokerError;
use crate::forward::format::{Answer, LeaderCall, MemoryAction};
use crate::forward::send::route;
use crate::forward::values::Consumers;
use crate::limits;
use crate::parallel::in_parallel;

/// A partition that a queue reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The partition.
    pub id: TopicPartition,
    /// The queue's ledger in the partition.
    pub ledger: LedgerId,
}

/// The place of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageId {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionId,
    /// The offset.
    pub offset: Offset,
}

pub(super) type SummaryTest = fn(&Summary) -> bool;

/// A queue for which a call is authorized.
pub(super) struct OpenQueue<'a> {
    pub(super) queues: &'a Queues,
    pub(super) local: &'a Arc<ServingNode>,
    pub(super) queue: Arc<Queue>,
    /// `None` if the node calls the dispatchers for itself.
    caller: Option<Caller>,
    /// Keeps a temporary queue during a reader's call.
    visit: Option<Visit>,
}

impl Queues {
    pub(super) async fn open_queue(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
    ) -> Result<OpenQueue<'_>, BrokerError> {
        let local = self.gate.admit(caller, operation, Resource::Queue(name))?;
        let mut open = OpenQueue::find(self, local, Some(caller.clone()), name).await?;
        if operation == Operation::Read {
            // A reader of the dead letters keeps their source, because they end together.
            let source = name
                .strip_suffix(DEAD_LETTERS)
                .and_then(|it| local.metadata().state().queues().get(it).cloned());
            let is_temporary = |it: &&Arc<Queue>| {
                it.settings.contains_key(keys::AUTO_DELETE.name())
                    || it.settings.contains_key(keys::IDLE_TIMEOUT.name())
            };
            let kept = std::iter::once(&open.queue).chain(&source).find(is_temporary);
            open.visit = kept.map(|it| self.clients.visit(it.id, Consumers::default()));
        }
        Ok(open)
    }

    /// Opens the newest state of a queue for the node itself. Fails if the queue was deleted.
    pub(super) fn reopen(&self, queue: &Queue) -> Result<OpenQueue<'_>, BrokerError> {
        let local = self.gate.local()?;
        let current = local
            .metadata()
            .state()
            .queues()
            .get(&queue.name)
            .filter(|it| it.id == queue.id)
            .cloned();
        let current =
            current.ok_or_else(|| BrokerError::UnknownQueue { name: shown(&queue.name) })?;
        Ok(OpenQueue::own(self, local, current))
    }
}

impl<'a> OpenQueue<'a> {
    pub(super) async fn find(
        queues: &'a Queues,
        local: &'a Arc<ServingNode>,
        caller: Option<Caller>,
        name: &str,
    ) -> Result<Self, BrokerError> {
        let queue = find_fresh(local, |state| state.queues().get(name).cloned()).await?;
        let queue = queue.ok_or_else(|| BrokerError::UnknownQueue { name: shown(name) })?;
        Ok(Self { queues, local, queue, caller, visit: None })
    }

    pub(super) const fn own(
        queues: &'a Queues,
        local: &'a Arc<ServingNode>,
        queue: Arc<Queue>,
    ) -> Self {
        Self { queues, local, queue, caller: None, visit: None }
    }

    /// Notes that the caller is a worker which does not say when it leaves.
    pub(super) fn note_poll(&self) {
        if self.visit.is_some() {
            self.queues.clients.note_poll(self.queue.id);
        }
    }

    /// Returns the partitions, ordered by the names of their topics. A queue in memory has one, with a
    /// nil topic and the queue's id as its ledger.
    pub(super) fn sources(&self) -> Vec<Source> {
        if self.queue.holder.is_some() {
            let id = TopicPartition { topic: TopicId::NIL, partition: PartitionId::ZERO };
            return vec![Source {
                topic: self.queue.name.as_str().into(),
                id,
                ledger: LedgerId::new(self.queue.id.get()),
            }];
        }
        let state = self.local.metadata().state();
        let topics = self.queue.topics.iter();
        let topics = topics.filter_map(|(id, it)| Some((state.topic_by_id(*id)?, it.ledger)));
        let mut topics: Vec<_> = topics.collect();
        topics.sort_by_key(|(topic, _)| &topic.name);
        let sources = topics.into_iter().flat_map(|(topic, ledger)| {
            let name = Arc::<str>::from(topic.name.as_str());
            topic.partitions().map(move |(partition, _)| {
                let id = TopicPartition { topic: topic.id, partition };
                Source { topic: Arc::clone(&name), id, ledger }
            })
        });
        sources.collect()
    }

    /// Whether the receipts of a ledger belong to the queue.
    pub(super) fn has_ledger(&self, topic: TopicId, ledger: LedgerId) -> bool {
        match self.queue.holder {
            Some(_) => topic.is_nil() && ledger.get() == self.queue.id.get(),
            None => self.queue.topics.get(&topic).is_some_and(|it| it.ledger == ledger),
        }
    }

    pub(super) fn source_of(&self, message: &MessageId) -> Result<Source, BrokerError> {
        let found = self.sources().into_iter().find(|source| source.contains(message));
        found.ok_or_else(|| {
            let (topic, partition) = (shown(&message.topic), message.partition);
            let rule = format!("the queue does not read partition {partition} of topic {topic:?}");
            BrokerError::invalid("message", rule)
        })
    }

    /// Calls the dispatcher of a partition, and waits for a leader if necessary.
    pub(super) async fn call(&self, source: &Source, call: Call) -> Result<Reply, BrokerError> {
        self.call_within((source.id, source.ledger), call, limits::LEADER_WAIT).await
    }

    #[boxed]
    pub(super) async fn call_within(
        &self,
        (id, ledger): (TopicPartition, LedgerId),
        call: Call,
        leader_wait: Duration,
    ) -> Result<Reply, BrokerError> {
        call.check()?;
        super::delays::check_call(&self.queue, &call)?;
        if self.queue.holder.is_some() {
            return reply(
                self.queues.call_holder(self.local, &self.queue, MemoryAction::Call(call)).await?,
            );
        }
        // Workers do not wait for the leader's metadata, unless it must find the topic of a reply.
        let has_reply = |it: &Settlement| it.outcome.reply().is_some();
        // Before it knows of `cluster finalize`, it drops the dead letters of such a queue.
        let may_die = |it: &Settlement| {
            matches!(it.outcome, Outcome::Reject { .. } | Outcome::Retry { .. })
                && self.queue.settings.contains_key(duramen_types::label::WAS_POLLED)
        };
        let index = match &call {
            Call::Settle(all) if all.iter().any(|it| has_reply(it) || may_die(it)) => {
                self.local.metadata().applied()
            }
            Call::Take(_)
            | Call::Watch(_)
            | Call::Demand(_)
            | Call::DemandWith(..)
            | Call::Session(
                SessionCall::Held(..) | SessionCall::Steps(_) | SessionCall::Watch(_),
            )
            | Call::Settle(_) => MetadataIndex::ZERO,
            _ => self.local.metadata().applied(),
        };
        let (local, caller) = (self.local, self.caller.as_ref());
        let here = || self.queues.execute(local, caller, (id, ledger), index, call.clone());
        let forwarded = LeaderCall::Queue(ledger, index, call.clone());
        reply(route(local, caller, id, &forwarded, leader_wait, here).await?)
    }

    pub(super) async fn summaries(&self) -> Result<Vec<Summary>, BrokerError> {
        in_parallel(self.sources().iter().map(|it| self.summary(it))).await.into_iter().collect()
    }

    /// Waits for a limited time until some partitions meet a condition. Returns whether they do.
    #[boxed]
    pub(super) async fn await_summaries(&self, sources: &[Source], is_met: SummaryTest) -> bool {
        let deadline = Instant::now() + limits::DRAIN_WAIT;
        for source in sources {
            loop {
                match self.summary(source).await.map(|it| is_met(&it)) {
                    Ok(true) => break,
                    Ok(false) if Instant::now() < deadline => {}
                    _ => return false,
                }
                tokio::time::sleep(limits::FORWARD_RETRY).await;
            }
        }
        true
    }

    pub(super) async fn summary(&self, source: &Source) -> Result<Summary, BrokerError> {
        match self.call(source, Call::Describe).await? {
            Reply::Summary(summary) => Ok(*summary),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}

fn reply(answer: Answer) -> Result<Reply, BrokerError> {
    match answer {
        Answer::Queue(reply) => Ok(reply),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}

impl Source {
    pub(super) fn contains(&self, message: &MessageId) -> bool {
        *self.topic == message.topic && self.id.partition == message.partition
    }

    pub(super) fn message(&self, offset: Offset) -> MessageId {
        MessageId { topic: self.topic.to_string(), partition: self.id.partition, offset }
    }
}

/// Authorizes what a queue does for the user who defines it: it reads its topics and writes to its
/// dead-letter topic.
pub(super) fn authorize_definition(
    local: &ServingNode,
    caller: &Caller,
    queue: &Queue,
) -> Result<(), BrokerError> {
    local.authorize_topics(caller, Operation::Read, queue.topics.keys().copied())?;
    match &Policy::parse(&queue.name, &queue.settings)?.dead_letter_topic {
        Some(topic) => local.guard.authorize(caller, Operation::Write, Resource::Topic(topic)),
        None => Ok(()),
    }
}

impl OpenQueue<'_> {
    /// Repeats a call for a limited time while the queue examines the records that it needs.
    pub(super) async fn call_examined(
        &self,
        source: &Source,
        call: Call,
    ) -> Result<Reply, BrokerError> {
        let deadline = Instant::now() + limits::LEADER_WAIT;
        loop {
            match self.call(source, call.clone()).await {
                Err(BrokerError::Queue(QueueError::Examining(_))) if Instant::now() < deadline => {}
                reply => return reply,
            }
        }
    }
}
