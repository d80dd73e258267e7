//! Commits the offsets of a group as part of a transaction.

use duramen_boxed::boxed;
use duramen_group::{GroupName, InstanceId, MemberId, OffsetCommit, Stage, TransactionChange};
use duramen_types::FeatureLevel;

use super::Transactions;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::Membership;
use crate::groups::{Led, shard_of};

impl Transactions {
    /// Stores offsets that take effect if the producer's transaction commits. `sender` is the member
    /// that has read the records, with its instance id and its generation or epoch.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the group's coordinator.
    #[boxed]
    pub async fn stage_offsets(
        &self,
        session: &Session,
        (membership, group): (&Membership, &GroupName),
        sender: (Option<&MemberId>, Option<&InstanceId>, i32),
        offsets: Vec<OffsetCommit>,
    ) -> Result<(), BrokerError> {
        self.gate.admit(
            session,
            Operation::Write,
            Resource::TransactionalId(membership.id.as_str()),
        )?;
        let Led { shard, term, local } =
            self.groups.group_led(session, Operation::Read, group).await?;
        shard.require(FeatureLevel::FIVE)?;
        local.authorize_topics(
            session,
            Operation::Read,
            offsets.iter().map(|it| it.partition.topic),
        )?;
        let transaction = self.join(&local, membership, shard_of(&local, group.as_str())?).await?;
        let committer = match sender {
            (None, None, ..0) => None,
            _ => Some(shard.committer(term, group, sender)?),
        };
        let stage = Box::new(Stage { transaction, group: group.clone(), committer, offsets });
        shard.change_transaction(TransactionChange::Stage(stage)).await.map(drop)
    }
}
