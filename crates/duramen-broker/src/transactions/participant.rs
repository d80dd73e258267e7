//! Joins and ends transactions in the partitions that this node leads.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_group::TransactionChange;
use duramen_raft::{Proposal, RaftGroup};
use duramen_record::BatchHeader;
use duramen_transaction::{Producer, Reply, Step, Transaction, TransactionError, Verdict};
use duramen_types::{FeatureLevel, Timestamp, TopicPartition};

use super::Transactions;
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::{SelfMetered, Session};
use crate::error::BrokerError;
use crate::forward::values::{Membership, Produced, TransactionCall};
use crate::groups::shard::Shard;
use crate::limits;
use crate::log::fetch::PartitionName;
use crate::log::produce::{Joined, NewBatches, ProducePayload, ProduceRequest, Source, collect};
use crate::pace::Pace;

impl Transactions {
    /// Appends records of a producer's transaction to a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`], also if the batches are not transactional ones of this producer.
    #[boxed]
    pub async fn add_records(
        &self,
        session: &SelfMetered,
        membership: &Membership,
        mut request: ProduceRequest,
    ) -> Result<Produced, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let now = local.host.time().now();
        request.payload = ProducePayload::Batches(own_batches(request.payload, membership, now)?);
        local.metadata().wait_for(request.metadata_index).await?;
        let name = PartitionName {
            topic: request.topic.clone(),
            topic_id: request.topic_id,
            partition: request.partition,
            metadata_index: request.metadata_index,
        };
        request.transaction = Some(self.join_transaction(session, membership, &name).await?);
        self.log.produce(session, request).await
    }

    /// Lets a partition that this node leads take part in a producer's transaction. It begins there
    /// with its first batches.
    ///
    /// # Errors
    /// [`BrokerError`], also if the coordinator does not confirm the membership.
    #[boxed]
    pub async fn join_transaction(
        &self,
        session: &Session,
        membership: &Membership,
        name: &PartitionName,
    ) -> Result<Joined, BrokerError> {
        let Membership { id, producer, .. } = membership;
        let local =
            self.gate.admit(session, Operation::Write, Resource::TransactionalId(id.as_str()))?;
        local.authorize_topic(session, Operation::Write, &name.topic, name.topic_id)?;
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition)?;
        found.check_writable()?;
        found.check_complete()?;
        let group = Arc::clone(&local.led(&found)?.group);
        let is_own = |open: &Transaction| open.id == *id && open.producer == *producer;
        if let Some(open) = group.with_transactions(|it| it.open_of(producer.id).cloned())
            && is_own(&open)
        {
            return Ok(Joined { transaction: open, partition: found.id });
        }
        local.metadata().state().require(FeatureLevel::FIVE)?;
        if !local.host.may_lead_records(&group) {
            return Err(BrokerError::DiskFull);
        }
        let transaction = self.join(local, membership, found.id).await?;
        group.with_transactions(|it| it.admit(&transaction))?;
        Ok(Joined { transaction, partition: found.id })
    }

    /// Executes [`TransactionCall::Write`]. The sequence numbers of the batches make it repeatable.
    pub(super) async fn write(
        &self,
        local: &ServingNode,
        id: TopicPartition,
        transaction: &Transaction,
        batches: Bytes,
    ) -> Result<(), BrokerError> {
        let found = local.find_by_id(id)?;
        let batches = NewBatches { batches, transaction: Some(transaction), expected: None };
        let queued = self.log.queue(local, &found, batches, Source::Node, Duration::ZERO).await?;
        queued.answer().await.map(drop)
    }

    /// Asks the coordinator for the open transaction that includes a participant.
    pub(crate) async fn join(
        &self,
        local: &Arc<ServingNode>,
        membership: &Membership,
        participant: TopicPartition,
    ) -> Result<Transaction, BrokerError> {
        match self
            .ask(local, &membership.id, TransactionCall::Join(membership.clone(), participant))
            .await?
        {
            Reply::Open(transaction) => Ok(transaction),
            _ => Err(BrokerError::UnexpectedAnswer),
        }
    }
}

/// Returns a payload as batches of the producer's transaction. Others would be visible at once.
fn own_batches(
    payload: ProducePayload,
    membership: &Membership,
    now: Timestamp,
) -> Result<Bytes, BrokerError> {
    let batches = match payload {
        ProducePayload::Batches(batches) => batches,
        ProducePayload::Records { records, producer } => {
            let stamp = producer.ok_or(TransactionError::UnknownId)?;
            let built = collect(&records, now)?.finish_transactional(stamp);
            built.map_err(|error| BrokerError::invalid("records", error.to_string()))?
        }
    };
    // The append checks that all further batches are like the first.
    let header = BatchHeader::parse(&batches).map_err(BrokerError::Batch)?;
    let producer = header.producer.map(|stamp| Producer { id: stamp.id, epoch: stamp.epoch });
    if !header.attributes.is_transactional() || producer != Some(membership.producer) {
        return Err(BrokerError::invalid("batches", "must be transactional ones of the producer"));
    }
    Ok(batches)
}

/// Stores a verdict in a partition or shard that this node leads. A full disk does not prevent this,
/// because readers wait for it.
pub(super) async fn end(
    pace: &Pace,
    local: &ServingNode,
    id: TopicPartition,
    transaction: Transaction,
    verdict: Verdict,
) -> Result<(), BrokerError> {
    let handle = local.led(&local.find("", id.topic, id.partition)?)?;
    match Shard::of(&handle) {
        Some(shard) => {
            shard.change_transaction(TransactionChange::End(transaction, verdict)).await.map(drop)
        }
        None => commit(pace, &handle.group, Step::End(transaction, verdict)).await,
    }
}

async fn commit(pace: &Pace, group: &RaftGroup, step: Step) -> Result<(), BrokerError> {
    let term = group.serving_term().ok_or(BrokerError::NoLeader)?;
    if group.is_disk_behind() {
        return Err(BrokerError::Overloaded);
    }
    let committing = async {
        pace.wait_for_round(group).await;
        group.wait_for_write_lease().await;
        group.propose(Proposal::Transaction(Box::new(step)), term).await?.outcome().await
    };
    let committed = tokio::time::timeout(limits::LEADER_WAIT, committing).await;
    committed.map_err(|_| BrokerError::UnknownOutcome)??;
    Ok(())
}
