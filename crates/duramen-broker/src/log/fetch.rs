//! Fetching: returns committed batches of a partition, from a position up to the high watermark.

mod ahead;
mod disk;
mod locate;
mod rack;
mod tiered;
mod timestamp;
mod visibility;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_boxed::boxed;
use duramen_log::LogError;
use duramen_net::{Account, Charge};
use duramen_node::OpenReplica;
use duramen_raft::{Checksums, FetchedBatches, Progress, RaftGroup};
use duramen_record::split_batches;
use duramen_types::{ErrorKind, MetadataIndex, Offset, PartitionId, Term, TopicId, TopicPartition};
use futures::FutureExt as _;
use futures::future::OptionFuture;
use tokio::time::Instant;

pub(super) use self::ahead::ReadsAhead;
pub(crate) use self::ahead::ReplicaReads;
use self::ahead::Wanted;
pub(super) use self::disk::DiskReads;
pub use self::locate::ListedOffset;
use self::rack::Role;
pub use self::visibility::{Isolation, PrivateBatches};
use super::Log;
use super::partition::WriteQueue;
use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::cold::Cold;
use crate::compute::ComputeSlots;
use crate::error::BrokerError;
use crate::forward::values::{Fetched, Stability};
use crate::{limits, metrics};

/// The partition to read.
#[derive(Clone, Debug)]
pub struct PartitionName {
    /// The topic's name.
    pub topic: String,
    /// The topic's id; with the nil id, the topic can have any id.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The metadata index that this node must have applied first.
    pub metadata_index: MetadataIndex,
}

/// How much to read and how long to wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchLimits {
    /// The approximate maximum size in bytes; 0 means 1 MiB.
    pub bytes_max: u64,
    /// The number of bytes to wait for; 0 means 1.
    pub bytes_min: u64,
    /// The maximum wait; zero does not wait.
    pub wait_max: Duration,
}

impl FetchLimits {
    /// Returns the approximate maximum size in bytes.
    pub(crate) fn most_bytes(&self) -> u64 {
        match self.bytes_max {
            0 => limits::FETCH_BYTES_DEFAULT,
            bytes => bytes.min(limits::FETCH_BYTES_MAX),
        }
    }
}

impl Fetched {
    /// Returns the number of offsets that open transactions hold back.
    #[must_use]
    pub const fn unstable_offsets(&self) -> u64 {
        self.stability.high_watermark.distance_from(self.stability.last_stable_offset)
    }

    /// Splits off the first part with about `bytes_max` bytes but at least one batch, if a single
    /// log entry is larger than that. Batches before the start offset are removed.
    ///
    /// # Errors
    /// Returns an error if the batches are invalid.
    pub fn cut(mut self, bytes_max: u64) -> Result<(Self, Option<Self>), BrokerError> {
        let entry = match &self.batches[..] {
            [entry] if entry.len() as u64 > bytes_max => entry.clone(),
            _ => return Ok((self, None)),
        };
        let (mut begin, mut end, mut next_offset) = (0, 0, self.start_offset);
        for batch in split_batches(entry.clone()) {
            let batch = batch?;
            let after = end + batch.bytes().len();
            if batch.header().next_offset() <= self.start_offset {
                begin = after;
            } else if end > begin && (after - begin) as u64 > bytes_max {
                let batches = vec![entry.slice(end..)];
                let (charge, stability) = (self.charge.clone(), self.stability.clone());
                let rest = Self { start_offset: next_offset, batches, charge, stability, ..self };
                (self.next_offset, self.batches) = (next_offset, vec![entry.slice(begin..end)]);
                return Ok((self, Some(rest)));
            } else {
                next_offset = batch.header().next_offset();
            }
            end = after;
        }
        self.batches = vec![entry.slice(begin..)];
        Ok((self, None))
    }
}

/// A partition that a caller may read, at its leader or at a follower in the caller's rack.
#[derive(Debug)]
pub struct Reader {
    local: Arc<ServingNode>,
    timestamp_searches: Arc<ComputeSlots>,
    id: TopicPartition,
    handle: Arc<OpenReplica>,
    topic_id: TopicId,
    term: Term,
    isolation: Isolation,
    private: PrivateBatches,
    checksums: Checksums,
    role: Role,
    ahead: Option<Arc<ReadsAhead>>,
    /// Whether so many other partitions come first that the next read would expire if it started now.
    skips_next_read: bool,
    disk_reads: DiskReads,
    cold: Cold,
}

