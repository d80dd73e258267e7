//! Selects ranges of offsets, and checks them against a topic's partitions. Only the command and the
//! Python SDK use the types of this file, so they are hidden and may change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use duramen_proto::v1;
use duramen_types::{Offset, PartitionId};

use super::Admin;
use crate::{ClientError, Start};

/// The offsets that a caller wants of each partition.
pub(crate) type Wanted = BTreeMap<PartitionId, (Bound<Offset>, Bound<Offset>)>;

/// Collects the ranges, of which there must be at least one.
pub(crate) fn wanted<R: RangeBounds<Offset>>(
    offsets: impl IntoIterator<Item = (PartitionId, R)>,
) -> Result<Wanted, ClientError> {
    let mut wanted = Wanted::new();
    for (partition, range) in offsets {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        if wanted.insert(partition, bounds).is_some() {
            return Err(invalid("must name each partition only once"));
        }
    }
    if wanted.is_empty() {
        return Err(invalid("must name at least one partition"));
    }
    Ok(wanted)
}

/// The start or the end of an [`OffsetSelection`]. The default sets no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetLimit {
    /// The offset of the partitions that are not named.
    pub others: Option<Offset>,
    /// The offsets of single partitions.
    pub named: BTreeMap<PartitionId, Offset>,
}

impl OffsetLimit {
    /// Uses one offset for all partitions.
    #[must_use]
    pub const fn all(offset: Offset) -> Self {
        Self { others: Some(offset), named: BTreeMap::new() }
    }

    /// Returns the offset of a partition.
    #[must_use]
    pub fn of(&self, partition: PartitionId) -> Option<Offset> {
        self.named.get(&partition).copied().or(self.others)
    }
}

/// The offsets to read of a topic, for [`Admin::select_offsets`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetSelection {
    /// The partitions. If this is empty, [`selected_partitions`](Self::selected_partitions) decides.
    pub partitions: Vec<PartitionId>,
    /// The first offsets.
    pub from: OffsetLimit,
    /// The offsets before which to stop.
    pub to: OffsetLimit,
}

impl OffsetSelection {
    /// Returns the partitions to read; `None` = all. By default, they are those that `from` and `to`
    /// name, unless one of them has both named offsets and an offset for the other partitions.
    #[must_use]
    pub fn selected_partitions(&self) -> Option<Vec<PartitionId>> {
        if !self.partitions.is_empty() {
            return Some(self.partitions.clone());
        }
        let is_mixed = |limit: &OffsetLimit| limit.others.is_some() && !limit.named.is_empty();
        let named = self.named();
        if named.is_empty() || is_mixed(&self.from) || is_mixed(&self.to) {
            return None;
        }
        Some(named.into_iter().collect())
    }

    fn named(&self) -> BTreeSet<PartitionId> {
        self.from.named.keys().chain(self.to.named.keys()).copied().collect()
    }
}

/// A valid [`OffsetSelection`], with the offsets that its partitions had when it was checked.
#[derive(Clone, Debug)]
pub struct SelectedOffsets {
    topic: Arc<str>,
    from: OffsetLimit,
    to: OffsetLimit,
    stored: BTreeMap<PartitionId, Stored>,
}

/// The offsets of one partition.
#[derive(Clone, Copy, Debug)]
struct Stored {
    first: Offset,
    /// The offset after the last readable record.
    readable_end: Offset,
    /// Also counts the offsets that open transactions hold back, if the selection reaches them.
    log_end: Offset,
}

impl SelectedOffsets {
    /// Returns the range of each partition. A range without a start begins at the first retained
    /// record. A range that ends after its partition is cut to the readable records. One that ends
    /// within an open transaction is not, so its reader waits for that.
    #[must_use]
    pub fn ranges(&self) -> BTreeMap<PartitionId, Range<Offset>> {
        let mut ranges = BTreeMap::new();
        for (&partition, stored) in &self.stored {
            let mut start = self.from.of(partition).unwrap_or(stored.first);
            if start > stored.log_end {
                start = stored.readable_end;
            }
            let end = self.to.of(partition).filter(|end| *end <= stored.log_end);
            ranges.insert(partition, start..end.unwrap_or(stored.readable_end).max(start));
        }
        ranges
    }

    /// Checks that no range starts at a deleted record, unless it is empty.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`].
    pub fn check_start_retained(&self) -> Result<(), ClientError> {
        for (&partition, stored) in &self.stored {
            if let Some(start) = self.from.of(partition)
                && start < stored.first
                && self.to.of(partition) != Some(start)
            {
                return Err(self.out_of_range(partition, start));
            }
        }
        Ok(())
    }

    /// Checks that the end is not before the first retained record, unless all ranges are empty.
    /// An end for several partitions needs only one of them.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`].
    pub fn check_end_retained(&self) -> Result<(), ClientError> {
        if self.stored.keys().all(|it| self.from.of(*it) == self.to.of(*it)) {
            return Ok(());
        }
        self.check_limit(&self.to, |end, stored| stored.first.get().saturating_sub(end.get()))
    }

