//! Moves the leadership of a partition at an operator's request.

use duramen_boxed::boxed;
use duramen_metadata::{Command, Outcome, ReplaceError};
use duramen_node::catch_up;
use duramen_types::{MetadataIndex, NodeId};

use super::Admin;
use crate::access::session::Session;
use crate::error::{BrokerError, refused};
use crate::log::fetch::PartitionName;

impl Admin {
    /// Makes the replica on a node the preferred leader, and transfers the leadership to it. Returns
    /// the metadata index of the change.
    ///
    /// # Errors
    /// [`BrokerError`]; `NoLeader` if the replica could not take over yet. It stays preferred.
    #[boxed]
    pub async fn move_leader(
        &self,
        session: &Session,
        name: &PartitionName,
        to: NodeId,
    ) -> Result<MetadataIndex, BrokerError> {
        let act = format!("move the leader of {:?}/{} to node {to}", name.topic, name.partition);
        let local = self.gate.admit_operator(session, &act)?;
        local.metadata().wait_for(name.metadata_index).await?;
        catch_up(local).await?;
        let found = local.find(&name.topic, name.topic_id, name.partition)?;
        if found.topic.partition(name.partition).and_then(|it| it.replica_on(to)).is_none() {
            return Err(ReplaceError::NoReplica { node: to }.into());
        }
        if to != local.host.identity().node && !local.host.is_node_up(to) {
            let rule = format!("node {to} is not reachable; start it, or choose another one");
            return Err(BrokerError::InvalidRequest { field: "to", rule });
        }
        // Without this, the leadership would return to the previous preferred leader.
        let prefer = Command::PreferLeaders(vec![(found.id, to)]);
        let index = match local.writer.propose(&prefer).await? {
            (index, Outcome::MarksSet { unknown: 0 }) => index,
            (_, Outcome::MarksSet { .. }) => return Err(BrokerError::NoLeader),
            (_, outcome) => return Err(refused(outcome)),
        };
        self.elect_preferred(session, (&found.topic.name, name.partition)).await?;
        Ok(index)
    }
}
