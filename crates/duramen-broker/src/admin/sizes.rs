//! Returns the disk space of this node's replicas.

use duramen_types::PartitionId;

use super::Admin;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::groups::shard::Shard;

/// The size of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSize {
    /// The topic's name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionId,
    /// The size of its log in bytes.
    pub bytes: u64,
}

impl Admin {
    /// Returns the sizes of the replicas on this node, ordered by topic and partition.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn replica_sizes(&self, session: &Session) -> Result<Vec<ReplicaSize>, BrokerError> {
        let local = self.gate.admit(session, Operation::Describe, Resource::Cluster)?;
        let replicas = local.replicas.all();
        let mut names = local.topic_names(replicas.iter().map(|(id, _)| id.topic));
        names.retain(|_, name| local.is_topic_visible(session, name));
        let sizes = replicas.into_iter().filter(|(_, handle)| Shard::of(handle).is_none());
        let mut sizes: Vec<ReplicaSize> = sizes
            .filter_map(|(id, handle)| {
                let bytes = handle.group.segments().iter().map(|segment| segment.bytes).sum();
                let topic = names.get(&id.topic)?.clone();
                Some(ReplicaSize { topic, partition: id.partition, bytes })
            })
            .collect();
        sizes.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(sizes)
    }
}
