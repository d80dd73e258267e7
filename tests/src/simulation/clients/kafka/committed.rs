//! A consumer that follows Kafka's rules for `read_committed`.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use duramen_record::{BATCH_BYTES_MAX, split_batches};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use super::{Links, text};
use crate::simulation::world::World;

/// Returns the offsets and values of the committed records in a range, or `None` after an error.
pub(in crate::simulation) async fn read_like_kafka(
    world: &World,
    (topic, partition): (&str, u32),
    offsets: Range<u64>,
) -> Option<Vec<(u64, Bytes)>> {
    let mut links = Links::new(world, 422);
    let mut reader = Reader::new(topic, partition, offsets.start, 1 << 20);
    while reader.offset < offsets.end {
        reader.fetch(world, &mut links).await?;
    }
    reader.values.retain(|(offset, _)| offsets.contains(offset));
    Some(reader.values)
}

/// Reads one partition.
pub(super) struct Reader<'a> {
    topic: &'a str,
    pub(super) partition: u32,
    offset: u64,
    fetch_bytes: i32,
    /// The node that answered the last fetch.
    leader: Option<String>,
    last_stable_offset: i64,
    /// The offsets and values of the records that it has read.
    pub(super) values: Vec<(u64, Bytes)>,
}

impl<'a> Reader<'a> {
    pub(super) const fn new(topic: &'a str, partition: u32, offset: u64, fetch_bytes: i32) -> Self {
        Self {
            topic,
            partition,
            offset,
            fetch_bytes,
            leader: None,
            last_stable_offset: 0,
            values: Vec::new(),
        }
    }

    /// Fetches once. Returns whether everything is read and no transaction is open.
    pub(super) async fn fetch(&mut self, world: &World, links: &mut Links) -> Option<bool> {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => links.leader(&world.plan, (self.topic, self.partition)).await?,
        };
        let partition = FetchPartition::default()
            .with_partition(self.partition.cast_signed())
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(self.fetch_bytes);
        let topic =
            FetchTopic::default().with_topic(text(self.topic)).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        let mut fetched = links.call(&leader, &request, 12).await.ok()?;
        let fetched = fetched.responses.pop()?.partitions.pop().filter(|it| it.error_code == 0)?;
        self.leader = Some(leader);
        if fetched.last_stable_offset
            < std::mem::replace(&mut self.last_stable_offset, fetched.last_stable_offset)
        {
            world.violated(format!(
                "the last stable offset of {}/{} fell",
                self.topic, self.partition
            ));
        }
        let mut ahead = fetched.aborted_transactions?.into_iter().peekable();
        let mut aborting = BTreeSet::new();
        for batch in split_batches(fetched.records.unwrap_or_default()) {
            let batch = batch.ok()?;
            let header = batch.header();
            let producer = header.producer.map_or(-1, |it| it.id.get().cast_signed());
            let last = header.last_offset().get().cast_signed();
            while let Some(aborted) = ahead.next_if(|it| it.first_offset <= last) {
                aborting.insert(aborted.producer_id.0);
            }
            if header.attributes.is_control() {
                aborting.remove(&producer);
            } else if !aborting.contains(&producer) {
                let payload = batch.payload(BATCH_BYTES_MAX).ok()?;
                for record in
                    batch.records(&payload).flatten().filter(|it| it.offset.get() >= self.offset)
                {
                    self.values.push((
                        record.offset.get(),
                        Bytes::copy_from_slice(record.value.unwrap_or_default()),
                    ));
                }
            }
            self.offset = self.offset.max(header.next_offset().get());
        }
        Some(self.offset.cast_signed() == fetched.high_watermark)
    }
}
