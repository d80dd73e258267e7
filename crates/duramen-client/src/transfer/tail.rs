//! Determines how many records an interrupted run stored after it last saved its progress.
//!
//! ```text
//!  target partition   … saved ][ r5 r6  other  r7 ][ end when the transfer resumes
//!                              ▲ offset, sequence 5   ⇒ 3 records were stored
//! ```

use std::collections::BTreeMap;

use super::source::consumer;
use super::{Doubt, Job, Progress, Ranges, Target, Transfer};
use crate::{
    ClientError, Offset, PartitionId, PartitionOffsets, ProducerEpoch, Sequence, Start,
    TopicDescription,
};

type Bounds = BTreeMap<PartitionId, PartitionOffsets>;

/// The end of the last batch that the transfer has stored in a partition.
#[derive(Clone, Copy, Debug)]
struct Last {
    epoch: ProducerEpoch,
    sequence: Sequence,
    offset: Offset,
}

impl<J: Job> Transfer<'_, J> {
    /// Advances the progress to the current end of the target.
    pub(super) async fn catch_up(&self, progress: &mut Progress) -> Result<(), J::Error> {
        let all = self.bounds(self.target, &progress.targets).await?;
        let last = if progress.is_exact {
            BTreeMap::new()
        } else {
            self.last_batches(progress, &all).await?
        };
        for (id, bounds) in all {
            let Some(target) = progress.targets.get_mut(&id) else { continue };
            if !progress.is_exact {
                let found =
                    target.after(last.get(&id), bounds.log_start_offset, bounds.compacted_offset);
                *target = found.map_err(|doubt| self.job.lost(id, doubt))?;
            }
            target.offset = target.offset.max(bounds.high_watermark);
        }
        Ok(())
    }

    async fn last_batches(
        &self,
        progress: &Progress,
        all: &Bounds,
    ) -> Result<BTreeMap<PartitionId, Last>, ClientError> {
        let unread = all.iter().filter_map(|(id, bounds)| {
            let start = progress.targets.get(id)?.offset.max(bounds.log_start_offset);
            (start < bounds.high_watermark).then_some((*id, start..bounds.high_watermark))
        });
        let unread = Ranges { offsets: unread.collect(), ..Ranges::default() };
        let mut last = BTreeMap::new();
        if unread.offsets.is_empty() {
            return Ok(last);
        }
        let mut consumer = consumer(self.client, self.target, &unread, self.sharing).await?;
        while let Some(batch) = consumer.next_batch().await.transpose()? {
            let header = batch.batch().header();
            if let Some(own) = header.producer.filter(|stamp| stamp.id == progress.producer) {
                let sequence = own.base_sequence.advance(header.offset_count());
                last.insert(
                    batch.partition(),
                    Last { epoch: own.epoch, sequence, offset: batch.next_offset() },
                );
            }
        }
        Ok(last)
    }

    /// Fails if stored records must be skipped in a compacted part of the source.
    pub(super) async fn check_source(&self, progress: &Progress) -> Result<(), J::Error> {
        if progress.targets.values().all(|target| target.stored == 0) {
            return Ok(());
        }
        let ranges = &progress.ranges.offsets;
        for (id, bounds) in self.bounds(self.source, ranges).await? {
            if ranges.get(&id).is_some_and(|it| it.start < it.end.min(bounds.compacted_offset)) {
                return Err(self.job.lost(id, Doubt::SourceCompacted));
            }
        }
        Ok(())
    }

    async fn bounds<T>(
        &self,
        topic: &TopicDescription,
        partitions: &BTreeMap<PartitionId, T>,
    ) -> Result<Bounds, ClientError> {
        let asked: BTreeMap<_, _> = partitions.keys().map(|id| (*id, Start::First)).collect();
        let found = self.client.cluster.list_offsets(&topic.into(), &asked).await?;
        let is_complete = found.keys().eq(asked.keys());
        is_complete.then_some(found).ok_or(ClientError::Protocol { what: "offsets are missing" })
    }
}

impl Target {
    /// Adds the records up to the last batch that was found. Fails if retention or
    /// compaction may have removed a later one.
    fn after(self, last: Option<&Last>, start: Offset, compacted: Offset) -> Result<Self, Doubt> {
        let incomplete = Doubt::TargetIncomplete(self.offset);
        let Some(&Last { epoch, sequence, offset }) = last else {
            return (self.offset >= start.max(compacted)).then_some(self).ok_or(incomplete);
        };
        if epoch != self.epoch {
            return Err(Doubt::LateBatch);
        }
        let stored = self.stored.saturating_add(sequence.distance_from(self.sequence).into());
        (offset >= compacted).then_some(Self { sequence, stored, ..self }).ok_or(incomplete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sequence and the stored records of a target that was saved at offset 100.
    fn after(
        saved: u32,
        last: Option<(u16, u32)>,
        start: u64,
        compacted: u64,
    ) -> Option<(u32, u64)> {
        let (offset, sequence) = (Offset::new(100), Sequence::new(saved));
        let target = Target { offset, epoch: ProducerEpoch::new(2), sequence, stored: 1 };
        let last = last.map(|(epoch, sequence)| Last {
            epoch: ProducerEpoch::new(epoch),
            sequence: Sequence::new(sequence),
            offset: Offset::new(150),
        });
        let found = target.after(last.as_ref(), Offset::new(start), Offset::new(compacted)).ok()?;
        Some((found.sequence.get(), found.stored))
    }

    #[test]
    fn last_own_batch_determines_the_number_of_stored_records() {
        assert_eq!(after(5, Some((2, 17)), 120, 150), Some((17, 13)));
        assert_eq!(after(5, None, 100, 100), Some((5, 1)));
    }

    #[test]
    fn sequences_wrap() {
        assert_eq!(after(Sequence::MAX, Some((2, 2)), 0, 0), Some((2, 4)));
    }

    #[test]
    fn number_is_unknown_if_a_later_batch_may_be_gone() {
        assert_eq!(after(5, None, 101, 0), None);
        assert_eq!(after(5, None, 0, 101), None);
        assert_eq!(after(5, Some((2, 17)), 0, 151), None);
    }

    #[test]
    fn number_is_unknown_after_a_late_batch_of_another_epoch() {
        assert_eq!(after(5, Some((1, 17)), 0, 0), None);
    }
}
