//! Fills the disks of a partition's replicas while records are produced.
//!
//! If only the leader's disk is full, another replica must become the leader, and no record may be
//! rejected for long. If two of three disks are full, records are rejected. Then an operator lowers
//! the topic's retention, and the partition must accept records again without further help. In some
//! cases, other programs take the remaining space, and the full nodes restart. In the end, every
//! acknowledged record that retention has kept must be readable.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{Client, ProducerOptions};
use duramen_env::{Disk as _, SimDisk};

use crate::simulation::SimError;
use crate::small_cluster::{Records, TOPIC, build, name, produce, read_all, replicas, set_up};

/// Longest simulated duration of a run.
const DURATION_MAX: Duration = Duration::from_secs(120);

/// Free disk space in bytes below which a node accepts no new records.
const RESERVE_BYTES: u64 = 256 << 10;

/// Free bytes on the small disks when the load starts.
const ROOM_BYTES: u64 = 1 << 20;

/// Delivery timeout of a record.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Seed for all random choices.
    pub seed: u64,
    /// How many disks become full: the leader's first.
    pub disks: usize,
    /// Free bytes on the full disks when retention is lowered: other programs took the rest.
    pub free_bytes: u64,
    /// Whether the full nodes restart before retention is lowered.
    pub restart: bool,
}

/// The number of acknowledged records.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Records acknowledged before the first rejection.
    pub before: usize,
    /// Records acknowledged after retention was lowered.
    pub after: usize,
}

/// The progress of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    #[default]
    Starting,
    /// The topic exists. The driver limits the disks.
    Created,
    /// Records are produced.
    Filling,
    /// A record was rejected. The driver limits the disks further.
    Rejected,
    /// The full disks have no more free space than the case specifies.
    Full,
    /// Records were accepted again, and all of them were read.
    Done,
}

/// Records that are produced if only one disk is full: several times as much as fits on it.
const RECORDS_MAX: usize = 1_000;

#[derive(Debug, Default)]
struct Shared {
    phase: Cell<Phase>,
    /// The nodes of the replicas, the leader's first.
    replicas: RefCell<Vec<u64>>,
    figures: Cell<Figures>,
}

/// Runs a case.
///
/// # Errors
/// The error of any part of the run, or the violated guarantee.
pub fn run(case: Case) -> Result<Figures, SimError> {
    let (mut sim, machines) =
        build(case.seed, Duration::from_millis(1), DURATION_MAX, RESERVE_BYTES);
    let shared = Rc::new(Shared::default());
    let of_client = Rc::clone(&shared);
    sim.client("client", async move {
        client(case, &of_client).await.map_err(|error| error.to_string().into())
    });
    while shared.phase.get() != Phase::Done {
        sim.step().map_err(|error| format!("in phase {:?}: {error}", shared.phase.get()))?;
        let replicas = shared.replicas.borrow();
        let full = replicas.iter().take(case.disks);
        match shared.phase.get() {
            Phase::Created => {
                full.for_each(|node| limit(&machines[node].disk, ROOM_BYTES));
                shared.phase.set(Phase::Filling);
            }
            Phase::Rejected => {
                for node in full {
                    limit(&machines[node].disk, case.free_bytes);
                    if case.restart {
                        sim.crash(name(*node));
                        machines[node].disk.kill();
                        sim.bounce(name(*node));
                    }
                }
                shared.phase.set(Phase::Full);
            }
            _ => {}
        }
    }
    Ok(shared.figures.get())
}

/// Fills a disk until only this many bytes are free.
pub fn limit(disk: &SimDisk, free_bytes: u64) {
    let all = 1 << 40;
    disk.set_capacity(Some(all));
    let free = disk.free_bytes(Path::new("/")).unwrap_or(all);
    disk.set_capacity(Some(all - free + free_bytes));
}

async fn reached(shared: &Shared, phase: Phase) {
    while shared.phase.get() < phase {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn client(case: Case, shared: &Shared) -> Result<(), SimError> {
    let (env, client) = set_up(case.seed).await?;
    *shared.replicas.borrow_mut() = replicas(&env).await;
    shared.phase.set(Phase::Created);
    reached(shared, Phase::Filling).await;

    let options =
        || ProducerOptions { delivery_timeout: DELIVERY_TIMEOUT, ..ProducerOptions::default() };
    let mut acknowledged = BTreeMap::new();
    let producer = client.producer(TOPIC, options()).await?;
    while acknowledged.len() < RECORDS_MAX && produce(&producer, &mut acknowledged).await.is_ok() {}
    let before = acknowledged.len();
    if case.disks == 1 {
        read_back(&client, &acknowledged).await?;
        shared.figures.set(Figures { before, after: 0 });
        shared.phase.set(Phase::Done);
        return Ok(());
    }
    shared.phase.set(Phase::Rejected);
    reached(shared, Phase::Full).await;
    // The nodes need some time to notice this, and to restart.
    tokio::time::sleep(Duration::from_secs(5)).await;

    let retention = BTreeMap::from([("retention.bytes".to_owned(), "128KiB".to_owned())]);
    client.admin().alter_topic(TOPIC, retention, Vec::new()).await?;
    while acknowledged.len() < before + 50 {
        // A failed record may have been stored, so a new producer continues.
        let producer = client.producer(TOPIC, options()).await?;
        while acknowledged.len() < before + 50
            && produce(&producer, &mut acknowledged).await.is_ok()
        {}
    }
    read_back(&client, &acknowledged).await?;
    shared.figures.set(Figures { before, after: acknowledged.len() - before });
    shared.phase.set(Phase::Done);
    Ok(())
}

/// Reads all stored records and compares them with the acknowledged ones.
async fn read_back(client: &Client, acknowledged: &Records) -> Result<(), SimError> {
    let read = read_all(client).await?;
    let first = *read.keys().next().ok_or("there are no records")?;
    match acknowledged.range(first..).find(|(offset, value)| read.get(offset) != Some(value)) {
        Some((offset, _)) => Err(format!("the record at offset {offset} is lost").into()),
        None => Ok(()),
    }
}
