//! Reports the replicas that this node has of topics. A report sends no Raft messages, so it wakes
//! no partition.
//!
//! Nodes exchange these types by the names of their fields. A new field needs a default.

use std::sync::Arc;

use duramen_metadata::{Partition, Topic};
use duramen_node::is_caught_up;
use duramen_types::{LogIndex, NodeId, Offset, Term, TopicPartition};
use serde::{Deserialize, Serialize};

use super::Admin;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::topics::replacement::ReplacementDescription;

/// A topic as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicState {
    /// Its name.
    pub name: String,
    /// The number of replicas per partition.
    pub replication_factor: u32,
    /// The records and the bytes per second that this node accepted in the last step of its history.
    pub rates: Option<[f32; 2]>,
    /// The partitions, starting at 0.
    pub partitions: Vec<PartitionState>,
}

/// A partition as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionState {
    /// The nodes with replicas.
    pub replicas: Vec<NodeId>,
    /// The nodes that receive a new replica.
    pub learners: Vec<NodeId>,
    /// The current replacement of a replica, if any.
    pub replacement: Option<ReplacementDescription>,
    /// Why this node's replica is out of service.
    pub problem: Option<String>,
    /// This node's replica, if it is open.
    pub own: Option<ReplicaState>,
}

/// An open replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaState {
    /// Its term.
    pub term: Term,
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The offset after the last applied record.
    pub high_watermark: Offset,
    /// Its size, if the caller may describe the cluster.
    pub bytes: Option<u64>,
    /// All replicas including this one, if this one is the leader.
    pub followers: Option<Vec<FollowerState>>,
}

/// A replica according to its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowerState {
    /// Its node.
    pub node: NodeId,
    /// Whether it responds and has nearly the whole log.
    pub in_sync: bool,
    /// The last entry that it is known to have synced.
    pub last_entry: Option<LogIndex>,
    /// The number of entries that it lacks.
    pub lag_entries: u64,
    /// The time since it last answered; `None` for the leader.
    pub silent_ms: Option<u64>,
}

impl Admin {
    /// Reports the topics that `is_wanted` selects and that the caller may describe, by name.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the caller has no identity or the node is not ready.
    pub fn topic_states(
        &self,
        session: &Session,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<TopicState>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let is_operator = local.guard.allows(session, Operation::Describe, Resource::Cluster);
        let mut topics: Vec<_> = local.metadata().state().topics().cloned().collect();
        topics.retain(|it| {
            is_wanted(&it.name)
                && (is_operator && it.is_internal() || local.is_topic_visible(session, &it.name))
        });
        let states = topics.iter().map(|topic| {
            let partitions = topic.partitions().map(|(partition, placement)| {
                let id = TopicPartition { topic: topic.id, partition };
                partition_state(local, (topic, id), placement, is_operator)
            });
            TopicState {
                name: topic.name.clone(),
                replication_factor: topic.replication_factor,
                rates: self.history.topic_rates(topic.id),
                partitions: partitions.collect(),
            }
        });
        Ok(states.collect())
    }
}

fn partition_state(
    local: &ServingNode,
    (topic, id): (&Arc<Topic>, TopicPartition),
    placement: &Partition,
    shows_size: bool,
) -> PartitionState {
    let own = local.replicas.get(id).map(|handle| {
        let (group, progress) = (&handle.group, *handle.group.progress().borrow());
        let followers = group.serving_term().and(group.replication()).map(|replication| {
            let known = placement.members().filter_map(|member| {
                let (lag, is_own) = (replication.get(&member.id)?, member.id == group.replica());
                let silence = lag.silent_for.filter(|_| !is_own);
                Some(FollowerState {
                    node: member.node,
                    in_sync: is_own || is_caught_up(lag),
                    last_entry: lag.matched,
                    lag_entries: lag.entries,
                    silent_ms: silence.and_then(|it| it.as_millis().try_into().ok()),
                })
            });
            known.collect()
        });
        ReplicaState {
            term: group.status().term,
            log_start_offset: progress.log_start_offset.max(placement.first_offset),
            high_watermark: progress.high_watermark,
            bytes: shows_size.then(|| group.log_bytes()),
            followers,
        }
    });
    let found = ResolvedPartition { topic: Arc::clone(topic), id };
    PartitionState {
        replicas: placement.replicas.iter().map(|it| it.node).collect(),
        learners: placement.members().skip(placement.replicas.len()).map(|it| it.node).collect(),
        replacement: ReplacementDescription::of(local, &found),
        problem: local.problem(id),
        own,
    }
}
