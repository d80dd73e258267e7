//! Handles produce requests: validates and queues them, and responds when a majority has the
//! records on disk.

pub(crate) mod checks;
pub(crate) mod conditional;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_metadata::TimestampConfig;
use duramen_raft::{BatchSummary, RaftGroup};
use duramen_record::{BatchBuilder, Compression, HeaderRef, PlainRecord, ProducerStamp, RecordRef};
use duramen_transaction::{Producer, Transaction, TransactionError};
use duramen_types::{MetadataIndex, Offset, PartitionId, Timestamp, TopicId, TopicPartition};
use tokio::sync::oneshot;

use self::checks::Checked;
use super::Log;
use super::latencies::Latencies;
use super::partition::{ProduceItem, WriteQueue};
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::error::BrokerError;
use crate::forward::values::Produced;
use crate::{limits, metrics};

#[cfg(feature = "fuzz")]
pub(crate) use checks::checked_records;

/// The records of a produce request.
#[derive(Clone, Debug)]
pub enum ProducePayload {
    /// Record batches (version 2), back to back. They are stored unchanged.
    Batches(Bytes),
    /// Plain records. The node creates one batch from them.
    Records {
        /// The records, at least one.
        records: Vec<PlainRecord>,
        /// The idempotence triple, if the producer has one.
        producer: Option<ProducerStamp>,
    },
}

/// A transaction whose coordinator lists a partition. Only
/// [`Transactions::join_transaction`](crate::Transactions::join_transaction) returns one.
#[derive(Clone, Debug)]
pub struct Joined {
    pub(crate) transaction: Transaction,
    pub(crate) partition: TopicPartition,
}

/// A produce request.
#[derive(Clone, Debug)]
pub struct ProduceRequest {
    /// The topic's name.
    pub topic: String,
    /// The topic's id; nil accepts any topic with this name.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The records to append.
    pub payload: ProducePayload,
    /// The transaction of the batches, if they belong to one.
    pub transaction: Option<Joined>,
    /// Timeout of the request; zero means 30 s.
    pub timeout: Duration,
    /// How long the partition has been rejecting this producer's requests as overloaded, or zero.
    /// The longer the time, the more of the reserve the producer may use.
    pub refused_for: Duration,
    /// The request waits until this node has applied the metadata up to this index.
    pub metadata_index: MetadataIndex,
}

/// A queued produce request. Call [`Self::answer`] for its result.
#[derive(Debug)]
pub struct Queued {
    answer: oneshot::Receiver<Result<Produced, BrokerError>>,
    timeout: Duration,
    started: tokio::time::Instant,
    bytes: usize,
    records: u32,
    latencies: Arc<Latencies>,
    gets_append_time: bool,
    /// A client has deleted the records before it, but the log may still have them.
    first_offset: Offset,
}

impl Queued {
    /// Whether the records get [`Produced::append_time`] as their timestamp.
    #[must_use]
    pub const fn gets_append_time(&self) -> bool {
        self.gets_append_time
    }

    pub(crate) fn with_timeout(self, started: tokio::time::Instant, timeout: Duration) -> Self {
        Self { started, timeout: effective_timeout(timeout), ..self }
    }

    /// Waits for the acknowledgement.
    ///
    /// # Errors
    /// [`BrokerError`]; `UnknownOutcome` if there was no acknowledgement in time.
    #[boxed]
    pub async fn answer(self) -> Result<Produced, BrokerError> {
        match tokio::time::timeout_at(self.started + self.timeout, self.answer).await {
            Ok(Ok(answer)) => {
                if answer.is_ok() {
                    let took = self.started.elapsed();
                    metrics::produced(self.bytes, self.records, took);
                    self.latencies.record(took);
                }
                answer.map(|it| Produced {
                    log_start_offset: it.log_start_offset.max(self.first_offset),
                    ..it
                })
            }
            Ok(Err(_)) | Err(_) => Err(BrokerError::UnknownOutcome),
        }
    }
}

/// Where batches come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A client. The topic's settings may reject the batches.
    Client,
    /// A node, which has already accepted the records. Outputs of queues must not get stuck.
    Node,
}

/// The batches of a request, before they are validated.
pub(crate) struct NewBatches<'a> {
    pub(crate) batches: Bytes,
    pub(crate) transaction: Option<&'a Transaction>,
    /// The offset that the first record must get.
    pub(crate) expected: Option<Offset>,
}

impl Log {
    /// Appends batches whose size was checked before, in a partition that this node leads.
    pub(crate) async fn append(
        &self,
        local: &ServingNode,
        id: TopicPartition,
        batches: Bytes,
    ) -> Result<Produced, BrokerError> {
        let batches = NewBatches { batches, transaction: None, expected: None };
        self.queue(local, &local.find_by_id(id)?, batches, Source::Node, Duration::ZERO)
            .await?
            .answer()
            .await
    }

