//! The progress of a copy in one partition, and its text in the metadata of a committed offset.

use crate::offset_metadata::{field, format_times, parse_times};
use crate::{
    CommittedOffset, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TimeRange, TopicId,
};

/// Invariant: the selected records before `next`, and the following `skip` ones, are stored in the
/// target. The record after them gets `sequence`, and an offset of at least `target_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) partition: PartitionId,
    pub(super) next: Offset,
    /// The source's high watermark when the copy was first started.
    pub(super) end: Offset,
    pub(super) times: TimeRange,
    pub(super) producer: ProducerId,
    pub(super) epoch: ProducerEpoch,
    pub(super) sequence: Sequence,
    pub(super) target_offset: Offset,
    pub(super) skip: u64,
    /// The number of selected records before `next`.
    pub(super) copied: u64,
}

impl Checkpoint {
    pub(super) fn metadata(&self, target: TopicId) -> String {
        let Self { end, producer, epoch, sequence, target_offset, skip, copied, .. } = self;
        format!(
            "copy-to={target} end={end} producer={producer} epoch={epoch} sequence={sequence} \
             at={target_offset} skip={skip} copied={copied}{}",
            format_times(self.times)
        )
    }

    /// Returns `None` if the offset does not belong to a copy to this target.
    pub(super) fn parse(
        partition: PartitionId,
        committed: &CommittedOffset,
        target: TopicId,
    ) -> Option<Self> {
        let text = committed.metadata.strip_prefix(&format!("copy-to={target} "))?;
        Some(Self {
            partition,
            next: committed.offset,
            end: Offset::new(field(text, "end=")?),
            times: parse_times(text),
            producer: ProducerId::new(field(text, "producer=")?),
            epoch: ProducerEpoch::new(field(text, "epoch=")?),
            sequence: Sequence::ZERO.advance(field(text, "sequence=")?),
            target_offset: Offset::new(field(text, "at=")?),
            skip: field(text, "skip=")?,
            copied: field(text, "copied=")?,
        })
    }
}
