//! Checks ranges of offsets against the partitions that they name.

use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use duramen_proto::v1;
use duramen_types::{Offset, PartitionId};

use super::Admin;
use crate::{ClientError, PartitionOffsets, Start};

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

impl Admin {
    /// Returns the part of each range that exists now, for
    /// [`ConsumerOptions::offsets`](crate::ConsumerOptions::offsets). A range without a start begins
    /// at the first retained record. A range that ends after its partition is cut to the readable
    /// records. One that ends within an open transaction is not, so its reader waits for that.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] if a partition does not have its start;
    /// [`ClientError::InvalidOption`] if a range ends before it starts;
    /// [`ClientError::UnknownTopic`], [`ClientError::UnknownPartition`], or a timeout.
    pub async fn resolve_offsets<R: RangeBounds<Offset>>(
        &self,
        topic: &str,
        offsets: impl IntoIterator<Item = (PartitionId, R)>,
    ) -> Result<BTreeMap<PartitionId, Range<Offset>>, ClientError> {
        let wanted = wanted(offsets)?;
        let ends = wanted.keys().map(|partition| (*partition, Start::Last(0))).collect();
        let mut ranges = BTreeMap::new();
        for (partition, found) in self.list_offsets(topic, &ends).await? {
            let Some(bounds) = wanted.get(&partition) else { continue };
            let mut log_end = found.high_watermark;
            if is_beyond(bounds.0, log_end) || is_beyond(bounds.1, log_end) {
                log_end = log_end.max(self.log_end(topic, partition).await?);
            }
            ranges.insert(partition, resolve(topic, partition, *bounds, &found, log_end)?);
        }
        Ok(ranges)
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

fn is_beyond(bound: Bound<Offset>, end: Offset) -> bool {
    matches!(bound, Bound::Included(offset) | Bound::Excluded(offset) if offset >= end)
}

fn resolve(
    topic: &str,
    partition: PartitionId,
    (start, end): (Bound<Offset>, Bound<Offset>),
    found: &PartitionOffsets,
    log_end: Offset,
) -> Result<Range<Offset>, ClientError> {
    let after = |offset: Offset| Offset::new(offset.get().saturating_add(1));
    let start = match start {
        Bound::Included(offset) => Some(offset),
        Bound::Excluded(offset) => Some(after(offset)),
        Bound::Unbounded => None,
    };
    let end = match end {
        Bound::Included(offset) => after(offset),
        Bound::Excluded(offset) => offset,
        Bound::Unbounded => Offset::new(u64::MAX),
    };
    if start.is_some_and(|start| end < start) {
        return Err(invalid("a range must not end before it starts"));
    }
    let start = start.unwrap_or(found.log_start_offset);
    if start < found.log_start_offset || start > log_end {
        return Err(out_of_range(topic, partition, start, found));
    }
    let end = if end <= log_end { end } else { found.high_watermark };
    Ok(start..end.max(start))
}

/// Returns the error for an offset that a partition does not have.
pub(crate) fn out_of_range(
    topic: &str,
    partition: PartitionId,
    offset: Offset,
    found: &PartitionOffsets,
) -> ClientError {
    ClientError::OffsetOutOfRange {
        topic: Arc::from(topic),
        partition,
        offset,
        log_start_offset: Some(found.log_start_offset),
        high_watermark: Some(found.high_watermark),
    }
}

const fn invalid(rule: &'static str) -> ClientError {
    ClientError::InvalidOption { option: "offsets", rule }
}

#[cfg(test)]
mod tests {
    use duramen_types::Term;

    use super::*;

    /// Resolves a range in a partition with the offsets 10 to 19.
    fn resolved(range: impl RangeBounds<u64>) -> Result<Range<u64>, String> {
        let found = PartitionOffsets {
            offset: Offset::new(20),
            log_start_offset: Offset::new(10),
            high_watermark: Offset::new(20),
            compacted_offset: Offset::new(0),
            leader_epoch: Term::ZERO,
        };
        let start = range.start_bound().cloned().map(Offset::new);
        let end = range.end_bound().cloned().map(Offset::new);
        let range = resolve("t", PartitionId::new(0), (start, end), &found, found.high_watermark);
        range.map(|it| it.start.get()..it.end.get()).map_err(|error| error.to_string())
    }

    #[test]
    fn range_is_cut_to_the_existing_records() {
        assert_eq!(resolved(..), Ok(10..20));
        assert_eq!(resolved(12..=14), Ok(12..15));
        assert_eq!(resolved(12..=u64::MAX), Ok(12..20));
        assert_eq!(resolved(20..), Ok(20..20));
        assert_eq!(resolved(..5), Ok(10..10));
    }

    #[test]
    fn impossible_range_is_an_error_that_names_the_valid_one() {
        let text = "offset 21 of t-0 is out of range: the partition starts at 10 and ends at 20";
        assert_eq!(resolved(21..), Err(text.to_owned()));
        assert_eq!(resolved(9..15), Err(text.replace("21", "9")));
        let reversed = resolved(Range { start: 15, end: 12 });
        assert!(reversed.unwrap_err().contains("must not end before it starts"));
    }
}
