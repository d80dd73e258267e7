//! Plans the reset of a group's offset in one partition, for the SDK and for the JSON API.
//!
//! [`Target::aim`] decides whether the partition changes. Only then is its leader asked for the
//! [`Bounds`], so a skipped partition needs no leader. [`Aim::within`] returns the new offset.

use crate::{Offset, PartitionId};

/// The target of a reset in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A position that the leader finds: the start, the end or a time.
    Located,
    /// This offset.
    Offset(Offset),
    /// This many records after the committed offset, or before it if negative.
    Shift(i64),
    /// The partition's entry in a list of exported offsets, if it has one.
    Exported(Option<Offset>),
}

/// What is known of a partition without its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The partition's number.
    pub id: PartitionId,
    /// The number of partitions in its topic, or `None` if the topic is gone.
    pub count: Option<u32>,
    /// The group's committed offset.
    pub committed: Option<Offset>,
}

/// Why a partition remains unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// There is no committed offset to shift or to commit again.
    NeverCommitted,
    /// The topic was deleted, or deleted and created again.
    TopicGone,
    /// The topic has no partition with this number.
    UnknownPartition,
    /// The list of exported offsets does not contain the partition.
    NotExported,
}

/// The requested offset, which need not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aim {
    /// The offset that the leader finds.
    Located,
    /// This offset. A shift can make it negative.
    Exactly(i128),
}

/// The response of the partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The offset of the position that it was asked for.
    pub located: Offset,
    /// The first retained offset.
    pub log_start: Offset,
    /// The offset after the last readable record.
    pub end: Offset,
}

/// The new offset of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The new offset, from `log_start` to `end`.
    pub offset: Offset,
    /// Set if the requested offset was outside of that range.
    pub clamped: Option<Clamp>,
    /// The first retained offset.
    pub log_start: Offset,
    /// The offset after the last readable record.
    pub end: Offset,
}

/// Why the new offset differs from the requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clamp {
    /// The requested offset is before the first retained record.
    ToLogStart(i128),
    /// The requested offset is after the end.
    ToHighWatermark(i128),
}

impl Target {
    /// Returns the offset to aim for in a partition.
    ///
    /// # Errors
    /// The reason why the partition remains unchanged.
    pub fn aim(self, partition: Partition) -> Result<Aim, SkipReason> {
        let count = partition.count.ok_or(SkipReason::TopicGone)?;
        if partition.id.get() >= count {
            return Err(SkipReason::UnknownPartition);
        }
        let (offset, shift) = match self {
            Self::Located => return Ok(Aim::Located),
            Self::Offset(offset) => (offset, 0),
            Self::Shift(by) => (partition.committed.ok_or(SkipReason::NeverCommitted)?, by),
            Self::Exported(offset) => (offset.ok_or(SkipReason::NotExported)?, 0),
        };
        Ok(Aim::Exactly(i128::from(offset.get()) + i128::from(shift)))
    }
}

impl Aim {
    /// Limits the requested offset to the retained range.
    #[must_use]
    pub fn within(self, bounds: Bounds) -> Step {
        let (log_start, end) = (bounds.log_start, bounds.end.max(bounds.log_start));
        let asked = match self {
            Self::Located => i128::from(bounds.located.get()),
            Self::Exactly(offset) => offset,
        };
        let (offset, clamped) = match u64::try_from(asked).map(Offset::new) {
            Ok(offset) if (log_start..=end).contains(&offset) => (offset, None),
            _ if asked < i128::from(log_start.get()) => (log_start, Some(Clamp::ToLogStart(asked))),
            _ => (end, Some(Clamp::ToHighWatermark(asked))),
        };
        Step { offset, clamped, log_start, end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_4: Partition =
        Partition { id: PartitionId::new(1), count: Some(2), committed: Some(Offset::new(4)) };

    fn bounds(located: u64, log_start: u64, end: u64) -> Bounds {
        let [located, log_start, end] = [located, log_start, end].map(Offset::new);
        Bounds { located, log_start, end }
    }

    #[test]
    fn new_offset_is_within_the_retained_range() {
        let offset = |offset| Target::Offset(Offset::new(offset));
        for (target, expected, clamped) in [
            (Target::Located, 7, None),
            (offset(1), 2, Some(Clamp::ToLogStart(1))),
            (offset(2), 2, None),
            (offset(10), 10, None),
            (offset(11), 10, Some(Clamp::ToHighWatermark(11))),
            (Target::Shift(0), 4, None),
            (Target::Shift(3), 7, None),
            (Target::Shift(-5), 2, Some(Clamp::ToLogStart(-1))),
            (Target::Exported(Some(Offset::new(9))), 9, None),
        ] {
            let step = target.aim(AT_4).unwrap().within(bounds(7, 2, 10));
            assert_eq!((step.offset.get(), step.clamped), (expected, clamped), "{target:?}");
        }
    }

    #[test]
    fn shift_does_not_overflow() {
        let last = Partition { committed: Some(Offset::new(u64::MAX)), ..AT_4 };
        let step = Target::Shift(1).aim(last).unwrap().within(bounds(0, 0, 10));
        assert_eq!((step.offset.get(), step.clamped), (10, Some(Clamp::ToHighWatermark(1 << 64))));
    }

    #[test]
    fn end_is_never_before_the_start() {
        let step = Aim::Located.within(bounds(3, 5, 3));
        assert_eq!([step.offset, step.log_start, step.end].map(Offset::get), [5; 3]);
    }

    #[test]
    fn partition_is_skipped_before_its_leader_is_asked() {
        let unread = Partition { committed: None, ..AT_4 };
        for (target, partition, reason) in [
            (Target::Shift(1), unread, SkipReason::NeverCommitted),
            (Target::Exported(None), AT_4, SkipReason::NotExported),
            (Target::Shift(1), Partition { count: None, ..unread }, SkipReason::TopicGone),
            (Target::Located, Partition { count: Some(1), ..AT_4 }, SkipReason::UnknownPartition),
        ] {
            assert_eq!(target.aim(partition), Err(reason));
        }
        assert_eq!(Target::Located.aim(unread), Ok(Aim::Located));
    }
}
