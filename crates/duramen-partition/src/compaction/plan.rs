//! The replicated plan of compaction, and the rules by which a leader advances it.

use std::ops::Range;

use bytes::Bytes;
use duramen_log::SegmentInfo;
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset, Timestamp};
use prost::Message as _;

use crate::limits;

/// How far all replicas compact their logs. Its offsets never decrease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionPlan {
    /// Before this offset, only the last record of each key remains.
    pub end: Offset,
    /// Every member had compacted its log up to this offset at the time `clean_at`.
    pub clean: Offset,
    /// The start of `delete.retention.ms` for the tombstones before `clean`.
    pub clean_at: Timestamp,
    /// Before this offset, tombstones are removed, except at the last one. So a log always ends with
    /// a record, and a consumer that commits the offset after it has no lag.
    pub tombstones: Offset,
    /// Before this position, only entries with records remain.
    pub replay: ReplayStart,
}

/// The position at which replicas save their state, so that they need no earlier entry to rebuild it.
/// Every member had compacted its log up to there, so no replica has an aborted record before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayStart {
    /// The first entry that is not included in the state.
    pub index: LogIndex,
    /// Its base offset.
    pub offset: Offset,
}

impl ReplayStart {
    /// Returns the end of the last sealed segment that ends at or before both limits, unless the step
    /// from this position would pass nothing but a few plans.
    pub(super) fn advance(self, segments: &[SegmentInfo], limit: Self) -> Option<Self> {
        let later = &segments[segments.partition_point(|it| it.last_index < self.index)..];
        let is_passed = |it: &&SegmentInfo| {
            it.sealed && it.last_index < limit.index && it.end_offset <= limit.offset
        };
        let passed = &later[..later.iter().take_while(is_passed).count()];
        let next =
            passed.last().map(|it| Self { index: it.last_index.next(), offset: it.end_offset })?;
        let bytes: u64 = passed.iter().map(|it| it.bytes).sum();
        (next.offset > self.offset || bytes > limits::COMPACTION_IDLE_BYTES).then_some(next)
    }
}

impl CompactionPlan {
    /// Whether the offsets are in the order that every replica requires.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.tombstones <= self.clean && self.clean.max(self.replay.offset) <= self.end
    }

    /// Returns the plan after another one. A delayed proposal cannot take anything back.
    pub(crate) fn followed_by(self, next: Self) -> Self {
        let Self { clean, clean_at, .. } = if next.clean > self.clean { next } else { self };
        let (end, tombstones) = (self.end.max(next.end), self.tombstones.max(next.tombstones));
        Self { end, clean, clean_at, tombstones, replay: self.replay.max(next.replay) }
    }

    /// Returns the plan that also removes the tombstones before `clean`, if they were kept for long
    /// enough. Those from `needed` on stay.
    #[must_use]
    pub fn expire_tombstones(self, kept_ms: u64, now: Timestamp, needed: Offset) -> Self {
        let is_due = now.millis_since(self.clean_at) >= kept_ms;
        let tombstones = needed.clamp(self.tombstones, self.clean);
        if is_due { Self { tombstones, ..self } } else { self }
    }

    /// Whether `clean` may advance. It stays while earlier tombstones wait for their removal.
    #[must_use]
    pub fn awaits_replicas(&self) -> bool {
        self.tombstones == self.clean && self.clean < self.end
    }

    pub(crate) const fn to_wire(self) -> pb::CompactionPlan {
        pb::CompactionPlan {
            end_offset: self.end.get(),
            clean_offset: self.clean.get(),
            clean_at: self.clean_at.as_millis(),
            tombstone_offset: self.tombstones.get(),
            replay_index: self.replay.index.get(),
            replay_offset: self.replay.offset.get(),
        }
    }

    pub(crate) fn from_wire(wire: pb::CompactionPlan) -> Option<Self> {
        let plan = Self {
            end: Offset::new(wire.end_offset),
            clean: Offset::new(wire.clean_offset),
            clean_at: Timestamp::from_millis(wire.clean_at),
            tombstones: Offset::new(wire.tombstone_offset),
            replay: ReplayStart {
                index: LogIndex::new(wire.replay_index),
                offset: Offset::new(wire.replay_offset),
            },
        };
        plan.is_valid().then_some(plan)
    }

    pub(crate) fn encode(self) -> Bytes {
        self.to_wire().encode_to_vec().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_wire(pb::CompactionPlan::decode(bytes).ok()?)
    }
}

