//! Executes the commands that create, change and delete queues.

use std::sync::Arc;

use duramen_types::{FeatureLevel, LedgerId, QueueId, TopicId};

use super::State;
use crate::command::Command;
use crate::lifetime::{LifetimeChange, LifetimeStep};
use crate::limits::{QUEUE_TOPICS_MAX, QUEUES_MAX};
use crate::outcome::{Outcome, Refusal};
use crate::queue::{Queue, QueueChange, Queues, Subscription};

impl State {
    /// Returns all queues.
    #[must_use]
    pub fn queues(&self) -> &Queues {
        &self.queues
    }

    /// Returns the topics whose queues a command may affect, or `None` for all topics.
    #[must_use]
    pub fn queue_topics_of(&self, command: &Command) -> Option<Vec<TopicId>> {
        let read =
            |name| self.queues.get(name).into_iter().flat_map(|it| it.topics.keys().copied());
        Some(match command {
            Command::CreateQueue(change) | Command::AlterQueue(change) => {
                read(&change.name).chain(change.topics.iter().map(|it| it.0)).collect()
            }
            Command::DeleteQueue { name, .. } => read(name).collect(),
            Command::ChangeLifetime(LifetimeChange {
                name,
                step: LifetimeStep::Delete { topics, .. },
                ..
            }) => read(name).chain(topics.iter().copied()).collect(),
            Command::DeleteRecords { partition, .. } => vec![partition.topic],
            Command::DeleteTopic { topic, .. } => vec![*topic],
            Command::FinalizeLevel { .. } => return None,
            _ => Vec::new(),
        })
    }

    /// Returns the queue that a command would create.
    ///
    /// # Errors
    /// The [`Refusal`] of the command.
    pub fn created_queue(&self, new: &QueueChange) -> Result<Queue, Refusal> {
        match self.queues.get(&new.name) {
            // This is a retry, and the first attempt was committed.
            Some(queue) if queue.id == new.id => Ok(Queue::clone(queue)),
            Some(_) => Err(Refusal::QueueExists),
            None if self.queues.iter().len() >= QUEUES_MAX => Err(Refusal::QueueLimit),
            None => {
                self.check_not_exchange(new)?;
                let (name, holder) = (new.name.clone(), new.holder);
                self.changed(Queue { name, id: new.id, holder, ..Queue::default() }, new)
            }
        }
    }

    /// Returns the queue as a command would change it.
    ///
    /// # Errors
    /// The [`Refusal`] of the command.
    pub fn altered_queue(&self, change: &QueueChange) -> Result<Queue, Refusal> {
        let queue = self.queues.get(&change.name).filter(|queue| queue.id == change.id);
        self.changed(Queue::clone(queue.ok_or(Refusal::UnknownQueue)?), change)
    }

    fn changed(&self, mut queue: Queue, change: &QueueChange) -> Result<Queue, Refusal> {
        for &(id, weight) in &change.topics {
            if weight == 0 {
                queue.topics.remove(&id);
                continue;
            }
            let topic = self.topics.get(&id).ok_or(Refusal::UnknownTopic)?;
            let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            let new =
                Subscription { ledger: LedgerId::new(self.applied.get()), weight, partitions };
            queue.topics.entry(id).or_insert(new).weight = weight;
        }
        if queue.topics.len() > QUEUE_TOPICS_MAX {
            return Err(Refusal::QueueLimit);
        }
        let before = std::mem::take(&mut queue.settings);
        queue.settings = self.changed_settings(&before, &change.set, &change.unset)?;
        if self.level >= FeatureLevel::FOURTEEN {
            crate::aliases::complete(self, &mut queue, &before, change);
        }
        // The node that proposes checks this too, but two changes can cross.
        let is_shared = crate::state::partitions::has_sessions(&queue) && queue.topics.len() > 1;
        if self.level >= FeatureLevel::FOURTEEN && is_shared {
            return Err(Refusal::QueueLimit);
        }
        queue.owners.update(change, &queue.settings);
        Ok(queue)
    }

    pub(super) fn store_queue(&mut self, queue: Queue) -> Outcome {
        let outcome = Outcome::QueueChanged { queue: queue.id };
        Arc::make_mut(&mut self.queues).insert(queue);
        outcome
    }

    pub(super) fn delete_queue(&mut self, name: &str, id: QueueId) -> Outcome {
        if self.queues.get(name).is_some_and(|queue| queue.id == id) {
            Arc::make_mut(&mut self.queues).remove(name);
            self.unbind_queue(name);
        }
        Outcome::QueueChanged { queue: id }
    }
}
