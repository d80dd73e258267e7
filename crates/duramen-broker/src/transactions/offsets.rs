//! Commits the offsets of a group as part of a transaction.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_group::{
    Advance, Committer, GroupName, InstanceId, MemberId, OffsetCommit, Stage, TransactionChange,
};
use duramen_transaction::{Transaction, TransactionError};
use duramen_types::{FeatureLevel, TopicId};

use super::Transactions;
use super::outputs::check_offsets;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::{Membership, TransactionCall};
use crate::groups::shard::Shard;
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
        let topics = offsets.iter().map(|it| it.partition.topic).collect();
        let (Led { shard, term, .. }, transaction) =
            self.join_group(session, membership, group, topics).await?;
        let committer = match sender {
            (None, None, ..0) => None,
            _ => Some(shard.committer(term, group, sender)?),
        };
        stage(&shard, Stage { transaction, group: group.clone(), committer, offsets }).await
    }

    /// Like [`Self::stage_offsets`], for a consumer outside a group that has no members.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the group's coordinator.
    #[boxed]
    pub async fn stage_standalone(
        &self,
        session: &Session,
        membership: &Membership,
        group: &GroupName,
        offsets: Vec<OffsetCommit>,
    ) -> Result<(), BrokerError> {
        if offsets.is_empty() {
            return Err(BrokerError::invalid("offsets", "must not be empty"));
        }
        let topics = offsets.iter().map(|it| it.partition.topic).collect();
        let (led, transaction) = self.join_group(session, membership, group, topics).await?;
        let committer = Some(Committer::Classic { generation: None });
        stage(&led.shard, Stage { transaction, group: group.clone(), committer, offsets }).await
    }

    /// Like [`Self::stage_offsets`], for a member that names the offsets which it replaces.
    ///
    /// # Errors
    /// [`BrokerError`], also if the member has lost a partition, if other offsets are committed or
    /// staged, or if this node is not the group's coordinator.
    #[boxed]
    pub async fn stage_advance(
        &self,
        session: &Session,
        membership: &Membership,
        mut advance: Advance,
    ) -> Result<(), BrokerError> {
        advance.offsets.sort_unstable_by_key(|it| it.partition);
        check_offsets(&advance)?;
        let topics = advance.offsets.iter().map(|it| it.partition.topic).collect();
        let (led, transaction) =
            self.join_group(session, membership, &advance.group, topics).await?;
        led.shard.require(FeatureLevel::FOURTEEN)?;
        if is_planted(Planted::StageWithoutCheck) {
            let offsets = advance.offsets.iter().map(|it| it.to_commit()).collect();
            let stage = Stage { transaction, group: advance.group, committer: None, offsets };
            let change = TransactionChange::Stage(Box::new(stage));
            return led.shard.change_transaction(change).await.map(drop);
        }
        self.abort_rival(&led.local, &led.shard, &advance, Some(&transaction)).await?;
        let change = TransactionChange::StageAdvance(Box::new(advance), transaction);
        led.shard.change_transaction(change).await.map(drop)
    }

    /// Aborts a transaction that has staged offsets of a member's partitions, and fails until it has
    /// ended. Its producer has lost them and may be dead, so the member must not wait for its timeout.
    pub(super) async fn abort_rival(
        &self,
        local: &Arc<ServingNode>,
        shard: &Shard,
        advance: &Advance,
        own: Option<&Transaction>,
    ) -> Result<(), BrokerError> {
        let rival = shard.state().rival(advance, own).cloned();
        let Some(Transaction { id, number, .. }) = rival else { return Ok(()) };
        // The late duplicate of a commit must not abort the member's next transaction.
        if !shard.state().check_advance(advance).map_err(BrokerError::Group)? {
            return Ok(());
        }
        // This fails if the rival has committed. Its offsets arrive soon then.
        if self.ask(local, &id, TransactionCall::Abort(id.clone(), number)).await.is_ok() {
            let group = advance.group.as_str();
            tracing::info!(transactional_id = %id, group, "aborted a transaction whose partitions have another reader");
        }
        Err(TransactionError::Busy.into())
    }

    /// Authorizes offsets of these topics, and lets the group's shard take part in the transaction.
    async fn join_group(
        &self,
        session: &Session,
        membership: &Membership,
        group: &GroupName,
        topics: Vec<TopicId>,
    ) -> Result<(Led, Transaction), BrokerError> {
        let id = Resource::TransactionalId(membership.id.as_str());
        self.gate.admit(session, Operation::Write, id)?;
        let led = self.groups.group_led(session, Operation::Read, group).await?;
        led.shard.require(FeatureLevel::FIVE)?;
        led.local.authorize_topics(session, Operation::Read, topics)?;
        let participant = shard_of(&led.local, group.as_str())?;
        let transaction = self.join(&led.local, membership, participant).await?;
        Ok((led, transaction))
    }
}

async fn stage(shard: &Shard, stage: Stage) -> Result<(), BrokerError> {
    let change = if shard.require(FeatureLevel::FOURTEEN).is_ok() {
        TransactionChange::StageInOrder(Box::new(stage))
    } else {
        TransactionChange::Stage(Box::new(stage))
    };
    shard.change_transaction(change).await.map(drop)
}
