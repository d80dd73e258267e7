//! Finds the first record with a timestamp.

use bytes::Bytes;
use duramen_log::LogError;
use duramen_raft::RaftGroup;
use duramen_record::split_batches;
use duramen_types::{LogIndex, Offset, Timestamp};

use crate::error::BrokerError;
use crate::limits;

/// The offset and the timestamp of a record, if there is one.
type Found = Result<Option<(Offset, Timestamp)>, BrokerError>;

/// Searches the log for a timestamp. Compaction may have removed the record that the log's index
/// points to. The search then continues for a limited distance, and may end at a removed record.
pub(super) fn search(group: &RaftGroup, time: Timestamp, begin: Offset) -> Result<Found, LogError> {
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
        if batch.header().stated_max_timestamp().is_some_and(|latest| latest < time) {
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
