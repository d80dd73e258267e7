//! The registry of this node's replicas: those that are open, and those that are out of service.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, RwLock};

use duramen_env::panics::poisoned;
use duramen_env::planted::{Planted, is_planted};
use duramen_metadata::State;
use duramen_types::{ReplicaId, TopicPartition};
use tokio::sync::Notify;

use super::open_replica::OpenReplica;

/// The partition replicas of this node.
#[derive(Debug, Default)]
pub struct LocalReplicas {
    partitions: RwLock<BTreeMap<TopicPartition, Arc<OpenReplica>>>,
    /// Replicas that are out of service, and the reasons.
    problems: RwLock<BTreeMap<(TopicPartition, ReplicaId), String>>,
    /// A replica was found damaged while it was open.
    damage: Notify,
}

impl LocalReplicas {
    pub(crate) fn insert(&self, id: TopicPartition, handle: Arc<OpenReplica>) {
        self.partitions.write().unwrap_or_else(poisoned).insert(id, handle);
    }

    pub(crate) fn remove(&self, id: TopicPartition) {
        self.partitions.write().unwrap_or_else(poisoned).remove(&id);
    }

    pub(crate) fn clear(&self) {
        self.partitions.write().unwrap_or_else(poisoned).clear();
    }

    /// Returns this node's replica of a partition, if it is in service.
    pub fn get(&self, id: TopicPartition) -> Option<Arc<OpenReplica>> {
        self.partitions.read().unwrap_or_else(poisoned).get(&id).cloned()
    }

    /// Number of replicas that are open on this node.
    pub(crate) fn count(&self) -> usize {
        self.partitions.read().unwrap_or_else(poisoned).len()
    }

    /// Returns all replicas that are in service.
    pub fn all(&self) -> Vec<(TopicPartition, Arc<OpenReplica>)> {
        let partitions = self.partitions.read().unwrap_or_else(poisoned);
        partitions.iter().map(|(id, handle)| (*id, Arc::clone(handle))).collect()
    }

    /// Returns the replicas that follow a partition, or the first ones.
    pub(crate) fn after(
        &self,
        last: Option<TopicPartition>,
        count: usize,
    ) -> Vec<(TopicPartition, Arc<OpenReplica>)> {
        let range = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let partitions = self.partitions.read().unwrap_or_else(poisoned);
        partitions.range(range).take(count).map(|(id, it)| (*id, Arc::clone(it))).collect()
    }

    pub(crate) fn is_out(&self, id: TopicPartition, replica: ReplicaId) -> bool {
        let problems = self.problems.read().unwrap_or_else(poisoned);
        problems.contains_key(&(id, replica))
    }

    /// Takes a damaged replica out of service.
    pub fn take_out(&self, id: TopicPartition, replica: ReplicaId, problem: String) {
        if is_planted(Planted::VoteWhenDamaged) {
            return;
        }
        let mut problems = self.problems.write().unwrap_or_else(poisoned);
        if problems.insert((id, replica), problem.clone()).as_ref() != Some(&problem) {
            tracing::error!(partition = %id, %replica, problem, "a replica is out of service");
        }
        drop(problems);
        self.damage.notify_one();
    }

    /// Number of replicas that are out of service.
    pub fn problem_count(&self) -> usize {
        self.problems.read().unwrap_or_else(poisoned).len()
    }

    /// Waits until a replica is taken out of service.
    pub(crate) async fn damaged(&self) {
        self.damage.notified().await;
    }

    pub(crate) fn out_of_service(&self) -> BTreeSet<(TopicPartition, ReplicaId)> {
        self.problems.read().unwrap_or_else(poisoned).keys().copied().collect()
    }

    /// Returns why this node's replica of a partition is out of service.
    pub fn problem(&self, id: TopicPartition) -> Option<String> {
        let problems = self.problems.read().unwrap_or_else(poisoned);
        let replicas = (id, ReplicaId::ZERO)..=(id, ReplicaId::new(u64::MAX));
        problems.range(replicas).next().map(|(_, reason)| reason.clone())
    }

    /// Whether this node leads the partition.
    pub fn leads(&self, id: TopicPartition) -> bool {
        self.get(id).is_some_and(|it| it.group.serving_term().is_some())
    }

    /// Clears the problems of replicas that have been replaced, or whose topic was deleted.
    pub(crate) fn forget_replaced(&self, state: &State) {
        let mut problems = self.problems.write().unwrap_or_else(poisoned);
        problems.retain(|(id, replica), _| {
            let is_member = state.partition(*id).is_some_and(|p| p.member(*replica).is_some());
            if !is_member {
                tracing::debug!(partition = %id, %replica, "a damaged replica has been replaced");
            }
            is_member
        });
    }
}
