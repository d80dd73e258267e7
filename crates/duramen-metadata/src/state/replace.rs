//! The commands that change a partition's replicas, and that remove a node.

use std::sync::Arc;

use duramen_types::{FeatureLevel, NodeId, PartitionId, ReplicaId, TopicId};

use super::State;
use crate::command::{AdvanceReplacement, RemoveNode, ReplaceReplicas, ReplacementStep};
use crate::limits::{REMOVED_REPLICAS_MAX, RETIRED_INCARNATIONS_MAX};
use crate::outcome::{Outcome, Refusal};
use crate::topic::{Partition, Replacement, Replica};

/// The replica that names a replacement in outcomes and refusals: the first new one, or the first
/// old one if there is none.
fn name((old, new): (ReplicaId, ReplicaId)) -> ReplicaId {
    if new == ReplicaId::ZERO { old } else { new }
}

impl State {
    pub(super) fn replace(
        &mut self,
        command: &ReplaceReplicas,
        automatic: bool,
    ) -> Result<Outcome, Refusal> {
        let ReplaceReplicas { topic, partition: id, old, new, instead_of } = command;
        let new = new.iter().map(|new| Replica { formed: false, ..*new }).collect();
        let asked = Replacement { old: old.clone(), new, promoting: false, automatic };
        let done = Ok(Outcome::ReplacementSet { replica: name(asked.key()) });
        let first = Refusal::UnknownReplica { replica: asked.key().0 };
        let partition = self.placed(*topic, *id).ok_or(first)?;
        if self.is_over(partition, &asked) {
            return done;
        }
        let places = |replicas: &[Replica]| -> Vec<_> {
            replicas.iter().map(|replica| (replica.node, replica.id)).collect()
        };
        let current = partition.replacement.as_ref();
        if current.is_some_and(|now| now.old == *old && places(&now.new) == places(&asked.new)) {
            return done;
        }
        if let Some(replica) = old.iter().copied().find(|id| !partition.replica_ids().contains(id))
        {
            return Err(Refusal::UnknownReplica { replica });
        }
        let superseded = match current {
            None if instead_of.is_some() => return Err(Refusal::NoReplacement),
            None => None,
            Some(now) => {
                let superseded = instead_of.filter(|id| now.new.len() == 1 && now.adds(*id));
                if now.promoting || now.old != *old || superseded.is_none() {
                    return Err(Refusal::ReplacementUnderWay { replica: name(now.key()) });
                }
                superseded
            }
        };
        if let Some(new) = asked.new.iter().find(|new| !self.nodes.contains_key(&new.node)) {
            return Err(Refusal::UnknownNode { node: new.node });
        }
        let is_used = |new: &Replica| {
            new.id == ReplicaId::ZERO || self.is_removed(new.id) || superseded == Some(new.id)
        };
        if !asked.is_valid_for(&partition.replicas) || asked.new.iter().any(is_used) {
            return Err(Refusal::BadReplacement);
        }
        let partition = self.placed_mut(*topic, *id).ok_or(first)?;
        let automatic = partition.replacement.as_ref().map_or(automatic, |now| now.automatic);
        partition.replacement = Some(Replacement { automatic, ..asked });
        if let Some(superseded) = superseded {
            self.removed.push(superseded, REMOVED_REPLICAS_MAX);
        }
        done
    }

    /// Whether a replacement was completed by an earlier attempt of the same command.
    fn is_over(&self, partition: &Partition, asked: &Replacement) -> bool {
        let is_held = |new: &Replica| {
            partition.replicas.iter().any(|held| held.id == new.id && held.node == new.node)
        };
        if asked.new.is_empty() {
            !asked.old.is_empty() && asked.old.iter().all(|old| self.removed.contains(old))
        } else {
            asked.new.iter().all(is_held)
        }
    }

