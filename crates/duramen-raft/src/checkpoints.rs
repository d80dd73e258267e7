//! The checkpoints of a replica: its tracked state at the start of each segment.
//!
//! Restarting, truncating and trimming start from the nearest checkpoint. So they read at most
//! about one segment, however long the log is. The chain hash of a checkpoint proves that it
//! belongs to the log. An invalid checkpoint is ignored.

use std::io;
use std::path::Path;

use duramen_env::Disk;
use duramen_log::{LogIdentity, SegmentInfo};
use duramen_types::LogIndex;

use crate::checkpoint::{read, write};
use crate::tracker::Checkpoint;
use crate::version::is_newer;

const PREFIX: &str = "checkpoint-";

/// The newest checkpoints are always kept, because the last one may belong to a truncated suffix.
const NEWEST_KEPT: usize = 2;

/// The log has at least this many bytes for each byte of older checkpoints, so that many producers
/// and short segments do not fill the disk.
const LOG_BYTES_PER_BYTE: u64 = 64;

/// Writes a checkpoint durably and removes those that are no longer needed.
pub(crate) fn save(
    disk: &dyn Disk,
    dir: &Path,
    owner: LogIdentity,
    checkpoint: &Checkpoint,
    segments: &[SegmentInfo],
) -> io::Result<()> {
    let payload = checkpoint.encode();
    write(disk, dir, owner, &name(checkpoint.index()), &payload)?;
    let spacing_bytes = (payload.len() as u64).saturating_mul(LOG_BYTES_PER_BYTE);
    for index in superfluous(&list(disk, dir)?, segments, spacing_bytes) {
        disk.remove_file(&dir.join(name(index)))?;
    }
    Ok(())
}

/// Writes a checkpoint durably, in place of the one with its index.
pub(crate) fn replace(
    disk: &dyn Disk,
    dir: &Path,
    owner: LogIdentity,
    checkpoint: &Checkpoint,
) -> io::Result<()> {
    write(disk, dir, owner, &name(checkpoint.index()), &checkpoint.encode())
}

/// Removes the checkpoints below an index.
pub(crate) fn remove_below(disk: &dyn Disk, dir: &Path, below: LogIndex) -> io::Result<()> {
    let mut outdated = list(disk, dir)?.into_iter().filter(|index| *index < below);
    outdated.try_for_each(|index| disk.remove_file(&dir.join(name(index))))
}

/// Reads the newest checkpoint below an index that `accept` confirms.
pub(crate) fn newest(
    disk: &dyn Disk,
    dir: &Path,
    owner: LogIdentity,
    below: LogIndex,
    mut accept: impl FnMut(&Checkpoint) -> io::Result<bool>,
) -> io::Result<Option<Checkpoint>> {
    for index in list(disk, dir)?.into_iter().rev().filter(|index| *index < below) {
        match read(disk, &dir.join(name(index)), owner) {
            Ok(payload) => {
                let checkpoint = payload.and_then(|payload| Checkpoint::decode(&payload));
                if let Some(checkpoint) = checkpoint.filter(|found| found.index() == index)
                    && accept(&checkpoint)?
                {
                    return Ok(Some(checkpoint));
                }
            }
            Err(error) if is_newer(&error) => return Err(error),
            Err(error) => tracing::warn!(%error, %index, "ignoring a damaged checkpoint"),
        }
    }
    Ok(None)
}

/// Returns the checkpoints that are below the log start or too close to the previous one.
fn superfluous(
    indexes: &[LogIndex],
    segments: &[SegmentInfo],
    spacing_bytes: u64,
) -> Vec<LogIndex> {
    let log_start = segments.first().map_or(LogIndex::ZERO, |segment| segment.first_index);
    let older = indexes.len().saturating_sub(NEWEST_KEPT);
    let mut segments = segments.iter().peekable();
    let mut position = 0;
    let mut kept_at = None;
    let mut superfluous = Vec::new();
    for index in indexes.iter().take(older) {
        while let Some(segment) = segments.next_if(|segment| segment.last_index <= *index) {
            position += segment.bytes;
        }
        let is_close = kept_at.is_some_and(|kept_at| position < kept_at + spacing_bytes.max(1));
        if *index < log_start || is_close {
            superfluous.push(*index);
        } else {
            kept_at = Some(position);
        }
    }
    superfluous
}