    fn check(&self) -> Result<(), ClientError> {
        for &partition in self.stored.keys() {
            if let (Some(start), Some(end)) = (self.from.of(partition), self.to.of(partition))
                && end < start
            {
                return Err(invalid("a range must not end before it starts"));
            }
        }
        self.check_limit(&self.from, |start, stored| {
            start.get().saturating_sub(stored.log_end.get())
        })
    }

    /// A partition's own offset must be valid in it. One for several must be valid in one of them,
    /// or else the error names the closest. `excess` returns 0 for a valid offset.
    fn check_limit(
        &self,
        limit: &OffsetLimit,
        excess: fn(Offset, &Stored) -> u64,
    ) -> Result<(), ClientError> {
        for (&partition, stored) in &self.stored {
            if let Some(&offset) = limit.named.get(&partition)
                && excess(offset, stored) > 0
            {
                return Err(self.out_of_range(partition, offset));
            }
        }
        let others = self.stored.iter().filter(|(id, _)| !limit.named.contains_key(id));
        if let Some(offset) = limit.others
            && let Some((&partition, closest)) = others.min_by_key(|(_, it)| excess(offset, it))
            && excess(offset, closest) > 0
        {
            return Err(self.out_of_range(partition, offset));
        }
        Ok(())
    }

    fn out_of_range(&self, partition: PartitionId, offset: Offset) -> ClientError {
        let stored = self.stored.get(&partition);
        ClientError::OffsetOutOfRange {
            topic: Arc::clone(&self.topic),
            partition,
            offset,
            log_start_offset: stored.map(|it| it.first),
            high_watermark: stored.map(|it| it.readable_end),
        }
    }
}

impl Admin {
    /// Checks a selection against the topic's partitions. A start at the end of one is valid,
    /// because a repeated job may have nothing to do. A start for several partitions needs only one
    /// of them. Deleted records are no error here, because a resumed job may be past them.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] if the start is after the end of its partitions;
    /// [`ClientError::InvalidOption`] if a range ends before it starts, or is for a partition that
    /// is not selected; [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`], or a
    /// timeout.
    #[doc(hidden)]
    pub async fn select_offsets(
        &self,
        topic: &str,
        selection: &OffsetSelection,
    ) -> Result<SelectedOffsets, ClientError> {
        let partitions = selection.selected_partitions().unwrap_or_default();
        let ends = partitions.into_iter().map(|partition| (partition, Start::Last(0))).collect();
        let found = self.list_offsets(topic, &ends).await?;
        if !selection.named().iter().all(|partition| found.contains_key(partition)) {
            return Err(invalid("a partition with its own offset must be among those to read"));
        }
        let mut stored = BTreeMap::new();
        for (partition, found) in found {
            let readable_end = found.high_watermark;
            let mut log_end = readable_end;
            if selection.from.of(partition).max(selection.to.of(partition)) > Some(readable_end) {
                log_end = log_end.max(self.log_end(topic, partition).await?);
            }
            stored
                .insert(partition, Stored { first: found.log_start_offset, readable_end, log_end });
        }
        let OffsetSelection { from, to, .. } = selection.clone();
        let selected = SelectedOffsets { topic: topic.into(), from, to, stored };
        selected.check()?;
        Ok(selected)
    }

    /// Returns the part of each range that exists now, for
    /// [`ConsumerOptions::offsets`](crate::ConsumerOptions::offsets). A range without a start begins
    /// at the first retained record. An end after that of the partition is cut.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] if a partition lacks its start, or all of its range;
    /// [`ClientError::InvalidOption`] if a range ends before it starts;
    /// [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`], or a timeout.
    pub async fn resolve_offsets<R: RangeBounds<Offset>>(
        &self,
        topic: &str,
        offsets: impl IntoIterator<Item = (PartitionId, R)>,
    ) -> Result<BTreeMap<PartitionId, Range<Offset>>, ClientError> {
        let selection = selection(wanted(offsets)?);
        let selected = self.select_offsets(topic, &selection).await?;
        selected.check_start_retained()?;
        selected.check_end_retained()?;
        Ok(selected.ranges())
    }

    /// Returns the end of a partition, including the offsets that open transactions hold back.
    async fn log_end(&self, topic: &str, partition: PartitionId) -> Result<Offset, ClientError> {
        let request = v1::FetchRequest {
            topic: topic.to_owned(),
            partition: partition.get(),
            position: Some(Start::Last(0).into()),
            max_bytes: 1,
            ..v1::FetchRequest::default()
        };
        let call = self.cluster.call_any("find the end of a partition", |node| {
            let request = request.clone();
            async move { node.log().fetch(request).await }
        });
        let found = Box::pin(call).await?;
        Ok(Offset::new(found.high_watermark.saturating_add(found.unstable_offsets)))
    }
}

