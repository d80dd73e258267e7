//! The ranges of offsets that a replay reads. They are fixed when it starts.

use std::collections::BTreeMap;

use duramen_client::transfer::Ranges;
use duramen_client::{Client, Offset, PartitionId, Start, TimeRange, Timestamp, TopicDescription};
use duramen_command::error::CliError;
use duramen_command::offsets;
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
        let admin = client.admin();
        let selected = offsets::select(&admin, &topic.name, &selection.offsets()).await?;
        if since_ms.is_none() {
            selected.check_start_retained()?;
        }
        let selected = selected.ranges();
        let asked = selected.keys().map(|id| (*id, start)).collect();
        let mut ranges = BTreeMap::new();
        for (id, found) in admin.list_offsets(&topic.name, &asked).await? {
            let Some(selected) = selected.get(&id) else { continue };
            ranges.insert(id.get(), range(selected, found.offset));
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

/// Returns the selected offsets from `found`, the first offset that is stored and late enough.
fn range(selected: &std::ops::Range<Offset>, found: Offset) -> Range {
    let start = selected.start.max(found).get();
    Range { start, end: selected.end.get().max(start), next: start }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(from: u64, to: u64, found: u64) -> (u64, u64) {
        let range = range(&(Offset::new(from)..Offset::new(to)), Offset::new(found));
        assert_eq!(range.next, range.start);
        (range.start, range.end)
    }

    #[test]
    fn time_and_offset_are_both_applied() {
        assert_eq!(bounds(10, 100, 30), (30, 100));
        assert_eq!(bounds(50, 100, 30), (50, 100));
        assert_eq!(bounds(0, 20, 30), (30, 30), "empty");
    }

    #[test]
    fn time_ranges_are_half_open() {
        let plan = Plan { since_ms: Some(10), until_ms: Some(20), ..Plan::default() };
        let takes = |millis| plan.left().times.contains(Timestamp::from_millis(millis));
        assert_eq!([9, 10, 19, 20].map(takes), [false, true, true, false]);
    }
}