/// When a partition is compacted. Ages count from the append time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionRules {
    /// The share of new bytes at which a compaction is due, from 0 to 1.
    pub dirty_ratio: f64,
    /// Younger records are not compacted.
    pub lag_ms_min: u64,
    /// A compaction is due when a new record has this age.
    pub lag_ms_max: u64,
    /// The active segment is sealed at this age.
    pub segment_ms: u64,
}

impl CompactionRules {
    /// Whether the last segment must be sealed, so that its entries can be compacted.
    pub(super) fn must_seal(&self, last: &SegmentInfo, now: Timestamp) -> bool {
        let is_old =
            now.millis_since(last.first_append_time) >= self.segment_ms.min(self.lag_ms_max);
        let has_records = last.end_offset > last.base_offset;
        !last.sealed && is_old && (has_records || last.bytes > limits::COMPACTION_IDLE_BYTES)
    }

    /// Returns the end of the next plan, if a compaction is due. `new` starts at the end of the last
    /// plan, and ends at the first record that must stay.
    pub(super) fn next_end(
        &self,
        segments: &[SegmentInfo],
        new: Range<Offset>,
        now: Timestamp,
    ) -> Option<Offset> {
        let (clean, rest) =
            segments.split_at(segments.partition_point(|it| it.end_offset <= new.start));
        let is_ready = |it: &&SegmentInfo| {
            it.sealed
                && it.end_offset <= new.end
                && now.millis_since(it.last_append_time) >= self.lag_ms_min
        };
        let dirty = &rest[..rest.iter().take_while(is_ready).count()];
        let is_late = now.millis_since(dirty.first()?.first_append_time) >= self.lag_ms_max;
        let is_dirty = bytes(dirty) >= self.dirty_ratio * (bytes(clean) + bytes(dirty));
        dirty.last().filter(|_| is_late || is_dirty).map(|last| last.end_offset)
    }
}

