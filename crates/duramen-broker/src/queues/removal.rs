//! Deletes a queue with its bindings, and with the topics that exist only for it.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::aliases::DEAD_LETTERS;
use duramen_metadata::aliases::amqp::is_half_deleted;
use duramen_metadata::{DeadExchange, LifetimeStep, Queue, State, Topic, dead_topic};
use duramen_types::FeatureLevel;
use duramen_types::label::is_set;

use super::Queues;
use super::admin::propose;
use super::lifetime::{Condition, command};
use super::sources::SummaryTest;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::deletion::{Confirmed, Deletion, confirm};
use crate::error::BrokerError;
use crate::forward::send::await_applied;
use crate::labels::{TEMPORARY, is_topic_of, topic_name};

/// Below feature level 9, a queue with priorities gets up to this many topics.
const LEVELS: usize = 3;

/// The deletion of a queue. Its confirmation also shows this node all other readers of its topics.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    queue: Arc<Queue>,
    is_requested: bool,
}

impl Removal {
    /// A deletion that this node has derived from the queue's lifetime.
    pub(super) fn derived(queue: &Arc<Queue>) -> Self {
        Self { queue: Arc::clone(queue), is_requested: false }
    }

    fn applies_to(&self, current: &Queue) -> bool {
        let is_unchanged = match self.queue.lifetime().holder {
            // No other connection can use the queue.
            Some(holder) => current.lifetime().holder == Some(holder),
            None => *current == *self.queue,
        };
        current.id == self.queue.id
            && (self.is_requested || is_unchanged || is_half_deleted(current))
    }
}

impl Deletion for Removal {
    fn is_allowed(&self, state: &State) -> bool {
        let Some(current) = state.queues().get(&self.queue.name) else { return false };
        (self.is_requested || !is_restoring(state, current)) && self.applies_to(current)
    }
}

/// A restore fails if one of its topics disappears.
pub(super) fn is_restoring(state: &State, queue: &Queue) -> bool {
    queue.topics.keys().filter_map(|id| state.topic_by_id(*id)).any(|it| it.is_restoring())
}

/// Returns the topics that were created for a queue, and that no other queue reads.
pub(super) fn own_topics(state: &State, queue: &Queue) -> Vec<Arc<Topic>> {
    let named = (0..LEVELS).filter_map(|level| state.topic(&topic_name(&queue.name, level)));
    let readers = |id| state.queues().of_topic(id).map(|(_, it)| it.id);
    named
        .filter(|it| is_topic_of(it, &queue.name) && readers(it.id).eq([queue.id]))
        .cloned()
        .collect()
}

/// The settings of a queue prove no permission on its topics, so a node deletes only these.
fn temporary_topics(state: &State, queue: &Queue) -> Vec<Arc<Topic>> {
    let mut topics = own_topics(state, queue);
    topics.retain(|it| is_set(&it.settings, TEMPORARY));
    topics
}

/// Returns the queue that exists for the dead letters of another.
pub(super) fn dead_letter_queue<'a>(state: &'a State, queue: &Queue) -> Option<&'a Arc<Queue>> {
    state.queues().get(&format!("{}{DEAD_LETTERS}", queue.name))
}

