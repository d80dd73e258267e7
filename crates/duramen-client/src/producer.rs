//! The producer. It collects records in batches per partition, and delivers each exactly once and
//! in order.

mod accumulator;
mod delivery;
mod growing;
mod in_flight;
mod linger;
mod multi;
mod options;
mod pace;
mod sealed;
mod settle;
mod worker;

#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use duramen_env::TaskHandle;
use duramen_record::{RecordRef, partition_for_key, record_bytes};
use duramen_types::{PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, SetOnce};
use tokio::time::Instant;

use crate::ClientError;
use crate::cluster::{Cluster, PinnedTopic};
use accumulator::{Accumulator, Append};
use growing::Growing;
use sealed::Taken;
use worker::Worker;

pub use delivery::{Delivery, RecordMetadata};
pub use multi::MultiProducer;
pub(crate) use options::check_compression;
pub use options::{ProducerOptions, ProducerPosition, ProducerRecord};

/// A producer for one topic. Clones share their state. Dropping the last one abandons undelivered
/// records and logs a warning, so call [`flush`](Self::flush) or [`close`](Self::close) first.
///
/// The partition of a record is chosen by the caller, or by the hash of its key, as in Kafka.
/// Records without a key use one partition per batch. Partitions that are added to the topic are used
/// within about 20 seconds, except by a producer with a [`ProducerPosition`].
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{Compression, ProducerOptions, ProducerRecord};
///
/// let options = ProducerOptions { compression: Compression::Lz4, ..ProducerOptions::default() };
/// let producer = client.producer("orders", options).await?;
/// let mut deliveries = Vec::new();
/// for i in 0..1000 {
///     deliveries.push(producer.send(ProducerRecord::new(format!("value {i}"))).await?);
/// }
/// for delivery in deliveries {
///     println!("stored at {}", delivery.await?.offset);
/// }
/// producer.close().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    workers: Arc<Workers>,
}

/// The tasks of a producer. They end with its last clone.
#[derive(Debug)]
struct Workers {
    shared: Arc<Shared>,
    tasks: Mutex<Vec<TaskHandle<()>>>,
    /// Lets threads outside the runtime start a worker.
    runtime: Handle,
}

impl Drop for Workers {
    fn drop(&mut self) {
        let (topic, records) = (&self.shared.topic.name, self.shared.unresolved_records());
        if records > 0 {
            tracing::warn!(%topic, records, "producer dropped; unacknowledged records may be lost");
        }
    }
}

/// The state shared by the producer and its workers.
#[derive(Debug)]
pub(crate) struct Shared {
    cluster: Arc<Cluster>,
    topic: PinnedTopic,
    options: ProducerOptions,
    /// The allocated producer id; `None` if the producer is not idempotent or continues another
    /// one.
    identity: Option<(ProducerId, ProducerEpoch)>,
    cells: Growing<Cell>,
    /// The remaining capacity for records in flight, in bytes.
    room: Arc<Semaphore>,
    sticky: Mutex<Sticky>,
    closed: AtomicBool,
    /// The error that stopped the producer.
    dead: SetOnce<ClientError>,
    /// The number of running flushes. While it is nonzero, batches do not linger.
    flushes: AtomicU64,
    linger_deadline: linger::LingerDeadline,
}

/// The state shared by the callers and the worker of one partition.
#[derive(Debug, Default)]
struct Cell {
    accumulator: Mutex<Accumulator>,
    wake: Notify,
    started: AtomicBool,
}

