//! Chooses the node for each attempt to reach the leader of a partition.

use std::sync::Arc;

use duramen_types::PartitionId;

use super::{Cluster, PinnedTopic};

/// Tries the leader, and the other replicas after failures. A newly known leader is always tried
/// next, because the next replica may be the frozen node that the client has just left.
#[derive(Debug, Default)]
pub(crate) struct Route {
    /// The first choice at the last attempt.
    leader: Option<Arc<str>>,
    /// The consecutive failures since then.
    pub(crate) failures: u32,
}

impl Route {
    /// Returns the address for the next attempt.
    pub(crate) fn next(
        &mut self,
        cluster: &Cluster,
        topic: &PinnedTopic,
        partition: PartitionId,
    ) -> Arc<str> {
        let leader = cluster.replica(&topic.name, partition, 0);
        if leader != self.leader {
            *self = Self { leader, failures: 0 };
        }
        cluster.route(topic, partition, self.failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;

    #[tokio::test]
    async fn new_leader_is_tried_first_although_the_last_attempts_failed() {
        let fake = Fake::with_topic(3, 1).await;
        fake.move_leader(0, 1);
        let cluster = Arc::clone(&fake.client().await.cluster);
        let (topic, mut route) = (cluster.pin_topic("t").await.unwrap(), Route::default());
        let mut fail = || {
            let address = route.next(&cluster, &topic, PartitionId::ZERO);
            route.failures += 1;
            address
        };
        let [first, second] = [fail(), fail()];
        assert_ne!(first, second);
        fake.move_leader(0, 3);
        cluster.refresh(&topic).await.unwrap();
        let third = fail();
        assert!(![first, second].contains(&third));
        assert_eq!(third, cluster.route(&topic, PartitionId::ZERO, 0));
        assert_ne!(fail(), third);
    }
}
