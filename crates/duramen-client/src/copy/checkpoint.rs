//! The progress of a copy in one partition, and its text in the metadata of a committed offset.

use crate::offset_metadata::{field, format_times, parse_times};
use crate::transfer::{Progress, Ranges, Target};
use crate::{
    CommittedOffset, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TimeRange, TopicId,
};

/// The [`Progress`] from one partition to that with the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) partition: PartitionId,
    pub(super) next: Offset,
    /// The source's high watermark when the copy was first started.
    pub(super) end: Offset,
    pub(super) times: TimeRange,
    pub(super) producer: ProducerId,
    pub(super) target: Target,
    /// The number of selected records before `next`.
    pub(super) copied: u64,
}

impl Checkpoint {
    pub(super) fn of(progress: &Progress) -> Option<Self> {
        let Progress { ref ranges, producer, copied, .. } = *progress;
        let (&partition, range) = ranges.offsets.first_key_value()?;
        let (target, times) = (*progress.targets.get(&partition)?, ranges.times);
        Some(Self { partition, next: range.start, end: range.end, times, producer, target, copied })
    }

    pub(super) fn progress(self) -> Progress {
        let Self { partition, next, end, times, producer, target, copied } = self;
        let ranges = Ranges { offsets: [(partition, next..end)].into(), times };
        let targets = [(partition, target)].into();
        Progress { ranges, producer, targets, copied, found: 0, is_exact: false }
    }

    pub(super) fn metadata(&self, target: TopicId) -> String {
        let Self { end, producer, copied, .. } = self;
        let Target { offset, epoch, sequence, stored } = self.target;
        format!(
            "copy-to={target} end={end} producer={producer} epoch={epoch} sequence={sequence} \
             at={offset} skip={stored} copied={copied}{}",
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
            target: Target {
                epoch: ProducerEpoch::new(field(text, "epoch=")?),
                sequence: Sequence::ZERO.advance(field(text, "sequence=")?),
                offset: Offset::new(field(text, "at=")?),
                stored: field(text, "skip=")?,
            },
            copied: field(text, "copied=")?,
        })
    }
}
