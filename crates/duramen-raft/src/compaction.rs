//! Compaction: removes each record that a later one with the same key supersedes.
//!
//! The leader commits a [`CompactionPlan`]. Each replica executes it on its own log and at its own
//! pace, in [`CompactionRound`]s. The result depends only on the original records and on the last
//! plan. So replicas end with the same frames, even if they skip plans or receive frames that are
//! already compacted.
//!
//! ```text
//! plan.tombstones ≤ plan.clean ≤ plan.end ≤ last stable offset
//!           plan.replay.offset ≤ plan.end
//! ```
//! A tombstone is removed only after every member has removed the records that it supersedes.
//! Otherwise a replica could get such a record without its tombstone, and keep it forever.
//!
//! For the same reason, the marker of an aborted transaction is removed only after every member has
//! removed its records. The leader then moves the [`ReplayStart`]. Each replica saves its state
//! there, and replaces the earlier entries without records by gaps. So the log's size follows its
//! live records, and not its history.

mod filter;
mod keys;
mod plan;
mod progress;
mod round;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::LogError;
use duramen_types::{FeatureLevel, LogIndex, Offset, ReplicaId, Term, Timestamp};

pub use self::plan::{CompactionPlan, CompactionRules, ReplayStart};
pub(crate) use self::progress::Compacted;
use self::round::Task;
pub use self::round::{CompactionError, CompactionRound, StepDone};
use crate::group::{ProposeError, RaftGroup};
use crate::limits;
use crate::proposal::Proposal;

impl RaftGroup {
    /// Returns the last plan, or `None` while it is not known to be committed.
    #[must_use]
    pub fn compaction_plan(&self) -> Option<CompactionPlan> {
        // In this order: an entry that was not applied yet can be replaced by another one.
        let applied_end = self.progress().borrow().applied_end;
        match self.replica.lock_tracker(|tracker| tracker.partition.compaction) {
            Some((plan, index)) => (index < applied_end).then_some(plan),
            None => Some(CompactionPlan::default()),
        }
    }

    /// Compaction may have removed records before this offset, but no others.
    #[must_use]
    pub fn compacted_offset(&self) -> Offset {
        let last = self.replica.lock_tracker(|tracker| tracker.partition.compaction);
        last.map_or(Offset::ZERO, |(plan, _)| plan.end)
    }

    /// This replica has durably compacted its log up to this offset.
    #[must_use]
    pub fn clean_offset(&self) -> Offset {
        lock(&self.replica.compacted).clean
    }

    /// The voters and learners after the last appended entry.
    #[must_use]
    pub fn appended_members(&self) -> BTreeSet<ReplicaId> {
        self.replica.lock_tracker(|tracker| {
            tracker.membership.membership().nodes().map(|(id, ())| ReplicaId::new(*id)).collect()
        })
    }

    /// Returns the end for the next plan, if a compaction is due. Seals the active segment if its
    /// records have waited too long.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn next_compaction_end(
        &self,
        rules: &CompactionRules,
        now: Timestamp,
    ) -> Result<Option<Offset>, LogError> {
        if self.segments().last().is_some_and(|active| rules.must_seal(active, now)) {
            self.replica.log.roll()?;
        }
        Ok(rules.next_end(&self.segments(), self.compacted_offset()..self.compactable_end(), now))
    }

    /// The offset from which every record must stay, for an open transaction or for a queue.
    fn compactable_end(&self) -> Offset {
        let progress = *self.progress().borrow();
        if is_planted(Planted::CompactOpenTransactions) {
            return progress.high_watermark;
        }
        let needed = self.with_ledgers(|ledgers| ledgers.needed(progress.log_start_offset).record);
        needed.into_iter().fold(progress.last_stable_offset, Offset::min)
    }

    /// Returns the offset from which tombstones must stay for a queue. It advances by segments, so
    /// that a working queue causes few rewrites.
    #[must_use]
    pub fn tombstones_needed_from(&self, plan: &CompactionPlan) -> Offset {
        let needed = self.compactable_end();
        if needed >= plan.clean {
            return needed;
        }
        let ends = self.segments().into_iter().map(|segment| segment.end_offset);
        ends.take_while(|end| *end <= needed).last().unwrap_or_default()
    }

    /// Returns a later replay start than that of a plan, if all members have compacted their logs up
    /// to `clean`. It stops at the first entry that a queue needs, and at the first one that a member
    /// lacks, which would then have to copy the whole log. `None` on a follower.
    #[must_use]
    pub fn next_replay_start(&self, plan: &CompactionPlan, clean: Offset) -> Option<ReplayStart> {
        if self.cluster_level() < FeatureLevel::SEVEN {
            return None;
        }
        let replicated_end = self.replication()?.values().map(|it| it.matched).min()??.next();
        let needed = self.with_ledgers(|ledgers| ledgers.needed(Offset::ZERO));
        let entries = needed.attachment.into_iter().chain(needed.output);
        let index = entries.map(|it| LogIndex::new(it.get())).fold(replicated_end, LogIndex::min);
        let limit = ReplayStart { index, offset: clean.min(plan.end) };
        plan.replay.advance(&self.segments(), limit)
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
        self: &Arc<Self>,
        may_merge: bool,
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
        let mut secret = [0; 16];
        replica.env.random.fill(&mut secret);
        let group = Arc::clone(self);
        let read_aborted = Box::new(move |offsets: Range<Offset>| {
            // The first segment may have batches before the log start, which are never returned.
            let start = offsets.start.max(group.replica.log.start().base_offset);
            group.read_aborted(start..offsets.end)
        });
        let task = Task {
            plan,
            done,
            secret,
            keys_max: limits::COMPACTION_KEYS_MAX,
            may_merge,
            read_aborted,
        };
        let log = Arc::clone(&replica.log);
        CompactionRound::begin(log, task, Box::new(move |done| done.save(&replica)))
    }
}
