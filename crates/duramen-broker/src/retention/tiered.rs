//! How far the log of a tiered partition may be trimmed.

use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_log::SegmentInfo;
use duramen_raft::RaftGroup;
use duramen_types::{FeatureLevel, LogIndex, Offset};

use crate::access::serving_node::ServingNode;
use crate::deletion::Trim;
use crate::tier::is_all_expired;

/// Returns the first index to keep. `total` and `local` are the bounds of both retentions. A client has
/// deleted the records before `first_offset`.
pub(super) fn bound(
    group: &RaftGroup,
    total: Option<LogIndex>,
    local: Option<LogIndex>,
    first_offset: Offset,
    uploaded_end: Offset,
) -> Option<LogIndex> {
    let any = total.max(local)?;
    if is_planted(Planted::TrimBeforeUpload) {
        return Some(any);
    }
    let segments = group.segments();
    let uploaded = before(&segments, any, uploaded_end);
    let Some(total) = total.filter(|total| Some(*total) > uploaded) else { return uploaded };
    Rare::RetentionPassesUploads.reach();
    // Later records exceed the total retention, so it keeps no object either.
    uploaded.max(before(&segments, total, first_needed(group, first_offset)))
}

/// Whether a trim up to `start` passes the uploads, and may drop the objects too. If they stayed, a
/// raised retention would bring their records back, followed by a gap.
pub(super) fn drops_objects(local: &ServingNode, trim: &Trim, start: Offset) -> bool {
    let group = &trim.handle.group;
    if trim.tier.is_none()
        || start <= group.uploaded_end()
        || local.metadata().level() < FeatureLevel::FOURTEEN
    {
        return false;
    }
    let first = local.first_offset(trim.id).max(group.progress().borrow().first_stored_offset());
    group.with_ledgers(|it| it.first_uncopied(first..start)).is_none()
        && is_all_expired(local, trim.id, group)
}

/// Returns the first record that a queue needs, unless its message can be copied from the disk.
pub(super) fn first_needed(group: &RaftGroup, first_offset: Offset) -> Offset {
    let progress = *group.progress().borrow();
    let start = first_offset.max(progress.first_stored_offset());
    group.with_ledgers(|ledgers| {
        let backlog = ledgers.frontier().unwrap_or(Offset::new(u64::MAX)).max(start);
        let cold = ledgers.first_uncopied(start..progress.local_start_offset.min(backlog));
        cold.or_else(|| ledgers.first_in_line(start..backlog)).unwrap_or(backlog)
    })
}

/// Returns the end of the last segment that lies before an index and before an offset.
fn before(segments: &[SegmentInfo], index: LogIndex, offset: Offset) -> Option<LogIndex> {
    let last =
        segments.iter().rfind(|it| it.sealed && it.last_index < index && it.end_offset <= offset);
    last.map(|it| it.last_index.next())
}

#[cfg(test)]
mod tests {
    use duramen_types::Timestamp;

    use super::*;

    #[test]
    fn partly_uploaded_segment_stays() {
        let segments = [0, 1, 2].map(|at| SegmentInfo {
            first_index: LogIndex::new(at),
            last_index: LogIndex::new(at),
            base_offset: Offset::new(10 * at),
            end_offset: Offset::new(10 * at + 10),
            bytes: 1,
            record_bytes: 1,
            first_append_time: Timestamp::EPOCH,
            last_append_time: Timestamp::EPOCH,
            max_timestamp: Timestamp::EPOCH,
            sealed: true,
        });
        let end = |index, offset| {
            before(&segments, LogIndex::new(index), Offset::new(offset)).map(LogIndex::get)
        };
        assert_eq!(
            [end(3, 9), end(3, 29), end(3, 30), end(1, 30)],
            [None, Some(2), Some(3), Some(1)]
        );
    }
}
