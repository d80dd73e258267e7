//! The ranges of offsets that a replay reads. They are fixed when it starts.

use std::collections::BTreeMap;

use duramen_client::transfer::Ranges;
use duramen_client::{Client, Offset, PartitionId, Start, TimeRange, Timestamp, TopicDescription};
use duramen_command::error::CliError;
use serde::{Deserialize, Serialize};

use super::state::Selection;

/// The range of one partition: `start <= next <= end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range {
    /// The first offset.
    pub(super) start: u64,
    /// The end offset, exclusive.
    pub(super) end: u64,
    /// All earlier records have been processed.
    pub(super) next: u64,
}

/// The plan of a replay. Two runs of the same plan read the same records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The range of each partition.
    pub(super) ranges: BTreeMap<u32, Range>,
    /// Skip records with an earlier timestamp, in milliseconds.
    pub(super) since_ms: Option<i64>,
    /// Skip records with this timestamp or a later one, in milliseconds.
    pub(super) until_ms: Option<i64>,
}

impl Plan {
    /// Looks up the start and end of each range.
    pub(super) async fn new(
        client: &Client,
        topic: &TopicDescription,
        selection: &Selection,
        since_ms: Option<i64>,
        until_ms: Option<i64>,
    ) -> Result<Self, CliError> {
        let start = match since_ms {
            Some(since) => Start::Timestamp(Timestamp::from_millis(since)),
            None => Start::First,
        };
        let all = topic.partitions.iter().map(|partition| partition.id);
        let named = selection.partitions.iter().copied().map(PartitionId::new);
        let partitions: Vec<PartitionId> =
            if selection.partitions.is_empty() { all.collect() } else { named.collect() };
        let asked: BTreeMap<_, _> = partitions.into_iter().map(|id| (id, start)).collect();
        let found = client.admin().list_offsets(&topic.name, &asked).await?;
        let mut ranges = BTreeMap::new();
        for (partition, offsets) in found {
            let range = range(selection, offsets.offset, offsets.high_watermark);
            ranges.insert(partition.get(), range);
        }
        Ok(Self { ranges, since_ms, until_ms })
    }

    /// Returns the records that are left to read.
    pub(super) fn left(&self) -> Ranges {
        let left = |(id, range): (&u32, &Range)| {
            (PartitionId::new(*id), Offset::new(range.next)..Offset::new(range.end))
        };
        let [since, until] =
            [self.since_ms, self.until_ms].map(|it| it.map(Timestamp::from_millis));
        Ranges {
            offsets: self.ranges.iter().map(left).collect(),
            times: TimeRange { since, until },
        }
    }
}

/// Returns the part of the requested range that exists. If the start was already deleted, it is
/// kept, so that reading fails instead of silently skipping records.
fn range(selection: &Selection, found: Offset, high_watermark: Offset) -> Range {
    let high_watermark = high_watermark.get();
    let end = selection.to_offset.unwrap_or(u64::MAX).min(high_watermark);
    let start = match (selection.from_offset, &selection.since) {
        (Some(from), None) => from,
        (Some(from), Some(_)) => from.max(found.get()),
        (None, _) => found.get(),
    };
    let start = start.min(high_watermark);
    Range { start, end: end.max(start), next: start }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(from: Option<u64>, to: Option<u64>, since: Option<&str>) -> Selection {
        let since = since.map(str::to_owned);
        Selection { from_offset: from, to_offset: to, since, ..Selection::default() }
    }

    fn bounds(selection: &Selection, found: u64, high_watermark: u64) -> (u64, u64) {
        let range = range(selection, Offset::new(found), Offset::new(high_watermark));
        assert_eq!(range.next, range.start);
        (range.start, range.end)
    }

    #[test]
    fn range_is_limited_to_existing_records() {
        assert_eq!(bounds(&selection(None, None, None), 5, 100), (5, 100));
        assert_eq!(bounds(&selection(Some(10), Some(20), None), 5, 100), (10, 20));
        assert_eq!(bounds(&selection(Some(10), Some(200), None), 5, 100), (10, 100));
        assert_eq!(bounds(&selection(Some(200), None, None), 5, 100), (100, 100), "empty");
        assert_eq!(bounds(&selection(Some(20), Some(10), None), 5, 100), (20, 20), "empty");
    }

    #[test]
    fn time_and_offset_are_both_applied() {
        assert_eq!(bounds(&selection(Some(10), None, Some("1h")), 30, 100), (30, 100));
        assert_eq!(bounds(&selection(Some(50), None, Some("1h")), 30, 100), (50, 100));
    }

    #[test]
    fn deleted_start_is_not_skipped() {
        assert_eq!(bounds(&selection(Some(1), None, None), 5, 100), (1, 100));
    }

    #[test]
    fn time_ranges_are_half_open() {
        let plan = Plan { since_ms: Some(10), until_ms: Some(20), ..Plan::default() };
        let takes = |millis| plan.left().times.contains(Timestamp::from_millis(millis));
        assert_eq!([9, 10, 19, 20].map(takes), [false, true, true, false]);
    }
}
