//! Copies records to another topic exactly once, across interruptions. [`Client::copy`] and
//! `duramen replay` use this, and keep the [`Progress`] in different places. It is no stable interface.
//!
//! All runs use one producer id and give a record the same sequence number. So the last batch with
//! this id in the target tells how many records were stored after the progress was saved, and the
//! nodes do not store a late request of an earlier run twice.

mod progress;
mod source;
mod tail;

use std::collections::BTreeMap;
use std::pin::{Pin, pin};

use duramen_record::partition_for_key;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub use self::progress::{Progress, Ranges, Target};
pub use self::source::Source;
use crate::cluster::PinnedTopic;
use crate::{
    Client, ClientError, ConsumerRecord, Delivery, ErrorCode, Offset, PartitionId, Producer,
    ProducerOptions, ProducerRecord, TopicDescription, limits,
};

/// Why it is unknown which records an earlier run has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The target no longer has all records from this offset on.
    TargetIncomplete(Offset),
    /// A request of an earlier run was stored after the producer had begun a new epoch.
    LateBatch,
    /// Stored records are skipped by their number, which compaction of the source may have changed.
    SourceCompacted,
    /// The target has this many more records of the copy than the source has now.
    SourceShorter(u64),
}

/// What differs between the users of a transfer.
pub trait Job {
    /// The user's errors.
    type Error: From<ClientError>;

    /// Stores the progress durably.
    fn save(&self, progress: &Progress) -> impl Future<Output = Result<(), Self::Error>>;

    /// Whether to copy a record. Every run must select the same records.
    fn selects(&self, _record: &ConsumerRecord) -> bool {
        true
    }

    /// Returns when to send a record; `None` to send it at once, or an error to end the run before it.
    fn due(&self, _record: &ConsumerRecord) -> Result<Option<Instant>, Self::Error> {
        Ok(None)
    }

    /// Returns the error for a partition in which the transfer cannot resume.
    fn lost(&self, partition: PartitionId, doubt: Doubt) -> Self::Error;
}

/// A copy between two topics.
#[derive(Debug)]
pub struct Transfer<'a, J> {
    /// The cluster of both topics.
    pub client: &'a Client,
    /// The topic to read.
    pub source: &'a TopicDescription,
    /// The topic to write.
    pub target: &'a TopicDescription,
    /// Whether a record's key selects its partition. This needs `merge`.
    pub by_key: bool,
    /// Whether to merge the source's partitions by timestamp.
    pub merge: bool,
    /// How many transfers share the default buffer sizes.
    pub sharing: usize,
    /// Its user.
    pub job: &'a J,
}

/// A record on its way to the target.
struct Item {
    /// Its partition and offset in the source.
    source: (PartitionId, Offset),
    /// `None` if the job has not selected the record.
    target: Option<PartitionId>,
    /// `None` if an earlier run has stored it.
    delivery: Option<Delivery>,
}

