//! Determines how many records an interrupted run stored after it last saved its state.
//!
//! ```text
//!  target partition   … saved ][ r5 r6  o  r7 ][ end when the replay resumes
//!                              ▲ offset, sequence 5          ⇒ 3 records were stored
//! ```
//! All runs of a replay use the same producer id, and the sequence number in a batch's header
//! counts the replay's records in that partition. So the last batch with this id tells how many
//! records are stored. Batches of other writers (`o`) have other ids. A request that arrives even
//! later cannot be stored twice, because the nodes accept each sequence number once.

use std::collections::BTreeMap;

use duramen_client::{
    Client, Consumer, ConsumerOptions, End, Offset, PartitionId, PartitionOffsets, Start,
};
use duramen_command::error::CliError;
use duramen_record::BatchHeader;
use duramen_types::Sequence;

use super::state::{State, Target};

/// Updates the state from the target. After that, no record of this replay is stored at or after a
/// recorded offset. Reads everything that was written since the last run saved its state, up to the
/// current ends of the partitions.
pub(super) async fn catch_up(
    client: &Client,
    topic: &str,
    state: &mut State,
) -> Result<(), CliError> {
    let bounds = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
    let mut seen = BTreeMap::new();
    if !state.is_exact
        && let Some(mut consumer) = open(client, topic, state, &bounds).await?
    {
        while let Some(batch) = consumer.next_batch().await {
            let batch = batch?;
            let partition = batch.partition().get();
            let target = state.targets.get(&partition);
            let next =
                target.and_then(|target| target.after(state.producer, batch.batch().header()));
            if let Some(next) = next {
                seen.insert(partition, (next, batch.next_offset().get()));
            }
        }
    }
    for (partition, bounds) in bounds {
        let Some(target) = state.targets.get_mut(&partition.get()) else { continue };
        let (next, end) = seen.get(&partition.get()).copied().unzip();
        let is_trimmed = target.offset < bounds.log_start_offset.get();
        // Compaction may have removed later batches of this replay.
        let is_compacted = end.unwrap_or(target.offset) < bounds.compacted_offset.get();
        if ((next.is_none() && is_trimmed) || is_compacted) && !state.is_exact {
            return Err(undecidable(topic, partition, target.offset));
        }
        target.resume(next, bounds.high_watermark.get());
    }
    Ok(())
}

/// Fails if stored records must be skipped in a compacted part of the source. They are skipped by
/// their number, which compaction may have changed.
pub(super) async fn check_source(
    client: &Client,
    topic: &str,
    state: &State,
) -> Result<(), CliError> {
    if state.targets.values().all(|target| target.stored == 0) {
        return Ok(());
    }
    for (partition, bounds) in client.admin().list_offsets(topic, &BTreeMap::new()).await? {
        let range = state.plan.ranges.get(&partition.get());
        if range.is_some_and(|it| it.next < it.end.min(bounds.compacted_offset.get())) {
            return Err(CliError::Failed(format!(
                "partition {partition} of {topic} is compacted, so it is unknown which of its \
                 records the interrupted replay has stored. Add --restart to write all records again"
            )));
        }
    }
    Ok(())
}

