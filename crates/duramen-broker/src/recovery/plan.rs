//! Decides which replicas continue, as a pure function of the surveys.
//!
//! The best replica is the one that Raft would elect: the highest last term, then the highest last
//! index. It has every committed entry that any survivor has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use duramen_metadata::{Node, Partition, Replacement, Replica, State};
use duramen_types::{
    ClusterId, LogIndex, MetadataIndex, NodeId, Offset, PartitionId, ReplicaId, Term,
    TopicPartition,
};

use super::error::RecoveryError;
use super::format::{Survey, SurveyedReplica, Surveys};

/// Terms that a recovery skips, so that it does not reuse leader epochs of the lost nodes.
const TERM_GAP: u64 = 10_000;

/// Metadata indexes that a recovery skips. Groups and queues store the indexes that they have seen,
/// and reject metadata with lower ones.
const INDEX_GAP: u64 = 1 << 32;

/// The result of a recovery.
#[derive(Debug)]
pub struct Plan {
    /// The id of the recovered cluster.
    pub cluster: ClusterId,
    /// The metadata of the recovered cluster.
    pub state: State,
    /// The nodes that are retired.
    pub lost: Vec<Node>,
    /// The best replica of the metadata.
    pub metadata: SurveyedReplica,
    /// Whether acknowledged changes of the metadata may be lost.
    pub is_metadata_at_risk: bool,
    /// All partitions, including group shards.
    pub partitions: BTreeMap<TopicPartition, PartitionPlan>,
}

/// The result of a recovery for one partition.
#[derive(Debug)]
pub struct PartitionPlan {
    /// The best replica; `None` if the partition restarts empty.
    pub best: Option<SurveyedReplica>,
    /// Whether acknowledged entries may be lost, because no majority has survived.
    pub is_at_risk: bool,
    /// The survivors whose replica is damaged. It is used only if it is the best one, and its node has
    /// lost nothing but its journal.
    pub damaged: Vec<NodeId>,
    /// Whether the Raft group continues as it is. Otherwise the best replica continues alone.
    pub(super) is_intact: bool,
}

impl PartitionPlan {
    /// The log end offset after the recovery.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.best.as_ref().map_or(Offset::ZERO, |best| best.end_offset)
    }

    pub(super) fn new(placed: &Partition, found: &[&SurveyedReplica]) -> Self {
        let place = |id| placed.members().position(|it| it.id == id).unwrap_or(usize::MAX);
        let used = found.iter().filter(|it| it.last.is_some());
        let best = used.max_by_key(|it| (it.last, Reverse(place(it.id)))).copied();
        let is_at_risk = best.is_none_or(|best| !has_majority(best, found));
        // The surviving metadata may be older or newer than the partition's logs.
        let voters = [placed.replica_ids()];
        let agrees = |it: &&SurveyedReplica| {
            let is_placed = placed.replica_on(it.node).is_some_and(|held| held.id == it.id);
            is_placed && it.voters == voters && !it.has_learners
        };
        let is_intact = !is_at_risk && placed.replacement.is_none() && found.iter().all(agrees);
        Self { best: best.cloned(), is_at_risk, damaged: Vec::new(), is_intact }
    }

    /// The replicas of nodes that have lost their journal may lack acknowledged entries. So they count
    /// for no majority, and must not vote beside others.
    pub(super) fn distrust(&mut self, nodes: &[NodeId], found: &[&SurveyedReplica]) {
        let sound: Vec<_> = found.iter().copied().filter(|it| !nodes.contains(&it.node)).collect();
        self.is_at_risk |= self.best.as_ref().is_some_and(|best| !has_majority(best, &sound));
        self.is_intact &= sound.len() == found.len();
    }

    /// Returns the partition after the recovery. `empty` is used if no replica has survived.
    pub(super) fn place(
        &self,
        placed: &Partition,
        found: &[&SurveyedReplica],
        empty: Replica,
    ) -> Partition {
        let mut next =
            Partition { formed: self.best.is_some(), replacement: None, ..placed.clone() };
        next.first_offset = placed.first_offset.min(self.end_offset());
        if !self.is_intact {
            let best =
                self.best.as_ref().map(|it| Replica { node: it.node, id: it.id, formed: true });
            next.replicas = vec![best.unwrap_or(empty)];
            return next;
        }
        next.replicas.iter_mut().for_each(|held| held.formed = true);
        let ids = placed.replica_ids().into_iter();
        let old: Vec<_> = ids.filter(|id| found.iter().all(|it| it.id != *id)).collect();
        if !old.is_empty() {
            // The first leader removes the lost replicas. A promoting change cannot be cancelled.
            next.replacement =
                Some(Replacement { old, new: Vec::new(), promoting: true, automatic: false });
        }
        next
    }
}

impl SurveyedReplica {
    /// The term in which the recovery writes if this replica is the best one.
    pub(super) fn next_term(&self) -> Term {
        Term::new(self.last.map_or(0, |(term, _)| term.get()).saturating_add(TERM_GAP))
    }
}

impl Plan {
    /// Returns the end of a partition after the recovery, or `None` for an unknown topic. If the
    /// addition of a partition was lost, the partition may be added again, and then starts at 0.
    pub(super) fn end_offset(&self, id: TopicPartition) -> Option<Offset> {
        let first = TopicPartition { partition: PartitionId::new(0), ..id };
        let added_again = self.partitions.contains_key(&first).then_some(Offset::ZERO);
        self.partitions.get(&id).map(PartitionPlan::end_offset).or(added_again)
    }