fn selection(wanted: Wanted) -> OffsetSelection {
    let mut selection = OffsetSelection::default();
    for (partition, (start, end)) in wanted {
        let start = match start {
            Bound::Included(offset) => Some(offset),
            Bound::Excluded(offset) => Some(offset.saturating_add(1)),
            Bound::Unbounded => None,
        };
        let end = match end {
            Bound::Included(offset) => Some(offset.saturating_add(1)),
            Bound::Excluded(offset) => Some(offset),
            Bound::Unbounded => None,
        };
        selection.partitions.push(partition);
        selection.from.named.extend(start.map(|offset| (partition, offset)));
        selection.to.named.extend(end.map(|offset| (partition, offset)));
    }
    selection
}

const fn invalid(rule: &'static str) -> ClientError {
    ClientError::InvalidOption { option: "offsets", rule }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks limits in partitions with these first offsets and ends.
    fn select(
        partitions: &[(u64, u64)],
        from: OffsetLimit,
        to: OffsetLimit,
    ) -> Result<SelectedOffsets, ClientError> {
        let mut stored = BTreeMap::new();
        for (id, &(first, end)) in (0..).zip(partitions) {
            let [first, end] = [first, end].map(Offset::new);
            stored.insert(PartitionId::new(id), Stored { first, readable_end: end, log_end: end });
        }
        let selected = SelectedOffsets { topic: "t".into(), from, to, stored };
        selected.check().map(|()| selected)
    }

    fn limit(others: Option<u64>, named: &[(u32, u64)]) -> OffsetLimit {
        let named = named.iter().map(|&(id, offset)| (PartitionId::new(id), Offset::new(offset)));
        OffsetLimit { others: others.map(Offset::new), named: named.collect() }
    }

    /// Resolves a range in a partition with the offsets 10 to 19.
    fn resolved(range: impl RangeBounds<u64>) -> Result<Range<u64>, String> {
        let start = range.start_bound().cloned().map(Offset::new);
        let end = range.end_bound().cloned().map(Offset::new);
        let partition = PartitionId::new(0);
        let OffsetSelection { from, to, .. } = selection([(partition, (start, end))].into());
        let selected = select(&[(10, 20)], from, to).map_err(|error| error.to_string())?;
        selected.check_start_retained().map_err(|error| error.to_string())?;
        selected.check_end_retained().map_err(|error| error.to_string())?;
        let range = &selected.ranges()[&partition];
        Ok(range.start.get()..range.end.get())
    }

    #[test]
    fn offset_for_several_partitions_needs_only_one_of_them() {
        let start = |from| select(&[(8, 10), (5, 20)], from, OffsetLimit::default());
        let ranges = start(limit(Some(15), &[])).unwrap().ranges().into_values();
        let ranges: Vec<_> = ranges.map(|it| it.start.get()..it.end.get()).collect();
        assert_eq!(ranges, [10..10, 15..20]);
        let error = start(limit(Some(21), &[])).unwrap_err();
        assert!(error.to_string().ends_with("starts at 5 and ends at 20"), "{error}");
        assert!(start(limit(None, &[(0, 11)])).is_err());
        assert!(start(limit(Some(15), &[(1, 6)])).is_err());
    }

    #[test]
    fn deleted_records_are_reported_unless_the_range_is_empty() {
        let check = |from, to| {
            let selected = select(&[(8, 10), (5, 20)], from, to).unwrap();
            (selected.check_start_retained().is_ok(), selected.check_end_retained().is_ok())
        };
        let none = OffsetLimit::default;
        assert_eq!(check(limit(Some(7), &[]), none()), (false, true));
        assert_eq!(check(limit(Some(7), &[(0, 8)]), none()), (true, true));
        assert_eq!(check(none(), limit(Some(5), &[])), (true, true));
        assert_eq!(check(none(), limit(Some(4), &[])), (true, false));
        assert_eq!(check(none(), limit(None, &[(0, 7)])), (true, false));
        assert_eq!(check(limit(Some(2), &[]), limit(Some(2), &[])), (true, true));
    }

    #[test]
    fn range_is_cut_to_the_existing_records() {
        assert_eq!(resolved(..), Ok(10..20));
        assert_eq!(resolved(12..=14), Ok(12..15));
        assert_eq!(resolved(12..=u64::MAX), Ok(12..20));
        assert_eq!(resolved(20..), Ok(20..20));
    }

    #[test]
    fn impossible_range_is_an_error_that_names_the_valid_one() {
        let text = "offset 21 of t-0 is out of range: the partition starts at 10 and ends at 20";
        assert_eq!(resolved(21..), Err(text.to_owned()));
        assert_eq!(resolved(9..15), Err(text.replace("21", "9")));
        assert_eq!(resolved(..5), Err(text.replace("21", "5")));
        let reversed = resolved(Range { start: 15, end: 12 });
        assert!(reversed.unwrap_err().contains("must not end before it starts"));
    }
}
