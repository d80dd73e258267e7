//! Reads whole topics of a healthy cluster, and checks that Kafka's consumers see what the SDK sees.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{Client, ConsumerOptions, Start};
use duramen_types::PartitionId;
use tokio::time::timeout;

use super::SimError;
use super::clients::read_like_kafka;
use super::world::World;

/// Maximum time for the next record.
const RECORD_WITHIN: Duration = Duration::from_secs(10);

/// The committed records of a partition.
#[derive(Clone, Default)]
pub(super) struct Reading {
    pub(super) offsets: Range<u64>,
    pub(super) values: BTreeMap<u64, Bytes>,
}

impl Reading {
    /// Returns the first offset that both readings cover, and at which they differ.
    pub(super) fn difference(&self, other: &Self) -> Option<u64> {
        let mut shared = self.offsets.clone().filter(|offset| other.offsets.contains(offset));
        shared.find(|offset| self.values.get(offset) != other.values.get(offset))
    }
}

/// Returns a reading of each partition.
pub(super) async fn read(
    world: &World,
    client: &Client,
    topic: &str,
) -> Result<Vec<Reading>, String> {
    world.insist(&format!("read {topic}"), async || try_read(world, client, topic).await).await
}

/// Fails if retention overtakes the SDK's consumer.
async fn try_read(world: &World, client: &Client, topic: &str) -> Result<Vec<Reading>, SimError> {
    let mut options = ConsumerOptions::default();
    let mut readings = Vec::new();
    for (partition, offsets) in client.admin().list_offsets(topic, &BTreeMap::new()).await? {
        options = options
            .start_partition(partition, Start::Offset(offsets.log_start_offset))
            .until(partition, offsets.high_watermark);
        let offsets = offsets.log_start_offset.get()..offsets.high_watermark.get();
        readings.push(Reading { offsets, values: BTreeMap::new() });
    }
    let mut consumer = client.consumer(topic, options).await?;
    while let Some(record) = timeout(RECORD_WITHIN, consumer.next()).await?.transpose()? {
        let values = &mut readings[record.partition.get() as usize].values;
        values.insert(record.offset.get(), record.value.unwrap_or_default());
    }
    if world.plan.serves_kafka() {
        // A response joins objects of the tier only if an earlier read has cached them.
        let once = (0..).zip(&readings);
        let again = once.clone().filter(|_| world.has_tier());
        for (partition, native) in once.chain(again) {
            let kafka = read_kept_like_kafka(world, client, (topic, partition), native).await?;
            if let Some(offset) = native.difference(&kafka) {
                world.violated(format!(
                    "the SDK and a Kafka client disagree at {topic}-{partition}/{offset}"
                ));
            }
        }
    }
    Ok(readings)
}

/// Reads those offsets of an earlier reading that retention still keeps.
async fn read_kept_like_kafka(
    world: &World,
    client: &Client,
    (topic, partition): (&str, u32),
    earlier: &Reading,
) -> Result<Reading, SimError> {
    let mut offsets = earlier.offsets.clone();
    loop {
        if let Some(values) = read_like_kafka(world, (topic, partition), offsets.clone()).await {
            return Ok(Reading { offsets, values: values.into_iter().collect() });
        }
        let listed = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
        let kept = listed.get(&PartitionId::new(partition)).ok_or("a partition is not listed")?;
        if kept.log_start_offset.get() <= offsets.start {
            return Err("a Kafka client could not fetch".into());
        }
        offsets.start = kept.log_start_offset.get();
    }
}
