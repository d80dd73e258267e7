//! Records the use of a queue, or deletes it together with its topics.

use duramen_types::TopicId;

use super::State;
use crate::aliases::DEAD_LETTERS;
use crate::lifetime::{LifetimeChange, LifetimeStep, USAGE, USED_AT};
use crate::outcome::{Outcome, Refusal};
use crate::queue::Queue;

/// Up to this difference, a recorded time never goes back. Beyond it, one clock was wrong.
const CLOCK_ERROR_MS: u64 = 60_000;

impl State {
    pub(super) fn change_lifetime(&mut self, change: &LifetimeChange) -> Result<Outcome, Refusal> {
        let Some(queue) = self.queues.get(&change.name).filter(|it| it.id == change.id) else {
            return match change.step {
                LifetimeStep::Use(..) => Err(Refusal::UnknownQueue),
                LifetimeStep::Delete { .. } => Ok(Outcome::QueueChanged { queue: change.id }),
            };
        };
        if !change.expected.is_empty() && change.expected != queue.lifetime_settings() {
            return Err(Refusal::UnknownQueue);
        }
        match &change.step {
            LifetimeStep::Use(at, usage) => {
                let mut queue = Queue::clone(queue);
                // Each use stores another time, so that earlier preconditions fail.
                let mut millis = at.as_millis();
                if let Some(last) =
                    queue.settings.get(USED_AT).and_then(|it| it.parse::<i64>().ok())
                    && last.abs_diff(millis) < CLOCK_ERROR_MS
                {
                    millis = millis.max(last.saturating_add(1));
                }
                queue.settings.insert(USED_AT.to_owned(), millis.to_string());
                queue.settings.extend(usage.map(|it| (USAGE.to_owned(), it.name().to_owned())));
                Ok(self.store_queue(queue))
            }
            LifetimeStep::Delete { topics, dead_letter_queue } => {
                if let Some(id) = dead_letter_queue {
                    self.delete_queue(&format!("{}{DEAD_LETTERS}", change.name), *id);
                }
                let outcome = self.delete_queue(&change.name, change.id);
                topics.iter().for_each(|id| self.delete_unread_topic(*id));
                Ok(outcome)
            }
        }
    }

    fn delete_unread_topic(&mut self, id: TopicId) {
        if let Some(topic) = self.topics.get(&id).cloned()
            && self.queues.of_topic(id).next().is_none()
        {
            let deleted = self.delete(&topic.name, id);
            debug_assert!(deleted.is_ok(), "a topic must be found by its own name");
        }
    }
}
