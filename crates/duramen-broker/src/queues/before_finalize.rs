//! What temporary queues need only before `cluster finalize`.
//!
//! Below feature level 14, their state is in labels, and no command has a precondition or deletes a queue
//! with its topics. Below level 9, each node also writes the numbers of its consumers to a label.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::aliases::amqp::{CONSUMED, DELETING, ENDED_AT, EXPIRES, USED_AT};
use duramen_metadata::{Command, Queue, QueueChange, Topic, Usage};
use duramen_topology::labels::CONSUMERS;
use duramen_types::{FeatureLevel, NodeId, QueueId, Timestamp};
use futures::future::try_join_all;
use tokio::sync::{Mutex, MutexGuard};

use super::Queues;
use super::admin::propose;
use super::census::may_have_clients;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::forward::values::Consumers;

/// From this age on, a declaration replaces a lingering queue. Until then, a revival may be under way.
const REPLACEMENT_MS: u64 = 3_000;

/// Queues share this many locks.
const LOCKS: usize = 64;

/// Keeps this node from counting a new consumer of a queue while it deletes that queue as unused.
#[derive(Debug)]
pub(super) struct UsageLocks([Mutex<()>; LOCKS]);

impl Default for UsageLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl UsageLocks {
    pub(super) async fn lock(
        &self,
        local: &ServingNode,
        queue: QueueId,
    ) -> Option<MutexGuard<'_, ()>> {
        if local.metadata().level() >= FeatureLevel::FOURTEEN {
            return None;
        }
        Some(self.0[usize::try_from(queue.get() % LOCKS as u64).unwrap_or(0)].lock().await)
    }
}

pub(super) fn check_revival_is_over(local: &ServingNode, age_ms: u64) -> Result<(), BrokerError> {
    if age_ms < REPLACEMENT_MS && local.metadata().level() < FeatureLevel::FOURTEEN {
        return Err(BrokerError::MetadataUnavailable {
            reason: "another client may be reviving the queue".to_owned(),
        });
    }
    Ok(())
}

/// Returns a change that records a use.
fn change_at(queue: &Queue, now: Timestamp) -> QueueChange {
    let mut change =
        QueueChange { name: queue.name.clone(), id: queue.id, ..QueueChange::default() };
    if queue.settings.contains_key(EXPIRES) {
        change.set.insert(USED_AT.to_owned(), now.as_millis().to_string());
    }
    change
}

pub(super) fn usage_labels(queue: &Queue, now: Timestamp, usage: Option<Usage>) -> Command {
    let mut change = change_at(queue, now);
    match usage {
        Some(Usage::New) => change.unset = vec![CONSUMED.to_owned(), ENDED_AT.to_owned()],
        Some(Usage::Consumed) => {
            change.set.insert(CONSUMED.to_owned(), true.to_string());
            change.unset.push(ENDED_AT.to_owned());
        }
        Some(Usage::Lingering) => {
            drop(change.set.insert(ENDED_AT.to_owned(), now.as_millis().to_string()))
        }
        None => {}
    }
    Command::AlterQueue(change)
}

fn consumers_key(node: NodeId) -> String {
    format!("{CONSUMERS}{node}")
}

/// Returns the consumers of each node that has some.
fn recorded(queue: &Queue) -> BTreeMap<NodeId, Consumers> {
    let all = queue.settings.iter().filter_map(|(key, value)| {
        let node = NodeId::new(key.strip_prefix(CONSUMERS)?.parse().ok()?);
        let (all, exclusive) = value.split_once(' ')?;
        let consumers = Consumers { all: all.parse().ok()?, exclusive: exclusive.parse().ok()? };
        (consumers.all > 0 && *key == consumers_key(node)).then_some((node, consumers))
    });
    all.collect()
}