fn name(index: LogIndex) -> String {
    format!("{PREFIX}{:020}", index.get())
}

/// Lists the indexes of all checkpoint files, in ascending order.
pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<LogIndex>> {
    let names = disk.names(dir)?;
    let indexes =
        names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok().map(LogIndex::new));
    Ok(indexes.collect())
}

#[cfg(test)]
mod tests {
    use duramen_env::RealDisk;
    use duramen_types::{ClusterId, Offset, ReplicaId, Timestamp};

    use super::*;
    use crate::tracker::Tracker;
    use crate::types::LogId;

    const OWNER: LogIdentity =
        LogIdentity { cluster: ClusterId::from_bytes([0xcd; 16]), replica: ReplicaId::new(0x0102) };

    fn checkpoint(index: u64) -> Checkpoint {
        Checkpoint {
            log_id: LogId::new_term_index(3, index),
            chain: 7,
            end_offset: Offset::new(index * 2),
            tracker: Tracker::default(),
            is_trusted: true,
        }
    }

    /// Segments with ten entries each.
    fn segments(numbers: std::ops::Range<u64>, bytes: u64) -> Vec<SegmentInfo> {
        let segment = |number| SegmentInfo {
            record_bytes: 0,
            first_index: LogIndex::new(number * 10),
            last_index: LogIndex::new(number * 10 + 9),
            base_offset: Offset::ZERO,
            end_offset: Offset::ZERO,
            bytes,
            first_append_time: Timestamp::MIN,
            last_append_time: Timestamp::MIN,
            max_timestamp: Timestamp::MIN,
            sealed: true,
        };
        numbers.map(segment).collect()
    }

    fn indexes(of: &[u64]) -> Vec<LogIndex> {
        of.iter().copied().map(LogIndex::new).collect()
    }

    #[test]
    fn one_checkpoint_is_kept_for_each_segment() {
        let boundaries = indexes(&[9, 19, 29, 39, 49]);
        assert_eq!(superfluous(&boundaries, &segments(0..6, 1_000), 900), []);
        let trimmed = superfluous(&boundaries, &segments(2..6, 1_000), 900);
        assert_eq!(trimmed, indexes(&[9, 19]), "below the log start");
    }

    #[test]
    fn checkpoints_are_small_compared_with_the_log() {
        let boundaries = indexes(&[9, 19, 29, 39, 49, 59, 69]);
        let close = superfluous(&boundaries, &segments(0..8, 1_000), 2_000);
        assert_eq!(close, indexes(&[19, 39]));
        // Checkpoints of clean stops are in one segment.
        let stops = indexes(&[9, 11, 12, 13, 14, 15]);
        assert_eq!(superfluous(&stops, &segments(0..2, 1_000), 0), indexes(&[11, 12, 13]));
    }

    #[test]
    fn damaged_checkpoint_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        for index in [9, 19] {
            let log = segments(0..2, 1 << 20);
            save(&RealDisk, dir.path(), OWNER, &checkpoint(index), &log).unwrap();
        }
        let newest = |below| {
            let below = LogIndex::new(below);
            let found = newest(&RealDisk, dir.path(), OWNER, below, |_| Ok(true)).unwrap();
            found.map(|checkpoint| checkpoint.index().get())
        };
        assert_eq!([newest(20), newest(19), newest(9)], [Some(19), Some(9), None]);
        let path = dir.path().join(name(LogIndex::new(19)));
        let mut bytes = std::fs::read(&path).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(newest(20), Some(9));
    }

    #[test]
    fn checkpoint_of_a_newer_version_is_not_ignored() {
        let dir = tempfile::tempdir().unwrap();
        save(&RealDisk, dir.path(), OWNER, &checkpoint(9), &segments(0..1, 1 << 20)).unwrap();
        crate::checkpoint::make_newer(&dir.path().join(name(LogIndex::new(9))));
        let found = newest(&RealDisk, dir.path(), OWNER, LogIndex::new(20), |_| Ok(true));
        assert!(found.is_err_and(|error| is_newer(&error)));
    }
}