    pub(crate) async fn queue(
        &self,
        local: &ServingNode,
        found: &ResolvedPartition,
        NewBatches { batches, transaction, expected }: NewBatches<'_>,
        source: Source,
        refused_for: Duration,
    ) -> Result<Queued, BrokerError> {
        found.check_writable()?;
        found.check_complete()?;
        let handle = local.led(found)?;
        if !local.host.may_lead_records(&handle.group) {
            return Err(BrokerError::DiskFull);
        }
        if source == Source::Client {
            WriteQueue::of(&handle).check_queues()?;
        }
        // Check for room first, so that rejected requests are not validated.
        if !WriteQueue::of(&handle).has_room(batches.len(), refused_for) {
            return Err(BrokerError::Overloaded);
        }
        let bytes_max = if source == Source::Client { found.batch_bytes_max() } else { usize::MAX };
        let checked = self.checks.check(&batches, bytes_max).await;
        let checked = checked.inspect_err(|error| self.checks.warn(&found.topic, error))?;
        checks::check_replicable(local, batches.len())?;
        if source == Source::Client {
            checked.check_for(local, &found.topic)?;
        }
        let Checked { mut summaries, records, max_timestamp, producer, corrected, .. } = checked;
        let batches = corrected.unwrap_or(batches);
        let gets_append_time = TimestampConfig::of(&found.topic.settings).is_append_time;
        if gets_append_time {
            summaries.iter_mut().for_each(BatchSummary::use_append_time);
        }
        if let Some(run) = producer {
            local.metadata().check_issued(run.producer).await?;
        } else if expected.is_some() {
            return Err(conditional::producer_missing());
        }
        let begins = check_batches(&handle.group, transaction, &summaries)?;
        let (reply, answer) = oneshot::channel();
        let bytes = batches.len();
        let item = ProduceItem {
            batches,
            summaries,
            bytes,
            records,
            max_timestamp,
            producer,
            begins,
            expected,
            reply,
        };
        WriteQueue::of(&handle).queue(item, refused_for)?;
        // Conflicts are frequent, so a conditional append counts only when it is stored.
        if expected.is_none() {
            WriteQueue::of(&handle).traffic.add_produced(records, bytes);
        }
        let (timeout, started) = (limits::LEADER_CALL_TIMEOUT, tokio::time::Instant::now());
        let latencies = Arc::clone(&self.latencies);
        let first_offset =
            found.topic.partition(found.id.partition).map_or(Offset::ZERO, |it| it.first_offset);
        Ok(Queued {
            answer,
            first_offset,
            timeout,
            started,
            bytes,
            records,
            latencies,
            gets_append_time,
        })
    }
}

/// Applies the default and the limit to a client's timeout.
pub(crate) fn effective_timeout(timeout: Duration) -> Duration {
    match timeout {
        Duration::ZERO => limits::PRODUCE_TIMEOUT_DEFAULT,
        timeout => timeout.min(limits::PRODUCE_TIMEOUT_MAX),
    }
}

impl ProducePayload {
    pub(crate) fn into_batches(self, now: Timestamp) -> Result<Bytes, BrokerError> {
        match self {
            Self::Batches(batches) => Ok(batches),
            Self::Records { records, producer } => build(&records, producer, now),
        }
    }
}

/// Creates one batch of plain records. A timestamp of 0 is replaced by the node's time.
pub(crate) fn build(
    records: &[PlainRecord],
    producer: Option<ProducerStamp>,
    now: Timestamp,
) -> Result<Bytes, BrokerError> {
    let built = collect(records, now)?.finish(producer);
    built.map_err(|error| BrokerError::invalid("records", error.to_string()))
}

/// Like [`build`], but leaves the batch unfinished.
pub(crate) fn collect(
    records: &[PlainRecord],
    now: Timestamp,
) -> Result<BatchBuilder, BrokerError> {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in records {
        let timestamp = if record.timestamp == Timestamp::EPOCH { now } else { record.timestamp };
        let headers = record
            .headers
            .iter()
            .map(|(key, value)| HeaderRef { key: key.as_bytes(), value: value.as_deref() });
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        builder
            .append(RecordRef { key, value, timestamp }, headers)
            .map_err(|error| BrokerError::invalid("records", error.to_string()))?;
    }
    Ok(builder)
}

/// Checks that the transactional batches of a request belong to a transaction that is open or may
/// begin, and returns it in the second case. The append checks again that it is open.
fn check_batches(
    group: &RaftGroup,
    transaction: Option<&Transaction>,
    batches: &[BatchSummary],
) -> Result<Option<Box<Transaction>>, BrokerError> {
    let Some(batch) = batches.iter().find(|it| it.is_transactional()).and_then(BatchSummary::id)
    else {
        return Ok(None);
    };
    let is_all = batches.iter().all(BatchSummary::is_transactional);
    let Some(transaction) = transaction.filter(|_| is_all) else {
        let rule =
            "must not be transactional, unless all are and the request has a transactional id";
        return Err(BrokerError::invalid("batches", rule));
    };
    let is_own = transaction.producer == Producer { id: batch.producer, epoch: batch.epoch };
    group.with_transactions(|it| match it.admit(transaction) {
        Ok(()) if is_own && it.open_of(batch.producer).is_some() => Ok(None),
        Ok(()) if is_own => Ok(Some(Box::new(transaction.clone()))),
        Err(TransactionError::Full) => Err(TransactionError::Full.into()),
        // The retry learns from the coordinator why the transaction has ended.
        _ => Err(TransactionError::Busy.into()),
    })
}
