//! Options of a consumer.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::{Offset, PartitionId, Timestamp};

use crate::{ClientError, Start, limits};

/// Where a consumer ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// The consumer never ends and waits for new records.
    #[default]
    Never,
    /// At each partition's high watermark at the time when the consumer was created.
    HighWatermark,
    /// Before these offsets. Other partitions have no end.
    Offsets(BTreeMap<PartitionId, Offset>),
}

/// What to do if the position is outside of the partition's retained range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutOfRange {
    /// Fail with [`ClientError::OffsetOutOfRange`].
    #[default]
    Error,
    /// Continue at the first retained record.
    First,
    /// Continue with new records only.
    Last,
}

/// A half-open range of timestamps. The default contains all timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeRange {
    /// The first timestamp in the range; `None` means no limit.
    pub since: Option<Timestamp>,
    /// The first timestamp after the range; `None` means no limit.
    pub until: Option<Timestamp>,
}

impl TimeRange {
    /// Whether the range contains a timestamp.
    #[must_use]
    pub fn contains(&self, timestamp: Timestamp) -> bool {
        self.since.is_none_or(|since| timestamp >= since)
            && self.until.is_none_or(|until| timestamp < until)
    }
}

impl From<Range<Timestamp>> for TimeRange {
    fn from(range: Range<Timestamp>) -> Self {
        Self { since: Some(range.start), until: Some(range.end) }
    }
}

/// Options of a [`Consumer`](super::Consumer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// The partitions to read; `None` means all. With [`End::Never`], that includes partitions that
    /// are added later, which are read from their first record.
    pub partitions: Option<Vec<PartitionId>>,
    /// Where to start. Default: the first retained record, as in a group.
    pub start: Start,
    /// Different start positions for some partitions, which are also read.
    pub starts: BTreeMap<PartitionId, Start>,
    /// Where to end. By default, the consumer never ends.
    pub end: End,
    /// Records with other timestamps are skipped. See [`between`](Self::between).
    pub times: TimeRange,
    /// Size of the buffer for all partitions, in bytes. Each partition can always buffer 64 KiB and
    /// its current batch. The default is 32 MiB.
    pub buffer_bytes: usize,
    /// What to do if a position is out of range. By default, the partition fails.
    pub out_of_range: OutOfRange,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            partitions: None,
            start: Start::First,
            starts: BTreeMap::new(),
            end: End::Never,
            times: TimeRange::default(),
            buffer_bytes: limits::BUFFER_BYTES,
            out_of_range: OutOfRange::Error,
        }
    }
}

impl ConsumerOptions {
    /// Reads only these partitions.
    #[must_use]
    pub fn partitions(self, partitions: impl IntoIterator<Item = PartitionId>) -> Self {
        Self { partitions: Some(partitions.into_iter().collect()), ..self }
    }

    /// Starts at this position.
    #[must_use]
    pub fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Starts one partition at this position.
    #[must_use]
    pub fn start_partition(mut self, partition: PartitionId, start: Start) -> Self {
        self.starts.insert(partition, start);
        self
    }

    /// Ends at the high watermarks at the time when the consumer is created.
    #[must_use]
    pub fn until_high_watermark(self) -> Self {
        Self { end: End::HighWatermark, ..self }
    }

    /// Reads the existing records with timestamps in this range. Timestamps may be out of order, so
    /// the consumer scans from the start of the range to the high watermark.
    #[must_use]
    pub fn between(self, range: impl Into<TimeRange>) -> Self {
        let times: TimeRange = range.into();
        let start = times.since.map_or(Start::First, Start::Timestamp);
        Self { start, end: End::HighWatermark, times, ..self }
    }

    /// Reads exactly these offsets of these partitions.
    /// [`Admin::resolve_offsets`](crate::Admin::resolve_offsets) checks that they exist.
    #[must_use]
    pub fn offsets(self, ranges: &BTreeMap<PartitionId, Range<Offset>>) -> Self {
        let partitions = Some(ranges.keys().copied().collect());
        let starts = ranges.iter().map(|(id, range)| (*id, Start::Offset(range.start))).collect();
        let end = End::Offsets(ranges.iter().map(|(id, range)| (*id, range.end)).collect());
        Self { partitions, starts, end, ..self }
    }

    /// Ends one partition before this offset.
    #[must_use]
    pub fn until(mut self, partition: PartitionId, offset: Offset) -> Self {
        match &mut self.end {
            End::Offsets(offsets) => drop(offsets.insert(partition, offset)),
            end => *end = End::Offsets(BTreeMap::from([(partition, offset)])),
        }
        self
    }

    pub(super) fn validate(&self) -> Result<(), ClientError> {
        let named = self.partitions.as_ref().is_none_or(|partitions| !partitions.is_empty());
        if !named && self.starts.is_empty() {
            let rule = "must contain at least one partition; omit it to read all";
            return Err(ClientError::InvalidOption { option: "partitions", rule });
        }
        Ok(())
    }
}