#[expect(clippy::cast_precision_loss, reason = "a ratio needs no exact size")]
fn bytes(segments: &[SegmentInfo]) -> f64 {
    segments.iter().map(|segment| segment.bytes).sum::<u64>() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: CompactionRules = CompactionRules {
        dirty_ratio: 0.5,
        lag_ms_min: 0,
        lag_ms_max: u64::MAX,
        segment_ms: u64::MAX,
    };

    /// Segment `n` has the offsets from `10 * n` and the times from `100 * n`. Number 4 is active.
    fn segment(number: u8) -> SegmentInfo {
        let (offset, time) = (10 * u64::from(number), 100 * i64::from(number));
        SegmentInfo {
            first_index: LogIndex::new(offset),
            last_index: LogIndex::new(offset + 9),
            base_offset: Offset::new(offset),
            end_offset: Offset::new(offset + 10),
            bytes: 1_000,
            record_bytes: 1_000,
            first_append_time: Timestamp::from_millis(time),
            last_append_time: Timestamp::from_millis(time + 99),
            max_timestamp: Timestamp::MIN,
            sealed: number < 4,
        }
    }

    fn next_end(rules: CompactionRules, new: Range<u64>) -> Option<u64> {
        let (new, now) =
            (Offset::new(new.start)..Offset::new(new.end), Timestamp::from_millis(500));
        rules.next_end(&[0, 1, 2, 3, 4].map(segment), new, now).map(Offset::get)
    }

    fn plan(tombstones: u64, clean: u64, clean_at: i64, end: u64) -> CompactionPlan {
        let [tombstones, clean, end] = [tombstones, clean, end].map(Offset::new);
        let (clean_at, replay) = (Timestamp::from_millis(clean_at), ReplayStart::default());
        CompactionPlan { end, clean, clean_at, tombstones, replay }
    }

    #[test]
    fn compaction_is_due_at_the_ratio_or_at_the_largest_lag() {
        assert_eq!(
            [0, 20, 30, 40].map(|from| next_end(RULES, from..50)),
            [Some(40), Some(40), None, None]
        );
        let late = |lag_ms_max| next_end(CompactionRules { lag_ms_max, ..RULES }, 30..50);
        assert_eq!([200, 201].map(late), [Some(40), None]);
    }

    #[test]
    fn young_and_needed_records_are_not_compacted() {
        let young = |lag_ms_min| next_end(CompactionRules { lag_ms_min, ..RULES }, 0..50);
        assert_eq!([101, 102, 402].map(young), [Some(40), Some(30), None]);
        assert_eq!([9, 10, 29].map(|end| next_end(RULES, 0..end)), [None, Some(10), Some(20)]);
    }

    #[test]
    fn active_segment_is_sealed_when_its_records_are_late() {
        let rules = CompactionRules { lag_ms_max: 100, ..RULES };
        let must_seal = |last, now| rules.must_seal(&last, Timestamp::from_millis(now));
        assert!(must_seal(segment(4), 500) && !must_seal(segment(4), 499));
        let without_records =
            |bytes| SegmentInfo { end_offset: Offset::new(40), bytes, ..segment(4) };
        assert!(!must_seal(without_records(1_024), 500) && must_seal(without_records(1_025), 500));
    }

    #[test]
    fn tombstones_expire_after_all_replicas_have_kept_them_for_long_enough() {
        let waiting = plan(0, 20, 1_000, 30);
        let at = |now| waiting.expire_tombstones(500, Timestamp::from_millis(now), Offset::new(30));
        assert_eq!([0, 1_499, 1_500].map(at), [waiting, waiting, plan(20, 20, 1_000, 30)]);
        assert!(!waiting.awaits_replicas() && at(1_500).awaits_replicas());
    }

    #[test]
    fn tombstones_that_a_queue_needs_do_not_expire() {
        let expired =
            |needed| plan(5, 20, 0, 30).expire_tombstones(0, Timestamp::EPOCH, Offset::new(needed));
        assert_eq!([0, 10, 25].map(|needed| expired(needed).tombstones.get()), [5, 10, 20]);
        assert!(!expired(10).awaits_replicas(), "the rest keeps its time");
    }

    fn replay(index: u64, offset: u64) -> ReplayStart {
        ReplayStart { index: LogIndex::new(index), offset: Offset::new(offset) }
    }

    #[test]
    fn replay_start_follows_sealed_segments_within_both_limits() {
        let segments = [0, 1, 2, 3, 4].map(segment);
        let after = |(index, offset)| replay(0, 0).advance(&segments, replay(index, offset));
        assert_eq!(
            [(9, 99), (29, 99), (99, 30), (99, 99)].map(after),
            [None, Some(replay(20, 20)), Some(replay(30, 30)), Some(replay(40, 40))]
        );
    }

    #[test]
    fn replay_start_does_not_move_for_the_plan_that_has_moved_it() {
        let idle =
            |bytes| [segment(0), SegmentInfo { end_offset: Offset::new(10), bytes, ..segment(1) }];
        let next = |bytes| replay(10, 10).advance(&idle(bytes), replay(99, 99));
        assert_eq!([272, 1_025].map(next), [None, Some(replay(20, 10))]);
    }

    #[test]
    fn replay_start_has_fixed_bytes_and_only_advances() {
        let with = |replay| CompactionPlan { replay, ..plan(0, 0, 0, 4) };
        assert_eq!(with(replay(9, 3)).encode(), [8, 4, 40, 9, 48, 3][..]);
        assert_eq!(CompactionPlan::decode(&with(replay(9, 5)).encode()), None);
        assert_eq!(with(replay(9, 3)).followed_by(with(replay(8, 3))), with(replay(9, 3)));
    }

    #[test]
    fn delayed_plan_takes_nothing_back() {
        let current = plan(10, 20, 5, 30);
        assert_eq!(current.followed_by(plan(0, 20, 1, 40)), plan(10, 20, 5, 40));
        assert_eq!(current.followed_by(plan(20, 25, 9, 25)), plan(20, 25, 9, 30));
    }

    #[test]
    fn plan_has_fixed_bytes_and_ordered_offsets() {
        assert_eq!(plan(1, 2, 3, 4).encode(), [8, 4, 16, 2, 24, 6, 32, 1][..]);
        assert_eq!(CompactionPlan::decode(&plan(1, 2, 3, 4).encode()), Some(plan(1, 2, 3, 4)));
        assert_eq!(CompactionPlan::decode(&plan(3, 2, 0, 4).encode()), None);
        assert_eq!(CompactionPlan::decode(&plan(1, 5, 0, 4).encode()), None);
    }
}
