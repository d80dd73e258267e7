//! The compacted topic in which transactions set and delete keys.
//!
//! At any time, a reader must find the last committed value of every key, and no aborted record. In
//! the end, nothing else may be left.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, ConsumerOptions, ProducerOptions, ProducerRecord, Start};

use super::{Verdicts, number_in};
use crate::simulation::plan::BALANCES;
use crate::simulation::world::{CONVERGE_WITHIN, EPOCH, World};

/// Pause between two reads of the whole topic.
const PAUSE: Duration = Duration::from_millis(1_500);

/// A record. Its value is the number of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) transaction: u64,
    pub(super) key: u64,
    pub(super) is_tombstone: bool,
}

/// Keys and values, by offset.
type Records = BTreeMap<u64, (Option<u64>, Option<u64>)>;

impl Write {
    fn record(self) -> (Option<u64>, Option<u64>) {
        (Some(self.key), (!self.is_tombstone).then_some(self.transaction))
    }
}

/// The acknowledged records by offset. A transaction commits only after its records were
/// acknowledged.
#[derive(Default)]
pub(super) struct Balances(RefCell<BTreeMap<u64, Write>>);

impl Balances {
    pub(super) fn acknowledged(&self, offset: u64, write: Write) {
        self.0.borrow_mut().insert(offset, write);
    }

    /// Returns the last record of each key among some transactions, unless it is a tombstone.
    fn last_values(&self, is_included: impl Fn(u64) -> bool) -> Records {
        let all = self.0.borrow();
        let included = all.iter().filter(|(_, write)| is_included(write.transaction));
        let last: BTreeMap<_, _> = included.map(|it| (it.1.key, it)).collect();
        let values = last.into_values().filter(|(_, write)| !write.is_tombstone);
        values.map(|(offset, write)| (*offset, write.record())).collect()
    }

    /// Reads the topic again and again until the load ends.
    pub(super) async fn watch(&self, world: &World, client: &Client, verdicts: &Verdicts) {
        while !world.is_load_over() {
            tokio::time::sleep(PAUSE).await;
            let Some(read) = read(client).await else { continue };
            let (all, verdicts) = (self.0.borrow(), verdicts.borrow());
            let may_be_committed = |number| verdicts[&number] != Some(false);
            for (offset, record) in &read {
                let write = all.get(offset).filter(|it| may_be_committed(it.transaction));
                if write.map(|write| write.record()) != Some(*record) {
                    world.violated(format!("{BALANCES} has an uncommitted record at {offset}"));
                }
            }
            let last = self.last_values(may_be_committed);
            let passed = last.range(..read.keys().next_back().copied().unwrap_or(0));
            for (offset, _) in passed.filter(|(offset, _)| !read.contains_key(offset)) {
                if verdicts[&all[offset].transaction] == Some(true) {
                    world.violated(format!("{BALANCES} has lost the last value at {offset}"));
                }
            }
            world.count("reads_during_compaction");
        }
    }

    /// Waits until the topic has exactly the last values of the committed transactions.
    pub(super) async fn await_compaction(&self, world: &World, client: &Client, committed: &[u64]) {
        let expected = self.last_values(|number| committed.contains(&number));
        let patience = world.now() + CONVERGE_WITHIN;
        while !world.is_violated() {
            match read(client).await {
                Some(read) if read == expected => return,
                Some(read) => match expected.iter().find(|it| read.get(it.0) != Some(it.1)) {
                    Some(lost) => world.violated(format!("{BALANCES} has lost {lost:?}")),
                    None if world.now() > patience => return explain_delay(world, client).await,
                    None => world.note(format_args!("{} too many", read.len() - expected.len())),
                },
                None => {}
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Accepts an unfinished compaction only if a wrong clock has left the append times in the future.
async fn explain_delay(world: &World, client: &Client) {
    let probe = async {
        let producer = client.producer(BALANCES, ProducerOptions::default()).await.ok()?;
        producer.send_now(ProducerRecord::new("").key("probe")).await.ok()
    };
    let appended = Box::pin(probe).await.map_or(0, |stored| stored.append_time.millis_since(EPOCH));
    if Duration::from_millis(appended) > world.now() + CONVERGE_WITHIN {
        world.count("late_compactions");
    } else {
        world.violated(format!("the compaction of {BALANCES} does not finish"));
    }
}

async fn read(client: &Client) -> Option<Records> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let (mut consumer, mut read) = (client.consumer(BALANCES, options).await.ok()?, Records::new());
    while let Some(record) = consumer.next().await.transpose().ok()? {
        let content = (number_in(record.key.as_deref()), number_in(record.value.as_deref()));
        read.insert(record.offset.get(), content);
    }
    Some(read)
}
