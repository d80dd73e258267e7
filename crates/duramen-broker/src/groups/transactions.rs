//! The commands of transactions in a shard, and the offsets that transactions commit for groups.

use std::collections::BTreeSet;

use duramen_boxed::boxed;
use duramen_group::{
    Change, GroupName, InstanceId, MemberId, OffsetCommit, Outcome, Stage, State, TransactionChange,
};
use duramen_transaction::{Action, Reply, TransactionalId, Verdict};
use duramen_types::{FeatureLevel, TopicPartition};

use super::shard::Shard;
use super::{Led, shard_of, unexpected};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::limits;
use crate::transactions::Membership;
use crate::transactions::participant::join;

impl Broker {
    /// Stores offsets that take effect if the producer's transaction commits. `sender` is the member
    /// that has read the records, with its instance id and its generation or epoch.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the group's coordinator.
    #[boxed]
    pub async fn stage_offsets(
        &self,
        caller: &Caller,
        (membership, group): (&Membership, &GroupName),
        sender: (Option<&MemberId>, Option<&InstanceId>, i32),
        offsets: Vec<OffsetCommit>,
    ) -> Result<(), BrokerError> {
        self.admit(caller, Operation::Write, Resource::TransactionalId(membership.id.as_str()))?;
        let Led { shard, term, local } = self.group_led(caller, Operation::Read, group).await?;
        shard.require(FeatureLevel::FIVE)?;
        local.authorize_topics(
            caller,
            Operation::Read,
            offsets.iter().map(|it| it.partition.topic),
        )?;
        let transaction = join(&local, membership, shard_of(&local, group.as_str())?).await?;
        let committer = match sender {
            (None, None, ..0) => None,
            _ => Some(shard.committer(term, group, sender)?),
        };
        let stage = Box::new(Stage { transaction, group: group.clone(), committer, offsets });
        shard.change_transaction(TransactionChange::Stage(stage)).await.map(drop)
    }

    /// Returns the partitions whose committed offsets an open transaction may still change.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the group's coordinator.
    #[boxed]
    pub async fn unstable_offsets(
        &self,
        caller: &Caller,
        group: &GroupName,
    ) -> Result<BTreeSet<TopicPartition>, BrokerError> {
        let Led { shard, local, .. } = self.group_led(caller, Operation::Describe, group).await?;
        let mut pending: BTreeSet<_> = shard.state().staged().pending(group.as_str()).collect();
        let hidden = local.hidden_topics(caller, pending.iter().map(|it| it.topic));
        pending.retain(|it| !hidden.contains(&it.topic));
        Ok(pending)
    }
}

impl Shard {
    /// Commits a change of a transaction. Each change checks the replicated state, so any term will do.
    pub(crate) async fn change_transaction(
        &self,
        change: TransactionChange,
    ) -> Result<Reply, BrokerError> {
        let term = self.term().ok_or(BrokerError::NoLeader)?;
        let committing =
            async { self.submit(term, Change::Transaction(change)).await?.outcome().await };
        let committed = tokio::time::timeout(limits::LEADER_WAIT, committing).await;
        match committed.map_err(|_| BrokerError::UnknownOutcome)?? {
            Outcome::Transaction(result) => Ok(result?),
            other => Err(unexpected(&other)),
        }
    }

    /// Commits an action for a transactional id.
    pub(crate) async fn coordinate(
        &self,
        id: &TransactionalId,
        action: Action,
    ) -> Result<Reply, BrokerError> {
        self.change_transaction(TransactionChange::Coordinate(id.clone(), action)).await
    }
}

/// Returns the verdict of the transaction that a change finishes, if it finishes one.
pub(super) fn finished_verdict(state: &State, change: &Change) -> Option<Verdict> {
    let Change::Transaction(TransactionChange::Coordinate(id, Action::Finish(number))) = change
    else {
        return None;
    };
    let ongoing = state.coordinator().session(id)?.ongoing.as_ref();
    ongoing.filter(|it| it.transaction.number == *number)?.verdict
}
