//! Changes the topology of AMQP, and takes it over from the labels of queues.

use std::sync::Arc;

use duramen_topology::labels::{self, Labelled};
use duramen_topology::{Change, Destination, Topology, TopologyError, names};
use duramen_types::FeatureLevel;

use super::State;
use crate::outcome::{Outcome, Refusal};
use crate::queue::{Queue, QueueChange};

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
        if let Change::DeleteHost(host) = change
            && self
                .queues
                .iter()
                .cloned()
                .chain(self.streams())
                .any(|it| names::host(&it.name) == **host)
        {
            return Err(TopologyError::HostInUse.into());
        }
        self.topology.check(change, |name| self.is_destination(name))?;
        Arc::make_mut(&mut self.topology).apply(change.clone());
        Ok(Outcome::TopologyChanged)
    }

    pub(super) fn unbind_queue(&mut self, name: &str) {
        let queue = Destination::Queue(name.to_owned());
        if self.topology.bindings_to(&queue).is_some() && !self.is_destination(name) {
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
            labels::migrate_queue(&mut queue.settings);
            for id in queue.topics.keys() {
                if let Some(topic) = self.topics.get_mut(id) {
                    labels::migrate_topic(&queue.settings, &mut Arc::make_mut(topic).settings);
                }
            }
            if queue != *old {
                Arc::make_mut(&mut self.queues).insert(queue);
            }
        }
    }
}
