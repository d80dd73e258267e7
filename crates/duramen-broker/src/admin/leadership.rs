//! Transfers the leadership of partitions to other replicas.

use duramen_boxed::boxed;
use duramen_node::bounds::find_leaders;
use duramen_node::{ask_to_lead, lead};
use duramen_raft::TransferError;
use duramen_types::{PartitionId, TopicId, TopicPartition};

use super::Admin;
use crate::access::session::Session;
use crate::error::BrokerError;

impl Admin {
    /// Transfers the leadership of a partition, or of all partitions, from this node to the
    /// replicas with the smallest lag. Returns the partitions that this node was leading, and
    /// whether each of them has another leader now.
    ///
    /// # Errors
    /// [`BrokerError`]; `NotLeader` or `NoLeader` if this node does not lead the given partition.
    #[boxed]
    pub async fn hand_over(
        &self,
        session: &Session,
        partition: Option<(&str, PartitionId)>,
    ) -> Result<Vec<(TopicPartition, bool)>, BrokerError> {
        let act = partition.map_or_else(
            || "hand over all leaderships".to_owned(),
            |(topic, id)| format!("hand over the leadership of {topic:?}/{id}"),
        );
        let local = self.gate.admit_operator(session, &act)?;
        let led = match partition {
            Some((topic, partition)) => {
                let found = local.find(topic, TopicId::NIL, partition)?;
                vec![(found.id, local.led(&found)?)]
            }
            None => {
                let mut all = local.replicas.all();
                all.retain(|(_, handle)| handle.group.serving_term().is_some());
                all
            }
        };
        let mut moved = Vec::with_capacity(led.len());
        for (id, handle) in led {
            let transferred = match handle.group.successor(|_| true) {
                Some(to) => handle.group.transfer_leader(to).await,
                None => Err(TransferError::NotLeader { leader: None }),
            };
            if let Err(error) = &transferred {
                tracing::info!(partition = %id, %error, "could not transfer the leadership");
            }
            moved.push((id, transferred.is_ok()));
        }
        Ok(moved)
    }

    /// Transfers the leadership of a partition to its preferred leader. Returns `false` if this
    /// node already leads it.
    ///
    /// # Errors
    /// [`BrokerError`]; `NoLeader` if the preferred leader is unavailable.
    #[boxed]
    pub async fn elect_preferred(
        &self,
        session: &Session,
        (topic, partition): (&str, PartitionId),
    ) -> Result<bool, BrokerError> {
        let local = self
            .gate
            .admit_operator(session, &format!("elect the preferred leaders of {topic:?}"))?;
        let found = local.find(topic, TopicId::NIL, partition)?;
        let preferred = found.topic.partition(partition).and_then(|it| it.replicas.first());
        let preferred = preferred.ok_or(BrokerError::NoLeader)?.node;
        let leader = find_leaders(local, [found.id]).await.remove(&found.id);
        let (leader, _) = leader.ok_or(BrokerError::NoLeader)?;
        if leader == preferred {
            return Ok(false);
        }
        let is_moved = match leader == local.host.identity().node {
            true => lead(local, found.id, preferred).await,
            false => ask_to_lead(local, leader, found.id, preferred).await,
        };
        if is_moved { Ok(true) } else { Err(BrokerError::NoLeader) }
    }
}
