//! The calls of a transactional producer at its coordinator.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_group::GroupName;
use duramen_node::find_fresh;
use duramen_transaction::{
    Action, Ongoing, Producer, Reply, Session as TransactionSession, Transaction, TransactionError,
    TransactionalId, Verdict,
};
use duramen_types::{FeatureLevel, TopicPartition};
use tokio::time::timeout;

use super::Transactions;
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::values::{Membership, TransactionCall};
use crate::groups::shard::Shard;
use crate::groups::{self, Coordinator};
use crate::limits;
use crate::parallel::in_parallel;

impl Transactions {
    /// Whether the cluster's feature level allows transactions.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.gate.local().is_ok_and(|local| local.metadata().level() >= FeatureLevel::FIVE)
    }

    /// Returns the coordinator of a transactional id.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied or the shard has no leader.
    #[boxed]
    pub async fn find_transaction_coordinator(
        &self,
        session: &Session,
        id: &TransactionalId,
    ) -> Result<Coordinator, BrokerError> {
        let local = self.gate.admit(
            session,
            Operation::Describe,
            Resource::TransactionalId(id.as_str()),
        )?;
        local.metadata().state().require(FeatureLevel::FIVE)?;
        self.groups.coordinator_of(local, id.as_str()).await
    }

    /// Fences the previous producer of a transactional id, and returns the next one. The previous
    /// producer's transaction has finished then. A producer that only wants a new epoch is `expected`.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn init_transactions(
        &self,
        session: &Session,
        id: &TransactionalId,
        timeout_ms: u32,
        expected: Option<Producer>,
    ) -> Result<Producer, BrokerError> {
        let (local, shard) = self.coordinated(session, Operation::Write, id).await?;
        let spare = self.log.producer_ids.next(local).await?;
        let reply = shard.coordinate(id, Action::Init { timeout_ms, expected, spare }).await?;
        let finished = timeout(limits::LEADER_WAIT, self.finish(local, &shard, id)).await;
        if !matches!(finished, Ok(Ok(()))) {
            return Err(TransactionError::Busy.into());
        }
        producer_in(&reply)
    }

    /// Adds partitions to the producer's transaction, and opens it if necessary.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn add_transaction_partitions(
        &self,
        session: &Session,
        (id, producer): (TransactionalId, Producer),
        partitions: Vec<TopicPartition>,
    ) -> Result<(), BrokerError> {
        let (local, shard) = self.coordinated(session, Operation::Write, &id).await?;
        local.authorize_topics(session, Operation::Write, partitions.iter().map(|it| it.topic))?;
        self.include(&shard, &Membership { id, producer, may_add: true }, partitions)
            .await
            .map(drop)
    }

    /// Adds the offsets of a group to the producer's transaction, and opens it if necessary.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn add_transaction_group(
        &self,
        session: &Session,
        (id, producer): (TransactionalId, Producer),
        group: &GroupName,
    ) -> Result<(), BrokerError> {
        let (local, shard) = self.coordinated(session, Operation::Write, &id).await?;
        self.gate.admit(session, Operation::Read, Resource::Group(group.as_str()))?;
        let participant = groups::shard_of(local, group.as_str())?;
        self.include(&shard, &Membership { id, producer, may_add: true }, vec![participant])
            .await
            .map(drop)
    }

    /// Commits or aborts the producer's transaction. Returns the producer of the next one, which has
    /// a new epoch with `renews`. Unless a participant is unavailable, all have the verdict by then.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn end_transaction(
        &self,
        session: &Session,
        (id, producer): (TransactionalId, Producer),
        verdict: Verdict,
        renews: bool,
    ) -> Result<Producer, BrokerError> {
        let (local, shard) = self.coordinated(session, Operation::Write, &id).await?;
        let is_last =
            shard.state().coordinator().session(&id).is_some_and(TransactionSession::is_last_epoch);
        let spare = if is_last { Some(self.log.producer_ids.next(local).await?) } else { None };
        let reply = shard.coordinate(&id, Action::End { producer, verdict, renews, spare }).await?;
        // The sweep continues if this fails.
        drop(timeout(limits::LEADER_WAIT, self.finish_later(local, &shard, &id)).await);
        producer_in(&reply)
    }

    /// Aborts the producer's transaction, unless it has committed. Returns its verdict, and the
    /// producer of the next one.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn roll_back(
        &self,
        session: &Session,
        id: &TransactionalId,
        producer: Producer,
    ) -> Result<(Verdict, Producer), BrokerError> {
        let end = |verdict| self.end_transaction(session, (id.clone(), producer), verdict, true);
        match end(Verdict::Abort).await {
            // The epoch is over, so a commit succeeds only as the retry of an earlier one.
            Err(BrokerError::Transaction(TransactionError::Fenced)) => {
                let next = end(Verdict::Commit).await?;
                if is_planted(Planted::RollbackHidesCommit) {
                    return Ok((Verdict::Abort, next));
                }
                Ok((Verdict::Commit, next))
            }
            aborted => Ok((Verdict::Abort, aborted?)),
        }
    }

    /// Returns the shard of a transactional id if this node is its coordinator.
    pub(super) async fn coordinated(
        &self,
        caller: &Caller,
        operation: Operation,
        id: &TransactionalId,
    ) -> Result<(&Arc<ServingNode>, Arc<Shard>), BrokerError> {
        let local = self.gate.admit(caller, operation, Resource::TransactionalId(id.as_str()))?;
        local.metadata().state().require(FeatureLevel::FIVE)?;
        self.groups.make_topic(local).await?;
        Ok((local, groups::find(local, groups::shard_of(local, id.as_str())?.partition)?))
    }

    /// Sends the verdict of a transactional id to all participants, and records that they have it.
    pub(super) async fn finish(
        &self,
        local: &Arc<ServingNode>,
        shard: &Shard,
        id: &TransactionalId,
    ) -> Result<(), BrokerError> {
        let Some(number) = self.send_verdict(local, shard, id).await? else { return Ok(()) };
        shard.coordinate(id, Action::Finish(number)).await.map(drop)
    }

    /// Like [`Self::finish`], for a client, which need not wait for that record.
    pub(super) async fn finish_later(
        &self,
        local: &Arc<ServingNode>,
        shard: &Arc<Shard>,
        id: &TransactionalId,
    ) -> Result<(), BrokerError> {
        if shard.decided(id).is_none_or(|number| shard.unfinished.contains(id, number)) {
            return Ok(());
        }
        if let Some(number) = self.send_verdict(local, shard, id).await? {
            shard.finish_soon(id, number);
        }
        Ok(())
    }

    /// Returns the number of the transaction, or `None` if there is no verdict to send.
    async fn send_verdict(
        &self,
        local: &Arc<ServingNode>,
        shard: &Shard,
        id: &TransactionalId,
    ) -> Result<Option<u64>, BrokerError> {
        let ongoing = shard.state().coordinator().session(id).and_then(|it| it.ongoing.clone());
        let Some(Ongoing { transaction, participants, verdict: Some(verdict), .. }) = ongoing
        else {
            return Ok(None);
        };
        let number = transaction.number;
        let sent = participants.into_iter().map(|participant| {
            let call = TransactionCall::End(transaction.clone(), verdict);
            async move {
                // The topic may have been deleted.
                match find_fresh(local, |state| state.partition(participant).map(drop)).await? {
                    Some(()) => self.send(local, None, participant, call).await.map(drop),
                    None => Ok(()),
                }
            }
        });
        let results = in_parallel(sent).await.into_iter();
        results
            .filter(|_| !is_planted(Planted::FinishWithoutMarkers))
            .collect::<Result<(), _>>()?;
        Ok(Some(number))
    }

    /// Returns the open transaction after it includes the participants. An outdated answer is harmless:
    /// the transaction has included them, so they receive its verdict before or after they begin it.
    pub(super) async fn include(
        &self,
        shard: &Arc<Shard>,
        Membership { id, producer, may_add }: &Membership,
        participants: Vec<TopicPartition>,
    ) -> Result<Transaction, BrokerError> {
        if participants.len() > duramen_transaction::limits::PARTICIPANTS_MAX {
            return Err(TransactionError::TooLarge.into());
        }
        let verified = shard.state().coordinator().verify(id, *producer, &participants).cloned();
        if !(*may_add && verified == Err(TransactionError::NotOpen)) {
            return Ok(verified?);
        }
        // The previous coordinator may not have finished the last transaction. One call does that for
        // all partitions of a request. The producer is told to try again for those that come too early.
        if let Some(_claim) = shard.claims.claim(id) {
            let finishing = Box::pin(self.finish_later(self.gate.local()?, shard, id));
            drop(timeout(limits::TRANSACTION_SWEEP_INTERVAL, finishing).await);
        }
        match shard.coordinate(id, Action::Add { producer: *producer, participants }).await? {
            Reply::Open(transaction) => Ok(transaction),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}

const fn producer_in(reply: &Reply) -> Result<Producer, BrokerError> {
    match reply {
        Reply::Producer(producer) => Ok(*producer),
        _ => Err(BrokerError::UnexpectedAnswer),
    }
}
