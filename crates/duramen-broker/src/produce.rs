//! Handles produce requests: validates and queues them, and responds when a majority has the
//! records on disk.

mod checks;

use std::time::Duration;

use bytes::Bytes;
use duramen_record::{BatchBuilder, Compression, HeaderRef, ProducerStamp, RecordRef};
use duramen_types::{MetadataIndex, PartitionId, Timestamp, TopicId};
use tokio::sync::oneshot;

use crate::authorize::{Caller, Operation, Resource};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::limits;
use crate::metrics;
use crate::partition::{ProduceItem, Produced};
use crate::record::PlainRecord;

use checks::Checked;
pub(crate) use checks::Checks;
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
}

impl Queued {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    /// [`BrokerError`]; `UnknownOutcome` if there was no acknowledgement in time.
    pub async fn answer(self) -> Result<Produced, BrokerError> {
        match tokio::time::timeout_at(self.started + self.timeout, self.answer).await {
            Ok(Ok(answer)) => {
                if answer.is_ok() {
                    metrics::produced(self.bytes, self.records, self.started.elapsed());
                }
                answer
            }
            Ok(Err(_)) | Err(_) => Err(BrokerError::UnknownOutcome),
        }
    }
}

impl Broker {
    /// Appends records to a partition that this node leads.
    ///
    /// # Errors
    /// [`BrokerError`].
    pub async fn produce(
        &self,
        caller: &Caller,
        request: ProduceRequest,
    ) -> Result<Produced, BrokerError> {
        self.queue_produce(caller, request).await?.answer().await
    }

    /// Validates and queues a request. Requests that a caller queues one after another are appended
    /// in this order.
    ///
    /// # Errors
    /// [`BrokerError`]; nothing was appended in this case.
    pub async fn queue_produce(
        &self,
        caller: &Caller,
        request: ProduceRequest,
    ) -> Result<Queued, BrokerError> {
        let started = tokio::time::Instant::now();
        let resource = Resource::Topic(&request.topic);
        let local = self.admit(caller, Operation::Produce, resource)?;
        // Plain records need many times the memory of a batch, so they must not wait.
        let batches = match request.payload {
            ProducePayload::Batches(batches) => batches,
            ProducePayload::Records { records, producer } => {
                build(&records, producer, local.host.time().now())?
            }
        };
        local.metadata().wait_for(request.metadata_index).await?;
        let found = local.find_for_clients(&request.topic, request.topic_id, request.partition)?;
        let handle = local.led(&found)?;
        if !local.host.may_lead_records(&handle.group) {
            return Err(BrokerError::DiskFull);
        }
        let bytes_max = found.topic.config().max_message_bytes;
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        // Check for room first, so that rejected requests are not validated.
        if !handle.has_room(batches.len(), request.refused_for) {
            return Err(BrokerError::Overloaded);
        }
        let Checked { summaries, records, max_timestamp, producer } =
            self.checks.check(&batches, bytes_max).await?;
        if let Some(run) = producer {
            local.metadata().check_issued(run.producer).await?;
        }
        let (reply, answer) = oneshot::channel();
        let bytes = batches.len();
        let item =
            ProduceItem { batches, summaries, bytes, records, max_timestamp, producer, reply };
        handle.queue(item, request.refused_for)?;
        let timeout = match request.timeout {
            Duration::ZERO => limits::PRODUCE_TIMEOUT_DEFAULT,
            timeout => timeout.min(limits::PRODUCE_TIMEOUT_MAX),
        };
        Ok(Queued { answer, timeout, started, bytes, records })
    }
}

/// Creates one batch of plain records. A timestamp of 0 is replaced by the node's time.
pub(crate) fn build(
    records: &[PlainRecord],
    producer: Option<ProducerStamp>,
    now: Timestamp,
) -> Result<Bytes, BrokerError> {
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
    builder.finish(producer).map_err(|error| BrokerError::invalid("records", error.to_string()))
}
