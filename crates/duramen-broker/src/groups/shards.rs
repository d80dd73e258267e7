//! Creates the topic of the shards, and finds the shards of groups and of this node.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{
    GROUPS_TOPIC, Outcome as Made, PlanError, Refusal as MetadataRefusal, Topic,
    plan_create_groups_topic,
};
use duramen_node::wait_formed;
use duramen_types::TopicId;
use duramen_types::{NodeId, PartitionId, TopicPartition};

use super::Groups;
use super::shard::Shard;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::topics::internal::check_founders;

impl Groups {
    /// Returns the coordinator of a group if that is another node. This needs no permission, because
    /// that node authorizes the calls that it gets.
    ///
    /// # Errors
    /// [`BrokerError::NoLeader`] during an election, or another if the node cannot serve the caller.
    #[boxed]
    pub async fn other_coordinator(
        &self,
        session: &Session,
        group: &str,
    ) -> Result<Option<NodeId>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        // `coordinator_of` would create the shards if they are missing.
        if shard_of(local, group).is_err() {
            return Ok(None);
        }
        let node = self.coordinator_of(local, group).await?.node.id;
        Ok((node != local.host.identity().node).then_some(node))
    }

    /// Whether this node is the coordinator of a group's name or of a transactional id.
    #[must_use]
    pub fn is_coordinator(&self, name: &str) -> bool {
        let Ok(local) = self.gate.local() else { return false };
        shard_of(local, name).and_then(|shard| find(local, shard.partition)).is_ok()
    }

    /// Creates the topic of the shards if it does not exist.
    pub(crate) async fn make_topic(&self, local: &ServingNode) -> Result<(), BrokerError> {
        if local.metadata().state().topic(GROUPS_TOPIC).is_some() {
            return Ok(());
        }
        let command = {
            let state = local.metadata().state();
            check_founders(local, &state, "consumer groups")?;
            let avoid = local.nodes_to_avoid(&state);
            let (now, shards) = (local.host.time().now(), self.options.shards);
            let mut draw = || local.env.random.next_u64();
            match plan_create_groups_topic(&state, shards, avoid, now, &mut draw) {
                Err(PlanError::TopicExists { .. }) => return Ok(()),
                planned => planned?,
            }
        };
        let (index, outcome) = local.writer.propose_harmless(&command).await?;
        match outcome {
            Made::TopicCreated { topic } => {
                tracing::info!("created the shards of the consumer groups");
                wait_formed(local, topic, index).await;
                Ok(())
            }
            // Another node has already created it.
            Made::Refused(MetadataRefusal::TopicExists { .. }) => Ok(()),
            outcome => Err(refused(outcome)),
        }
    }
}

/// Returns the shard of a group's name or of a transactional id.
pub(crate) fn shard_of(local: &ServingNode, name: &str) -> Result<TopicPartition, BrokerError> {
    let state = local.metadata().state();
    let topic = state.topic(GROUPS_TOPIC).ok_or(BrokerError::NoLeader)?;
    let shards = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let hash = crc32fast::hash(name.as_bytes());
    let partition = PartitionId::new(hash.checked_rem(shards).unwrap_or(0));
    Ok(TopicPartition { topic: topic.id, partition })
}

/// Returns the shard if this node is its coordinator, otherwise an error with the leader if known.
pub(crate) fn find(local: &ServingNode, shard: PartitionId) -> Result<Arc<Shard>, BrokerError> {
    let found = local.find(GROUPS_TOPIC, TopicId::NIL, shard)?;
    let handle = local.led(&found)?;
    // An isolated coordinator would return outdated offsets.
    handle.group.read_lease().ok_or(BrokerError::NoLeader)?;
    // With old metadata, a topic's name could stand for a deleted topic, and hide its offsets.
    local.check_metadata_has_caught_up().map_err(|_| BrokerError::NoLeader)?;
    let shard = Shard::of(&handle).filter(|shard| shard.term().is_some());
    shard.map(Arc::clone).ok_or(BrokerError::NoLeader)
}

/// Whether a shard that this node does not coordinate has no other reachable coordinator either.
pub(crate) fn is_electing(local: &ServingNode, shard: PartitionId) -> bool {
    !matches!(
        find(local, shard),
        Err(BrokerError::NotLeader { leader: Some(node), .. }) if local.host.is_node_up(node.id)
    )
}

/// Returns all shards.
pub(crate) fn shards(local: &ServingNode) -> Vec<TopicPartition> {
    let state = local.metadata().state();
    state.topic(GROUPS_TOPIC).map(|topic| shards_in(topic)).unwrap_or_default()
}

/// Like [`shards`], but fails if this node may have missed their creation.
pub(crate) fn known_shards(local: &ServingNode) -> Result<Vec<TopicPartition>, BrokerError> {
    let topic = local.look_up(|state| state.topic(GROUPS_TOPIC).cloned())?;
    Ok(topic.as_deref().map(shards_in).unwrap_or_default())
}

fn shards_in(topic: &Topic) -> Vec<TopicPartition> {
    let ids = (0..).map(PartitionId::new).take(topic.partitions.len());
    ids.map(|partition| TopicPartition { topic: topic.id, partition }).collect()
}
