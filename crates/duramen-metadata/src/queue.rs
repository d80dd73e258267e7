//! The definitions of queues. Their messages are in the partitions of their topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_auth::Owner;
use duramen_types::{LedgerId, NodeId, QueueId, TopicId, TopicPartition, label};

use crate::config::Settings;
use crate::owners::Owners;

/// A queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// Its name. A consumer group may have the same one.
    pub name: String,
    /// Its id.
    pub id: QueueId,
    /// The topics that it reads.
    pub topics: BTreeMap<TopicId, Subscription>,
    /// The explicit settings. `duramen-queue` defines their meaning.
    pub settings: Settings,
    /// The owners of its dead-letter settings.
    pub owners: Owners,
    /// Where its messages are, if they are only in memory. Such a queue has no topics.
    pub holder: Option<Holder>,
}

/// The connection with which a queue ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The node that serves the connection.
    pub node: NodeId,
    /// A random number.
    pub connection: u64,
}

/// How a queue reads one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The id of the queue's ledger in each partition.
    pub ledger: LedgerId,
    /// The topic's share of the deliveries.
    pub weight: u32,
    /// The topic's number of partitions when it was added. The queue reads later partitions from
    /// their first record. A recovery lowers the number if a partition restarts empty.
    pub partitions: u32,
}

/// The topics and settings of a new queue, or their changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueChange {
    /// The queue's name.
    pub name: String,
    /// The queue's id, so that another queue with the same name is not changed.
    pub id: QueueId,
    /// Topics and their new weights. A weight of 0 removes the topic.
    pub topics: Vec<(TopicId, u32)>,
    /// Keys and their new values.
    pub set: Settings,
    /// Keys to reset to their default. A key that is also in `set` is set.
    pub unset: Vec<String>,
    /// Becomes the owner of the dead-letter settings that are set or reset. Needs feature level 7.
    pub author: Option<Owner>,
    /// See [`Queue::holder`]. Only for a new queue, and from feature level 9.
    pub holder: Option<Holder>,
}

/// All queues of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    by_name: BTreeMap<String, Arc<Queue>>,
    by_topic: BTreeMap<TopicId, BTreeMap<LedgerId, Arc<Queue>>>,
    pub(crate) label_bytes: usize,
}

impl Queues {
    /// Returns a queue by its name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Queue>> {
        self.by_name.get(name)
    }

    /// Returns all queues, ordered by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Queue>> {
        self.by_name.values()
    }

    /// Returns the queues that read a topic, ordered by the ids of their ledgers.
    pub fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (LedgerId, &Arc<Queue>)> {
        self.by_topic.get(&topic).into_iter().flatten().map(|(ledger, queue)| (*ledger, queue))
    }

    pub(crate) fn insert(&mut self, queue: Queue) {
        self.remove(&queue.name);
        self.label_bytes += label::bytes(&queue.settings);
        let queue = Arc::new(queue);
        for (topic, subscription) in &queue.topics {
            self.by_topic
                .entry(*topic)
                .or_default()
                .insert(subscription.ledger, Arc::clone(&queue));
        }
        self.by_name.insert(queue.name.clone(), queue);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        let Some(queue) = self.by_name.remove(name) else { return };
        self.label_bytes -= label::bytes(&queue.settings);
        for (topic, subscription) in &queue.topics {
            let readers = self.by_topic.entry(*topic).or_default();
            readers.remove(&subscription.ledger);
            if readers.is_empty() {
                self.by_topic.remove(topic);
            }
        }
    }

    /// Makes the queues of a partition that restarts empty read it from its first record.
    pub(crate) fn restart_partition(&mut self, id: TopicPartition) {
        let is_affected = |queue: &&Arc<Queue>| {
            queue.topics.get(&id.topic).is_some_and(|it| it.partitions > id.partition.get())
        };
        let affected = self.of_topic(id.topic).map(|(_, queue)| queue).filter(is_affected);
        for mut queue in affected.map(|queue| Queue::clone(queue)).collect::<Vec<_>>() {
            queue.topics.entry(id.topic).and_modify(|it| it.partitions = id.partition.get());
            self.insert(queue);
        }
    }

    /// Removes a deleted topic from its queues.
    pub(crate) fn remove_topic(&mut self, topic: TopicId) {
        for queue in self.by_topic.remove(&topic).unwrap_or_default().into_values() {
            let mut queue = Arc::unwrap_or_clone(queue);
            queue.topics.remove(&topic);
            self.insert(queue);
        }
    }
}
