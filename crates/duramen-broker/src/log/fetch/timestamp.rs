//! Finds the first record with a timestamp.

use std::sync::Arc;

use bytes::Bytes;
use duramen_log::LogError;
use duramen_raft::tier::Span;
use duramen_raft::{Progress, RaftGroup};
use duramen_record::split_batches;
use duramen_types::{LogIndex, Offset, Timestamp};

use super::Reader;
use super::tiered::in_time;
use crate::error::BrokerError;
use crate::limits;

/// The offset and the timestamp of a record, if there is one.
type Found = Result<Option<(Offset, Timestamp)>, BrokerError>;

impl Reader {
    fn latest_timestamp(&self) -> Option<Timestamp> {
        let segments = self.handle.group.segments();
        let latest = segments.iter().map(|segment| segment.max_timestamp).max();
        let tiered = self
            .group()
            .tier()
            .and_then(|list| list.items.iter().map(|it| it.span.max_timestamp).max());
        latest.max(tiered).filter(|time| *time > Timestamp::MIN)
    }

    /// Finds the first record with the largest timestamp.
    pub(super) async fn find_latest(
        &self,
        progress: Progress,
    ) -> Result<Option<(Offset, Timestamp)>, BrokerError> {
        let Some(mut above) = self.latest_timestamp() else { return Ok(None) };
        if let Some(found) = self.find(above, progress).await? {
            return Ok(Some(found));
        }
        // The segments also count records that are deleted or not committed yet.
        let mut best = self.find(Timestamp::EPOCH, progress).await?;
        while let Some((_, time)) = best
            && above.millis_since(time) > 1
        {
            let middle = Timestamp::from_millis(time.as_millis().midpoint(above.as_millis()));
            match self.find(middle, progress).await? {
                None => above = middle,
                found => best = found,
            }
        }
        Ok(best)
    }

    /// Finds the first record with a timestamp or a later one. Returns its offset and timestamp.
    pub(super) async fn find(
        &self,
        time: Timestamp,
        progress: Progress,
    ) -> Result<Option<(Offset, Timestamp)>, BrokerError> {
        let mut begin = progress.log_start_offset;
        if begin >= progress.high_watermark {
            return Ok(None);
        }
        loop {
            if self.has_left_disk(begin) {
                let until = self.group().local_start_offset();
                match self.find_cold(time, begin, until).await? {
                    None => begin = until,
                    found => return Ok(found),
                }
            }
            let group = Arc::clone(self.group());
            let searching = move || search(&group, time, begin);
            let slot = self.timestamp_searches.reserve().await;
            let found = slot.run("find-timestamp", searching).await;
            // Otherwise, a trim may have hidden earlier records from the search.
            if !self.has_left_disk(begin) {
                return found.map_err(|error| self.storage(&error))?;
            }
        }
    }

    /// Like [`Self::find`], for offsets in the tier.
    async fn find_cold(&self, time: Timestamp, mut from: Offset, until: Offset) -> Found {
        let list = self.group().tier().unwrap_or_default();
        let test = |span: &Span| span.max_timestamp >= time;
        while let Some(entry) =
            in_time(Box::pin(self.cold.find_entry(&list, from..until, &test))).await?
        {
            let begin = std::mem::replace(&mut from, entry.span.end);
            let search = move || first_record_since(entry.batches, time, begin);
            let found =
                self.timestamp_searches.reserve().await.run("find-timestamp", search).await?;
            if found.is_some() {
                return self.lease().map(|_| found);
            }
        }
        self.lease().map(|_| None)
    }
}

/// Searches the log for a timestamp. Compaction may have removed the record that the log's index
/// points to. The search then continues for a limited distance, and may end at a removed record.
fn search(group: &RaftGroup, time: Timestamp, begin: Offset) -> Result<Found, LogError> {
    // Records that a client has deleted stay in the log until their segment is removed.
    let mut from = group.index_of(begin).unwrap_or(LogIndex::ZERO);
    let mut entries_left = limits::TIMESTAMP_SEARCH_ENTRIES_MAX;
    while let Some(frame) = group.find_timestamp(time, from)? {
        let base_offset = frame.header.base_offset;
        entries_left -= 1;
        match first_record_since(frame.payload, time, begin) {
            Ok(None) if entries_left > 0 => from = frame.header.end_index(),
            Ok(None) => return Ok(Ok(Some((base_offset.max(begin), time)))),
            found => return Ok(found),
        }
    }
    Ok(Ok(None))
}

/// Returns the offset and the timestamp of the first record with this timestamp or a later one.
fn first_record_since(batches: Bytes, time: Timestamp, log_start_offset: Offset) -> Found {
    for batch in split_batches(batches) {
        let batch = batch?;
        let is_earlier = batch.header().stated_max_timestamp().is_some_and(|latest| latest < time);
        if is_earlier || batch.header().attributes.is_private() {
            continue;
        }
        let payload = batch.payload(limits::DECOMPRESSED_BYTES_MAX)?;
        for record in batch.records(&payload) {
            let record = record?;
            if record.timestamp >= time && record.offset >= log_start_offset {
                return Ok(Some((record.offset, record.timestamp)));
            }
        }
    }
    Ok(None)
}