    pub(super) fn advance_replacement(
        &mut self,
        command: &AdvanceReplacement,
    ) -> Result<Outcome, Refusal> {
        let AdvanceReplacement { topic, partition: id, old, new, step } = *command;
        let done = Ok(Outcome::ReplacementSet { replica: name((old, new)) });
        let partition = self.placed(topic, id).ok_or(Refusal::NoReplacement)?;
        let current = partition.replacement.clone().filter(|now| now.key() == (old, new));
        let Some(current) = current else {
            let is_over = match step {
                ReplacementStep::Promote | ReplacementStep::Finish => {
                    let has_left = old == ReplicaId::ZERO || self.removed.contains(&old);
                    let has_joined = partition.replicas.iter().any(|held| held.id == new);
                    has_left && (has_joined || (new == ReplicaId::ZERO && old != new))
                }
                ReplacementStep::Cancel => {
                    self.removed.contains(&new) && partition.member(new).is_none()
                }
            };
            return if is_over { done } else { Err(Refusal::NoReplacement) };
        };
        match (step, current.promoting) {
            (ReplacementStep::Finish, false) => return Err(Refusal::NoReplacement),
            (ReplacementStep::Cancel, true) => return Err(Refusal::ReplacementPromoting),
            _ => {}
        }
        let partition = self.placed_mut(topic, id).ok_or(Refusal::NoReplacement)?;
        let removed = match step {
            ReplacementStep::Promote => {
                partition.replacement = Some(Replacement { promoting: true, ..current });
                Vec::new()
            }
            ReplacementStep::Finish => {
                partition.replicas = partition.next_replicas();
                partition.replacement = None;
                current.old
            }
            ReplacementStep::Cancel => {
                partition.replacement = None;
                current.new.iter().map(|new| new.id).collect()
            }
        };
        for replica in removed {
            self.removed.push(replica, REMOVED_REPLICAS_MAX);
        }
        done
    }

    pub(super) fn keep_node(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        self.node(node).ok_or(Refusal::UnknownNode { node })?;
        self.leaving.remove(&node);
        Ok(Outcome::NodeRegistered { previous: None })
    }

    pub(super) fn remove_node(&mut self, command: &RemoveNode) -> Result<Outcome, Refusal> {
        let RemoveNode { node, incarnation, is_last } = *command;
        let done = Ok(Outcome::NodeRemoved { node });
        // The node was removed before, and perhaps another one has its id now.
        if self.nodes.get(&node).is_none_or(|found| found.incarnation != incarnation) {
            return done;
        }
        if !is_last {
            if self.nodes.keys().all(|id| *id == node || self.leaving.contains(id)) {
                return Err(Refusal::LastNode);
            }
            // The plan does not know of concurrent removals. Earlier versions lack this check.
            let is_checked = self.level >= FeatureLevel::FOUR && !self.is_leaving(node);
            let staying = self.staying_nodes();
            let mut topics = self.topics.values().filter(|topic| !topic.is_reserved());
            if is_checked && topics.any(|topic| topic.replication_factor as usize >= staying) {
                return Err(Refusal::NodeInUse { node });
            }
            self.leaving.insert(node);
            return done;
        }
        let is_used = self.partitions().any(|(_, found)| found.members().any(|r| r.node == node));
        if is_used || !self.leaving.contains(&node) {
            return Err(Refusal::NodeInUse { node });
        }
        self.nodes.remove(&node);
        self.leaving.remove(&node);
        self.retired.push(incarnation, RETIRED_INCARNATIONS_MAX);
        done
    }

    fn placed(&self, topic: TopicId, partition: PartitionId) -> Option<&Partition> {
        self.topics.get(&topic)?.partition(partition)
    }

    pub(super) fn placed_mut(
        &mut self,
        topic: TopicId,
        partition: PartitionId,
    ) -> Option<&mut Partition> {
        let at = usize::try_from(partition.get()).ok()?;
        Arc::make_mut(self.topics.get_mut(&topic)?).partitions.get_mut(at)
    }
}
