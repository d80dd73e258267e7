//! Reads from a follower in the client's rack (KIP-392).
//!
//! The leader names the follower. The follower serves only what it has applied, which is committed, and
//! only while it hears the same leader. In any doubt, it sends the client back to the leader.

use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_metadata::Node;
use duramen_node::is_caught_up;
use duramen_raft::{DiskRoom, RaftGroup};
use duramen_types::{FeatureLevel, NodeId, Term};

use super::{PartitionName, Reader};
use crate::access::authorize::Operation;
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::SelfMetered;
use crate::error::BrokerError;
use crate::limits;
use crate::log::Log;

/// What a node does for a client that reads a partition.
#[derive(Debug)]
pub(super) enum Role {
    Leader,
    /// It leads, but the client should read from this node.
    Referring(Box<Node>),
    Follower,
}

impl Log {
    /// Like [`Self::reader`], but also works on a follower in the rack, unless that is empty.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn reader_in_rack(
        &self,
        session: &SelfMetered,
        name: &PartitionName,
        rack: &str,
    ) -> Result<Reader, BrokerError> {
        let (local, found) = self.find_allowed(session, Operation::Read, name).await?;
        if rack.is_empty() || local.metadata().state().require(FeatureLevel::EIGHT).is_err() {
            return Reader::open(self, local, &found);
        }
        if rack != local.options.rack {
            let mut reader = Reader::open(self, local, &found)?;
            if let Some(node) = follower_in(rack, local, &found, reader.group()) {
                reader.group().expect_follower_reads();
                reader.role = Role::Referring(Box::new(node));
            }
            return Ok(reader);
        }
        if let Some(handle) = local.replicas.get(found.id)
            && let Some((term, _)) = follower_lease(local, &handle.group)
        {
            found.check_complete()?;
            return Ok(Reader {
                role: Role::Follower,
                ..Reader::new(self, Arc::clone(local), found.id, handle, term)
            });
        }
        Reader::open(self, local, &found)
    }
}

impl Reader {
    /// Returns the follower that the client should read from instead.
    #[must_use]
    pub const fn nearer_node(&self) -> Option<&Node> {
        if let Role::Referring(node) = &self.role { Some(node) } else { None }
    }

    /// The same, if that node serves Kafka's clients.
    pub(crate) fn nearer_kafka_node(&self) -> Option<NodeId> {
        self.nearer_node().filter(|it| !it.kafka_address.is_empty()).map(|it| it.id)
    }
}

fn follower_in(
    rack: &str,
    local: &ServingNode,
    found: &ResolvedPartition,
    group: &RaftGroup,
) -> Option<Node> {
    let (replication, replicas) =
        (group.replication()?, &found.topic.partition(found.id.partition)?.replicas);
    let usable = replicas.iter().filter(|it| {
        // In a quiet partition, a follower that stores nothing lacks few entries for a long time.
        replication.get(&it.id).is_some_and(is_caught_up)
            && local.host.is_node_up(it.node)
            && local.host.has_room(it.node)
            && local.host.sickness(it.node).is_none()
    });
    usable
        .filter_map(|it| local.metadata().state().node(it.node).cloned())
        .find(|node| node.rack == rack)
}

/// Returns the term in which a follower may serve reads, and for how long.
pub(super) fn follower_lease(local: &ServingNode, group: &RaftGroup) -> Option<(Term, Duration)> {
    if local.host.disk_room() == DiskRoom::Exhausted {
        return None;
    }
    let (status, left) =
        (group.status(), limits::LEADER_SILENCE.saturating_sub(group.leader_silent_for()));
    let lag = group.leader_commit_end().distance_from(group.progress().borrow().applied_end);
    let keeps_up = lag <= limits::FOLLOWER_READ_LAG && !group.is_disk_behind();
    (keeps_up && !status.is_leader && !left.is_zero() && group.has_serving_leader())
        .then_some((status.term, left))
}
