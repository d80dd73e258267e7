//! A group as a partition. These methods pass calls to [`Partition`], and add what only Raft knows or
//! does: proposals, the progress of other members, and the replica's trims and files.

use std::ops::ControlFlow;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_log::{Frame, LogError};
use duramen_partition::tier::{Change, List, NewObject};
use duramen_partition::{
    AbortedRanges, BatchId, Check, Checksums, CompactionError, CompactionPlan, CompactionRound,
    CompactionRules, Expiry, FetchedBatches, Hold, Ledgers, Partition, PartitionTransactions,
    ProducerState, Proposal, QueueTrim, ReplayStart, StoredBatches, TrimTarget,
};
use duramen_types::{FeatureLevel, LedgerEntry, LogIndex, Offset, Term, Timestamp};

use super::{ProposeError, RaftGroup};
use crate::replica::Replica;

/// Records and retention.
impl RaftGroup {
    #[inline]
    const fn partition(&self) -> Partition<'_, Replica> {
        Partition::new(&self.replica)
    }

    /// See [`Partition::read`].
    pub async fn read(&self, offset: Offset, bytes_max: u64) -> Result<FetchedBatches, LogError> {
        self.partition().read(offset, bytes_max).await
    }

    /// See [`Partition::find_timestamp`].
    pub fn find_timestamp(
        &self,
        time: Timestamp,
        from: LogIndex,
    ) -> Result<Option<Frame>, LogError> {
        self.partition().find_timestamp(time, from)
    }

    /// See [`Partition::index_of`].
    #[must_use]
    pub fn index_of(&self, offset: Offset) -> Option<LogIndex> {
        self.partition().index_of(offset)
    }

    /// See [`Partition::appended_at`].
    pub async fn appended_at(&self, offset: Offset) -> Result<Option<(Term, Timestamp)>, LogError> {
        self.partition().appended_at(offset).await
    }

    /// See [`Partition::roll_if_older`].
    pub fn roll_if_older(&self, time: Timestamp) -> Result<(), LogError> {
        self.partition().roll_if_older(time)
    }

    /// See [`Partition::trim_target`].
    #[must_use]
    pub fn trim_target(&self, expiry: Option<Expiry>, bytes: Option<u64>) -> Option<TrimTarget> {
        self.partition().trim_target(expiry, bytes)
    }

    /// See [`Partition::local_trim_target`].
    #[must_use]
    pub fn local_trim_target(
        &self,
        expiry: Option<Expiry>,
        bytes: Option<u64>,
    ) -> Option<TrimTarget> {
        self.partition().local_trim_target(expiry, bytes)
    }

    /// See [`Partition::trim_skipped`].
    pub fn trim_skipped(&self) {
        self.partition().trim_skipped(|index| self.replica.set_log_start_target(index));
    }
}

/// Producers and transactions.
impl RaftGroup {
    /// See [`Partition::check_producer`].
    #[must_use]
    pub fn check_producer(&self, batch: &BatchId, in_flight: usize) -> Check {
        self.partition().check_producer(batch, in_flight, self.replica.time.now())
    }

    /// See [`Partition::producers`].
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerState> {
        self.partition().producers()
    }

    /// See [`Partition::with_transactions`].
    pub fn with_transactions<T>(&self, read: impl FnOnce(&PartitionTransactions) -> T) -> T {
        self.partition().with_transactions(read)
    }

    /// See [`Partition::has_transactions`].
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.partition().has_transactions()
    }

    /// See [`Partition::last_stable_offset`].
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.partition().last_stable_offset()
    }

    /// See [`Partition::read_aborted`].
    pub fn read_aborted(&self, offsets: Range<Offset>) -> Result<AbortedRanges, LogError> {
        self.partition().read_aborted(offsets)
    }

    /// See [`Partition::read_stable`].
    pub async fn read_stable(
        &self,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<FetchedBatches, LogError> {
        self.partition().read_stable(offset, bytes_max).await
    }

    /// See [`Partition::read_filtered`].
    pub async fn read_filtered(
        &self,
        offset: Offset,
        bytes_max: u64,
        checksums: Checksums,
    ) -> Result<FetchedBatches, LogError> {
        self.partition().read_filtered(offset, bytes_max, checksums).await
    }

    /// See [`Partition::is_marker`].
    pub async fn is_marker(&self, offset: Offset) -> bool {
        self.partition().is_marker(offset).await
    }
}

/// Queues.
impl RaftGroup {
    /// Proposes a ledger entry and waits until it is committed.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn commit_ledger(
        &self,
        changes: Bytes,
        term: Term,
    ) -> Result<LedgerEntry, ProposeError> {
        let applied = self.propose(Proposal::Ledger(changes), term).await?.outcome().await?;
        Ok(LedgerEntry::new(applied.index.get()))
    }

    /// See [`Partition::with_ledgers`].
    pub fn with_ledgers<T>(&self, read: impl FnOnce(&Ledgers) -> T) -> T {
        self.partition().with_ledgers(read)
    }

    /// See [`Partition::read_for_queue`].
    pub fn read_for_queue(&self, offset: Offset) -> Result<Vec<StoredBatches>, LogError> {
        self.partition().read_for_queue(offset)
    }

    /// See [`Partition::read_append_time`].
    pub fn read_append_time(&self, offset: Offset) -> Result<Option<Timestamp>, LogError> {
        self.partition().read_append_time(offset)
    }

    /// See [`Partition::read_ledger_entry`].
    pub fn read_ledger_entry(&self, entry: LedgerEntry) -> Result<Option<Bytes>, LogError> {
        self.partition().read_ledger_entry(entry)
    }

    /// See [`Partition::read_ledger_entries`].
    pub fn read_ledger_entries(
        &self,
        after: Offset,
        visit: impl FnMut(&[u8], Timestamp) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        self.partition().read_ledger_entries(after, visit)
    }

    /// See [`Partition::limit_trim`].
    #[must_use]
    pub fn limit_trim(&self, target: TrimTarget, hold: Hold) -> Option<QueueTrim> {
        self.partition().limit_trim(target, hold)
    }

    /// Reads the first offset that remains after the trim in progress, if there is one. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_next_start_offset(&self) -> Result<Option<Offset>, LogError> {
        let Some(target) = self.replica.log_start_target() else { return Ok(None) };
        self.partition().read_start_offset(target)
    }
}

