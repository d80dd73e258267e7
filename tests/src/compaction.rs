//! Writes and deletes keys in a compacted partition while nodes lose power, links, disk space and a
//! replica.
//!
//! At any time, a reader must find the last value of every key, and only records that were written at
//! their offsets. In the end, nothing else may be left, and all replicas must have the same payloads.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::{Client, ConsumerOptions, ProducerOptions, ProducerRecord, Start};
use duramen_env::{CrashMode, Disk, DiskCall, Fault, Random as _, SeededRandom, SimDisk};
use duramen_log::JournalContent;
use turmoil::Sim;

use crate::simulation::SimError;
use crate::small_cluster::{DATA, Machines, NODES, TOPIC, build, name, set_up};

/// Longest simulated duration of a run.
const DURATION_MAX: Duration = Duration::from_secs(300);

/// The number of faults in a run. They follow each other.
const FAULTS: u32 = 6;

/// Keys and values, by offset.
type Records = BTreeMap<u64, (Bytes, Option<Bytes>)>;

/// The numbers of records in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Records that were acknowledged.
    pub written: usize,
    /// Records that were left in the end.
    pub kept: usize,
}

#[derive(Debug, Default)]
struct Shared {
    has_begun: Cell<bool>,
    is_calm: Cell<bool>,
    /// Set when the client has read exactly the last values.
    figures: Cell<Option<Figures>>,
}

/// Runs a seed.
///
/// # Errors
/// The error of any part of the run, or the violated guarantee.
pub fn run(seed: u64) -> Result<Figures, SimError> {
    let (mut sim, machines) = build(seed, Duration::from_millis(2), DURATION_MAX, 0);
    let shared = Rc::new(Shared::default());
    let of_client = Rc::clone(&shared);
    sim.client("client", async move {
        Box::pin(client(seed, &of_client)).await.map_err(|error| error.to_string())?;
        std::future::pending().await
    });
    while !shared.has_begun.get() {
        sim.step().map_err(|error| error.to_string())?;
    }
    let mut driver = Driver { sim, machines, random: SeededRandom::new(!seed) };
    let loss = driver.random.below(FAULTS.into());
    for number in 0..FAULTS {
        driver.inject(u64::from(number) == loss)?;
    }
    shared.is_calm.set(true);
    loop {
        driver
            .pass(Duration::from_secs(1))
            .map_err(|error| format!("after the faults: {error}"))?;
        if let Some(figures) = shared.figures.get()
            && driver.are_replicas_equal()
        {
            return Ok(figures);
        }
    }
}

struct Driver {
    sim: Sim<'static>,
    machines: Machines,
    random: SeededRandom,
}

