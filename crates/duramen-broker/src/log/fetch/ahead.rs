//! Reads the next records of a replay while its client is busy with the previous ones.
//!
//! Kafka's clients send one fetch at a time, so they would wait for every read and its checksums.
//! Committed records do not change, and the fetch that takes them does all other checks itself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use duramen_env::Tasks;
use duramen_env::panics::lock;
use duramen_raft::FetchedBatches;
use duramen_types::{Offset, TopicPartition};
use futures::FutureExt as _;
use tokio::sync::oneshot;

use super::{Isolation, Reader};
use crate::forward::values::Fetched;
use crate::limits;

/// What a fetch reads of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) partition: TopicPartition,
    pub(super) isolation: Isolation,
    pub(super) offset: Offset,
    pub(super) bytes_max: u64,
}

impl Wanted {
    /// The most that is kept of the read. It returns at least one entry.
    pub(super) fn counted_bytes(&self) -> u64 {
        self.bytes_max.max(limits::ENTRY_BYTES as u64)
    }
}

/// What the reads of a replica have learned.
#[derive(Debug, Default)]
pub(crate) struct ReplicaReads {
    /// Whether the last read has found an entry that is too large to be read ahead.
    pub(super) has_large_entries: AtomicBool,
}

/// The reads of a node that no fetch has taken yet.
#[derive(Debug, Default)]
pub(crate) struct ReadsAhead {
    reads: Mutex<Vec<Started>>,
    next_number: AtomicU64,
}

#[derive(Debug)]
struct Started {
    /// Distinguishes this read from an earlier one of the same records.
    number: u64,
    wanted: Wanted,
    result: oneshot::Receiver<Option<FetchedBatches>>,
}

impl ReadsAhead {
    /// Starts a read unless there are too many. Its result is kept for a short time.
    pub(super) fn start(
        self: &Arc<Self>,
        tasks: &Tasks,
        wanted: Wanted,
        read: impl Future<Output = Option<FetchedBatches>> + Send + 'static,
    ) {
        let mut reads = lock(&self.reads);
        let bytes = reads.iter().map(|it| it.wanted.counted_bytes()).sum::<u64>();
        let is_started = reads.iter().any(|it| it.wanted == wanted);
        if is_started || bytes + wanted.counted_bytes() > limits::READ_AHEAD_BYTES_MAX {
            return;
        }
        let (done, result) = oneshot::channel();
        let this = Arc::clone(self);
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        reads.push(Started { number, wanted, result });
        let reading = async move {
            let fits = |it: &FetchedBatches| {
                it.batches.iter().all(|it| it.len() as u64 <= wanted.counted_bytes())
            };
            drop(done.send(read.await.filter(fits)));
            tokio::time::sleep(limits::READ_AHEAD_KEPT).await;
            lock(&this.reads).retain(|it| it.number != number);
        };
        tasks.critical("read-ahead", reading).detach();
    }

    /// Returns the result of this read, if it was started and has succeeded.
    pub(super) async fn take(&self, wanted: Wanted) -> Option<FetchedBatches> {
        let started = lock(&self.reads).extract_if(.., |it| it.wanted == wanted).next()?;
        started.result.await.ok()?
    }
}

impl Reader {
    pub(super) fn replica_reads(&self) -> &ReplicaReads {
        self.handle.attached().expect("every replica is opened with the state of its reads")
    }

    /// Whether there are records at an offset, and only the disk has them.
    pub(in crate::log) fn needs_disk(&self, offset: Offset) -> bool {
        let now = self.progress();
        (now.local_start_offset..self.end(&now)).contains(&offset)
            && !self.group().is_offset_cached(offset)
    }

    /// Keeps a read from starting the next one of its partition.
    pub(in crate::log) const fn skip_next_read(&mut self) {
        self.skips_next_read = true;
    }

    /// Starts a read from the disk that the fetch will need soon. Returns whether there is one.
    pub(in crate::log) fn start_read(&self, offset: Offset, bytes_max: u64) -> bool {
        let Some(ahead) = &self.ahead else { return false };
        if !self.needs_disk(offset)
            || self.replica_reads().has_large_entries.load(Ordering::Relaxed)
            || self.nearer_kafka_node().is_some()
        {
            return false;
        }
        let wanted = Wanted { partition: self.id, isolation: self.isolation, offset, bytes_max };
        ahead.start(&self.local.env.tasks, wanted, self.read_log(wanted).map(Result::ok));
        true
    }

    /// Keeps the rest of an entry that was too large for a fetch, so that the next one need not read
    /// and verify it again.
    pub(in crate::log) fn keep_rest(&self, rest: Fetched, bytes_max: u64) {
        let Some(ahead) = &self.ahead else { return };
        let Fetched { start_offset: offset, next_offset, batches, stability, .. } = rest;
        let wanted = Wanted { partition: self.id, isolation: self.isolation, offset, bytes_max };
        let aborted = stability.aborted;
        let read = FetchedBatches { batches, next_offset, aborted, entries: 1, is_plain: false };
        ahead.start(&self.local.env.tasks, wanted, std::future::ready(Some(read)));
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::{PartitionId, TopicId};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_ahead_are_limited_in_bytes_and_age() {
        let reads = Arc::<ReadsAhead>::default();
        let most = limits::READ_AHEAD_BYTES_MAX / limits::ENTRY_BYTES as u64;
        let partition = TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(0) };
        let at = |offset| Wanted {
            partition,
            isolation: Isolation::Uncommitted,
            offset: Offset::new(offset),
            bytes_max: 9,
        };
        for offset in 0..=most {
            let read =
                FetchedBatches { next_offset: Offset::new(offset + 1), ..Default::default() };
            reads.start(&Tasks::real(), at(offset), async { Some(read) });
        }
        assert!(reads.take(at(most)).await.is_none());
        assert!(reads.take(Wanted { isolation: Isolation::Committed, ..at(1) }).await.is_none());
        assert_eq!(reads.take(at(1)).await.unwrap().next_offset.get(), 2);
        assert!(reads.take(at(1)).await.is_none());
        tokio::time::sleep(2 * limits::READ_AHEAD_KEPT).await;
        assert!(reads.take(at(0)).await.is_none());

        // A second reader of the same records gets the whole time.
        let start =
            || reads.start(&Tasks::real(), at(0), async { Some(FetchedBatches::default()) });
        start();
        assert!(reads.take(at(0)).await.is_some());
        tokio::time::sleep(limits::READ_AHEAD_KEPT * 3 / 4).await;
        start();
        tokio::time::sleep(limits::READ_AHEAD_KEPT / 2).await;
        assert!(reads.take(at(0)).await.is_some());
    }
}
