//! Describes and aborts transactions for operators.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_raft::ProducerState;
use duramen_transaction::{
    Coordinator, Session as TransactionSession, TransactionError, TransactionalId,
};
use duramen_types::FeatureLevel;

use super::Transactions;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::forward::format::Answer;
use crate::forward::values::{ListedTransaction, TransactionCall};
use crate::groups::shard::Shard;
use crate::groups::{self, known_shards};
use crate::limits;
use crate::log::fetch::PartitionName;
use crate::parallel::in_parallel;

/// The transactional ids that a node coordinates.
#[derive(Clone, Debug, Default)]
pub struct TransactionList {
    coordinators: Vec<Arc<Coordinator>>,
    /// Whether a shard with a replica on this node has no coordinator, so that no node lists its ids.
    pub is_electing: bool,
}

impl TransactionList {
    /// Returns the ids of producers. The listener must hide those that the caller may not describe.
    pub fn sessions(&self) -> impl Iterator<Item = (&TransactionalId, &TransactionSession)> {
        self.coordinators.iter().flat_map(|it| it.sessions()).filter(|(id, _)| id.group().is_none())
    }
}

impl Transactions {
    /// Returns the transactional ids that this node coordinates.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the call is denied, or this node's metadata is too old to tell.
    pub fn coordinated_transactions(
        &self,
        session: &Session,
    ) -> Result<TransactionList, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let mut list = TransactionList::default();
        for id in known_shards(local)?.into_iter().filter(|id| local.replicas.get(*id).is_some()) {
            match groups::find(local, id.partition) {
                Ok(shard) => list.coordinators.push(Arc::clone(shard.state().coordinator())),
                Err(_) => list.is_electing |= groups::is_electing(local, id.partition),
            }
        }
        Ok(list)
    }

    /// Returns the state of a transactional id. Its participants are only the visible partitions.
    ///
    /// # Errors
    /// [`BrokerError`], also if this node is not the coordinator.
    #[boxed]
    pub async fn describe_transaction(
        &self,
        session: &Session,
        id: &TransactionalId,
    ) -> Result<TransactionSession, BrokerError> {
        let (local, shard) = self.coordinated(session, Operation::Describe, id).await?;
        let found = shard.state().coordinator().session(id).cloned();
        let mut found = found.ok_or(TransactionError::UnknownId)?;
        if let Some(ongoing) = &mut found.ongoing {
            let hidden =
                local.hidden_topics(session, ongoing.participants.iter().map(|it| it.topic));
            ongoing
                .participants
                .retain(|it| !hidden.contains(&it.topic) && local.find_by_id(*it).is_ok());
        }
        Ok(found)
    }

    /// Returns the producers of this node's replica of a partition.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn describe_producers(
        &self,
        session: &Session,
        name: &PartitionName,
    ) -> Result<Vec<ProducerState>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        local.metadata().wait_for(name.metadata_index).await?;
        local.authorize_topic(session, Operation::Read, &name.topic, name.topic_id)?;
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition)?;
        let replica = local.replicas.get(found.id).map_or_else(|| local.led(&found), Ok)?;
        Ok(replica.group.producers())
    }

    /// Returns the unfinished transactions of the cluster that the caller may describe, the oldest
    /// first.
    ///
    /// # Errors
    /// [`BrokerError`], also if a shard has no coordinator.
    #[boxed]
    pub async fn list_transactions(
        &self,
        session: &Session,
    ) -> Result<Vec<ListedTransaction>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let shards = known_shards(local)?;
        let mut all = Vec::new();
        if local.metadata().level() < FeatureLevel::FIVE {
            return Ok(all);
        }
        let lists =
            shards.into_iter().map(|shard| self.send(local, None, shard, TransactionCall::List));
        for list in in_parallel(lists).await {
            let Answer::Transactions(list) = list? else {
                return Err(BrokerError::UnexpectedAnswer);
            };
            all.extend(list);
        }
        all.retain(|it| {
            local.is_listed(session, Resource::TransactionalId(it.transaction.id.as_str()))
        });
        all.sort_by_key(|it| it.started_at);
        Ok(all)
    }

    /// Aborts the open transaction with this number, and fences its producer.
    ///
    /// # Errors
    /// [`BrokerError`], also if the transaction is no longer open.
    #[boxed]
    pub async fn abort_transaction(
        &self,
        session: &Session,
        id: &TransactionalId,
        number: u64,
    ) -> Result<(), BrokerError> {
        let local =
            self.gate.admit(session, Operation::Write, Resource::TransactionalId(id.as_str()))?;
        let shards = known_shards(local)?;
        local.metadata().state().require(FeatureLevel::FIVE)?;
        if shards.is_empty() {
            return Err(TransactionError::UnknownId.into());
        }
        self.ask(local, id, TransactionCall::Abort(id.clone(), number)).await?;
        tracing::info!(transactional_id = %id, user = session.name(), "aborted a transaction on request");
        Ok(())
    }
}

/// Returns the oldest unfinished transactions of a shard.
pub(super) fn list(shard: &Shard) -> Vec<ListedTransaction> {
    let state = shard.state();
    let mut ongoing: Vec<_> = state.coordinator().ongoing().collect();
    ongoing.sort_unstable_by_key(|(_, it)| it.transaction.number);
    let oldest = ongoing.into_iter().take(limits::LISTED_TRANSACTIONS_MAX);
    let listed = oldest.map(|(session, it)| ListedTransaction {
        transaction: it.transaction.clone(),
        verdict: it.verdict,
        started_at: it.started_at,
        timeout_ms: session.timeout_ms,
        participants: u32::try_from(it.participants.len()).unwrap_or(u32::MAX),
    });
    listed.collect()
}
