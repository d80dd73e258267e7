//! Moves replicas between nodes, and describes the progress of moves and repairs.

use duramen_boxed::boxed;
use duramen_metadata::{
    Command, Outcome, plan_cancel_change, plan_cancel_move, plan_move_replica, plan_reassign,
};
use duramen_node::catch_up;
use duramen_types::{MetadataIndex, NodeId, PartitionId, TopicId};

use super::Admin;
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::topics::{TopicDescription, describe};

/// A client's request to move a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionId,
    /// The current node of the replica.
    pub from: NodeId,
    /// The new node of the replica.
    pub to: NodeId,
    /// Whether to cancel this move.
    pub cancel: bool,
    /// Wait until this node has the metadata up to this index.
    pub metadata_index: MetadataIndex,
}

impl Admin {
    /// Starts or cancels the move of a replica. A started move continues in the background.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn move_replica(
        &self,
        session: &Session,
        request: &MoveRequest,
    ) -> Result<(TopicDescription, MetadataIndex), BrokerError> {
        let name = request.topic.as_str();
        let verb = if request.cancel { "cancel the move of" } else { "move" };
        let MoveRequest { partition, from, to, .. } = request;
        let act = format!("{verb} {name:?}/{partition} from node {from} to node {to}");
        let local = self.gate.admit_operator(session, &act)?;
        local.metadata().wait_for(request.metadata_index).await?;
        catch_up(local).await?;
        local.find(name, TopicId::NIL, request.partition)?;
        let (place, nodes) = ((name, request.partition), (request.from, request.to));
        let command = {
            let state = local.metadata().state();
            if request.cancel {
                Some(plan_cancel_move(&state, place, nodes)?)
            } else {
                let mut random = || local.env.random.next_u64();
                plan_move_replica(&state, place, nodes, &mut random)?
            }
        };
        let mut index = local.metadata().applied();
        if let Some(command) = command {
            index = replace(local, &command).await?;
        }
        let topic = local.find_topic(name, TopicId::NIL)?;
        Ok((describe(local, session, &topic), index))
    }

    /// Moves the replicas of a partition to exactly these nodes, in the background. `None` cancels
    /// the current change.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn reassign(
        &self,
        session: &Session,
        (topic, partition): (&str, PartitionId),
        nodes: Option<&[NodeId]>,
    ) -> Result<(), BrokerError> {
        let local =
            self.gate.admit_operator(session, &format!("reassign replicas of {topic:?}"))?;
        catch_up(local).await?;
        let command = {
            let state = local.metadata().state();
            let mut random = || local.env.random.next_u64();
            match nodes {
                Some(nodes) => plan_reassign(&state, (topic, partition), nodes, &mut random)?,
                None => Some(plan_cancel_change(&state, (topic, partition))?),
            }
        };
        if let Some(command) = command {
            replace(local, &command).await?;
        }
        Ok(())
    }
}

/// Starts or cancels a change of replicas. Returns a metadata index that includes the change.
async fn replace(local: &ServingNode, command: &Command) -> Result<MetadataIndex, BrokerError> {
    let (index, outcome) = local.writer.propose(command).await?;
    let Outcome::ReplacementSet { .. } = outcome else { return Err(refused(outcome)) };
    local.metadata().wait_for(index).await?;
    Ok(index)
}