impl Reader {
    pub(crate) fn open(
        log: &Log,
        local: &Arc<ServingNode>,
        found: &ResolvedPartition,
    ) -> Result<Self, BrokerError> {
        found.check_complete()?;
        let handle = local.led(found)?;
        let (term, _) = handle.group.read_lease().ok_or(BrokerError::NoLeader)?;
        Ok(Self::new(log, Arc::clone(local), found.id, handle, term))
    }

    fn new(
        log: &Log,
        local: Arc<ServingNode>,
        id: TopicPartition,
        handle: Arc<OpenReplica>,
        term: Term,
    ) -> Self {
        Self {
            local,
            timestamp_searches: Arc::clone(&log.timestamp_searches),
            id,
            handle,
            topic_id: id.topic,
            term,
            isolation: Isolation::default(),
            private: PrivateBatches::Hidden,
            checksums: Checksums::default(),
            role: Role::Leader,
            ahead: None,
            skips_next_read: false,
            disk_reads: log.disk_reads.clone(),
            cold: log.cold.clone(),
        }
    }

    pub(crate) fn with_isolation(self, isolation: Isolation) -> Self {
        Self { isolation, ..self }
    }

    pub(super) fn with_private(self, private: PrivateBatches) -> Self {
        Self { private, ..self }
    }

    /// Lets each large read of old records start the next one.
    pub(super) fn reading_ahead(self, log: &Log) -> Self {
        Self { ahead: Some(Arc::clone(&log.reads_ahead)), ..self }
    }

    /// Declares whether the client verifies the checksum of every batch.
    pub const fn set_verified_by_client(&mut self, is_verified: bool) {
        self.checksums = if is_verified { Checksums::Client } else { Checksums::Node };
    }

    /// Continues with a reader that was opened later for the same client.
    pub fn replace(&mut self, later: Self) {
        *self = Self { isolation: self.isolation, checksums: self.checksums, ..later };
    }

    /// Returns the offset after the last record that this reader may see.
    pub(crate) fn end(&self, now: &Progress) -> Offset {
        match self.isolation {
            Isolation::Uncommitted => now.high_watermark,
            Isolation::Filtered | Isolation::Committed => now.last_stable_offset,
        }
    }

