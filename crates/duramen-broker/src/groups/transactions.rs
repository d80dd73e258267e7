//! The commands of transactions in a shard, and the offsets that transactions commit for groups.

use std::collections::BTreeSet;

use duramen_boxed::boxed;
use duramen_group::{Change, GroupName, Outcome, State, TransactionChange};
use duramen_transaction::{Action, Reply, TransactionalId, Verdict};
use duramen_types::TopicPartition;

use super::shard::Shard;
use super::{Groups, Led, unexpected};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

impl Groups {
    /// Returns the partitions whose committed offsets an open transaction may still change.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the group's coordinator.
    #[boxed]
    pub async fn unstable_offsets(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<BTreeSet<TopicPartition>, BrokerError> {
        let Led { shard, local, .. } = self.group_led(session, Operation::Describe, group).await?;
        let mut pending: BTreeSet<_> = shard.state().staged().pending(group.as_str()).collect();
        let hidden = local.hidden_topics(session, pending.iter().map(|it| it.topic));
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
        let committing = async {
            if let TransactionChange::Coordinate(id, action) = &change
                && let Some(number) = self.unfinished.due(id)
                && *action != Action::Finish(number)
            {
                let finish = TransactionChange::Coordinate(id.clone(), Action::Finish(number));
                drop(self.submit(term, Change::Transaction(finish)).await?);
                self.unfinished.note_proposed(id, number);
            }
            self.submit(term, Change::Transaction(change)).await?.outcome().await
        };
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
