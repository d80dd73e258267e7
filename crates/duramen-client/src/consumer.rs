//! The consumer: reads the records of chosen partitions exactly once and in order.

pub(crate) mod fetcher;
mod growth;
pub(crate) mod idle;
mod options;
mod record;
pub(crate) mod slot;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use duramen_env::TaskHandle;
use duramen_types::{Offset, PartitionId, TopicId};
use futures::Stream;

use crate::cluster::{Cluster, PinnedTopic, lock};
use crate::{ClientError, Start};
use fetcher::{Credit, Fetcher};
use growth::{Added, Growth};
use slot::{Ready, Slot};

pub use options::{ConsumerOptions, End, OutOfRange, TimeRange};
pub use record::{ConsumerBatch, ConsumerRecord, ConsumerRecords};

/// A consumer of partitions of one topic. It is a [`Stream`] of records;
/// [`next_batch`](Self::next_batch) returns whole batches. The records of a partition are returned
/// once each, in the order of their offsets. Partitions take turns. The consumer ends when every
/// partition has reached its [`End`] or has failed.
///
/// An error concerns one partition, which stops. The others continue. [`seek`](Self::seek) restarts
/// a failed partition.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ConsumerOptions, Start};
///
/// let options = ConsumerOptions::default().start(Start::Last(10));
/// let mut consumer = client.consumer("orders", options).await?;
/// while let Some(record) = consumer.next().await {
///     let record = record?;
///     println!("{}-{}: {:?}", record.partition, record.offset, record.value);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    cluster: Arc<Cluster>,
    topic: PinnedTopic,
    /// Sorted by partition.
    slots: Vec<Arc<Slot>>,
    added: Added,
    times: TimeRange,
    waker: Arc<futures::task::AtomicWaker>,
    /// Index of the slot that is read next.
    turn: usize,
    /// The batch that the record stream is currently reading.
    current: Option<ConsumerRecords>,
    _fetchers: Vec<TaskHandle<()>>,
}

impl Consumer {
    pub(crate) async fn new(
        cluster: Arc<Cluster>,
        topic: &str,
        options: ConsumerOptions,
    ) -> Result<Self, ClientError> {
        options.validate()?;
        let topic = cluster.pin_topic(topic).await?;
        let starts = starts(&topic, &options)?;
        let begins = resolve(&cluster, &topic, &starts).await?;
        let ends = ends(&cluster, &topic, &starts, &options.end).await?;

        let credit = Credit::default();
        credit.share(options.buffer_bytes, starts.len());
        let waker = Arc::new(futures::task::AtomicWaker::new());
        let mut slots = Vec::with_capacity(starts.len());
        let mut fetchers = Vec::with_capacity(starts.len());
        for (partition, start) in &starts {
            let begin = begins.get(partition).copied().unwrap_or_default();
            let end = ends.get(partition).copied();
            let slot = Arc::new(Slot::new(*partition, begin, end, Arc::clone(&waker)));
            slot.begin(begin, *start == Start::First);
            let fetcher = Fetcher {
                cluster: Arc::clone(&cluster),
                topic: topic.clone(),
                slot: Arc::clone(&slot),
                credit: credit.clone(),
                out_of_range: options.out_of_range,
            };
            fetchers.push(cluster.env.tasks.critical("client-fetcher", fetcher.run()));
            slots.push(slot);
        }
        let (added, times) = (Added::default(), options.times);
        if options.partitions.is_none() && options.end == End::Never {
            let (waker, added, topic) = (Arc::clone(&waker), Arc::clone(&added), topic.clone());
            let growth =
                Growth { cluster: Arc::clone(&cluster), topic, options, credit, waker, added };
            fetchers.push(cluster.env.tasks.critical("client-growth", growth.run()));
        }
        Ok(Self {
            cluster,
            topic,
            slots,
            added,
            times,
            waker,
            turn: 0,
            current: None,
            _fetchers: fetchers,
        })
    }

