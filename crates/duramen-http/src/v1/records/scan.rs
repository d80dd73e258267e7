//! Fetches records from any node, and examines them outside the async threads.

use duramen_broker::{
    BrokerError, FetchLimits, Fetched, PartitionName, PlainRecord, PlainRecords, Position,
    PrivateBatches,
};
use duramen_env::Tasks;
use duramen_metadata::Topic;
use duramen_net::Account;
use duramen_types::Offset;
use tokio::sync::OwnedSemaphorePermit;

use crate::limits;
use crate::v1::Context;
use crate::v1::partitions::partition_name;

/// The size of a fetch that looks for few of its records.
pub(in crate::v1) const SEARCH_FETCH_BYTES: usize = 1 << 20;

/// The right to examine records. It also bounds the memory of decompressed records.
pub(in crate::v1) struct Thread {
    tasks: Tasks,
    permit: Option<OwnedSemaphorePermit>,
}

impl Thread {
    pub(in crate::v1) async fn reserve(context: &Context) -> Self {
        // The semaphore is never closed.
        let permit = context.shared.search_threads.clone().acquire_owned().await.ok();
        Self { tasks: context.shared.env.tasks.clone(), permit }
    }

    /// The work continues if the request is cancelled, so the permit moves with it.
    pub(in crate::v1) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let Self { tasks, permit } = self;
        tasks.compute("http-records", move || (work(), permit).0).await
    }
}

/// Returns the batches of about `bytes` from a position, without waiting for new ones. They count
/// against the caller's quota, whether or not their records are sent.
pub(in crate::v1) async fn fetch_batches(
    context: &Context,
    name: &PartitionName,
    position: Position,
    bytes: usize,
) -> Result<Fetched, BrokerError> {
    let Context { broker, session, .. } = context;
    let wanted = FetchLimits { bytes_max: bytes as u64, ..FetchLimits::default() };
    let start = (name, position);
    // With the connection's account, a large batch would wait for the memory of its own read.
    let account = Account::open(broker.client_memory());
    let fetching =
        broker.log().fetch_anywhere(session, start, wanted, PrivateBatches::Hidden, &account);
    let fetched = tokio::time::timeout(limits::WORK_TIMEOUT, fetching).await;
    fetched.map_err(|_| BrokerError::Deadline(limits::WORK_TIMEOUT))?
}

/// Like [`fetch_batches`], but returns their records.
pub(in crate::v1) async fn fetch(
    context: &Context,
    (topic, partition): (&Topic, u32),
    offset: u64,
    bytes: usize,
) -> Result<(PlainRecords, Thread), BrokerError> {
    let name = partition_name(&topic.name, topic.id, partition);
    let fetched =
        fetch_batches(context, &name, Position::Offset(Offset::new(offset)), bytes).await?;
    let thread = Thread::reserve(context).await;
    Ok((context.broker.log().plain_records(&fetched).await?, thread))
}

/// Returns the record at an offset. Compaction and transactions leave offsets without one.
pub(in crate::v1) async fn record_at(
    context: &Context,
    topic: &Topic,
    partition: u32,
    offset: u64,
) -> Result<Option<PlainRecord>, BrokerError> {
    let (plain, _thread) = fetch(context, (topic, partition), offset, 1).await?;
    let mut found = plain.records.into_iter().next().filter(|it| it.offset.get() == offset);
    found.iter_mut().for_each(PlainRecord::copy_out);
    Ok(found)
}
