//! The confirmation that precedes the deletion of a queue.

use duramen_broker::{Confirmed, Deletion};
use duramen_metadata::State;

use crate::error::Failure;
use crate::labels::Declared;
use crate::node::Node;

/// The deletion of a queue. Its confirmation also shows this node all other queues
/// that read the same topics.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    pub(crate) queue: Declared,
    is_requested: bool,
}

impl Removal {
    /// A deletion that a client has asked for.
    pub(crate) fn requested(queue: &Declared) -> Self {
        Self { queue: queue.clone(), is_requested: true }
    }

    /// A deletion that this node has derived from the labels.
    pub(crate) fn abandoned(queue: &Declared) -> Self {
        Self { queue: queue.clone(), is_requested: false }
    }

    fn applies_to(&self, current: &Declared) -> bool {
        let is_abandoned = match self.queue.owner() {
            // No other connection can use an exclusive queue.
            Some(owner) => current.owner() == Some(owner),
            None => current.0 == self.queue.0,
        };
        current.id() == self.queue.id()
            && (self.is_requested || is_abandoned || current.is_half_deleted())
    }
}

impl Deletion for Removal {
    fn is_allowed(&self, state: &State) -> bool {
        let Some(current) = state.queues().get(self.queue.name()) else { return false };
        let mut topics = current.topics.keys().filter_map(|id| state.topic_by_id(*id));
        (self.is_requested || !topics.any(|topic| topic.is_restoring()))
            && self.applies_to(&Declared(current.clone()))
    }
}

impl Node {
    /// Returns `None` if the queue is gone, or may be in use again.
    pub(crate) async fn confirm(
        &self,
        removal: Removal,
    ) -> Result<Option<Confirmed<Removal>>, Failure> {
        Ok(self.broker.housekeeping().confirm(vec![removal]).await?.pop())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use duramen_metadata::Queue;
    use duramen_types::QueueId;

    use super::*;
    use crate::labels::{CONSUMED, CONSUMERS, OWNER, USED_AT};

    fn queue(id: u64, labels: &[(&str, &str)]) -> Declared {
        let settings = labels.iter().map(|(key, it)| ((*key).into(), (*it).into())).collect();
        Declared(Arc::new(Queue { id: QueueId::new(id), settings, ..Queue::default() }))
    }

    #[test]
    fn queue_that_was_used_meanwhile_is_deleted_only_on_request() {
        let (unused, consumers) = ([(CONSUMED, "true"), (USED_AT, "5")], format!("{CONSUMERS}2"));
        let (seen, same) = (queue(1, &unused), queue(1, &unused));
        let consumed = queue(1, &[unused[0], unused[1], (&consumers, "1 0")]);
        let declared = queue(1, &[unused[0], (USED_AT, "9")]);
        let all = [same, consumed, declared, queue(2, &unused)];
        let verdicts = |removal: Removal| all.each_ref().map(|it| removal.applies_to(it));
        assert_eq!(verdicts(Removal::abandoned(&seen)), [true, false, false, false]);
        assert_eq!(verdicts(Removal::requested(&seen)), [true, true, true, false]);
    }

    #[test]
    fn exclusive_queue_is_deleted_while_it_has_the_same_owner() {
        let removal = Removal::abandoned(&queue(1, &[(OWNER, "1 7"), (USED_AT, "5")]));
        assert!(removal.applies_to(&queue(1, &[(OWNER, "1 7")])));
        assert!(!removal.applies_to(&queue(1, &[(USED_AT, "5")])));
    }
}
