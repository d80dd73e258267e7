//! Changes the topology of AMQP, and takes it over from the labels of queues.

use std::sync::Arc;

use duramen_topology::labels::{self, Labelled};
use duramen_topology::{Change, Destination, Topology, TopologyError};
use duramen_types::FeatureLevel;

use super::State;
use crate::outcome::{Outcome, Refusal};
use crate::queue::{Queue, QueueChange};

/// `max.message.bytes` of an AMQP queue's topic below feature level 9, and from it on.
const MESSAGE_BYTES: [&str; 2] = ["9437184", "17825792"];

impl State {
    /// Returns the topology, or `None` while it is still in [labels](Self::labelled).
    #[must_use]
    pub fn topology(&self) -> Option<&Arc<Topology>> {
        (self.level >= FeatureLevel::NINE).then_some(&self.topology)
    }

    /// Returns the settings of all queues.
    #[must_use]
    pub fn labelled(&self) -> Labelled<'_> {
        Labelled(self.queues.iter().map(|it| (it.name.as_str(), &it.settings)).collect())
    }

    pub(super) fn change_topology(&mut self, change: &Change) -> Result<Outcome, Refusal> {
        self.topology.check(change, |name| self.queues.get(name).is_some())?;
        Arc::make_mut(&mut self.topology).apply(change.clone());
        Ok(Outcome::TopologyChanged)
    }

    pub(super) fn unbind_queue(&mut self, name: &str) {
        let queue = Destination::Queue(name.to_owned());
        if self.topology.bindings_to(&queue).is_some() {
            Arc::make_mut(&mut self.topology).forget(&queue);
        }
    }

    /// Refuses an exchange that a node has planned as a queue before it knew the new level.
    pub(super) fn check_not_exchange(&self, new: &QueueChange) -> Result<(), TopologyError> {
        let is_late =
            self.topology().is_some() && labels::read_exchange(&new.name, &new.set).is_some();
        if is_late { Err(TopologyError::Migrated) } else { Ok(()) }
    }

    /// The step to feature level 9. It is applied from the log, so its result must never change.
    pub(super) fn migrate_amqp_labels(&mut self) {
        self.topology = Arc::new(self.labelled().topology());
        for old in self.queues.iter().cloned().collect::<Vec<_>>() {
            if old.topics.is_empty() && labels::read_exchange(&old.name, &old.settings).is_some() {
                Arc::make_mut(&mut self.queues).remove(&old.name);
                continue;
            }
            let mut queue = Queue::clone(&old);
            queue.settings.retain(|key, _| !key.starts_with(labels::CONSUMERS));
            if queue.settings.contains_key(labels::ID) {
                self.migrate_amqp_queue(&mut queue);
            }
            if queue != *old {
                Arc::make_mut(&mut self.queues).insert(queue);
            }
        }
    }

    fn migrate_amqp_queue(&mut self, queue: &mut Queue) {
        let highest = queue.settings.get(labels::MAX_PRIORITY).and_then(|it| it.parse::<u8>().ok());
        queue.settings.extend(highest.map(|it| ("max.priority".to_owned(), it.to_string())));
        for id in queue.topics.keys() {
            let topic = self.topics.get_mut(id).map(Arc::make_mut);
            let largest = topic.and_then(|it| it.settings.get_mut("max.message.bytes"));
            if let Some(largest) = largest.filter(|it| *it == MESSAGE_BYTES[0]) {
                MESSAGE_BYTES[1].clone_into(largest);
            }
        }
    }
}