/// The tier.
impl RaftGroup {
    /// See [`Partition::tier`].
    #[must_use]
    pub fn tier(&self) -> Option<Arc<List>> {
        self.partition().tier()
    }

    /// The first offset on disk. During a trim, it is ahead of the one in the progress.
    #[must_use]
    pub fn local_start_offset(&self) -> Offset {
        self.replica.log.start().base_offset
    }

    /// Whether a record is before the tier's end, and no longer on this replica's disk.
    #[must_use]
    pub fn has_left_disk(&self, offset: Offset) -> bool {
        let tier_end = self.replica.progress.borrow().tier_end_offset;
        offset < tier_end && offset < self.local_start_offset()
    }

    /// See [`Partition::uploaded_end`].
    #[must_use]
    pub fn uploaded_end(&self) -> Offset {
        self.partition().uploaded_end()
    }

    /// See [`Partition::read_object`].
    pub fn read_object(&self, start: Offset, bytes: u64) -> Result<Option<NewObject>, LogError> {
        self.partition().read_object(start, bytes)
    }

    /// Proposes a change of the list and waits until it is applied, with or without an effect. The
    /// caller has checked the feature level: 14 for a trim, and otherwise 13.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn commit_tier(&self, change: &Change, term: Term) -> Result<(), ProposeError> {
        self.propose(Proposal::Tier(change.encode()), term).await?.outcome().await.map(drop)
    }
}

/// Compaction.
impl RaftGroup {
    /// See [`Partition::compaction_plan`].
    #[must_use]
    pub fn compaction_plan(&self) -> Option<CompactionPlan> {
        self.partition().compaction_plan()
    }

    /// See [`Partition::compacted_offset`].
    #[must_use]
    pub fn compacted_offset(&self) -> Offset {
        self.partition().compacted_offset()
    }

    /// See [`Partition::next_compaction_end`].
    pub fn next_compaction_end(
        &self,
        rules: &CompactionRules,
        now: Timestamp,
    ) -> Result<Option<Offset>, LogError> {
        self.partition().next_compaction_end(rules, now)
    }

    /// See [`Partition::tombstones_needed_from`].
    #[must_use]
    pub fn tombstones_needed_from(&self, plan: &CompactionPlan) -> Offset {
        self.partition().tombstones_needed_from(plan)
    }

    /// See [`Partition::next_replay_start`]. `None` on a follower.
    #[must_use]
    pub fn next_replay_start(&self, plan: &CompactionPlan, clean: Offset) -> Option<ReplayStart> {
        if self.cluster_level() < FeatureLevel::SEVEN {
            return None;
        }
        let replicated_end = self.replication()?.values().map(|it| it.matched).min()??.next();
        self.partition().next_replay_start(plan, clean, replicated_end)
    }

    /// Proposes a plan and waits until it is committed.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn commit_compaction(
        &self,
        plan: CompactionPlan,
        term: Term,
    ) -> Result<(), ProposeError> {
        assert!(plan.is_valid(), "no replica could read {plan:?}");
        self.propose(Proposal::Compact(plan), term).await?.outcome().await.map(drop)
    }

    /// This replica has durably compacted its log up to this offset.
    #[must_use]
    pub fn clean_offset(&self) -> Offset {
        lock(&self.replica.compacted).clean
    }

    /// Whether a committed plan is not executed completely on this replica.
    #[must_use]
    pub fn has_compaction_work(&self) -> bool {
        self.compaction_plan().is_some_and(|plan| !lock(&self.replica.compacted).covers(&plan))
    }

    /// Starts the next round. Returns `None` if there is nothing to do, or if the segments are not
    /// completely committed yet. A replica must have one round at a time. Merged segments
    /// are as young as their last record, so `may_merge` delays retention by time. Blocks.
    ///
    /// # Errors
    /// [`CompactionError`].
    pub fn begin_compaction(
        &self,
        may_merge: bool,
        memory_bytes: usize,
    ) -> Result<Option<CompactionRound>, CompactionError> {
        let Some(plan) = self.compaction_plan() else { return Ok(None) };
        let (replica, done) = (Arc::clone(&self.replica), *lock(&self.replica.compacted));
        if let Some(last) = LogIndex::prev(self.progress().borrow().applied_end) {
            // After a restart, the log may know less than the checkpoint.
            replica.log.set_committed(last);
        }
        if plan.replay.index > replica.log.replay_start().first_index {
            // A later round removes the entries, after Raft has purged them.
            replica.set_replay_target(plan.replay.index);
        }
        let save = move |done| replica.save_compacted(done);
        self.partition().begin_compaction(plan, done, may_merge, memory_bytes, save)
    }
}
