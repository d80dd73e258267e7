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

use std::io;
use std::ops::Range;
use std::sync::Arc;

use duramen_env::planted::{Planted, is_planted};
use duramen_log::LogError;
use duramen_types::{LogIndex, Offset, Timestamp};

pub use self::plan::{CompactionPlan, CompactionRules, ReplayStart};
pub use self::progress::Compacted;
use self::round::Task;
pub use self::round::{CompactionError, CompactionRound, StepDone};
use crate::limits;
use crate::replicated_log::{Partition, ReplicatedLog};

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Returns the last plan, or `None` while it is not known to be committed.
    #[must_use]
    pub fn compaction_plan(&self) -> Option<CompactionPlan> {
        // In this order: an entry that was not applied yet can be replaced by another one.
        let applied_end = self.replica.progress().applied_end;
        match self.replica.with_state(|state| state.compaction) {
            Some((plan, index)) => (index < applied_end).then_some(plan),
            None => Some(CompactionPlan::default()),
        }
    }

    /// Compaction may have removed records before this offset, but no others.
    #[must_use]
    pub fn compacted_offset(&self) -> Offset {
        let last = self.replica.with_state(|state| state.compaction);
        last.map_or(Offset::ZERO, |(plan, _)| plan.end)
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
        if self.replica.log().segments().last().is_some_and(|active| rules.must_seal(active, now)) {
            self.replica.log().roll()?;
        }
        Ok(rules.next_end(
            &self.replica.log().segments(),
            self.compacted_offset()..self.compactable_end(),
            now,
        ))
    }

    /// The offset from which every record must stay, for an open transaction or for a queue.
    fn compactable_end(&self) -> Offset {
        let progress = self.replica.progress();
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
        let ends = self.replica.log().segments().into_iter().map(|segment| segment.end_offset);
        ends.take_while(|end| *end <= needed).last().unwrap_or_default()
    }

    /// Returns a later replay start than that of a plan, if all members have compacted their logs up
    /// to `clean`. It stops at the first entry that a queue needs, and at `replicated_end`, the first
    /// one that a member lacks, which would then have to copy the whole log.
    #[must_use]
    pub fn next_replay_start(
        &self,
        plan: &CompactionPlan,
        clean: Offset,
        replicated_end: LogIndex,
    ) -> Option<ReplayStart> {
        let needed = self.with_ledgers(|ledgers| ledgers.needed(Offset::ZERO));
        let entries = needed.attachment.into_iter().chain(needed.output);
        let index = entries.map(|it| LogIndex::new(it.get())).fold(replicated_end, LogIndex::min);
        let limit = ReplayStart { index, offset: clean.min(plan.end) };
        plan.replay.advance(&self.replica.log().segments(), limit)
    }

    /// Starts the next round of a committed plan. Returns `None` if there is nothing to do, or if
    /// the segments are not completely committed yet. `save` must store the progress durably.
    /// `memory_bytes` limits the round's table of keys. Blocks.
    ///
    /// # Errors
    /// [`CompactionError`].
    pub fn begin_compaction(
        &self,
        plan: CompactionPlan,
        done: Compacted,
        may_merge: bool,
        memory_bytes: usize,
        save: impl Fn(Compacted) -> io::Result<()> + Send + 'static,
    ) -> Result<Option<CompactionRound>, CompactionError> {
        let mut secret = [0; 16];
        self.replica.env().random.fill(&mut secret);
        let replica = Arc::clone(self.replica);
        let read_aborted = Box::new(move |offsets: Range<Offset>| {
            // The first segment may have batches before the log start, which are never returned.
            let start = offsets.start.max(replica.log().start().base_offset);
            Partition::new(&replica).read_aborted(start..offsets.end)
        });
        let task = Task {
            plan,
            done,
            secret,
            keys_max: limits::COMPACTION_KEYS_MAX.min(memory_bytes / keys::KEY_BYTES),
            may_merge,
            read_aborted,
        };
        CompactionRound::begin(Arc::clone(self.replica.log()), task, Box::new(save))
    }
}
