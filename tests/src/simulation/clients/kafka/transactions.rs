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

use self::balances::Balances;
use self::writer::Writer;
use super::Links;
use super::committed::Reader;
use super::consumer::PAUSE;
use crate::simulation::load::Load;
use crate::simulation::plan::{TRANSFER_PARTITIONS as PARTITIONS, TRANSFERS as TOPIC};
use crate::simulation::world::World;

const WRITERS: u64 = 6;

/// Whether each transaction was committed, if its producer knows. The number of a transaction modulo
/// [`WRITERS`] is its producer.
type Verdicts = RefCell<BTreeMap<u64, Option<bool>>>;

/// Runs transactions until the load ends, and checks their results.
pub(in crate::simulation::clients) async fn run(world: &World, client: &Client) {
    world.begin(Load::Transactions).await;
    let (verdicts, balances) = (Verdicts::default(), Balances::default());
    let mut writers: Vec<_> =
        (0..WRITERS).map(|it| Writer::new(world, it, &verdicts, &balances)).collect();
    let mut readers: Vec<_> =
        (0..PARTITIONS).map(|partition| Reader::new(TOPIC, partition, 0, 16 << 10)).collect();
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
        balances.await_compaction(world, client, &numbers_of(&readers[0])).await;
    }
}

fn judge(
    world: &World,
    verdicts: &BTreeMap<u64, Option<bool>>,
    readers: &[Reader<'_>],
    (native, offsets): (&BTreeMap<u32, Vec<u64>>, &[Option<u64>]),
) {
    let visible: BTreeSet<u64> = readers.iter().flat_map(numbers_of).collect();
    for reader in readers {
        let partition = &reader.partition;
        let numbers = numbers_of(reader);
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
        world.count(match verdict {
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

/// Returns the transactions that a reader has read.
fn numbers_of(reader: &Reader<'_>) -> Vec<u64> {
    reader.values.iter().filter_map(|(_, value)| number_in(Some(value))).collect()
}