impl Cell {
    fn new(cluster: &Cluster) -> Self {
        Self { accumulator: Mutex::new(Accumulator::new(&cluster.monitor)), ..Self::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Accumulator> {
        self.accumulator.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The current partition for records without a key. It changes when its batch is closed.
#[derive(Debug, Default)]
struct Sticky {
    partition: u32,
    batch: Option<u64>,
}

impl Producer {
    pub(crate) async fn new(
        cluster: Arc<Cluster>,
        topic: &str,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        options.validate()?;
        let room = Arc::new(Semaphore::new(options.in_flight_bytes));
        Self::with_room(cluster, topic, options, room).await
    }

    /// The options must be valid. Other producers may share `room`.
    async fn with_room(
        cluster: Arc<Cluster>,
        topic: &str,
        options: ProducerOptions,
        room: Arc<Semaphore>,
    ) -> Result<Self, ClientError> {
        let topic = cluster.pin_topic(topic).await?;
        let draws_id = options.idempotent && options.position.is_none();
        let identity = if draws_id { Some(cluster.init_producer().await?) } else { None };
        let shared = Shared {
            cells: Growing::new(topic.partitions, || Cell::new(&cluster)),
            room,
            cluster,
            topic,
            options,
            identity,
            sticky: Mutex::default(),
            closed: AtomicBool::new(false),
            dead: SetOnce::new(),
            flushes: AtomicU64::new(0),
            linger_deadline: linger::LingerDeadline::default(),
        };
        let (shared, runtime) = (Arc::new(shared), Handle::current());
        let follow = || {
            shared.cluster.env.tasks.critical("client-growth", Arc::clone(&shared).follow_growth())
        };
        let tasks = Mutex::new(Vec::from_iter(shared.may_grow().then(follow)));
        let workers = Workers { shared: Arc::clone(&shared), tasks, runtime };
        Ok(Self { shared, workers: Arc::new(workers) })
    }

    /// The topic's id, which was looked up when the producer was created.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.shared.topic.id
    }

    /// The number of partitions that the producer currently uses.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.shared.cells.count()
    }

    /// The size of records that can be sent now without waiting.
    #[must_use]
    pub fn room_bytes(&self) -> usize {
        self.shared.room.available_permits()
    }

    /// Sends a record. Waits while [`ProducerOptions::in_flight_bytes`] are in flight. Returns the
    /// delivery, a future that returns where the record was stored, or an error.
    ///
    /// Records of a partition are stored in the order of their `send` calls. A record is delivered
    /// even if its delivery is dropped. Cancel safe: the record is only sent if the call returns.
    ///
    /// # Errors
    /// [`ClientError::RecordTooLarge`], [`ClientError::UnknownPartition`], [`ClientError::Closed`],
    /// or the error that has ended this producer ([`ErrorKind::Fenced`](crate::ErrorKind::Fenced)).
    pub async fn send(&self, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let shared = &*self.shared;
        let bytes = shared.check(&record)?;
        if record.partition.is_some_and(|id| id.get() >= self.partitions()) && shared.may_grow() {
            Box::pin(shared.cluster.refresh(&shared.topic)).await?;
            shared.grow(shared.cluster.partitions(&shared.topic));
        }
        let taken = Taken::take(&shared.room, bytes.min(shared.options.in_flight_bytes)).await;
        // The producer may have been closed during the wait.
        shared.check_open()?;
        self.append(&record, bytes, taken)
    }

    /// Sends a record without lingering, and waits until it is stored. Concurrent calls share
    /// batches. If the call is cancelled, the record may still be stored.
    ///
    /// # Errors
    /// The errors of [`send`](Self::send) and of its delivery.
    pub async fn send_now(&self, record: ProducerRecord) -> Result<RecordMetadata, ClientError> {
        let delivery = self.send(record).await?;
        self.end_linger(delivery.partition);
        delivery.await
    }

    /// Sends the current batch of a partition without waiting for more records.
    pub fn end_linger(&self, partition: PartitionId) {
        if let Some(cell) = self.shared.cells.get(partition.get()) {
            cell.lock().end_linger();
            cell.wake.notify_one();
        }
    }

    /// Like [`send`](Self::send), but never waits. It can be called from any thread.
    ///
    /// # Errors
    /// [`ClientError::BufferFull`] where `send` would wait, and the errors of `send`.
    pub fn try_send(&self, record: &ProducerRecord) -> Result<Delivery, ClientError> {
        let shared = &*self.shared;
        let bytes = shared.check(record)?;
        let taken = Taken::try_take(&shared.room, bytes.min(shared.options.in_flight_bytes));
        self.append(record, bytes, taken.ok_or(ClientError::BufferFull)?)
    }

    fn append(
        &self,
        record: &ProducerRecord,
        bytes: usize,
        taken: Taken<'_>,
    ) -> Result<Delivery, ClientError> {
        let shared = &self.shared;
        let timestamp = record.timestamp.unwrap_or_else(|| shared.cluster.env.clock.now());
        let plain =
            RecordRef { key: record.key.as_deref(), value: record.value.as_deref(), timestamp };
        let place = shared.place(record, bytes)?;
        let partition = PartitionId::new(place);
        let cell = shared.cells.get(place);
        let cell = cell.ok_or_else(|| shared.unknown_partition(partition))?;
        let Append { delivery, wake } = cell.lock().append(
            partition,
            plain,
            record.header_refs(),
            (taken, bytes),
            &shared.options,
        )?;
        if wake {
            self.start(partition, cell);
            cell.wake.notify_one();
        }
        Ok(delivery)
    }

    /// Starts the worker of a partition when it gets its first record.
    fn start(&self, partition: PartitionId, cell: &Cell) {
        if cell.started.swap(true, Ordering::AcqRel) {
            return;
        }
        let _runtime = self.workers.runtime.enter();
        let worker = Worker::new(Arc::clone(&self.shared), partition);
        let task = self.shared.cluster.env.tasks.critical("client-producer", worker.run());
        self.workers.tasks.lock().unwrap_or_else(PoisonError::into_inner).push(task);
    }

    /// Sends all accepted records without lingering, and waits until the outcome of each is known,
    /// whether it is a success or a failure. Without a quota, this takes at most
    /// [`ProducerOptions::delivery_timeout`]. The deliveries contain the outcomes.
    pub async fn flush(&self) {
        let shared = &*self.shared;
        let _flush = Flush::begin(shared);
        for cell in shared.cells.iter() {
            cell.wake.notify_one();
        }
        for cell in shared.cells.iter() {
            let outcomes = cell.lock().unresolved();
            for outcome in outcomes {
                outcome.wait().await;
            }
        }
    }

    /// Flushes and closes the producer and all of its clones. Later calls of `send` fail.
    ///
    /// # Errors
    /// The error that has ended this producer earlier.
    pub async fn close(self) -> Result<(), ClientError> {
        self.shared.closed.store(true, Ordering::Release);
        self.flush().await;
        self.shared.dead.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Like [`close`](Self::close), but stops sending after `limit`. An unfinished delivery then
    /// fails with [`ClientError::UnknownOutcome`] if its record may be stored, and with
    /// [`ClientError::Closed`] otherwise.
    ///
    /// # Errors
    /// [`ClientError::Unfinished`], or the error that has ended this producer earlier.
    pub async fn close_within(self, limit: std::time::Duration) -> Result<(), ClientError> {
        self.shared.closed.store(true, Ordering::Release);
        let is_late = tokio::time::timeout(limit, self.flush()).await.is_err();
        if let Some(error) = self.shared.dead.get() {
            return Err(error.clone());
        }
        let records = self.shared.unresolved_records();
        if is_late && records > 0 {
            self.shared.die(ClientError::Closed { what: "producer" });
            return Err(ClientError::Unfinished { records });
        }
        Ok(())
    }
}

impl Shared {
    /// A producer that another process may continue must keep each key in its partition.
    const fn may_grow(&self) -> bool {
        self.options.position.is_none()
    }

    fn grow(&self, partitions: u32) {
        self.cells.grow(partitions, || Cell::new(&self.cluster));
    }

    async fn follow_growth(self: Arc<Self>) {
        loop {
            self.grow(self.cluster.grown(&self.topic, self.cells.count()).await);
        }
    }

    /// Checks that a record may be sent. Returns its size.
    fn check(&self, record: &ProducerRecord) -> Result<usize, ClientError> {
        self.check_open()?;
        let bytes =
            record_bytes(record.key.as_deref(), record.value.as_deref(), record.header_refs());
        let limit = self.options.record_bytes_max;
        if bytes > limit { Err(ClientError::RecordTooLarge { bytes, limit }) } else { Ok(bytes) }
    }

    fn unresolved_records(&self) -> u64 {
        self.cells.iter().map(|cell| cell.lock().unresolved_records()).sum()
    }

    fn check_open(&self) -> Result<(), ClientError> {
        if let Some(error) = self.dead.get() {
            return Err(error.clone());
        }
        if self.closed.load(Ordering::Acquire) {
            return Err(ClientError::Closed { what: "producer" });
        }
        Ok(())
    }

    /// Returns the identity and the first sequence number for a partition's worker.
    fn begin(&self, partition: PartitionId) -> (Option<(ProducerId, ProducerEpoch)>, Sequence) {
        let Some(position) = &self.options.position else { return (self.identity, Sequence::ZERO) };
        let continued = position.partitions.get(&partition).copied();
        let (epoch, next_sequence) = continued.unwrap_or_default();
        (Some((position.id, epoch)), next_sequence)
    }

    /// Stops the producer. Everything in flight and all later records fail.
    fn die(&self, error: ClientError) {
        tracing::debug!(topic = %self.topic.name, %error, "producer has stopped");
        if self.dead.set(error).is_ok() {
            for cell in self.cells.iter() {
                cell.wake.notify_one();
            }
        }
    }

    /// Runs a call, unless the producer stops first. Its deliveries must then fail at once.
    async fn unless_dead<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            result = call => Some(result),
            _ = self.dead.wait() => None,
        }
    }

    /// Handles a batch that could not be built. Its records are missing from the sequence, which
    /// stops a producer that another process may continue.
    fn on_unsent(&self, error: ClientError) {
        if self.options.position.is_some() {
            self.die(error);
        }
    }

    fn unknown_partition(&self, partition: PartitionId) -> ClientError {
        ClientError::UnknownPartition { topic: Arc::clone(&self.topic.name), partition }
    }

    /// Whether batches should be sent without lingering.
    fn is_flushing(&self) -> bool {
        self.flushes.load(Ordering::Acquire) > 0 || self.closed.load(Ordering::Acquire)
    }

    /// Chooses the partition of a record.
    fn place(&self, record: &ProducerRecord, bytes: usize) -> Result<u32, ClientError> {
        let count = self.cells.count();
        match (record.partition, &record.key) {
            (Some(partition), _) if partition.get() < count => Ok(partition.get()),
            (Some(partition), _) => Err(self.unknown_partition(partition)),
            // There is only one partition.
            (None, _) if count == 1 => Ok(0),
            (None, Some(key)) => Ok(partition_for_key(key, count).get()),
            (None, None) => Ok(self.sticky_place(bytes)),
        }
    }

    /// Returns the partition for records without a key. It changes when its batch was closed or has
    /// no space for the record.
    fn sticky_place(&self, bytes: usize) -> u32 {
        let batch_of = |place: u32| {
            let cell = self.cells.get(place);
            cell.map_or(0, |cell| cell.lock().batch_number(bytes, &self.options))
        };
        let mut sticky = self.sticky.lock().unwrap_or_else(PoisonError::into_inner);
        if sticky.batch == Some(batch_of(sticky.partition)) {
            return sticky.partition;
        }
        let count = u64::from(self.cells.count());
        let random = self.cluster.random();
        // Start with any partition, and then always switch to a different one.
        let next = match sticky.batch {
            None => random.below(count),
            Some(_) => (u64::from(sticky.partition) + 1 + random.below(count - 1)) % count,
        };
        sticky.partition = u32::try_from(next).unwrap_or(0);
        sticky.batch = Some(batch_of(sticky.partition));
        sticky.partition
    }
}

/// Counts as a running flush until it is dropped.
struct Flush<'a>(&'a Shared);

impl<'a> Flush<'a> {
    fn begin(shared: &'a Shared) -> Self {
        shared.flushes.fetch_add(1, Ordering::AcqRel);
        Self(shared)
    }
}

impl Drop for Flush<'_> {
    fn drop(&mut self) {
        self.0.flushes.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Returns the end of a time limit. Very long limits are shortened, because the clock cannot
/// represent their end.
fn end_of(since: Instant, limit: std::time::Duration) -> Instant {
    const FAR: std::time::Duration = std::time::Duration::from_secs(365 * 24 * 3600);
    since + limit.min(FAR)
}
