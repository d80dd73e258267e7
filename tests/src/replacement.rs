//! Tests the replacement of a replica with a crash at a chosen moment.
//!
//! There are four simulated nodes and a partition with three replicas. While records are produced,
//! a replica is lost, damaged or moved, or its disk loses data that it had reported as synced. Some
//! time after the replacement has started, one node or all nodes lose their power. In the end, the
//! partition must have three replicas in sync, the old replica must be removed from every disk, and
//! every acknowledged record must be readable at its offset.

use std::cell::RefCell;
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{Client, ProducerOptions, ReplicaMove};
use duramen_env::{Corruption, CrashMode, Disk as _, DiskCall, Env, Fault, SimDisk};
use duramen_proto::v1;
use duramen_types::NodeId;

use crate::simulation::SimError;
use crate::small_cluster::{
    DATA, Machines, NODES, PARTITION, Records, TOPIC, build, describe_on, name, produce, read_all,
    set_up,
};

/// Maximum simulated time of a run.
const DURATION_MAX: Duration = Duration::from_secs(60);

/// How long a node stays without power.
const DOWN: Duration = Duration::from_millis(700);

/// Number of records acknowledged while a disk lies.
const LIES: usize = 5;

const PARTITIONS: &str = "/data/partitions";

/// What happens to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Its directory is removed.
    Lost,
    /// A bit of a sealed segment flips.
    Rotten,
    /// The whole data directory of its node is removed.
    Wiped,
    /// An operator moves it to another node.
    Moved,
    /// Its disk lies about syncs, and then its node loses its power.
    Liar,
}

/// The node that loses its power during the replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The partition's leader.
    Leader,
    /// The node of the new replica.
    Target,
    /// A remaining replica that is not the leader.
    Follower,
    /// The leader of the metadata group.
    Controller,
    /// All nodes at the same time.
    All,
}

impl Loss {
    /// All kinds of losses.
    pub const ALL: [Self; 5] = [Self::Lost, Self::Rotten, Self::Wiped, Self::Moved, Self::Liar];
}

impl Victim {
    /// All victims.
    pub const ALL: [Self; 5] =
        [Self::Leader, Self::Target, Self::Follower, Self::Controller, Self::All];
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Seed for all random choices.
    pub seed: u64,
    /// What happens to the replica.
    pub loss: Loss,
    /// The node that loses its power.
    pub victim: Victim,
    /// Time between the first sign of the replacement and the power failure.
    pub after: Duration,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, loss, victim, after } = self;
        write!(f, "seed {seed}: {loss:?}, {victim:?} cut after {}ms", after.as_millis())
    }
}

/// State shared by the client and the driver of a run.
#[derive(Debug, Default)]
struct Shared {
    acknowledged: usize,
    /// The leader, the nodes of all replicas and the nodes of a replacement, as last reported.
    leader: u64,
    controller: u64,
    replicas: Vec<u64>,
    replacement: Option<(u64, u64)>,
    in_sync: usize,
    /// Whether a replacement has been observed since the loss.
    seen: bool,
    /// What the client has to do next. Only increases.
    phase: u32,
    move_to: Option<(u64, u64)>,
    done: bool,
}

type Handle = Rc<RefCell<Shared>>;

/// The nodes with their disks, and the client's observations.
struct Run {
    case: Case,
    sim: turmoil::Sim<'static>,
    machines: Machines,
    shared: Handle,
}

/// Runs a case. Returns the number of acknowledged records.
///
/// # Errors
/// Any failure of the run, or the violated guarantee.
pub fn run(case: Case) -> Result<usize, SimError> {
    let (mut sim, machines) = build(case.seed, Duration::from_millis(1), DURATION_MAX, 0);
    let shared = Handle::default();
    let of_client = Rc::clone(&shared);
    sim.client("client", async move {
        client(case.seed, of_client).await.map_err(|error| error.to_string().into())
    });
    let mut run = Run { case, sim, machines, shared };
    run.drive()?;
    let acknowledged = run.shared.borrow().acknowledged;
    Ok(acknowledged)
}