/// Creates a consumer for the records that were written since the state was saved. Returns `None`
/// if there are none.
async fn open(
    client: &Client,
    topic: &str,
    state: &State,
    bounds: &BTreeMap<PartitionId, PartitionOffsets>,
) -> Result<Option<Consumer>, CliError> {
    let (mut starts, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for (partition, bounds) in bounds {
        let Some(target) = state.targets.get(&partition.get()) else { continue };
        let start = Offset::new(target.offset).max(bounds.log_start_offset);
        if start < bounds.high_watermark {
            starts.insert(*partition, Start::Offset(start));
            ends.insert(*partition, bounds.high_watermark);
        }
    }
    if starts.is_empty() {
        return Ok(None);
    }
    let options = ConsumerOptions {
        partitions: Some(Vec::new()),
        starts,
        end: End::Offsets(ends),
        ..ConsumerOptions::default()
    };
    Ok(Some(client.consumer(topic, options).await?))
}

impl Target {
    /// Returns the sequence number after a batch, if the replay has written it.
    fn after(&self, producer: u64, header: &BatchHeader) -> Option<Sequence> {
        let stamp = header.producer?;
        let is_own = stamp.id.get() == producer && stamp.epoch.get() == self.epoch;
        is_own.then(|| stamp.base_sequence.advance(header.offset_count()))
    }

    /// Updates the state with the sequence number that was found after the recorded offset, if any,
    /// and the partition's end.
    fn resume(&mut self, next: Option<Sequence>, end: u64) {
        if let Some(next) = next {
            self.stored += u64::from(next.distance_from(Sequence::new(self.sequence)));
            self.sequence = next.get();
        }
        self.offset = self.offset.max(end);
    }
}

fn undecidable(topic: &str, partition: PartitionId, offset: u64) -> CliError {
    CliError::Failed(format!(
        "partition {partition} of {topic} no longer has all records from offset {offset} on, so it \
         is unknown which records the interrupted replay stored there. Check the topic, or add \
         --restart to write all records again"
    ))
}

#[cfg(test)]
mod tests {
    use duramen_client::{ClusterId, ProducerEpoch, ProducerId, TopicId};
    use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef};

    use super::super::plan::Plan;
    use super::super::state::Selection;
    use super::*;

    const PRODUCER: u64 = 7;

    fn header(id: u64, epoch: u16, base_sequence: u32, records: u32) -> BatchHeader {
        let mut builder = BatchBuilder::new(Compression::None);
        for _ in 0..records {
            builder.append(RecordRef::default(), [].into_iter()).unwrap();
        }
        let (id, epoch) = (ProducerId::new(id), ProducerEpoch::new(epoch));
        let base_sequence = Sequence::new(base_sequence);
        let bytes = builder.finish(Some(ProducerStamp { id, epoch, base_sequence })).unwrap();
        BatchHeader::parse(&bytes).unwrap()
    }

    /// Returns the target's state after these batches were found.
    fn resumed(target: &Target, batches: &[BatchHeader]) -> Target {
        let mut target = target.clone();
        let next = batches.iter().filter_map(|header| target.after(PRODUCER, header)).next_back();
        target.resume(next, 200);
        target
    }

    #[test]
    fn last_own_batch_determines_the_number_of_stored_records() {
        let target = Target { offset: 100, epoch: 2, sequence: 5, stored: 1 };
        let own = [header(PRODUCER, 2, 3, 4), header(PRODUCER, 2, 7, 10)];
        let others = [header(8, 2, 50, 1), header(PRODUCER, 1, 60, 1)];
        let [first, last] = own;
        let [other, earlier] = others;
        let found = resumed(&target, &[first, other, last, earlier]);
        assert_eq!(found, Target { offset: 200, epoch: 2, sequence: 17, stored: 13 });
    }

    #[test]
    fn no_further_records_are_stored_without_an_own_batch() {
        let target = Target { offset: 100, epoch: 0, sequence: 5, stored: 0 };
        let found = resumed(&target, &[header(8, 0, 5, 3)]);
        assert_eq!(found, Target { offset: 200, ..target });
    }

    #[test]
    fn forgotten_producer_continues_in_the_next_epoch() {
        let found = Target { offset: 100, epoch: 0, sequence: 5, stored: 3 };
        let (topics, plan) = ((TopicId::NIL, TopicId::NIL), Plan::default());
        let (producer, ends) = (ProducerId::new(PRODUCER), [(4, 0)].into());
        let mut state =
            State::new(ClusterId::NIL, topics, Selection::default(), plan, producer, ends);
        state.targets.insert(4, found);
        state.renew_epoch(4);
        let position = state.position().partitions[&PartitionId::new(4)];
        assert_eq!(position, (ProducerEpoch::new(1), Sequence::ZERO));
        let found =
            resumed(&state.targets[&4], &[header(PRODUCER, 0, 3, 2), header(PRODUCER, 1, 0, 2)]);
        assert_eq!(found, Target { offset: 200, epoch: 1, sequence: 2, stored: 5 });
    }

    #[test]
    fn sequences_wrap() {
        let target = Target { offset: 0, epoch: 0, sequence: Sequence::MAX, stored: 0 };
        let found = resumed(&target, &[header(PRODUCER, 0, Sequence::MAX, 3)]);
        assert_eq!((found.sequence, found.stored), (2, 3));
    }
}
