//! Reads ranges of a topic. Every run returns the records of a partition in
//! the same order. If they are merged by timestamp, this also applies across partitions.

use super::Ranges;
use crate::cluster::PinnedTopic;
use crate::{
    Client, ClientError, Consumer, ConsumerOptions, ConsumerRecord, End, Start, TopicDescription,
    limits,
};

/// Reads the records of [`Ranges`].
#[derive(Debug)]
pub struct Source {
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
    /// `sharing` sources share the default buffer size.
    pub async fn open(
        client: &Client,
        topic: &TopicDescription,
        ranges: &Ranges,
        merge: bool,
        sharing: usize,
    ) -> Result<Self, ClientError> {
        let open = ranges.offsets.clone().into_iter().filter(|(_, range)| !range.is_empty());
        let open: Vec<_> = open.collect();
        let groups = open.chunks(if merge { 1 } else { usize::MAX });
        let (sharing, mut lanes) = (sharing * groups.len(), Vec::new());
        for group in groups {
            let ranges = Ranges { offsets: group.iter().cloned().collect(), times: ranges.times };
            lanes.push(Lane {
                consumer: consumer(client, topic, &ranges, sharing).await?,
                head: None,
            });
        }
        Ok(Self { lanes })
    }

    /// Returns the next record, or `None` at the end of all ranges. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<ConsumerRecord>, ClientError> {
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

/// Opens a consumer of ranges, unless the topic was deleted and created again.
pub(super) async fn consumer(
    client: &Client,
    topic: &TopicDescription,
    Ranges { offsets, times }: &Ranges,
    sharing: usize,
) -> Result<Consumer, ClientError> {
    let options = ConsumerOptions {
        partitions: Some(offsets.keys().copied().collect()),
        starts: offsets.iter().map(|(id, range)| (*id, Start::Offset(range.start))).collect(),
        end: End::Offsets(offsets.iter().map(|(id, range)| (*id, range.end)).collect()),
        times: *times,
        buffer_bytes: limits::BUFFER_BYTES / sharing,
        ..ConsumerOptions::default()
    };
    let consumer = client.consumer(&topic.name, options).await?;
    PinnedTopic::from(topic).check_id(consumer.topic_id()).map(|()| consumer)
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
}
