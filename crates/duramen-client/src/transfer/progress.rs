//! How far a transfer has come.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::{
    Offset, PartitionId, ProducerEpoch, ProducerId, ProducerPosition, Sequence, TimeRange,
};

/// Records of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges {
    /// Their offsets in each partition.
    pub offsets: BTreeMap<PartitionId, Range<Offset>>,
    /// Their timestamps.
    pub times: TimeRange,
}

/// Invariant: the selected records before `ranges` are stored in the target. So are the next
/// [`Target::stored`] ones that are due in each of its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What is left to read.
    pub ranges: Ranges,
    /// The id under which all runs write.
    pub producer: ProducerId,
    /// The partitions to write, as they were when the first run began.
    pub targets: BTreeMap<PartitionId, Target>,
    /// The number of selected records before `ranges`.
    pub copied: u64,
    /// How many of them this run has found in the target. This need not be saved.
    pub found: u64,
    /// Whether the target is known to have no further record of the transfer.
    pub is_exact: bool,
}

/// What a transfer has written to one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// Any further record of the transfer is stored at or after this offset.
    pub offset: Offset,
    /// The producer's epoch in this partition.
    pub epoch: ProducerEpoch,
    /// The sequence of the next record that is written.
    pub sequence: Sequence,
    /// How many of the next records for this partition were stored by an earlier run.
    pub stored: u64,
}

impl Target {
    /// Starts a new epoch, because the nodes have forgotten the producer.
    pub(super) const fn renew_epoch(&mut self) {
        self.epoch = ProducerEpoch::new(self.epoch.get().wrapping_add(1));
        self.sequence = Sequence::ZERO;
    }
}

impl Progress {
    /// Records that this run has stored the record from one place at another.
    pub(super) fn note_written(
        &mut self,
        source: (PartitionId, Offset),
        (partition, offset): (PartitionId, Offset),
    ) {
        self.advance(source);
        let target = self.targets.entry(partition).or_default();
        target.offset = target.offset.max(offset.next());
        target.sequence = target.sequence.advance(1);
    }

    /// Records that an earlier run has stored the next record for a partition.
    pub(super) fn note_found(&mut self, source: (PartitionId, Offset), partition: PartitionId) {
        self.advance(source);
        self.found += 1;
        let target = self.targets.entry(partition).or_default();
        target.stored = target.stored.saturating_sub(1);
    }

    fn advance(&mut self, source: (PartitionId, Offset)) {
        self.pass(source);
        self.copied = self.copied.saturating_add(1);
    }

    /// Moves beyond a record of the source.
    pub(super) fn pass(&mut self, (partition, offset): (PartitionId, Offset)) {
        if let Some(range) = self.ranges.offsets.get_mut(&partition) {
            range.start = range.start.max(offset.next());
        }
    }

    /// Returns where the producer of the next attempt continues.
    pub(super) fn position(&self) -> ProducerPosition {
        let partitions = self.targets.iter().map(|(id, it)| (*id, (it.epoch, it.sequence)));
        ProducerPosition { id: self.producer, partitions: partitions.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn found_record_moves_only_the_source() {
        let id = PartitionId::new(3);
        let at = |offset| (id, Offset::new(offset));
        let offsets = [(id, Offset::new(10)..Offset::new(20))].into();
        let mut progress = Progress {
            ranges: Ranges { offsets, ..Ranges::default() },
            producer: ProducerId::new(9),
            targets: [(id, Target { stored: 1, ..Target::default() })].into(),
            copied: 0,
            found: 0,
            is_exact: false,
        };
        progress.note_found(at(12), id);
        assert_eq!(progress.targets[&id], Target::default());
        progress.note_written(at(15), at(106));
        let Target { offset, sequence, .. } = progress.targets[&id];
        assert_eq!((offset.get(), sequence.get()), (107, 1));
        let next = progress.ranges.offsets[&id].start.get();
        assert_eq!((next, progress.copied, progress.found), (16, 2, 1));
    }
}