impl Queues {
    /// Deletes a queue if it still exists, with the topics that were created for it and that no other
    /// queue reads. Waits for a limited time until all nodes know that.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn delete_with_topics(
        &self,
        session: &Session,
        queue: &Arc<Queue>,
    ) -> Result<(), BrokerError> {
        let local = self.gate.admit(session, Operation::Delete, Resource::Queue(&queue.name))?;
        if confirm(local, vec![Removal { queue: Arc::clone(queue), is_requested: true }])
            .await?
            .is_empty()
        {
            return Ok(());
        }
        let topics = own_topics(&local.metadata().state(), queue);
        for topic in &topics {
            session.authorize(Operation::Delete, Resource::Topic(&topic.name))?;
        }
        self.remove(queue, Condition::Always, &topics, None).await
    }

    /// Deletes a queue in the node's own name, unless a client has begun to use it.
    #[boxed]
    pub(super) async fn reap(&self, removal: &Confirmed<Removal>) -> Result<(), BrokerError> {
        let queue = &removal.queue;
        let (topics, dead_letters) = {
            let state = self.gate.local()?.metadata().state();
            let mut topics = temporary_topics(&state, queue);
            let dead_letters = dead_letter_queue(&state, queue).filter(|it| {
                state.level() >= FeatureLevel::FOURTEEN
                    && !is_restoring(&state, it)
                    && !temporary_topics(&state, it).is_empty()
            });
            topics.extend(dead_letters.into_iter().flat_map(|it| temporary_topics(&state, it)));
            (topics, dead_letters.cloned())
        };
        match self.remove(queue, Condition::Unchanged, &topics, dead_letters.as_deref()).await {
            Err(error) if super::is_deleted(&error) => Ok(()),
            removed => removed,
        }
    }

    async fn remove(
        &self,
        queue: &Queue,
        condition: Condition,
        topics: &[Arc<Topic>],
        dead_letters: Option<&Queue>,
    ) -> Result<(), BrokerError> {
        let local = self.gate.local()?;
        self.clients.release(queue.id);
        if local.metadata().level() >= FeatureLevel::FOURTEEN {
            let step = LifetimeStep::Delete {
                topics: topics.iter().map(|it| it.id).collect(),
                dead_letter_queue: dead_letters.map(|it| it.id),
            };
            propose(local, &command(queue, condition, step)).await?;
        } else {
            self.delete_in_steps(queue, topics).await?;
        }
        self.in_memory.forget(queue.id);
        await_applied(local, local.metadata().applied()).await;
        Ok(())
    }

    /// Waits for a limited time while dead letters are on their way to an exchange or a topic. Returns
    /// whether none remain.
    #[boxed]
    pub async fn await_dead_letters(&self, queue: &Queue) -> bool {
        let Ok(open) = self.reopen(queue) else { return true };
        let is_met: SummaryTest = if open.local.metadata().level() < FeatureLevel::FOURTEEN {
            return true;
        } else if DeadExchange::of(&open.queue.settings).is_some() {
            |it| it.dead == 0 && it.outbox_bytes == 0
        } else if dead_topic(&open.queue.settings).is_some() {
            |it| it.outbox_bytes == 0
        } else {
            return true;
        };
        let is_drained = open.await_summaries(&open.sources(), is_met).await;
        if !is_drained {
            tracing::warn!(
                queue = queue.name,
                "could not dead-letter all messages of a queue that ends"
            );
        }
        is_drained
    }
}

#[cfg(test)]
mod tests {
    use duramen_metadata::Subscription;
    use duramen_metadata::aliases::amqp::{CONSUMED, OWNER, USED_AT};
    use duramen_topology::labels::{CONSUMERS, ID};
    use duramen_types::{LedgerId, QueueId, TopicId};

    use super::*;

    fn queue(id: u64, labels: &[(&str, &str)]) -> Arc<Queue> {
        let settings = labels
            .iter()
            .chain(&[(ID, "1")])
            .map(|(key, it)| ((*key).into(), (*it).into()))
            .collect();
        let topics =
            [(TopicId::NIL, Subscription { ledger: LedgerId::new(1), weight: 1, partitions: 1 })]
                .into();
        Arc::new(Queue { id: QueueId::new(id), settings, topics, ..Queue::default() })
    }

    #[test]
    fn queue_that_was_used_meanwhile_is_deleted_only_on_request() {
        let (unused, consumers) = ([(CONSUMED, "true"), (USED_AT, "5")], format!("{CONSUMERS}2"));
        let (seen, same) = (queue(1, &unused), queue(1, &unused));
        let consumed = queue(1, &[unused[0], unused[1], (&consumers, "1 0")]);
        let declared = queue(1, &[unused[0], (USED_AT, "9")]);
        let all = [same, consumed, declared, queue(2, &unused)];
        let verdicts = |removal: Removal| all.each_ref().map(|it| removal.applies_to(it));
        assert_eq!(verdicts(Removal::derived(&seen)), [true, false, false, false]);
        assert_eq!(
            verdicts(Removal { queue: seen, is_requested: true }),
            [true, true, true, false]
        );
    }

    #[test]
    fn exclusive_queue_is_deleted_while_it_has_the_same_owner() {
        let removal = Removal::derived(&queue(1, &[(OWNER, "1 7"), (USED_AT, "5")]));
        assert!(removal.applies_to(&queue(1, &[(OWNER, "1 7")])));
        assert!(!removal.applies_to(&queue(1, &[(USED_AT, "5")])));
    }
}