/// Below feature level 9, returns the consumers of each queue at another node, as far as they are known.
pub(super) fn labelled_consumers(
    local: &ServingNode,
    node: NodeId,
    queues: &[Arc<Queue>],
) -> Option<Vec<Option<Consumers>>> {
    let is_present = may_have_clients(local, node);
    let state = local.metadata().state();
    let read = |queue: &Arc<Queue>| match recorded(
        state.queues().get(&queue.name).filter(|it| it.id == queue.id)?,
    )
    .remove(&node)
    {
        Some(consumers) => is_present.then_some(consumers),
        None => Some(Consumers::default()),
    };
    (state.level() < FeatureLevel::NINE).then(|| queues.iter().map(read).collect())
}

impl Queues {
    /// Returns the queues with an outdated label of this node or of a lost one.
    pub(super) fn miscounted_queues(&self, local: &ServingNode) -> Vec<Arc<Queue>> {
        if local.metadata().level() >= FeatureLevel::NINE {
            return Vec::new();
        }
        let mut all: Vec<_> = local.metadata().state().queues().iter().cloned().collect();
        all.retain(|it| self.correction(local, it).is_some());
        all
    }

    fn correction(&self, local: &ServingNode, queue: &Queue) -> Option<QueueChange> {
        let own = self.gate.options.id;
        let here = self.clients.activity(queue.id).consumers;
        let before = recorded(queue);
        let mut after = before.clone();
        after.retain(|node, _| *node != own && !self.absences.is_gone(local, *node));
        let mut change = change_at(queue, local.host.time().now());
        if here.all > 0 {
            after.insert(own, here);
            change.set.insert(consumers_key(own), format!("{} {}", here.all, here.exclusive));
        }
        change.unset.extend(
            before.keys().filter(|node| !after.contains_key(node)).map(|node| consumers_key(*node)),
        );
        (before != after).then_some(change)
    }

    /// Brings the labels with the numbers of consumers up to date.
    #[boxed]
    pub(super) async fn label_consumers(&self, queue: &Queue) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        // An older count must not overwrite a newer one.
        let _writing = self.usage_locks.lock(local, queue.id).await;
        if local.metadata().level() < FeatureLevel::NINE
            && let Some(change) = self.correction(local, &self.reopen(queue)?.queue)
        {
            local.metadata().state().require(FeatureLevel::SIX)?;
            propose(local, &Command::AlterQueue(change)).await?;
            await_applied(local, local.metadata().applied()).await;
        }
        Ok(())
    }

    /// Deletes the queue last, so that an interrupted call can be repeated.
    #[boxed]
    pub(super) async fn delete_in_steps(
        &self,
        queue: &Queue,
        topics: &[Arc<Topic>],
    ) -> Result<(), BrokerError> {
        if topics.len() > 1 {
            // Deleting must also work if the cluster has no room for a label.
            drop(self.announce_deletion(queue, topics).await);
        }
        let local = self.gate.local()?;
        for topic in topics {
            // It is refused only if the topic is gone.
            local
                .writer
                .propose(&Command::DeleteTopic { name: topic.name.clone(), topic: topic.id })
                .await?;
        }
        propose(local, &Command::DeleteQueue { name: queue.name.clone(), id: queue.id }).await?;
        self.exchanges.remove_stale_bindings().await
    }

    /// Lets publishers treat a queue as deleted, so that they get no error for a missing topic. A
    /// client that declares the queue again can then finish the deletion. Otherwise, its new queue
    /// would read the topics that are about to be deleted.
    async fn announce_deletion(
        &self,
        queue: &Queue,
        topics: &[Arc<Topic>],
    ) -> Result<(), BrokerError> {
        try_join_all(topics.iter().map(|it| self.set_temporary(it, true))).await?;
        let local = self.gate.local()?;
        let mut change = change_at(queue, local.host.time().now());
        change.set.insert(DELETING.to_owned(), true.to_string());
        propose(local, &Command::AlterQueue(change)).await?;
        await_applied(local, local.metadata().applied()).await;
        Ok(())
    }
}
