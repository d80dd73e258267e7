//! Executes the commands that add partitions, delete records and prefer leaders.

use std::sync::Arc;

use duramen_types::{FeatureLevel, NodeId, Offset, ReplicaId, TopicId, TopicPartition};

use super::State;
use crate::command::NewPartitions;
use crate::limits::{PARTITIONS_MAX, PREFERRED_LEADERS_MAX};
use crate::outcome::{Outcome, Refusal};
use crate::queue::Queue;
use crate::topic::Partition;

pub(super) fn has_sessions(queue: &Queue) -> bool {
    queue.settings.get("sessions").is_some_and(|it| it == "on")
}

impl State {
    /// Whether a queue with sessions reads a topic.
    #[must_use]
    pub fn has_sessions(&self, topic: TopicId) -> bool {
        let mut queues = self.queues().of_topic(topic);
        queues.any(|(_, queue)| has_sessions(queue))
    }

    pub(super) fn prefer_leaders(&mut self, leaders: &[(TopicPartition, NodeId)]) -> Outcome {
        let asked = leaders.iter().take(PREFERRED_LEADERS_MAX);
        let done = asked.filter_map(|(id, node)| self.prefer_leader(*id, *node)).count();
        Outcome::MarksSet { unknown: u32::try_from(leaders.len() - done).unwrap_or(u32::MAX) }
    }

    fn prefer_leader(&mut self, id: TopicPartition, node: NodeId) -> Option<()> {
        // The first entry of a Raft group names the first replica's node. Several replicas may
        // write that entry, so the order must not change until the group is formed.
        let partition = self.partition(id).filter(|partition| partition.formed)?;
        let place = partition.replicas.iter().position(|replica| replica.node == node)?;
        self.placed_mut(id.topic, id.partition)?.replicas[..=place].rotate_right(1);
        Some(())
    }

    pub(super) fn delete_records(
        &mut self,
        id: TopicPartition,
        first_offset: Offset,
    ) -> Result<Outcome, Refusal> {
        let topic = self.topics.get_mut(&id.topic).map(Arc::make_mut);
        let topic = topic.ok_or(Refusal::UnknownTopic)?;
        let place = usize::try_from(id.partition.get()).unwrap_or(usize::MAX);
        let partition = topic.partitions.get_mut(place);
        let partition = partition.ok_or(Refusal::BadPlacement { partition: id.partition })?;
        partition.first_offset = partition.first_offset.max(first_offset);
        Ok(Outcome::TopicAltered { topic: id.topic })
    }

    pub(super) fn add_partitions(&mut self, new: &NewPartitions) -> Result<Outcome, Refusal> {
        let (first, partitions) = (new.first, &new.partitions);
        let refused = Err(Refusal::BadPlacement { partition: first });
        self.check_placement(partitions)?;
        // The number of partitions says where the session of a key is. Before this level, it is one.
        let is_fixed = self.level() >= FeatureLevel::FOURTEEN && self.has_sessions(new.topic);
        let topic = self.named(&new.name, new.topic)?;
        let known = usize::try_from(first.get()).unwrap_or(usize::MAX);
        if topic.partitions.len() != known {
            // This may be a retry, and the first attempt was committed.
            let ids = |all: &[Partition]| -> Vec<Vec<ReplicaId>> {
                all.iter().map(|it| it.replica_ids().into_iter().collect()).collect()
            };
            let present = topic.partitions.get(known..).unwrap_or_default();
            let is_done = present.len() == partitions.len() && ids(present) == ids(partitions);
            return if is_done { Ok(Outcome::TopicAltered { topic: new.topic }) } else { refused };
        }
        let count = u32::try_from(known + partitions.len()).unwrap_or(u32::MAX);
        if count > PARTITIONS_MAX || is_fixed {
            return refused;
        }
        topic.partitions.extend(partitions.iter().cloned().map(|mut partition| {
            partition.formed = false;
            partition.replacement = None;
            partition.first_offset = Offset::ZERO;
            partition.replicas.iter_mut().for_each(|replica| replica.formed = false);
            partition
        }));
        Ok(Outcome::TopicAltered { topic: new.topic })
    }
}
