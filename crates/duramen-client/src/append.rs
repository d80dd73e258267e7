//! Conditional appends: records are stored only if their partition ends at an expected offset.

mod batch;
mod call;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_proto::v1::ErrorCode;
use duramen_record::ProducerStamp;
use duramen_types::{Offset, PartitionId, Sequence, TopicId};

use self::call::Append;
use crate::cluster::{Cluster, LeaderCall, PinnedTopic, lock};
use crate::retry::without_effect;
use crate::{Client, ClientError, ProducerRecord, Start};

/// Idle producer ids that are kept for each partition. Each concurrent call needs one, and more
/// calls than this would nearly all conflict.
const IDLE_PRODUCERS: usize = 1_024;

/// The result of [`Appender::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "after a conflict, the records are not stored"]
pub enum AppendOutcome {
    /// The records are stored once, from the expected offset on.
    Stored {
        /// The offset after the last of them, which the next append can expect.
        end: Offset,
    },
    /// The partition has grown. The records are not stored, and never will be.
    Conflict {
        /// The end of the partition. Read up to it before you decide again. It counts the offsets
        /// that consumers skip, and those that open transactions hold back.
        end: Offset,
    },
}

/// Appends records to the partitions of one topic, if they end where the caller expects. Clones
/// share their state, and may be used at the same time. Keep it for further calls: a partition
/// accepts only a limited rate of new producers.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{AppendOutcome, ConsumerOptions, Offset, PartitionId, ProducerRecord, Start};
///
/// let partition = PartitionId::new(0);
/// let appender = client.appender("seats").await?;
/// let mut expected = Offset::ZERO;
/// let mut booked = 0;
/// while booked < 100 {
///     match appender.append(partition, expected, &[ProducerRecord::new("booked")]).await? {
///         AppendOutcome::Stored { .. } => break,
///         AppendOutcome::Conflict { end } => {
///             let options = ConsumerOptions::default()
///                 .partitions([partition])
///                 .start(Start::Offset(expected))
///                 .until(partition, end);
///             let mut missed = client.consumer("seats", options).await?;
///             while missed.next().await.transpose()?.is_some() {
///                 booked += 1;
///             }
///             expected = end;
///         }
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Appender {
    cluster: Arc<Cluster>,
    topic: PinnedTopic,
    /// The producer ids that no call is using, each with its next sequence number. A call returns
    /// its id only with an outcome. After an error or a cancellation, the next number is unknown.
    idle: Arc<Mutex<BTreeMap<PartitionId, Vec<ProducerStamp>>>>,
}

impl Client {
    /// Creates the interface for conditional appends to a topic. They need feature level 14.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`], [`ClientError::Denied`], or a timeout.
    pub async fn appender(&self, topic: &str) -> Result<Appender, ClientError> {
        let topic = self.cluster.pin_topic(topic).await?;
        Ok(Appender { cluster: Arc::clone(&self.cluster), topic, idle: Arc::default() })
    }
}

impl Appender {
    /// The topic's id, which was looked up when the appender was created.
    #[must_use]
    pub const fn topic_id(&self) -> TopicId {
        self.topic.id
    }

    /// Returns the offset up to which a consumer can read a partition now. An append can expect it,
    /// but has a conflict while a transaction is open in the partition. Cancel safe.
    ///
    /// # Errors
    /// [`ClientError::UnknownPartition`], [`ClientError::TopicRecreated`], or a timeout.
    pub async fn end(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        let positions = BTreeMap::from([(partition, Start::Last(0))]);
        let found = self.cluster.list_offsets(&self.topic, &positions).await?;
        let offsets = found.get(&partition).ok_or(ClientError::Protocol { what: "no offsets" })?;
        Ok(offsets.high_watermark)
    }

    /// Stores all records or none, and only if the first one gets the offset `expected`. They form
    /// one uncompressed batch, which must fit the topic's `max.message.bytes`. Lost responses are
    /// retried within [`request_timeout`](crate::ClientOptions::request_timeout), for at most two
    /// minutes.
    ///
    /// If the call is cancelled, or its error has the kind
    /// [`UnknownOutcome`](crate::ErrorKind::UnknownOutcome), the records may be stored at
    /// `expected`, even later. The appender stays usable. To settle the outcome, append them again
    /// at the same offset. A conflict then concerns only that second call: read the record at
    /// `expected` to see whether it is yours.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`], with the end, if the partition ends before `expected`;
    /// [`ClientError::InvalidOption`] if there are no records, or one names another partition;
    /// [`ClientError::RecordTooLarge`], a rejection by the leader, or a timeout.
    pub async fn append(
        &self,
        partition: PartitionId,
        expected: Offset,
        records: &[ProducerRecord],
    ) -> Result<AppendOutcome, ClientError> {
        batch::check(partition, records)?;
        if let Some(producer) = self.take_idle(partition) {
            match self.append_as(producer, partition, expected, records).await {
                // The partition has forgotten the idle producer, and no attempt may be stored.
                Err(error) if error.code() == Some(ErrorCode::UnknownProducer) => {}
                result => return result,
            }
        }
        let producer = self.new_producer().await?;
        self.append_as(producer, partition, expected, records).await
    }

    async fn append_as(
        &self,
        mut producer: ProducerStamp,
        partition: PartitionId,
        expected: Offset,
        records: &[ProducerRecord],
    ) -> Result<AppendOutcome, ClientError> {
        let (batch, count) = batch::build(records, producer, self.cluster.env.clock.now())?;
        let call = LeaderCall { cluster: &self.cluster, topic: &self.topic, partition, batch };
        let outcome = Box::pin(Append { call, expected }.run()).await?;
        if let AppendOutcome::Stored { .. } = outcome {
            producer.base_sequence = producer.base_sequence.advance(count);
        }
        self.keep_idle(partition, producer);
        Ok(outcome)
    }

    async fn new_producer(&self) -> Result<ProducerStamp, ClientError> {
        let (id, epoch) = self.cluster.init_producer().await.map_err(without_effect)?;
        Ok(ProducerStamp { id, epoch, base_sequence: Sequence::ZERO })
    }

    fn take_idle(&self, partition: PartitionId) -> Option<ProducerStamp> {
        lock(&self.idle).get_mut(&partition)?.pop()
    }

    fn keep_idle(&self, partition: PartitionId, producer: ProducerStamp) {
        let mut idle = lock(&self.idle);
        let producers = idle.entry(partition).or_default();
        if producers.len() < IDLE_PRODUCERS {
            producers.push(producer);
        }
    }
}
