//! A Kafka consumer without a group. It fetches from a partition's leader until a request fails,
//! and then continues at the leader that the metadata names.

use std::time::Duration;

use bytes::Bytes;
use duramen_checker::{Call, Key, Outcome, Process, Record};
use duramen_record::{BATCH_BYTES_MAX, split_batches};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};

use super::{Links, text};
use crate::simulation::world::World;
use crate::workload::{Recorder, now, value_of};

/// Delay between two rounds of fetches.
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// Size of a fetch. It is smaller than some batches, which must be returned nevertheless.
const FETCH_BYTES: i32 = 32 << 10;

const OFFSET_OUT_OF_RANGE: i16 = 1;

/// The timestamp that requests the log start offset.
const EARLIEST: i64 = -2;

/// Reads all partitions until the load ends.
pub(super) async fn run(world: &World) {
    let mut links = Links::new(world, 410);
    let mut fetchers = Vec::new();
    for (topic, plan) in world.plan.recorded_topics().iter().enumerate() {
        fetchers.extend((0..plan.partitions).map(|it| Fetcher::new(world, (topic, it), 0)));
    }
    while !world.is_load_over() {
        for fetcher in &mut fetchers {
            fetcher.poll(&mut links).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads one partition as a process of the history.
pub(super) struct Fetcher<'a> {
    world: &'a World,
    process: Process,
    topic: &'a str,
    pub(super) partition: u32,
    pub(super) key: Key,
    /// The next offset to read.
    pub(super) offset: u64,
    /// The address at which the last fetch succeeded.
    leader: Option<String>,
}

impl<'a> Fetcher<'a> {
    pub(super) fn new(world: &'a World, (topic, partition): (usize, u32), offset: u64) -> Self {
        let (process, key) = (Recorder::new_process(), world.first_key(topic) + partition);
        let topic = world.plan.topics[topic].name.as_str();
        let fetcher = Self { world, process, topic, partition, key, offset, leader: None };
        fetcher.record(Call::Assign { keys: &[key], from_start: offset == 0 });
        fetcher
    }

    fn record(&self, call: Call<'_>) {
        self.world.recorder.with(|history| {
            let op = history.invoke(self.process, now(), call);
            history.complete(op, now(), Outcome::Done);
        });
    }

    /// Fetches once, and adds the result to the history. Returns no records after a failure.
    pub(super) async fn poll(&mut self, links: &mut Links) -> Vec<Record> {
        let (world, key, offset) = (self.world, self.key, self.offset);
        let poll = world.recorder.with(|history| history.invoke(self.process, now(), Call::Poll));
        let Some(fetched) = self.fetch(links).await else {
            world.recorder.with(|history| history.complete(poll, now(), Outcome::Failed));
            return Vec::new();
        };
        let high_watermark = u64::try_from(fetched.high_watermark).unwrap_or(0);
        let Some(records) = self.decode(fetched.records.unwrap_or_default()) else {
            world.violated(format!("a Kafka consumer received changed records at {key}/{offset}"));
            return Vec::new();
        };
        world.recorder.with(|history| {
            history.answered_watermark(poll, key, high_watermark);
            history.complete(poll, now(), Outcome::Polled(&records));
        });
        if let Some(last) = records.last() {
            self.offset = last.offset + 1;
            world.advance("fetches of Kafka");
            world.note(format_args!("a Kafka consumer read {key}/{offset}..{}", self.offset));
        }
        records
    }

    async fn fetch(&mut self, links: &mut Links) -> Option<PartitionData> {
        let leader = match self.leader.take() {
            Some(leader) => leader,
            None => links.leader(&self.world.plan, (self.topic, self.partition)).await?,
        };
        let partition = FetchPartition::default()
            .with_partition(self.partition.cast_signed())
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(FETCH_BYTES);
        let topic =
            FetchTopic::default().with_topic(text(self.topic)).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_min_bytes(1)
            .with_max_wait_ms(100)
            .with_topics(vec![topic]);
        let fetched =
            links.call(&leader, &request, 12).await.ok()?.responses.pop()?.partitions.pop()?;
        if fetched.error_code == 0 {
            self.leader = Some(leader);
            return Some(fetched);
        }
        if fetched.error_code == OFFSET_OUT_OF_RANGE {
            let start = self.log_start(links, &leader).await?;
            // Only retention may invalidate an offset. A change of leader must not.
            if start <= self.offset {
                let (key, offset) = (self.key, self.offset);
                self.world.violated(format!("{leader} reports {key}/{offset} as out of range"));
            }
            self.record(Call::Seek(self.key));
            self.offset = start;
        }
        None
    }

    async fn log_start(&self, links: &mut Links, leader: &str) -> Option<u64> {
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.partition.cast_signed())
            .with_timestamp(EARLIEST);
        let topic = ListOffsetsTopic::default()
            .with_name(text(self.topic))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]);
        let listed = links.call(leader, &request, 5).await.ok()?.topics.pop()?.partitions.pop()?;
        u64::try_from(listed.offset).ok().filter(|_| listed.error_code == 0)
    }

    /// Returns the records from the next offset on, or `None` if a batch or a value was changed.
    fn decode(&self, batches: Bytes) -> Option<Vec<Record>> {
        let mut records = Vec::new();
        for batch in split_batches(batches) {
            let batch = batch.ok()?;
            batch.view().verify_checksum().ok()?;
            let payload = batch.payload(BATCH_BYTES_MAX).ok()?;
            for record in batch.records(&payload) {
                let record = record.ok()?;
                let (offset, value) = (record.offset.get(), value_of(record.value?)?);
                if offset >= self.offset {
                    records.push(Record { key: self.key, offset, value });
                }
            }
        }
        Some(records)
    }
}
