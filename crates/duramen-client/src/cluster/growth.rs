//! Notices partitions that are added to a topic.

use super::{Cluster, PinnedTopic, lock};
use crate::limits;

impl Cluster {
    /// Returns the number of partitions in the topic's last description; 0 if it was deleted.
    pub(crate) fn partitions(&self, topic: &PinnedTopic) -> u32 {
        let known = lock(&self.metadata).topic(&topic.name);
        known.filter(|(id, _)| *id == topic.id).map_or(0, |(_, partitions)| partitions)
    }

    /// Waits until a topic has more than `known` partitions, and returns their number. Tasks that
    /// wait for the same topic share their requests.
    pub(crate) async fn grown(&self, topic: &PinnedTopic, known: u32) -> u32 {
        let version = || lock(&self.metadata).version(&topic.name);
        loop {
            let before = version();
            tokio::time::sleep(limits::GROWTH_INTERVAL).await;
            if version() == before
                && let Err(error) = Box::pin(self.describe_topic(&topic.name)).await
            {
                tracing::debug!(topic = %topic.name, %error, "could not look for new partitions");
            }
            let partitions = self.partitions(topic);
            if partitions > known {
                return partitions;
            }
        }
    }
}