impl Run {
    fn drive(&mut self) -> Result<(), SimError> {
        self.until("a first phase of records", |shared| {
            shared.phase == 1 && shared.leader != 0 && shared.in_sync >= 3
        })?;
        let replicas = self.shared.borrow().replicas.clone();
        let leader = self.shared.borrow().leader;
        // Choose a follower, or the leader in half of the cases. A lying disk always belongs to a
        // follower: if the leader loses data, no other node can notice it before another leader is
        // elected.
        let follower = replicas.iter().copied().find(|node| *node != leader);
        let is_leader = self.case.seed.is_multiple_of(2) && self.case.loss != Loss::Liar;
        let lost = if is_leader { leader } else { follower.unwrap_or(leader) };
        let old = self.replica_dir(lost)?;
        self.lose(lost, &old)?;
        self.shared.borrow_mut().phase = 2;
        self.until("a replacement", |shared| shared.seen)?;
        self.pass(self.case.after)?;
        self.cut_victims(lost)?;
        self.shared.borrow_mut().phase = 3;
        self.until("the end", |shared| shared.done)?;
        for (node, machine) in &self.machines {
            if machine.disk.exists(&old)? {
                return Err(
                    format!("{}: {} is still on node {node}", self.case, old.display()).into()
                );
            }
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), SimError> {
        self.sim.step().map(|_| ()).map_err(|error| format!("{}: {error}", self.case).into())
    }

    fn pass(&mut self, time: Duration) -> Result<(), SimError> {
        let until = self.sim.elapsed() + time;
        while self.sim.elapsed() < until {
            self.step()?;
        }
        Ok(())
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Shared) -> bool) -> Result<(), SimError> {
        while !holds(&self.shared.borrow()) {
            if self.sim.elapsed() + Duration::from_secs(1) > DURATION_MAX {
                let shared = self.shared.borrow();
                return Err(
                    format!("{}: timed out waiting for {what}: {shared:?}", self.case).into()
                );
            }
            self.step()?;
        }
        Ok(())
    }

    fn disk(&self, node: u64) -> Result<&SimDisk, SimError> {
        Ok(&self.machines.get(&node).ok_or("no such node")?.disk)
    }

    /// Returns the directory of the node's only partition replica.
    fn replica_dir(&self, node: u64) -> Result<PathBuf, SimError> {
        let entries = self.disk(node)?.list(Path::new(PARTITIONS));
        let entries = entries.map_err(|error| format!("replicas of node {node}: {error}"))?;
        let entry = entries.first().ok_or("the node has no replica")?;
        Ok(Path::new(PARTITIONS).join(&entry.name))
    }

    fn cut(&mut self, node: u64) -> Result<(), SimError> {
        self.sim.crash(name(node));
        let disk = self.disk(node)?;
        disk.crash(CrashMode::KeepRandom);
        disk.reopen();
        Ok(())
    }

    /// Makes a node lose its replica.
    fn lose(&mut self, node: u64, replica: &Path) -> Result<(), SimError> {
        if self.case.loss == Loss::Moved {
            let replicas = self.shared.borrow().replicas.clone();
            let spare = (1..=NODES).find(|other| !replicas.contains(other)).ok_or("no spare")?;
            self.shared.borrow_mut().move_to = Some((node, spare));
            return Ok(());
        }
        if self.case.loss == Loss::Liar {
            return self.forget(node, replica);
        }
        self.cut(node)?;
        let disk = self.disk(node)?;
        match self.case.loss {
            Loss::Lost => disk
                .remove_dir_all(replica)
                .map_err(|error| format!("{} of node {node}: {error}", replica.display()))?,
            Loss::Wiped => disk.remove_dir_all(Path::new(DATA))?,
            Loss::Rotten => {
                let segments = disk.list(replica)?;
                let mut segments = segments.iter().filter(|entry| entry.name.ends_with(".log"));
                let first = segments.next().ok_or("no segment")?;
                disk.corrupt(&replica.join(&first.name), 400, Corruption::FlipBit(3))?;
            }
            Loss::Moved | Loss::Liar => {}
        }
        self.sim.bounce(name(node));
        Ok(())
    }

