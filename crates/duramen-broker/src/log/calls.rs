//! Authorizes the calls that write and read the records of partitions which this node leads.

use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_transaction::{Transaction, TransactionError};
use duramen_types::{Offset, Term, TopicId};

use super::Log;
use super::fetch::{Isolation, ListedOffset, PartitionName, Reader};
use super::produce::{NewBatches, ProduceRequest, Queued, Source};
use super::record::{PlainRecords, plain_records};
use crate::access::authorize::{Caller, Operation, Resource};
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::access::session::{SelfMetered, Session};
use crate::error::BrokerError;
use crate::forward::values::{Fetched, Position, Produced};

impl Log {
    /// Appends records to a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn produce(
        &self,
        session: &SelfMetered,
        request: ProduceRequest,
    ) -> Result<Produced, BrokerError> {
        self.queue_produce(session, request).await?.answer().await
    }

    /// Validates and queues a request. Requests that a caller queues one after another are appended
    /// in this order.
    ///
    /// # Errors
    /// [`BrokerError`]; nothing was appended in this case.
    #[boxed]
    pub async fn queue_produce(
        &self,
        session: &SelfMetered,
        request: ProduceRequest,
    ) -> Result<Queued, BrokerError> {
        let started = tokio::time::Instant::now();
        let local = self.gate.admit_user(session)?;
        // Plain records need many times the memory of a batch, so they must not wait.
        let batches = request.payload.into_batches(local.host.time().now())?;
        local.metadata().wait_for(request.metadata_index).await?;
        local.authorize_topic(session, Operation::Write, &request.topic, request.topic_id)?;
        let found = local.find_for_clients(&request.topic, request.topic_id, request.partition)?;
        // The topic may have been created again.
        if request.transaction.as_ref().is_some_and(|joined| joined.partition != found.id) {
            return Err(TransactionError::Busy.into());
        }
        let transaction = request.transaction.as_ref().map(|joined| &joined.transaction);
        if let Some(Transaction { id, .. }) = transaction {
            self.gate.admit(session, Operation::Write, Resource::TransactionalId(id.as_str()))?;
        }
        let batches = NewBatches { batches, transaction, expected: None };
        let queued =
            self.queue(local, &found, batches, Source::Client, request.refused_for).await?;
        Ok(queued.with_timeout(started, request.timeout))
    }

    /// Opens a partition for reading. This node must be its leader.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the partition is unknown, or if this node does not lead it.
    #[boxed]
    pub async fn reader(
        &self,
        session: &SelfMetered,
        name: &PartitionName,
    ) -> Result<Reader, BrokerError> {
        self.open_reader(session, Operation::Read, name).await
    }

    /// Like [`Self::reader`], for a caller that needs only offsets.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the partition is unknown, or if this node does not lead it.
    #[boxed]
    pub async fn offset_reader(
        &self,
        session: &Session,
        name: &PartitionName,
    ) -> Result<OffsetReader, BrokerError> {
        self.open_reader(session, Operation::Describe, name).await.map(OffsetReader)
    }

    pub(crate) async fn open_reader(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &PartitionName,
    ) -> Result<Reader, BrokerError> {
        let (local, found) = self.find_allowed(caller, operation, name).await?;
        Reader::open(self, local, &found)
    }

    pub(super) async fn find_allowed(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &PartitionName,
    ) -> Result<(&Arc<ServingNode>, ResolvedPartition), BrokerError> {
        let local = self.gate.admit_user(caller)?;
        local.metadata().wait_for(name.metadata_index).await?;
        local.authorize_topic(caller, operation, &name.topic, name.topic_id)?;
        let found = local.find_for_clients(&name.topic, name.topic_id, name.partition)?;
        if let Some(handle) = local.replicas.get(found.id) {
            handle.group.wait_for_read_lease().await;
        }
        Ok((local, found))
    }

    /// Returns the records of fetched batches in plain form, as many as fit into a response.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if a batch is invalid or its first record has too many headers.
    #[boxed]
    pub async fn plain_records(&self, fetched: &Fetched) -> Result<PlainRecords, BrokerError> {
        let (from, below) = (fetched.start_offset, fetched.next_offset);
        let batches = fetched.batches.clone();
        self.gate.local()?;
        let slot = self.opening_reads.reserve().await;
        slot.run("open-batches", move || plain_records(&batches, from, below)).await
    }
}

/// A [`Reader`] that cannot read records.
#[derive(Debug)]
pub struct OffsetReader(Reader);

impl OffsetReader {
    /// Changes what the reader sees of transactions.
    #[must_use]
    pub fn with_isolation(self, isolation: Isolation) -> Self {
        Self(self.0.with_isolation(isolation))
    }

    /// Returns the topic's id.
    #[must_use]
    pub const fn topic_id(&self) -> TopicId {
        self.0.topic_id()
    }

    /// Like [`Reader::locate`].
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn locate(&self, position: Position) -> Result<ListedOffset, BrokerError> {
        self.0.locate(position).await
    }

    /// Returns the epoch in which a record was written, if it is stored.
    ///
    /// # Errors
    /// [`BrokerError`], if the tier cannot be read.
    #[boxed]
    pub async fn epoch_at(&self, offset: Offset) -> Result<Option<Term>, BrokerError> {
        self.0.term_at(offset).await
    }

    /// The first offset that can be read without the tier.
    #[must_use]
    pub fn first_local(&self) -> Offset {
        let now = self.0.progress();
        now.local_start_offset.max(now.log_start_offset)
    }

    /// The last offset in the tier, if it has records.
    #[must_use]
    pub fn last_tiered(&self) -> Option<Offset> {
        let now = self.0.progress();
        now.tier_end_offset
            .prev()
            .filter(|last| *last >= now.tier_start_offset.max(now.log_start_offset))
    }

    /// Like [`Reader::check_epoch`].
    ///
    /// # Errors
    /// [`BrokerError`].
    pub fn check_epoch(&self, known: Option<Term>) -> Result<(), BrokerError> {
        self.0.check_epoch(known)
    }

    /// Like [`Reader::epoch_end`].
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn epoch_end(&self, epoch: Term) -> Result<Option<(Term, Offset)>, BrokerError> {
        self.0.epoch_end(epoch).await
    }
}
