//! The chunks that a backup has of one partition, while the partition changes.

use duramen_proto::v1::DescribePartitionResponse as LogState;

use crate::archive::format::{Chunk, SavedPartition};

/// A copy of a partition. Each pass of a backup extends the image of the previous pass, so records
/// that were copied once stay in the backup whatever the cluster removes afterwards.
pub(super) struct Image {
    pub(super) saved: SavedPartition,
    /// The image has no value that a record before this offset supersedes.
    clean: u64,
}

impl Image {
    /// Returns an empty image at the start of a log.
    pub(super) fn begin(log: &LogState) -> Self {
        let (start, end) = (log.log_start_offset, log.log_start_offset);
        let saved = SavedPartition { start, end, ..SavedPartition::default() };
        Self { saved, clean: log.clean_offset }
    }

    /// Drops the offsets before a new log start. Returns `None` if the image ends before it.
    pub(super) fn trimmed(mut self, start: u64) -> Option<Self> {
        self.saved.start = self.saved.start.max(start);
        self.saved.chunks.retain(|chunk| chunk.end > start);
        self.saved.objects.take_if(|objects| objects.offsets().end <= start);
        (start <= self.saved.end).then_some(self)
    }

    /// Appends a chunk that compaction has not touched.
    pub(super) fn push(&mut self, chunk: Chunk) {
        self.saved.end = chunk.end;
        self.saved.chunks.push(chunk);
    }

    /// Appends a chunk that was read before the log had this state. Returns `false` instead if the
    /// chunk may lack the tombstone of a value in the image, which would bring a deleted key back.
    pub(super) fn push_read(&mut self, chunk: Chunk, log: &LogState) -> bool {
        let within = |offset: u64| Some(offset.min(chunk.end)).filter(|it| *it > self.saved.end);
        let (compacted, tombstones) = (within(log.compacted_offset), within(log.tombstone_offset));
        if tombstones.is_some_and(|offset| offset > self.clean) {
            return false;
        }
        self.saved.compacted = compacted.unwrap_or(self.saved.compacted);
        self.saved.tombstones = tombstones.unwrap_or(self.saved.tombstones);
        self.push(chunk);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::format::Content;

    fn chunk(start: u64, end: u64) -> Chunk {
        Chunk { start, end, last_batch: 0, content: Content::of(&[]) }
    }

    fn log(tombstone_offset: u64, clean_offset: u64, compacted_offset: u64) -> LogState {
        LogState { tombstone_offset, clean_offset, compacted_offset, ..LogState::default() }
    }

    #[test]
    fn image_knows_which_of_its_chunks_were_read_after_a_compaction() {
        let mut image = Image::begin(&log(0, 5, 5));
        assert!(image.push_read(chunk(0, 10), &log(5, 5, 7)));
        assert!(image.push_read(chunk(10, 20), &log(10, 10, 10)));
        assert_eq!((image.saved.tombstones, image.saved.compacted), (5, 7));
        assert!(image.push_read(chunk(20, 30), &log(20, 25, 40)));
        assert_eq!((image.saved.tombstones, image.saved.compacted), (5, 30));
    }

    #[test]
    fn chunk_is_rejected_if_tombstones_of_copied_values_may_have_expired() {
        let mut image = Image::begin(&log(0, 15, 15));
        assert!(image.push_read(chunk(0, 10), &log(0, 15, 15)));
        assert!(!image.push_read(chunk(10, 20), &log(16, 16, 16)));
        assert!(image.push_read(chunk(10, 20), &log(15, 16, 16)));
    }

    #[test]
    fn trimmed_image_keeps_the_chunks_from_the_new_start() {
        let trimmed = |start| {
            let mut image = Image::begin(&log(0, 0, 0));
            [chunk(0, 10), chunk(10, 20)].into_iter().for_each(|it| image.push(it));
            image.trimmed(start).map(|it| (it.saved.start, it.saved.chunks.len()))
        };
        assert_eq!(
            [9, 10, 20, 21].map(trimmed),
            [Some((9, 2)), Some((10, 1)), Some((20, 0)), None]
        );
    }
}