    /// Lets a node's disk lie about its replica for a while, then cuts the power.
    fn forget(&mut self, node: u64, replica: &Path) -> Result<(), SimError> {
        let disk = self.disk(node)?.clone();
        let path = replica.to_string_lossy();
        disk.inject(Fault::new(DiskCall::Sync).path_contains(&path).times(u64::MAX).ignored());
        let before = self.shared.borrow().acknowledged;
        self.until("records written while the disk lies", |shared| {
            shared.acknowledged >= before + LIES && shared.in_sync >= 3
        })?;
        self.sim.crash(name(node));
        disk.crash(CrashMode::KeepNone);
        disk.clear_faults();
        disk.reopen();
        self.sim.bounce(name(node));
        Ok(())
    }

    /// Cuts the power of the victim for a while.
    fn cut_victims(&mut self, lost: u64) -> Result<(), SimError> {
        let victims = {
            let shared = self.shared.borrow();
            let target = shared.replacement.map_or(lost, |(_, to)| to);
            let follower = shared
                .replicas
                .iter()
                .find(|node| **node != shared.leader && **node != lost && **node != target);
            match self.case.victim {
                Victim::Leader => vec![shared.leader],
                Victim::Target => vec![target],
                Victim::Follower => follower.copied().into_iter().collect(),
                Victim::Controller => vec![shared.controller],
                Victim::All => (1..=NODES).collect(),
            }
        };
        let victims: Vec<u64> = victims.into_iter().filter(|node| *node != 0).collect();
        for node in &victims {
            self.cut(*node)?;
        }
        self.pass(DOWN)?;
        for node in &victims {
            self.sim.bounce(name(*node));
        }
        Ok(())
    }
}

async fn client(seed: u64, shared: Handle) -> Result<(), SimError> {
    let (env, client) = set_up(seed).await?;
    let watching = watch(&env, &client, &shared);
    let working = work(&client, &shared);
    tokio::select! {
        biased;
        watched = watching => watched,
        worked = working => worked,
    }
}

/// Repeatedly requests the state of the partition, and moves it when requested.
async fn watch(env: &Env, client: &Client, shared: &Handle) -> Result<(), SimError> {
    loop {
        let order = shared.borrow_mut().move_to.take();
        if let Some((from, to)) = order {
            let replica = ReplicaMove {
                topic: TOPIC.to_owned(),
                partition: PARTITION,
                from: NodeId::new(from),
                to: NodeId::new(to),
            };
            client.admin().move_replica(&replica).await?;
            shared.borrow_mut().seen = true;
        }
        if let Ok(cluster) = client.admin().describe_cluster().await {
            shared.borrow_mut().controller = cluster.controller.map_or(0, |node| node.get());
        }
        let asked = futures::future::join_all((1..=NODES).map(|node| describe_on(env, node))).await;
        note(&mut shared.borrow_mut(), asked.into_iter().flatten());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Applies the newest metadata and the report of the newest leader.
fn note(shared: &mut Shared, reports: impl Iterator<Item = (u64, u64, v1::Partition)>) {
    let mut newest = 0;
    let mut epoch = 0;
    for (node, index, partition) in reports {
        if partition.leader == node && partition.leader_epoch >= epoch {
            epoch = partition.leader_epoch;
            shared.leader = node;
            shared.in_sync = partition.in_sync.len();
        }
        if index >= newest {
            newest = index;
            shared.replicas = partition.replicas;
            shared.replacement = partition.replacement.map(|now| (now.from, now.to));
        }
    }
    shared.seen |= shared.replacement.is_some();
}

/// Produces until the replacement is complete, then reads all records.
async fn work(client: &Client, shared: &Handle) -> Result<(), SimError> {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    let mut acknowledged = Records::new();
    let mut settled = 0;
    loop {
        produce(&producer, &mut acknowledged).await?;
        {
            let mut shared = shared.borrow_mut();
            shared.acknowledged = acknowledged.len();
            if shared.phase == 0 && shared.acknowledged >= 80 {
                shared.phase = 1;
            }
            let whole = shared.replacement.is_none() && shared.in_sync >= 3;
            settled = if shared.phase == 3 && whole { settled + 1 } else { 0 };
        }
        if settled >= 40 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    producer.close().await?;
    let read = read_all(client).await?;
    if read != acknowledged {
        return Err("the read records differ from the acknowledged ones".into());
    }
    shared.borrow_mut().done = true;
    Ok(())
}
