//! Copies the committed offsets of consumer groups, so that each group continues with the same
//! record.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, ErrorCode, GroupOffset, NamedPartition, Offset, PartitionId};
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_kafka::{KafkaSource, SourceOffset};
use duramen_record::Batch;

use super::progress::Progress;
use super::topic::TopicCopy;
use crate::limits;

/// The offset of the source that this run has last copied, for each group and partition.
pub(super) type Written = BTreeMap<(String, String, u32), Offset>;

/// Copies the offsets for some topics. Returns their number for each topic. An offset is written
/// only if it has changed, so that a group which has moved already is not set back.
pub(super) async fn copy(
    client: &Client,
    source: &mut KafkaSource,
    copied: &[TopicCopy],
    written: &mut Written,
) -> Result<BTreeMap<String, usize>, CliError> {
    let topics = copied.iter().map(|it| it.name.clone()).collect();
    let found = source.offsets(&topics).await.map_err(CliError::failed)?;
    let mut by_partition: BTreeMap<(String, u32), Vec<SourceOffset>> = BTreeMap::new();
    for offset in found {
        by_partition.entry((offset.topic.clone(), offset.partition)).or_default().push(offset);
    }
    let mut by_group: BTreeMap<String, Vec<GroupOffset>> = BTreeMap::new();
    let mut changed = BTreeMap::<String, Written>::new();
    for ((topic, partition), mut offsets) in by_partition {
        let copied = copied.iter().find(|copied| copied.name == topic);
        let place = usize::try_from(partition).unwrap_or(usize::MAX);
        let Some(progress) = copied.and_then(|copied| copied.partitions.get(place)) else {
            continue;
        };
        offsets.retain(|it| {
            let (key, offset) =
                ((it.group.clone(), topic.clone(), partition), it.offset.min(progress.source));
            written.get(&key) != Some(&offset)
                && changed.entry(it.group.clone()).or_default().insert(key, offset).is_none()
        });
        let wanted: BTreeSet<Offset> = offsets.iter().map(|it| it.offset).collect();
        let after = count_after(source, (&topic, partition), *progress, &wanted).await?;
        for SourceOffset { group, offset, metadata, .. } in offsets {
            let partition = NamedPartition::new(topic.as_str(), PartitionId::new(partition));
            let behind = after.get(&offset).copied().unwrap_or(0);
            let offset = progress.target.saturating_sub(behind);
            let offset = GroupOffset { metadata, ..GroupOffset::new(partition, offset) };
            by_group.entry(group).or_default().push(offset);
        }
    }
    let mut counts = BTreeMap::new();
    for (group, offsets) in by_group {
        match client.groups().commit(&group, &offsets, None).await {
            Ok(refused) => {
                if let Some(refused) = refused.into_iter().next() {
                    return Err(refused.error.into());
                }
                for offset in &offsets {
                    *counts.entry(offset.partition.topic.to_string()).or_default() += 1;
                }
            }
            Err(error) if error.code() == Some(ErrorCode::GroupInUse) => {
                output::note(&format!(
                    "group {group} has members in this cluster: its offsets were not changed"
                ));
            }
            Err(error) => return Err(error.into()),
        }
        written.extend(changed.remove(&group).unwrap_or_default());
    }
    Ok(counts)
}

/// Returns how far each of these offsets of the source is from the end of the copy. If the copy
/// has closed gaps, this reads the records again.
async fn count_after(
    source: &mut KafkaSource,
    (topic, partition): (&str, u32),
    copied: Progress,
    offsets: &BTreeSet<Offset>,
) -> Result<BTreeMap<Offset, u64>, CliError> {
    let offsets = offsets.iter().copied();
    let mut after: BTreeMap<Offset, u64> =
        offsets.filter(|it| *it < copied.source).map(|it| (it, 0)).collect();
    let begin = copied.renumbered_from.unwrap_or(Offset::ZERO);
    if copied.source.distance_from(begin) == copied.target.get() {
        for (offset, count) in &mut after {
            *count = copied.source.get() - offset.get().max(begin.get());
        }
        return Ok(after);
    }
    let Some((lowest, _)) = after.first_key_value() else { return Ok(after) };
    let (first, _) = source.bounds(topic, partition).await.map_err(CliError::failed)?;
    let mut next = first.max(*lowest);
    while next < copied.source {
        let read = source.fetch(topic, partition, next).await.map_err(CliError::failed)?;
        for batch in &read.batches {
            count(batch, next, copied.source, &mut after)?;
        }
        // A fetch that returns nothing ends the scan.
        next = if read.next_offset > next { read.next_offset } else { copied.source };
    }
    Ok(after)
}

/// For each offset in `after`, counts the batch's records at or after it, within `from..below`.
fn count(
    batch: &Batch,
    from: Offset,
    below: Offset,
    after: &mut BTreeMap<Offset, u64>,
) -> Result<(), CliError> {
    let unreadable = |error| CliError::Failed(format!("a batch cannot be read: {error}"));
    let payload = batch.payload(limits::DECOMPRESSED_BYTES).map_err(unreadable)?;
    for record in batch.records(&payload) {
        let offset = record.map_err(unreadable)?.offset;
        if offset >= from && offset < below {
            after.range_mut(..=offset).for_each(|(_, count)| *count += 1);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchBuilder, Compression, RecordRef};

    use super::*;

    #[test]
    fn records_are_counted_from_each_offset_on() {
        let mut builder = BatchBuilder::new(Compression::None);
        for _ in 0..10 {
            builder.append(RecordRef::default(), [].into_iter()).unwrap();
        }
        let batch = Batch::parse(builder.finish(None).unwrap()).unwrap();
        let mut after = [0, 4, 8, 20].map(|offset| (Offset::new(offset), 0)).into();
        count(&batch, Offset::new(2), Offset::new(9), &mut after).unwrap();
        assert_eq!(after.into_values().collect::<Vec<_>>(), [7, 5, 1, 0]);
    }
}