impl Driver {
    fn pass(&mut self, time: Duration) -> Result<(), SimError> {
        let until = self.sim.elapsed() + time;
        while self.sim.elapsed() < until {
            self.sim.step().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Injects a fault into a node for up to six seconds.
    fn inject(&mut self, loses_replica: bool) -> Result<(), SimError> {
        let node = 1 + self.random.below(NODES);
        let machine = Rc::clone(&self.machines[&node]);
        let (disk, time) = (&machine.disk, Duration::from_millis(self.random.below(6_000)));
        let others = || (1..=NODES).filter(move |other| *other != node).map(name);
        match self.random.below(4).saturating_sub(3 * u64::from(loses_replica)) {
            kind @ (0 | 1) => {
                machine.may_stop.set(true);
                // The second kind cuts the power in the middle of some work.
                disk.crash_after(kind * self.random.below(300), CrashMode::KeepRandom);
                self.pass(Duration::from_secs(kind))?;
                self.sim.crash(name(node));
                disk.cancel_crash();
                disk.crash(CrashMode::KeepRandom);
                disk.reopen();
                machine.may_stop.set(false);
                for dir in replica_dirs(disk).iter().filter(|_| loses_replica) {
                    disk.remove_dir_all(dir)?;
                }
                self.pass(time)?;
                self.sim.bounce(name(node));
            }
            2 => {
                others().for_each(|other| self.sim.partition(name(node), other));
                self.pass(time)?;
                others().for_each(|other| self.sim.repair(name(node), other));
            }
            _ => {
                let full = Fault::new(DiskCall::Write).error(ErrorKind::StorageFull).partial();
                disk.inject(full.path_contains(".log.tmp").times(u64::MAX));
                self.pass(time)?;
                disk.clear_faults();
            }
        }
        self.pass(Duration::from_millis(self.random.below(3_000)))
    }

    fn are_replicas_equal(&self) -> bool {
        let mut replicas = Vec::new();
        for machine in self.machines.values() {
            let disk: Arc<dyn Disk> = Arc::new(machine.disk.clone());
            let Ok(journal) = JournalContent::read(&machine.disk, Path::new(DATA)) else {
                return false;
            };
            for dir in replica_dirs(&machine.disk) {
                let mut frames = Vec::new();
                let report = journal.verify(&disk, &dir, &mut |it| {
                    // Gaps end where the segments do, which differ between replicas.
                    frames.extend((!it.header.is_gap()).then(|| (*it.header, it.payload.to_vec())));
                });
                replicas.push(report.is_ok_and(|it| it.problems.is_empty()).then_some(frames));
            }
        }
        replicas.len() == 3 && replicas.iter().all(|it| it.is_some() && *it == replicas[0])
    }
}

fn replica_dirs(disk: &SimDisk) -> Vec<PathBuf> {
    let dir = Path::new(DATA).join("partitions");
    disk.list(&dir).unwrap_or_default().iter().map(|entry| dir.join(&entry.name)).collect()
}

async fn client(seed: u64, shared: &Shared) -> Result<(), SimError> {
    let (_, client) = set_up(seed).await?;
    let settings = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        ("delete.retention.ms", "0"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
    client.admin().alter_topic(TOPIC, settings.into(), Vec::new()).await?;
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    let (random, mut all) = (SeededRandom::new(seed), Records::new());
    shared.has_begun.set(true);
    while !shared.is_calm.get() {
        let mut deliveries = Vec::new();
        for number in all.len()..all.len() + 10 {
            // The keys change over time, so that most deleted keys stay deleted.
            let key = Bytes::from((number as u64 / 8 + random.below(20)).to_string());
            let value = (random.below(3) > 0).then(|| Bytes::from(format!("{number:0300}")));
            let record = ProducerRecord { value: value.clone(), ..ProducerRecord::default() };
            deliveries.push((producer.send(record.key(key.clone())).await?, key, value));
        }
        for (delivery, key, value) in deliveries {
            all.insert(delivery.await?.offset.get(), (key, value));
        }
        if all.len().is_multiple_of(100) {
            read_and_check(&client, &all).await?;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // The last record stays even if it is a tombstone.
    let mut expected = last_values(&all);
    expected.extend(all.last_key_value().map(|(offset, record)| (*offset, record.clone())));
    while read_and_check(&client, &all).await? != expected {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    shared.figures.set(Some(Figures { written: all.len(), kept: expected.len() }));
    Ok(())
}

fn last_values(all: &Records) -> Records {
    let last: BTreeMap<_, _> = all.iter().map(|(offset, (key, _))| (key, *offset)).collect();
    let records = last.into_values().map(|offset| (offset, all[&offset].clone()));
    records.filter(|(_, (_, value))| value.is_some()).collect()
}

/// Reads the partition while nothing is written.
async fn read_and_check(client: &Client, all: &Records) -> Result<Records, SimError> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let (mut consumer, mut read) = (client.consumer(TOPIC, options).await?, Records::new());
    while let Some(record) = consumer.next().await.transpose()? {
        read.insert(record.offset.get(), (record.key.unwrap_or_default(), record.value));
    }
    let missing_in = |part: &Records, whole: &Records| {
        part.iter().find(|(offset, record)| whole.get(offset) != Some(record)).map(|it| *it.0)
    };
    if let Some(offset) = missing_in(&read, all) {
        return Err(format!("the record at offset {offset} has changed").into());
    }
    match missing_in(&last_values(all), &read) {
        Some(offset) => Err(format!("the last value at offset {offset} is lost").into()),
        None => Ok(read),
    }
}
