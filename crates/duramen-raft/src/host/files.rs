//! Manages the directories of replicas.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_env::Env;
use duramen_log::LogOptions;
use duramen_types::{PartitionId, ReplicaId, TopicId, TopicPartition};

use super::{GroupOpenError, RaftHost};
use crate::types::GroupId;

pub(super) const PARTITIONS: &str = "partitions";
const METADATA: &str = "metadata";
const METADATA_GIVEN_UP: &str = "metadata.lost";

impl RaftHost {
    /// Returns the directory of a replica.
    #[must_use]
    pub fn replica_dir(&self, id: GroupId, replica: ReplicaId) -> PathBuf {
        match id {
            GroupId::Metadata => self.dir.join(METADATA),
            GroupId::Partition(partition) => {
                self.dir.join(PARTITIONS).join(format!("{partition}-{:016x}", replica.get()))
            }
        }
    }

    /// Checks a replica's log without opening the replica. Accesses the disk.
    ///
    /// # Errors
    /// The same as [`RaftHost::open_group`].
    pub async fn examine(
        &self,
        group: GroupId,
        replica: ReplicaId,
        options: LogOptions,
    ) -> Result<(), GroupOpenError> {
        let log = self.open_log(group, replica, options).await?;
        let closed = self.env.tasks.blocking("log-close", move || log.close()).await;
        closed.map_err(|source| GroupOpenError::Io {
            group,
            action: "close",
            source: Box::new(source),
        })
    }

    /// Closes a replica if it is open, and removes its data durably.
    ///
    /// # Errors
    /// The disk's error. The next attempt removes the remaining files.
    pub async fn remove_replica(&self, id: GroupId, replica: ReplicaId) -> io::Result<()> {
        if self.group(id).is_some_and(|group| group.replica() == replica) {
            self.close_group(id).await;
        }
        let (disk, path) = (Arc::clone(&self.env.disk), self.replica_dir(id, replica));
        let journal = Arc::clone(&self.journal);
        let removing = move || {
            journal.close_log(replica);
            if disk.exists(&path)? {
                disk.remove_dir_all(&path)?;
            }
            path.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
        };
        self.env.tasks.blocking("replica-remove", removing).await?;
        self.forget_replica(id, replica).await
    }

    /// Removes what the node knows of a replica whose directory is gone for good.
    ///
    /// # Errors
    /// The disk's error.
    pub async fn forget_replica(&self, id: GroupId, replica: ReplicaId) -> io::Result<()> {
        self.journal.forget(replica);
        // Remove the vote last, because a log must never be used without it.
        self.hard_state.forget(id, replica).await.inspect_err(|error| {
            self.fail_stop.fail_after("a vote could not be removed", error);
        })
    }

    /// Lists the partition replicas with a directory on this node, open or not. Accesses the disk.
    ///
    /// # Errors
    /// The disk's error.
    pub fn replicas_on_disk(&self) -> io::Result<Vec<(TopicPartition, ReplicaId)>> {
        replicas_in(&self.env, &self.dir)
    }

    /// Lists the partition replicas that have a directory or a vote on this node. Accesses the disk.
    ///
    /// # Errors
    /// The disk's error.
    pub fn known_replicas(&self) -> io::Result<BTreeSet<(TopicPartition, ReplicaId)>> {
        Ok(self.replicas_on_disk()?.into_iter().chain(self.hard_state.partitions()).collect())
    }

    /// Closes the node's replica of the metadata and moves its damaged files aside durably, so that
    /// the next start does not use them.
    ///
    /// # Errors
    /// The disk's error.
    pub async fn give_up_metadata(&self) -> io::Result<()> {
        self.close_group(GroupId::Metadata).await;
        let disk = &self.env.disk;
        disk.rename(&self.dir.join(METADATA), &self.dir.join(METADATA_GIVEN_UP))?;
        disk.sync_dir(&self.dir)
    }

    /// Whether a replica's directory exists.
    ///
    /// # Errors
    /// The disk's error.
    pub fn has_replica(&self, id: GroupId, replica: ReplicaId) -> io::Result<bool> {
        self.env.disk.exists(&self.replica_dir(id, replica))
    }
}

/// Whether a directory contains any replicas.
pub(super) fn has_replicas(env: &Env, dir: &Path) -> io::Result<bool> {
    Ok(env.disk.exists(&dir.join(METADATA))? || !env.disk.names(&dir.join(PARTITIONS))?.is_empty())
}

/// Lists the partition replicas in a data directory.
pub(super) fn replicas_in(env: &Env, dir: &Path) -> io::Result<Vec<(TopicPartition, ReplicaId)>> {
    let names = env.disk.names(&dir.join(PARTITIONS))?;
    Ok(names.iter().filter_map(|name| parse_replica_dir(name)).collect())
}

/// Parses a directory name into partition and replica.
fn parse_replica_dir(name: &str) -> Option<(TopicPartition, ReplicaId)> {
    let (rest, replica) = name.rsplit_once('-')?;
    let (topic, partition) = rest.rsplit_once('-')?;
    let (topic, partition) = (TopicId::parse(topic)?, partition.parse().ok()?);
    let replica = ReplicaId::new(u64::from_str_radix(replica, 16).ok()?);
    Some((TopicPartition { topic, partition: PartitionId::new(partition) }, replica))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_name_identifies_the_replica() {
        let id =
            TopicPartition { topic: TopicId::from_bytes([9; 16]), partition: PartitionId::new(12) };
        let name = |replica: ReplicaId| format!("{id}-{:016x}", replica.get());
        let replica = ReplicaId::new(0xfedc_ba98_7654_3210);
        assert_eq!(parse_replica_dir(&name(replica)), Some((id, replica)));
        for other in ["", "lost+found", "a-0-0", "a-b-c-d-e-f"] {
            assert_eq!(parse_replica_dir(other), None, "{other}");
        }
    }
}
