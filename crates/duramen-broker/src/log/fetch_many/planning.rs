//! Decides which partitions of a fetch are read from the disk ahead of time.
//!
//! A replay of many partitions fills a response with a few of them. Fetch sessions and most clients then
//! put the others first, so those are the next reads. librdkafka moves on by only one partition, and gains less.

use super::{Cursor, FetchTarget};
use crate::error::BrokerError;
use crate::forward::values::Fetched;
use crate::limits;
use crate::log::fetch::Reader;

/// Turns off each partition's own read-ahead if the fetch needs more than two responses from the disk.
pub(super) fn limit_next_reads(
    targets: &[FetchTarget],
    opened: &mut [Result<Reader, BrokerError>],
    bytes_max: u64,
) {
    let mut wanted = 0;
    for (target, reader) in targets.iter().zip(&*opened) {
        if reader.as_ref().is_ok_and(|reader| reader.needs_disk(target.offset)) {
            wanted += target.bytes_max.min(room(bytes_max));
        }
    }
    if wanted > 2 * room(bytes_max) {
        opened.iter_mut().flatten().for_each(Reader::skip_next_read);
    }
}

/// Lets the partitions that need the disk read it at the same time.
pub(super) fn start_first_reads(cursors: &[Cursor<'_>], bytes_max: u64) {
    if cursors.len() > 1 {
        start_reads(cursors.iter(), bytes_max);
    }
}

/// After a large response, starts the reads of the partitions that it had no room for.
pub(super) fn start_left_out_reads(
    cursors: &[Cursor<'_>],
    parts: &[Result<Fetched, BrokerError>],
    bytes_max: u64,
) {
    let batches = parts.iter().flatten().flat_map(|part| &part.batches);
    let bytes: usize = batches.map(|batch| batch.len()).sum();
    if bytes < limits::READ_AHEAD_AFTER_BYTES {
        return;
    }
    let is_empty = |part: &Result<Fetched, _>| part.as_ref().is_ok_and(|it| it.batches.is_empty());
    let left_out = cursors.iter().zip(parts).filter(|(_, part)| is_empty(part));
    start_reads(left_out.map(|(cursor, _)| cursor), bytes_max);
}

/// Whether a response with `total` bytes is large, and has room for only a part of a read from the disk.
pub(super) fn is_left_for_later(cursor: &Cursor<'_>, total: u64, bytes_max: u64) -> bool {
    // A larger limit would never fit, although the partition may have only a few records.
    cursor.bytes_left <= limits::FETCH_LARGE_BYTES
        && total >= limits::FETCH_LARGE_BYTES
        && cursor.bytes_left > room(bytes_max).saturating_sub(total)
        && cursor.reader.needs_disk(cursor.offset)
}

/// Starts as many reads as one response can take.
fn start_reads<'a>(cursors: impl Iterator<Item = &'a Cursor<'a>>, bytes_max: u64) {
    let mut left = room(bytes_max);
    for Cursor { reader, offset, bytes_left, .. } in cursors {
        if *bytes_left > left {
            return;
        }
        if reader.start_read(*offset, *bytes_left) {
            left -= bytes_left;
        }
    }
}

/// The most bytes that a response gets from the disk.
fn room(bytes_max: u64) -> u64 {
    bytes_max.min(limits::FETCH_PARALLEL_BYTES)
}
