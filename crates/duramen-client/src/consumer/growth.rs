//! Starts to read the partitions that are added to a topic.

use std::sync::{Arc, Mutex};

use duramen_types::{Offset, PartitionId};
use futures::task::AtomicWaker;

use super::fetcher::{Credit, Fetcher};
use super::options::ConsumerOptions;
use super::slot::Slot;
use crate::cluster::{Cluster, PinnedTopic, lock};

/// The slots of new partitions, in order, until the consumer takes them.
pub(super) type Added = Arc<Mutex<Vec<Arc<Slot>>>>;

/// The task that looks for new partitions and owns their fetchers.
pub(super) struct Growth {
    pub(super) cluster: Arc<Cluster>,
    pub(super) topic: PinnedTopic,
    pub(super) options: ConsumerOptions,
    pub(super) credit: Credit,
    pub(super) waker: Arc<AtomicWaker>,
    pub(super) added: Added,
}

impl Growth {
    pub(super) async fn run(mut self) {
        let mut fetchers = Vec::new();
        loop {
            let known = self.topic.partitions;
            self.topic.partitions = self.cluster.grown(&self.topic, known).await;
            self.credit.share(self.options.buffer_bytes, self.topic.partitions as usize);
            for partition in (known..self.topic.partitions).map(PartitionId::new) {
                let slot =
                    Arc::new(Slot::new(partition, Offset::ZERO, None, Arc::clone(&self.waker)));
                lock(&self.added).push(Arc::clone(&slot));
                // All of its records are newer than the consumer, wherever that has started.
                slot.begin(Offset::ZERO, true);
                let fetcher = Fetcher {
                    cluster: Arc::clone(&self.cluster),
                    topic: self.topic.clone(),
                    slot,
                    credit: self.credit.clone(),
                    out_of_range: self.options.out_of_range,
                };
                fetchers.push(self.cluster.env.tasks.critical("client-fetcher", fetcher.run()));
            }
        }
    }
}
