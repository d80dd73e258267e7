//! Transactional producers of both protocol versions, and a reader with `read_committed`.
//!
//! Each transaction writes its number to all partitions of a plain topic, and commits it as the
//! offset of its producer's group. Afterwards, all partitions must show the same transactions. It
//! also sets or deletes keys in a compacted topic.

mod balances;
mod writer;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, ConsumerOptions, End, Start};
use duramen_record::{BATCH_BYTES_MAX, split_batches};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};

use self::balances::Balances;
use self::writer::Writer;
use super::consumer::PAUSE;
use super::{Links, text};
use crate::simulation::plan::{TRANSFER_PARTITIONS as PARTITIONS, TRANSFERS as TOPIC};
use crate::simulation::world::World;

const WRITERS: u64 = 3;

/// Whether each transaction was committed, if its producer knows. The number of a transaction modulo
/// [`WRITERS`] is its producer.
type Verdicts = RefCell<BTreeMap<u64, Option<bool>>>;

/// Runs transactions until the load ends, and checks their results.
pub(in crate::simulation::clients) async fn run(world: &World, client: &Client) {
    let (verdicts, balances) = (Verdicts::default(), Balances::default());
    let mut writers: Vec<_> =
        (0..WRITERS).map(|it| Writer::new(world, it, &verdicts, &balances)).collect();
    let mut readers: Vec<_> =
        (0..PARTITIONS).map(|partition| Reader { partition, ..Reader::default() }).collect();
    let mut links = Links::new(world, 421);
    let reading = async {
        while !world.is_load_over() {
            for reader in &mut readers {
                reader.fetch(world, &mut links).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let writing = futures::future::join_all(writers.iter_mut().map(Writer::run));
    futures::future::join3(writing, reading, balances.watch(world, client, &verdicts)).await;
    let offsets = futures::future::join_all(writers.iter_mut().map(Writer::final_offset)).await;
    for reader in &mut readers {
        while reader.fetch(world, &mut links).await != Some(true) && !world.is_violated() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    let native = loop {
        match read_natively(client).await {
            None if !world.is_violated() => tokio::time::sleep(PAUSE).await,
            native => break native.unwrap_or_default(),
        }
    };
    if !world.is_violated() {
        judge(world, &verdicts.borrow(), &readers, (&native, &offsets));
        balances.await_compaction(world, client, &readers[0].numbers).await;
    }
}

fn judge(
    world: &World,
    verdicts: &BTreeMap<u64, Option<bool>>,
    readers: &[Reader],
    (native, offsets): (&BTreeMap<u32, Vec<u64>>, &[Option<u64>]),
) {
    let visible: BTreeSet<u64> = readers.iter().flat_map(|it| &it.numbers).copied().collect();
    for Reader { partition, numbers, .. } in readers {
        let own: BTreeSet<u64> = numbers.iter().copied().collect();
        if own != visible || own.len() != numbers.len() {
            world.violated(format!(
                "{TOPIC}/{partition} has repeated transactions, or lacks {:?}",
                &visible - &own
            ));
        }
        if native.get(partition).map_or(&[][..], Vec::as_slice) != numbers {
            world.violated(format!(
                "the SDK and a Kafka client read different records in {TOPIC}/{partition}"
            ));
        }
    }
    for (number, verdict) in verdicts {
        if verdict.is_some_and(|is_committed| is_committed != visible.contains(number)) {
            world.violated(format!(
                "transaction {number} has the verdict {verdict:?}, but the opposite effect"
            ));
        }
    }
    for (writer, offset) in (0..).zip(offsets) {
        let last = visible.iter().rfind(|number| *number % WRITERS == writer);
        if last != offset.as_ref() {
            world
                .violated(format!("the offset {offset:?} does not belong to transaction {last:?}"));
        }
    }
    for verdict in verdicts.values() {
        world.group.count(match verdict {
            Some(true) => "committed",
            Some(false) => "aborted",
            None => "unknown_verdicts",
        });
    }
}

fn number_in(value: Option<&[u8]>) -> Option<u64> {
    value?.first_chunk().copied().map(u64::from_be_bytes)
}

/// Reads all partitions with the SDK.
async fn read_natively(client: &Client) -> Option<BTreeMap<u32, Vec<u64>>> {
    let options = ConsumerOptions {
        start: Start::First,
        end: End::HighWatermark,
        ..ConsumerOptions::default()
    };
    let (mut consumer, mut read) =
        (client.consumer(TOPIC, options).await.ok()?, BTreeMap::<_, Vec<_>>::new());
    while let Some(record) = consumer.next().await {
        let record = record.ok()?;
        read.entry(record.partition.get()).or_default().extend(number_in(record.value.as_deref()));
    }
    Some(read)
}

/// Reads a partition like a Kafka client with `read_committed`.
#[derive(Default)]
struct Reader {
    partition: u32,
    offset: u64,
    last_stable_offset: i64,
    /// The transactions that it has read.
    numbers: Vec<u64>,
}

impl Reader {
    /// Fetches once. Returns whether everything is read and no transaction is open.
    async fn fetch(&mut self, world: &World, links: &mut Links) -> Option<bool> {
        let leader = links.leader(&world.plan, (TOPIC, self.partition)).await?;
        let partition = FetchPartition::default()
            .with_partition(self.partition.cast_signed())
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(16 << 10);
        let topic = FetchTopic::default().with_topic(text(TOPIC)).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        let mut fetched = links.call(&leader, &request, 12).await.ok()?;
        let fetched = fetched.responses.pop()?.partitions.pop().filter(|it| it.error_code == 0)?;
        if fetched.last_stable_offset
            < std::mem::replace(&mut self.last_stable_offset, fetched.last_stable_offset)
        {
            world.violated(format!("the last stable offset of {TOPIC}/{} fell", self.partition));
        }
        let mut ahead = fetched.aborted_transactions?.into_iter().peekable();
        let mut aborting = BTreeSet::new();
        for batch in split_batches(fetched.records.unwrap_or_default()) {
            let batch = batch.ok()?;
            let (header, producer) =
                (batch.header(), batch.header().producer?.id.get().cast_signed());
            let last = header.last_offset().get().cast_signed();
            while let Some(aborted) = ahead.next_if(|it| it.first_offset <= last) {
                aborting.insert(aborted.producer_id.0);
            }
            if header.attributes.is_control() {
                aborting.remove(&producer);
            } else if !aborting.contains(&producer) && header.base_offset.get() >= self.offset {
                let payload = batch.payload(BATCH_BYTES_MAX).ok()?;
                self.numbers
                    .extend(batch.records(&payload).flatten().filter_map(|it| number_in(it.value)));
            }
            self.offset = self.offset.max(header.next_offset().get());
        }
        Some(self.offset.cast_signed() == fetched.high_watermark)
    }
}