    /// Returns the topic's id, which does not change while the consumer exists.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.topic.id
    }

    /// Returns the partitions that it reads.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.slots.iter().map(|slot| slot.partition())
    }

    /// Returns the next record, or `None` when every partition has ended or failed. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<ConsumerRecord, ClientError>> {
        futures::StreamExt::next(self).await
    }

    /// Stops fetching, as dropping the consumer does.
    ///
    /// # Errors
    /// Never fails. It has the signature of [`GroupConsumer::close`](crate::GroupConsumer::close).
    pub async fn close(self) -> Result<(), ClientError> {
        Ok(())
    }

    /// Returns the next batch with at least one record, or `None` when every partition has ended or
    /// failed. Cancel-safe.
    pub async fn next_batch(&mut self) -> Option<Result<ConsumerBatch, ClientError>> {
        std::future::poll_fn(|context| self.poll_next_batch(context)).await
    }

    /// The polling version of [`next_batch`](Self::next_batch).
    pub fn poll_next_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumerBatch, ClientError>>> {
        if let Some(current) = self.current.take() {
            let rest = current.into_batch();
            if rest.has_records() {
                return Poll::Ready(Some(Ok(rest)));
            }
        }
        self.waker.register(context.waker());
        self.slots.append(&mut lock(&self.added));
        let mut all_over = true;
        for step in 0..self.slots.len() {
            let place = (self.turn + step) % self.slots.len();
            let Some(slot) = self.slots.get(place) else { continue };
            loop {
                match slot.pop(&self.topic) {
                    Ready::Batch(mut batch) => {
                        batch.times = self.times;
                        if batch.has_records() {
                            self.turn = place + 1;
                            return Poll::Ready(Some(Ok(*batch)));
                        }
                    }
                    Ready::Failed(error) => {
                        self.turn = place + 1;
                        return Poll::Ready(Some(Err(error)));
                    }
                    Ready::NotYet => {
                        all_over = false;
                        break;
                    }
                    Ready::Over => break,
                }
            }
        }
        if all_over { Poll::Ready(None) } else { Poll::Pending }
    }

    /// Returns the offset after the last returned record of a partition.
    ///
    /// # Errors
    /// [`ClientError::UnknownPartition`] if the consumer does not read this partition.
    pub fn position(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        let slot = self.slot(partition)?;
        match &self.current {
            Some(current) if current.is_of(partition) => Ok(current.next_offset()),
            _ => Ok(slot.position()),
        }
    }

    /// Returns the high watermark from the last response of the partition's leader: the offset
    /// after the last readable record.
    ///
    /// # Errors
    /// See [`position`](Self::position).
    pub fn high_watermark(&self, partition: PartitionId) -> Result<Offset, ClientError> {
        Ok(self.slot(partition)?.high_watermark())
    }

    /// Moves a partition to another position. Also restarts a failed partition. Discards buffered
    /// records, but keeps the partition's end.
    ///
    /// # Errors
    /// [`ClientError::UnknownPartition`], or a timeout while resolving the position.
    pub async fn seek(&mut self, partition: PartitionId, start: Start) -> Result<(), ClientError> {
        let slot = Arc::clone(self.slot(partition)?);
        let asked = BTreeMap::from([(partition, start)]);
        let found = resolve(&self.cluster, &self.topic, &asked).await?;
        let begin = found.get(&partition).copied().unwrap_or_default();
        self.current.take_if(|current| current.is_of(partition));
        slot.begin(begin, start == Start::First);
        Ok(())
    }

    /// Stops returning records of a partition until it is resumed. Fetching continues until the
    /// buffer is full.
    ///
    /// # Errors
    /// See [`position`](Self::position).
    pub fn pause(&mut self, partition: PartitionId) -> Result<(), ClientError> {
        let slot = Arc::clone(self.slot(partition)?);
        slot.set_paused(true);
        if let Some(current) = self.current.take_if(|current| current.is_of(partition)) {
            slot.put_back(current.into_batch());
        }
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// See [`position`](Self::position).
    pub fn resume(&mut self, partition: PartitionId) -> Result<(), ClientError> {
        self.slot(partition)?.set_paused(false);
        Ok(())
    }

    fn slot(&self, partition: PartitionId) -> Result<&Arc<Slot>, ClientError> {
        let place = self.slots.binary_search_by_key(&partition, |slot| slot.partition());
        place.ok().and_then(|place| self.slots.get(place)).ok_or_else(|| {
            ClientError::UnknownPartition { topic: Arc::clone(&self.topic.name), partition }
        })
    }
}

impl Stream for Consumer {
    type Item = Result<ConsumerRecord, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(record) = self.current.as_mut().and_then(Iterator::next) {
                return Poll::Ready(Some(Ok(record)));
            }
            self.current = None;
            match self.poll_next_batch(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Some(Ok(batch))) => self.current = Some(batch.into_iter()),
            }
        }
    }
}

/// Returns the partitions to read with their start positions.
fn starts(
    topic: &PinnedTopic,
    options: &ConsumerOptions,
) -> Result<BTreeMap<PartitionId, Start>, ClientError> {
    let all = (0..topic.partitions).map(|id| (PartitionId::new(id), options.start));
    let mut starts: BTreeMap<PartitionId, Start> = match &options.partitions {
        None => all.collect(),
        Some(partitions) => partitions.iter().map(|id| (*id, options.start)).collect(),
    };
    starts.extend(options.starts.iter().map(|(id, start)| (*id, *start)));
    match starts.keys().find(|id| id.get() >= topic.partitions) {
        None => Ok(starts),
        Some(partition) => Err(ClientError::UnknownPartition {
            topic: Arc::clone(&topic.name),
            partition: *partition,
        }),
    }
}

/// Resolves the start positions to offsets once, so that retries always start at the same offset.
async fn resolve(
    cluster: &Cluster,
    topic: &PinnedTopic,
    starts: &BTreeMap<PartitionId, Start>,
) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
    let mut begins = BTreeMap::new();
    let mut asked = BTreeMap::new();
    for (partition, start) in starts {
        match start {
            Start::Offset(offset) => drop(begins.insert(*partition, *offset)),
            _ => drop(asked.insert(*partition, *start)),
        }
    }
    if !asked.is_empty() {
        let found = cluster.list_offsets(topic, &asked).await?;
        begins.extend(found.into_iter().map(|(partition, found)| (partition, found.offset)));
    }
    Ok(begins)
}

async fn ends(
    cluster: &Cluster,
    topic: &PinnedTopic,
    starts: &BTreeMap<PartitionId, Start>,
    end: &End,
) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
    match end {
        End::Never => Ok(BTreeMap::new()),
        End::Offsets(offsets) => Ok(offsets.clone()),
        End::HighWatermark => {
            let asked = starts.keys().map(|partition| (*partition, Start::Last(0)));
            let found = cluster.list_offsets(topic, &asked.collect()).await?;
            Ok(found.into_iter().map(|(id, found)| (id, found.high_watermark)).collect())
        }
    }
}