    /// Reads batches that this reader may see.
    pub(crate) async fn read_visible(
        &self,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<FetchedBatches, BrokerError> {
        let mut read = self.read_isolated(offset, bytes_max).await?;
        if !read.is_plain {
            self.private.apply(&mut read.batches);
        }
        Ok(read)
    }

    async fn read_isolated(
        &self,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<FetchedBatches, BrokerError> {
        if self.has_left_disk(offset) {
            return self.read_cold(offset, bytes_max).await;
        }
        let wanted = Wanted { partition: self.id, isolation: self.isolation, offset, bytes_max };
        let early = OptionFuture::from(self.ahead.as_ref().map(|ahead| ahead.take(wanted))).await;
        let read = match early.flatten() {
            Some(read) => Ok(read),
            None => self.read_log(wanted).await,
        };
        // A trim during the read makes it fail, or hides aborted transactions from it.
        if self.has_left_disk(offset) {
            return self.read_cold(offset, bytes_max).await;
        }
        let read = read.map_err(|error| self.storage(&error))?;
        let bytes = read.batches.iter().map(Bytes::len).sum::<usize>();
        let is_large = bytes as u64 > wanted.counted_bytes();
        self.replica_reads().has_large_entries.store(is_large, Ordering::Relaxed);
        // An entry above the limit is cut, so the next fetch would start within it.
        if let Some(ahead) = &self.ahead
            && !self.skips_next_read
            && bytes >= limits::READ_AHEAD_AFTER_BYTES
            && bytes as u64 <= bytes_max
            && read.next_offset < self.end(&self.progress())
        {
            let next = Wanted { offset: read.next_offset, ..wanted };
            ahead.start(&self.local.env.tasks, next, self.read_log(next).map(Result::ok));
        }
        Ok(read)
    }

    fn read_log(
        &self,
        Wanted { isolation, offset, bytes_max, .. }: Wanted,
    ) -> impl Future<Output = Result<FetchedBatches, LogError>> + use<> {
        let (group, checksums) = (Arc::clone(self.group()), self.checksums);
        let is_cached = group.is_offset_cached(offset);
        let disk_reads = self.disk_reads.clone();
        let read = Box::pin(async move {
            match isolation {
                Isolation::Filtered => group.read_filtered(offset, bytes_max, checksums).await,
                Isolation::Committed => group.read_stable(offset, bytes_max).await,
                Isolation::Uncommitted => group.read(offset, bytes_max).await,
            }
        });
        async move { if is_cached { read.await } else { disk_reads.run(read).await } }
    }

    /// Returns the result of a fetch. `now` must not be older than the batches.
    pub(crate) fn fetched(
        &self,
        offset: Offset,
        now: Progress,
        read: Option<(FetchedBatches, Charge)>,
    ) -> Fetched {
        let (read, charge) = read.unzip();
        let none = || FetchedBatches { next_offset: offset, ..FetchedBatches::default() };
        let FetchedBatches { batches, next_offset, aborted, .. } = read.unwrap_or_else(none);
        let Progress { high_watermark, last_stable_offset, log_start_offset, .. } = now;
        Fetched {
            topic_id: self.topic_id,
            leader_epoch: self.term,
            log_start_offset,
            high_watermark: self.end(&now),
            start_offset: offset,
            next_offset,
            batches,
            charge: charge.map(Arc::new),
            stability: Stability { high_watermark, last_stable_offset, aborted },
            nearer_node: self.nearer_kafka_node(),
        }
    }

    /// Returns the term of the partition's leader.
    #[must_use]
    pub const fn leader_epoch(&self) -> Term {
        self.term
    }

    pub(crate) fn group(&self) -> &Arc<RaftGroup> {
        &self.handle.group
    }

    /// Returns the topic's id.
    #[must_use]
    pub const fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    /// Reads batches from an offset. Waits for records if there are none yet, and for memory if the
    /// client has consumed too little of earlier responses.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn fetch(
        &self,
        offset: Offset,
        wanted: FetchLimits,
        account: &Account,
    ) -> Result<Fetched, BrokerError> {
        let bytes_max = wanted.most_bytes();
        let bytes_min = wanted.bytes_min.clamp(1, bytes_max);
        let deadline = Instant::now() + wanted.wait_max.min(limits::FETCH_WAIT_MAX);
        let mut progress = self.handle.group.progress();
        loop {
            self.wait_for_lease().await?;
            let mut now = self.visible(*progress.borrow_and_update());
            self.check_range(offset, now)?;
            let (mut read, mut bytes) = (None, 0);
            if offset < self.end(&now) {
                bytes = read.insert(self.read(offset, bytes_max, account).await?).1.bytes();
                // The wait for memory may have taken long.
                self.wait_for_lease().await?;
                now = self.visible(*progress.borrow_and_update());
                metrics::read(bytes);
            }
            let enough = bytes as u64 >= bytes_min;
            if enough || Instant::now() >= deadline {
                self.count_fetched(bytes);
                return Ok(self.fetched(offset, now, read));
            }
            drop(read);
            // A change of leader changes the progress or ends the lease.
            let wait = deadline.min(Instant::now() + self.lease().unwrap_or_default());
            if let Ok(Err(_)) = tokio::time::timeout_at(wait, progress.changed()).await {
                return Err(BrokerError::NoLeader);
            }
        }
    }

    /// Counts the bytes that a fetch returns.
    pub(crate) fn count_fetched(&self, bytes: usize) {
        metrics::fetched(bytes);
        WriteQueue::of(&self.handle).traffic.add_read(bytes);
    }

    /// Charges memory to the client's connection, then reads batches.
    pub(crate) async fn read(
        &self,
        offset: Offset,
        bytes_max: u64,
        account: &Account,
    ) -> Result<(FetchedBatches, Charge), BrokerError> {
        let wanted = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let mut needed = wanted.min(limits::FETCH_BYTES_MIN);
        // The other partitions of the connection need the memory while this one waits for the store.
        self.preload(offset).await?;
        loop {
            let mut charge = account.take(needed, wanted.max(needed)).await;
            let fetched = self.read_visible(offset, charge.bytes() as u64).await?;
            let bytes = fetched.batches.iter().map(Bytes::len).sum();
            if charge.resize(bytes) {
                return Ok((fetched, charge));
            }
            // A single entry is larger than the free memory. Read it again when there is enough.
            needed = bytes;
        }
    }

    pub(crate) fn check_range(&self, offset: Offset, now: Progress) -> Result<(), BrokerError> {
        if matches!(self.role, Role::Follower) {
            // Clients reset an offset that is out of range, so only the leader may say that.
            let is_stored =
                (now.log_start_offset..=self.group().log_end_offset()).contains(&offset);
            return is_stored.then_some(()).ok_or(BrokerError::NoLeader);
        }
        if offset < now.log_start_offset || offset > now.high_watermark {
            return Err(BrokerError::OffsetOutOfRange {
                offset,
                log_start_offset: now.log_start_offset,
                high_watermark: now.high_watermark,
            });
        }
        Ok(())
    }

    /// Like [`Self::lease`], but waits for the renewal of a busy leader.
    pub(crate) async fn wait_for_lease(&self) -> Result<Duration, BrokerError> {
        if let Ok(left) = self.lease() {
            return Ok(left);
        }
        self.group().wait_for_read_lease().await;
        self.lease()
    }

    /// Returns how long this replica may serve reads in the term in which the reader was opened.
    pub(crate) fn lease(&self) -> Result<Duration, BrokerError> {
        let lease = match self.role {
            Role::Leader | Role::Referring(_) => self.group().read_lease(),
            Role::Follower => rack::follower_lease(&self.local, self.group()),
        };
        match lease {
            // This replica could also serve in a later term, but the caller's leader epoch would be
            // wrong.
            Some((term, left)) if term == self.term => Ok(left),
            _ => Err(BrokerError::NoLeader),
        }
    }

    /// A replica with a damaged log is closed, so that another one becomes the leader.
    pub(crate) fn storage(&self, error: &LogError) -> BrokerError {
        let reason = error.to_string();
        if error.kind() == ErrorKind::Corrupt {
            self.local.replicas.take_out(self.id, self.handle.group.replica(), reason.clone());
            return BrokerError::CorruptReplica { reason };
        }
        BrokerError::Storage { reason }
    }

    pub(crate) fn progress(&self) -> Progress {
        let progress = *self.handle.group.progress().borrow();
        self.visible(progress)
    }

    /// Hides the records that a client has deleted and that are still in the log.
    fn visible(&self, progress: Progress) -> Progress {
        let first = self.local.first_offset(self.id);
        let stable = progress.last_stable_offset.max(first).min(progress.high_watermark);
        Progress {
            log_start_offset: progress.log_start_offset.max(first),
            last_stable_offset: stable,
            ..progress
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_record::stamp;
    use duramen_types::Timestamp;

    use super::*;
    use crate::PlainRecord;
    use crate::log::produce::build;

    #[test]
    fn large_entry_is_split_between_batches() {
        let mut entry = Vec::new();
        for base in [10, 13, 16, 19] {
            let records = vec![PlainRecord::default(); 3];
            let mut batch = build(&records, None, Timestamp::EPOCH).unwrap().to_vec();
            stamp(&mut batch, Offset::new(base), Term::new(1)).unwrap();
            entry.append(&mut batch);
        }
        let size = entry.len() / 4;
        let fetched = |from| Fetched {
            topic_id: TopicId::NIL,
            leader_epoch: Term::new(1),
            log_start_offset: Offset::ZERO,
            high_watermark: Offset::new(22),
            start_offset: Offset::new(from),
            next_offset: Offset::new(22),
            batches: vec![entry.clone().into()],
            charge: None,
            stability: Stability::default(),
            nearer_node: None,
        };
        // The offsets and batches of each part.
        type Parts = &'static [(u64, u64, std::ops::Range<usize>)];
        let cases: [(u64, usize, Parts); 5] = [
            (10, 4 * size, &[(10, 22, 0..4)]),
            (10, 4 * size - 1, &[(10, 19, 0..3), (19, 22, 3..4)]),
            (12, 2 * size, &[(12, 16, 0..2), (16, 22, 2..4)]),
            (13, 2 * size, &[(13, 19, 1..3), (19, 22, 3..4)]),
            (18, 1, &[(18, 19, 2..3), (19, 22, 3..4)]),
        ];
        for (from, bytes_max, expected) in cases {
            let mut rest = Some(fetched(from));
            for (start, next, batches) in expected {
                let (part, more) = rest.take().unwrap().cut(bytes_max as u64).unwrap();
                assert_eq!(part.start_offset, Offset::new(*start));
                assert_eq!(part.next_offset, Offset::new(*next), "from {from}");
                assert_eq!(part.batches[0], entry[batches.start * size..batches.end * size]);
                rest = more;
            }
            assert!(rest.is_none(), "from {from}, {bytes_max} bytes");
        }
        // A fault can repeat records before the start offset. They are removed completely.
        let after = Fetched { next_offset: Offset::new(30), ..fetched(30) };
        let (part, rest) = after.cut(1).unwrap();
        assert!(part.batches[0].is_empty() && rest.is_none());
        assert_eq!(part.next_offset, Offset::new(30));
    }
}
