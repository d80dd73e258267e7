//! Reads the records of a replay. Every run of the same plan returns the records of a partition in
//! the same order. If they are merged by timestamp, this also applies across partitions.

use std::collections::BTreeMap;

use duramen_client::{
    Client, Consumer, ConsumerOptions, ConsumerRecord, End, Offset, PartitionId, Start,
};
use duramen_command::error::CliError;

use super::plan::Plan;

/// Total buffer size for all partitions.
const BUFFER_BYTES: usize = 32 << 20;

/// Reads the remaining records of a plan.
#[derive(Debug)]
pub(super) struct Source {
    lanes: Vec<Lane>,
}

/// A consumer with its next record.
#[derive(Debug)]
struct Lane {
    consumer: Consumer,
    head: Option<ConsumerRecord>,
}

impl Source {
    /// Opens one consumer for all partitions, or one for each partition if `merge` is set.
    pub(super) async fn open(
        client: &Client,
        topic: &str,
        plan: &Plan,
        merge: bool,
    ) -> Result<Self, CliError> {
        let open = plan.ranges.iter().filter(|(_, range)| range.next < range.end);
        let open: Vec<(u32, u64, u64)> =
            open.map(|(partition, range)| (*partition, range.next, range.end)).collect();
        let groups: Vec<&[(u32, u64, u64)]> = match merge {
            _ if open.is_empty() => Vec::new(),
            true => open.chunks(1).collect(),
            false => vec![&open],
        };
        let mut lanes = Vec::with_capacity(groups.len());
        for group in &groups {
            let options = options(group, BUFFER_BYTES / groups.len());
            let options = ConsumerOptions { times: plan.times(), ..options };
            lanes.push(Lane { consumer: client.consumer(topic, options).await?, head: None });
        }
        Ok(Self { lanes })
    }

    /// Returns the next record, or `None` at the end of all ranges. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<ConsumerRecord>, CliError> {
        for lane in &mut self.lanes {
            if lane.head.is_none() {
                lane.head = lane.consumer.next().await.transpose()?;
            }
        }
        self.lanes.retain(|lane| lane.head.is_some());
        let heads = self.lanes.iter().map(|lane| lane.head.as_ref().map(order));
        Ok(earliest(heads).and_then(|place| self.lanes.get_mut(place)?.head.take()))
    }
}

fn options(group: &[(u32, u64, u64)], buffer_bytes: usize) -> ConsumerOptions {
    let ids = group.iter().map(|(partition, ..)| PartitionId::new(*partition));
    let start = |(id, next, _): &(u32, u64, u64)| {
        (PartitionId::new(*id), Start::Offset(Offset::new(*next)))
    };
    let end = |(id, _, end): &(u32, u64, u64)| (PartitionId::new(*id), Offset::new(*end));
    ConsumerOptions {
        partitions: Some(ids.collect()),
        starts: group.iter().map(start).collect(),
        end: End::Offsets(group.iter().map(end).collect::<BTreeMap<_, _>>()),
        buffer_bytes,
        ..ConsumerOptions::default()
    }
}

/// The sort key for merging. It needs no offset, because records of a partition are always read in
/// log order.
fn order(record: &ConsumerRecord) -> (i64, u32) {
    (record.timestamp.as_millis(), record.partition.get())
}

/// Returns the index of the smallest element.
fn earliest<T: Ord>(heads: impl Iterator<Item = Option<T>>) -> Option<usize> {
    let heads = heads.enumerate().filter_map(|(place, head)| Some((head?, place)));
    heads.min().map(|(_, place)| place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earliest_record_is_next() {
        assert_eq!(earliest([Some((5, 0)), Some((3, 1)), None, Some((3, 2))].into_iter()), Some(1));
        assert_eq!(earliest([None::<u32>, None].into_iter()), None);
    }

    #[test]
    fn consumer_reads_the_rest_of_its_ranges() {
        let options = options(&[(2, 10, 20), (5, 0, 7)], 64);
        assert_eq!(options.partitions, Some(vec![PartitionId::new(2), PartitionId::new(5)]));
        assert_eq!(options.starts[&PartitionId::new(2)], Start::Offset(Offset::new(10)));
        let ends = [(PartitionId::new(2), Offset::new(20)), (PartitionId::new(5), Offset::new(7))];
        assert_eq!(options.end, End::Offsets(ends.into()));
    }
}