impl<J: Job> Transfer<'_, J> {
    /// Copies the rest of the ranges, or until `stop` completes. The caller saves the last progress.
    ///
    /// # Errors
    /// That of `stop`, or of the first record that cannot be read or stored.
    pub async fn run(
        &self,
        progress: &mut Progress,
        stop: impl Future<Output = J::Error>,
    ) -> Result<(), J::Error> {
        let mut stop = pin!(stop);
        // The nodes refuse a sequence if a request of an earlier run has arrived late, or if they
        // have forgotten the producer, which happens in each partition separately.
        let mut retries = limits::COPY_RETRIES + progress.targets.len();
        let mut forgotten = None;
        loop {
            let (source, producer) = tokio::select! {
                biased;
                error = &mut stop => return Err(error),
                opened = Box::pin(self.resume(progress, forgotten)) => opened?,
            };
            let stored = progress.targets.iter().map(|(id, it)| (*id, it.stored)).collect();
            let (items, sent) = mpsc::channel(limits::COPY_DELIVERIES);
            let feeding = Box::pin(self.feed(source, &producer, stored, items));
            let feeding = Box::pin(feed_until(stop.as_mut(), feeding, &producer));
            let (fed, tracked) = tokio::join!(feeding, Box::pin(self.track(progress, sent)));
            // The error that stopped the producer is the cause of all failed deliveries.
            let closed = producer.close().await;
            progress.is_exact = tracked.is_ok() && closed.is_ok();
            match closed {
                Err(ClientError::SequenceLost { partition, code, .. })
                    if retries > 0 && fed.is_ok() =>
                {
                    retries -= 1;
                    forgotten = (code == ErrorCode::UnknownProducer).then_some(partition);
                }
                closed => return closed.map_err(Into::into).and(tracked).and(fed.flatten()),
            }
        }
    }

    /// Finds what earlier attempts have stored, and saves that before anything else is sent.
    async fn resume(
        &self,
        progress: &mut Progress,
        forgotten: Option<PartitionId>,
    ) -> Result<(Source, Producer), J::Error> {
        self.catch_up(progress).await?;
        self.check_source(progress).await?;
        if let Some(target) = forgotten.and_then(|id| progress.targets.get_mut(&id)) {
            target.renew_epoch();
        }
        progress.is_exact = false;
        self.job.save(progress).await?;
        let source =
            Source::open(self.client, self.source, &progress.ranges, self.merge, self.sharing)
                .await?;
        let options = ProducerOptions {
            position: Some(progress.position()),
            in_flight_bytes: limits::IN_FLIGHT_BYTES / self.sharing,
            ..ProducerOptions::for_copy(self.target)
        };
        let producer = self.client.producer(&self.target.name, options).await?;
        PinnedTopic::from(self.target).check_id(producer.topic_id())?;
        Ok((source, producer))
    }

    /// Sends the source's records, without those that each partition has `stored` already.
    async fn feed(
        &self,
        mut source: Source,
        producer: &Producer,
        mut stored: BTreeMap<PartitionId, u64>,
        items: mpsc::Sender<Item>,
    ) -> Result<(), J::Error> {
        // Every run must route a key to the same partition, even if partitions were added since.
        let partitions = u32::try_from(stored.len()).unwrap_or(u32::MAX);
        loop {
            let record = tokio::select! {
                biased;
                // A delivery has failed.
                () = items.closed() => return Ok(()),
                record = source.next() => record?,
            };
            let Some(record) = record else { break };
            // A stop must not come between sending a record and tracking it.
            let Ok(room) = items.reserve().await else { return Ok(()) };
            let mut item =
                Item { source: (record.partition, record.offset), target: None, delivery: None };
            if !self.job.selects(&record) {
                room.send(item);
                continue;
            }
            let target = if self.by_key { by_key(&record, partitions) } else { record.partition };
            item.target = Some(target);
            if let Some(left @ 1..) = stored.get_mut(&target) {
                *left -= 1;
            } else {
                if let Some(due) = self.job.due(&record)? {
                    tokio::time::sleep_until(due).await;
                }
                let ConsumerRecord { timestamp, key, value, headers, .. } = record;
                let copy = ProducerRecord { key, value, headers, ..ProducerRecord::default() };
                item.delivery =
                    Some(producer.send(copy.partition(target).timestamp(timestamp)).await?);
            }
            room.send(item);
        }
        let left = stored.into_iter().find(|(_, left)| *left > 0);
        left.map_or(Ok(()), |(id, left)| Err(self.job.lost(id, Doubt::SourceShorter(left))))
    }

    /// Waits for the deliveries in order, and records them.
    async fn track(
        &self,
        progress: &mut Progress,
        mut sent: mpsc::Receiver<Item>,
    ) -> Result<(), J::Error> {
        let mut saved_at = Instant::now();
        while let Some(Item { source, target, delivery }) = sent.recv().await {
            match (target, delivery) {
                (None, _) => progress.pass(source),
                (Some(target), Some(delivery)) => {
                    progress.note_written(source, (target, delivery.await?.offset))
                }
                (Some(target), None) => progress.note_found(source, target),
            }
            if saved_at.elapsed() >= limits::COMMIT_INTERVAL {
                self.job.save(progress).await?;
                saved_at = Instant::now();
            }
        }
        Ok(())
    }
}

/// Feeds a producer unless `stop` completes first, and then flushes it.
async fn feed_until<T, E>(
    stop: Pin<&mut impl Future<Output = E>>,
    feeding: impl Future<Output = T>,
    producer: &Producer,
) -> Result<T, E> {
    let fed = tokio::select! {
        biased;
        error = stop => Err(error),
        fed = feeding => Ok(fed),
    };
    producer.flush().await;
    fed
}

/// Returns the partition of a record's key. Records without one keep the order of their partition.
fn by_key(record: &ConsumerRecord, partitions: u32) -> PartitionId {
    match &record.key {
        Some(key) => partition_for_key(key, partitions),
        None => PartitionId::new(record.partition.get().checked_rem(partitions).unwrap_or(0)),
    }
}