    /// Makes the plan. Each node of the cluster must be either surveyed or in `lost`.
    ///
    /// # Errors
    /// [`RecoveryError`] if the nodes do not match the cluster, or no majority is lost.
    pub fn new(surveys: &Surveys, lost: &BTreeSet<NodeId>) -> Result<Self, RecoveryError> {
        let copies = || surveys.nodes.values().filter_map(|survey| survey.metadata.as_ref());
        let best = copies().max_by_key(|(replica, _)| replica.last);
        let (metadata, state) = best.ok_or(RecoveryError::NoMetadata)?;
        let mut state = State::decode(state).map_err(|_| RecoveryError::Unreadable)?;
        check_nodes(&state, surveys, lost)?;
        let found: Vec<_> = copies().map(|(replica, _)| replica).collect();
        // The ids differ if an earlier plan was applied to only some of the survivors.
        let is_split = surveys.nodes.values().any(|it| Some(it.cluster) != state.cluster_id());
        let is_metadata_at_risk = is_split || !has_majority(metadata, &found);
        let (partitions, placed): (BTreeMap<_, _>, _) = plan_partitions(&state, surveys)
            .map(|(id, plan, placed)| ((id, plan), (id, placed)))
            .unzip();
        if !is_metadata_at_risk && partitions.values().all(|plan| !plan.is_at_risk) {
            return Err(RecoveryError::Healthy);
        }
        let index = metadata.last.map_or(LogIndex::ZERO, |(_, index)| index).get();
        let index = index.max(state.applied().get()).checked_add(INDEX_GAP);
        state.advance(MetadataIndex::new(index.ok_or(RecoveryError::Unreadable)?));
        let survivors = surveys.nodes.values().map(|it| (it.node, it.incarnation)).collect();
        Ok(Self {
            cluster: surveys.cluster,
            lost: state.nodes().filter(|node| lost.contains(&node.id)).cloned().collect(),
            state: state.recovered(surveys.cluster, &survivors, placed),
            metadata: metadata.clone(),
            is_metadata_at_risk,
            partitions,
        })
    }
}

fn check_nodes(
    state: &State,
    surveys: &Surveys,
    lost: &BTreeSet<NodeId>,
) -> Result<(), RecoveryError> {
    for Survey { node, incarnation, cluster, .. } in surveys.nodes.values() {
        // A node with damaged metadata has a new incarnation that it could not register.
        let is_rejoining = state.cluster_id() == Some(*cluster) && !state.is_retired(*incarnation);
        if !state.node(*node).is_some_and(|it| it.incarnation == *incarnation || is_rejoining) {
            return Err(RecoveryError::Foreign(*node));
        }
        if lost.contains(node) {
            return Err(RecoveryError::NotLost(*node));
        }
    }
    let mut others = state.nodes().filter(|node| !surveys.nodes.contains_key(&node.id));
    if let Some(missing) = others.find(|node| !lost.contains(&node.id)) {
        return Err(RecoveryError::Missing(missing.id));
    }
    let unknown = lost.iter().find(|node| state.node(**node).is_none());
    unknown.map_or(Ok(()), |node| Err(RecoveryError::UnknownNode(*node)))
}

fn plan_partitions(
    state: &State,
    surveys: &Surveys,
) -> impl Iterator<Item = (TopicPartition, PartitionPlan, Partition)> {
    let mut found: BTreeMap<TopicPartition, Vec<&SurveyedReplica>> = BTreeMap::new();
    for (id, replica) in surveys.nodes.values().flat_map(|survey| &survey.replicas) {
        found.entry(*id).or_default().push(replica);
    }
    let without_journal = surveys.nodes.values().filter(|survey| survey.has_lost_journal());
    let without_journal: Vec<_> = without_journal.map(|survey| survey.node).collect();
    // The cluster's id is random, so ids that derive from it were never used.
    let random = surveys.cluster.as_bytes().last_chunk().copied().map_or(0, u64::from_le_bytes);
    let empty = surveys.nodes.keys().cycle().zip((random >> 1) + 1..);
    let empty =
        empty.map(|(node, id)| Replica { node: *node, id: ReplicaId::new(id), formed: false });
    state.partitions().zip(empty).map(move |((id, placed), empty)| {
        let mut found = found.remove(&id).unwrap_or_default();
        found.retain(|replica| !state.is_removed(replica.id));
        let damaged = surveys.nodes.values().filter(|survey| survey.damaged.contains(&id));
        let mut plan = PartitionPlan::new(placed, &found);
        plan.damaged = damaged.map(|survey| survey.node).collect();
        plan.distrust(&without_journal, &found);
        // Committed offsets may have to be lowered, and only a sole voter can append offline.
        plan.is_intact &= !state.topic_by_id(id.topic).is_some_and(|topic| topic.is_internal());
        let placed = plan.place(placed, &found, empty);
        (id, plan, placed)
    })
}

/// Whether a majority of the best replica's voters has survived.
fn has_majority(best: &SurveyedReplica, found: &[&SurveyedReplica]) -> bool {
    let has_survived = |voters: &BTreeSet<ReplicaId>| {
        found.iter().filter(|it| voters.contains(&it.id)).count() > voters.len() / 2
    };
    !best.voters.is_empty() && best.voters.iter().all(has_survived)
}
