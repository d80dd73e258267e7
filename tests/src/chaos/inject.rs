//! Injects each kind of fault and removes it again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use duramen_env::{CrashMode, Random, SeededRandom};

use super::{Link, Nemesis, NodeDisk, Testbed};
use crate::processes::{Node, Outcome, eventually, flip_bit, segments};

/// Maximum delay of a slow link. It is a small multiple of the heartbeat interval, so that the node
/// remains part of the cluster.
const SLOW_MS_MAX: u64 = 200;

/// An injected fault.
#[derive(Debug)]
pub struct ActiveFault {
    /// The affected nodes.
    pub targets: BTreeSet<u64>,
    /// Whether one of them led a partition.
    pub hit_leader: bool,
    /// How long the fault lasts.
    pub hold: Duration,
    undo: Undo,
}

#[derive(Debug)]
enum Undo {
    Start,
    Thaw,
    Open,
    Empty,
    /// Restore the power and start the nodes.
    Power,
    /// Start the nodes. `effective` tells whether their data was deleted or damaged.
    Replace {
        effective: bool,
    },
    /// Nothing remains to be done.
    Nothing,
}

/// Chooses nodes and durations at random.
struct Draw<'a> {
    random: &'a SeededRandom,
    nodes: Vec<u64>,
    leaders: BTreeMap<u32, u64>,
}

impl Draw<'_> {
    fn one_of(&self, all: &[u64]) -> u64 {
        let count = u64::try_from(all.len()).unwrap_or(0);
        let place = usize::try_from(self.random.below(count)).unwrap_or(0);
        all.get(place).copied().unwrap_or(1)
    }

    fn leader(&self) -> u64 {
        self.one_of(&self.leaders.values().copied().collect::<Vec<_>>())
    }

    fn some(&self, count: usize) -> BTreeSet<u64> {
        let mut left = self.nodes.clone();
        let mut drawn = BTreeSet::new();
        while drawn.len() < count && !left.is_empty() {
            let next = self.one_of(&left);
            left.retain(|node| *node != next);
            drawn.insert(next);
        }
        drawn
    }

    fn between(&self, from_ms: u64, to_ms: u64) -> Duration {
        Duration::from_millis(from_ms + self.random.below(to_ms - from_ms))
    }

    /// Returns a leader with a probability of at least one half.
    fn one_or_leader(&self) -> u64 {
        if self.random.below(2) == 0 { self.leader() } else { self.one_of(&self.nodes) }
    }
}

/// Injects a fault. It lasts until [`ActiveFault::remove`] is called.
///
/// # Errors
/// The fault could not be injected.
pub async fn inject(
    testbed: &mut Testbed,
    nemesis: Nemesis,
    leaders: BTreeMap<u32, u64>,
    random: &SeededRandom,
) -> Outcome<ActiveFault> {
    let draw = Draw { random, nodes: testbed.ids(), leaders };
    let (minority, count) = (testbed.minority(), draw.nodes.len());
    let majority = count - minority;
    let (targets, hold) = match nemesis {
        Nemesis::KillOne => (draw.some(1), draw.between(100, 1_000)),
        Nemesis::KillLeader => ([draw.leader()].into(), draw.between(100, 1_500)),
        Nemesis::KillMajority => (draw.some(majority), draw.between(100, 1_000)),
        Nemesis::KillAll => (draw.some(count), draw.between(0, 200)),
        // Elections take 500 to 800 ms. One pause in four ends earlier.
        Nemesis::PauseLeader if random.below(4) == 0 => {
            ([draw.leader()].into(), draw.between(100, 400))
        }
        Nemesis::PauseLeader => ([draw.leader()].into(), draw.between(1_000, 3_000)),
        Nemesis::PauseMinority => (draw.some(minority), draw.between(300, 2_000)),
        Nemesis::PauseMajority => (draw.some(majority), draw.between(300, 2_000)),
        Nemesis::CutMinority => (draw.some(minority), draw.between(500, 2_500)),
        Nemesis::CutLeader => ([draw.leader()].into(), draw.between(1_000, 3_000)),
        Nemesis::CutRing | Nemesis::SlowLinks => (draw.some(count), draw.between(1_000, 2_000)),
        Nemesis::CutOneWay => ([draw.one_or_leader()].into(), draw.between(1_000, 3_000)),
        Nemesis::RollingRestart => (draw.some(count), Duration::ZERO),
        Nemesis::DiskFull => {
            let disks: Vec<_> = testbed.disks.keys().copied().collect();
            ([draw.one_of(&disks)].into(), draw.between(1_000, 2_500))
        }
        Nemesis::Wipe | Nemesis::BitFlip => {
            let drawn = draw.one_or_leader();
            // Undetected damage of an earlier round counts: together with another node's, it could
            // affect a majority.
            ([testbed.unsound().unwrap_or(drawn)].into(), draw.between(0, 500))
        }
        Nemesis::PowerCut => {
            let count = 1 + usize::try_from(random.below(2)).unwrap_or(0) * minority;
            (draw.some(count), draw.between(100, 1_000))
        }
        Nemesis::PowerCutAll => (draw.some(count), draw.between(0, 200)),
    };
    let undo = begin(testbed, nemesis, &targets, &draw).await?;
    let hit_leader = draw.leaders.values().any(|leader| targets.contains(leader));
    Ok(ActiveFault { targets, hit_leader, hold, undo })
}

/// Silences the links from these nodes to the others, or the links in the other direction.
fn cut_one_way(testbed: &mut Testbed, targets: &BTreeSet<u64>, draw: &Draw<'_>) {
    let is_deaf = draw.random.below(2) == 0;
    for (target, other) in across(testbed, targets) {
        let (from, to) = if is_deaf { (other, target) } else { (target, other) };
        testbed.links.set(from, to, Link::Silent);
    }
}

/// Delays every link by a different time.
fn slow_down(testbed: &mut Testbed, draw: &Draw<'_>) {
    for (from, to) in draw.nodes.iter().flat_map(|a| draw.nodes.iter().map(|b| (*a, *b))) {
        let by = Duration::from_millis(draw.random.below(SLOW_MS_MAX));
        testbed.links.set(from, to, Link::Slow(by));
    }
}

/// Injects the fault. Returns how to undo it.
async fn begin(
    testbed: &mut Testbed,
    nemesis: Nemesis,
    targets: &BTreeSet<u64>,
    draw: &Draw<'_>,
) -> Outcome<Undo> {
    match nemesis {
        Nemesis::KillOne | Nemesis::KillLeader | Nemesis::KillMajority | Nemesis::KillAll => {
            testbed.kill(targets).await?;
            Ok(Undo::Start)
        }
        Nemesis::PauseLeader | Nemesis::PauseMinority | Nemesis::PauseMajority => {
            testbed.freeze(targets)?;
            Ok(Undo::Thaw)
        }
        Nemesis::CutMinority | Nemesis::CutLeader => {
            let link = if nemesis == Nemesis::CutLeader { Link::Silent } else { Link::Refused };
            isolate(testbed, targets, link);
            Ok(Undo::Open)
        }
        Nemesis::CutRing => {
            ring(testbed, draw);
            Ok(Undo::Open)
        }
        Nemesis::CutOneWay => {
            cut_one_way(testbed, targets, draw);
            Ok(Undo::Open)
        }
        Nemesis::SlowLinks => {
            slow_down(testbed, draw);
            Ok(Undo::Open)
        }
        Nemesis::RollingRestart => {
            for id in draw.nodes.clone() {
                restart(testbed, id).await?;
            }
            Ok(Undo::Nothing)
        }
        Nemesis::DiskFull => {
            // A replica without disk space is closed and opened again, so its reported values may
            // restart.
            targets.iter().for_each(|id| testbed.distrust(*id));
            for disk in targets.iter().filter_map(|id| testbed.disks.get(id)) {
                disk.fill()?;
            }
            Ok(Undo::Empty)
        }
        Nemesis::Wipe => {
            testbed.kill(targets).await?;
            for id in targets {
                testbed.distrust(*id);
                wipe(&testbed.cluster.node(*id).dir)?;
            }
            Ok(Undo::Replace { effective: true })
        }
        Nemesis::BitFlip => flip_bits(testbed, targets, draw).await,
        Nemesis::PowerCut | Nemesis::PowerCutAll => {
            let modes = CrashMode::ALL;
            let drawn = usize::try_from(draw.random.below(4)).unwrap_or(0);
            let mode = modes.get(drawn).copied().unwrap_or(CrashMode::KeepNone);
            testbed.cut_power(targets, mode).await?;
            Ok(Undo::Power)
        }
    }
}

/// Returns all pairs of an affected and an unaffected node.
fn across(testbed: &Testbed, targets: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let others: Vec<_> = testbed.ids().into_iter().filter(|id| !targets.contains(id)).collect();
    let pair = |target: &u64| others.iter().map(|other| (*target, *other)).collect::<Vec<_>>();
    targets.iter().flat_map(pair).collect()
}

/// Disconnects these nodes from all others.
fn isolate(testbed: &Testbed, targets: &BTreeSet<u64>, link: Link) {
    for (target, other) in across(testbed, targets) {
        testbed.links.set_both(target, other, link);
    }
}

/// Connects each node only to its two neighbours. With three or four nodes, this would cut either
/// no links or too many, so one leader is disconnected from one neighbour instead.
fn ring(testbed: &Testbed, draw: &Draw<'_>) {
    let nodes = &draw.nodes;
    let count = nodes.len();
    if count < 5 {
        let leader = draw.leader();
        let others: Vec<_> = nodes.iter().copied().filter(|id| *id != leader).collect();
        testbed.links.set_both(leader, draw.one_of(&others), Link::Silent);
        return;
    }
    for (place, node) in nodes.iter().enumerate() {
        for (other_place, other) in nodes.iter().enumerate() {
            let apart = (place + count - other_place) % count;
            if apart > 1 && apart < count - 1 {
                testbed.links.set(*node, *other, Link::Refused);
            }
        }
    }
}

/// Removes the content of a directory, but not the directory itself, which may be a mount point.
fn wipe(dir: &Path) -> Outcome {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Stops nodes and flips a bit in each of their replicas that has a sealed segment.
async fn flip_bits(
    testbed: &mut Testbed,
    targets: &BTreeSet<u64>,
    draw: &Draw<'_>,
) -> Outcome<Undo> {
    let mut flipped = 0;
    for id in targets {
        has_sealed(testbed.cluster.node(*id)).await?;
        testbed.terminate(*id).await?;
        for replica in testbed.cluster.node(*id).replica_dirs()? {
            if flip(&replica, draw)? {
                flipped += 1;
                testbed.damaged(*id, replica);
            }
        }
    }
    Ok(Undo::Replace { effective: flipped > 0 })
}

/// Waits until a replica of this node has a sealed segment.
async fn has_sealed(node: &Node) -> Outcome {
    eventually("a segment is sealed", async || {
        for replica in node.replica_dirs()? {
            if !sealed(&replica)?.is_empty() {
                return Ok(());
            }
        }
        Err(format!("none on node {}", node.id).into())
    })
    .await
}

/// Returns the sealed segments of a replica.
fn sealed(replica: &Path) -> Outcome<Vec<PathBuf>> {
    let mut segments = segments(replica)?;
    segments.pop();
    Ok(segments)
}

/// Flips a random bit in the written part of a sealed segment. Returns whether there is such a
/// segment.
fn flip(replica: &Path, draw: &Draw<'_>) -> Outcome<bool> {
    let sealed = sealed(replica)?;
    let place = draw.random.below(u64::try_from(sealed.len())?);
    let Some(segment) = sealed.get(usize::try_from(place)?) else { return Ok(false) };
    let bytes = std::fs::read(segment)?;
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    flip_bit(segment, draw.random.below(u64::try_from(written)?))?;
    Ok(true)
}

async fn restart(testbed: &mut Testbed, id: u64) -> Outcome {
    testbed.terminate(id).await?;
    testbed.start_nodes(&[id].into())?;
    testbed.cluster.node(id).wait_ready().await
}

impl ActiveFault {
    /// Removes the fault. Returns whether it had an effect.
    ///
    /// # Errors
    /// A stopped process does not start, or a file cannot be removed.
    pub async fn remove(&self, testbed: &mut Testbed) -> Outcome<bool> {
        match self.undo {
            Undo::Start => {
                testbed.start_nodes(&self.targets)?;
                Ok(true)
            }
            Undo::Thaw => {
                let effective = self.targets.iter().all(|id| is_stopped(testbed, *id));
                testbed.thaw(&self.targets)?;
                Ok(effective)
            }
            Undo::Open => Ok(testbed.links.open_all() > 0),
            Undo::Empty => {
                let mut effective = false;
                for disk in self.targets.iter().filter_map(|id| testbed.disks.get(id)) {
                    effective |= disk.free_bytes()? == 0;
                    disk.empty()?;
                }
                Ok(effective)
            }
            Undo::Power => {
                let mut disks = self.targets.iter().filter_map(|id| testbed.disks.get(id));
                let effective = disks.any(NodeDisk::has_lost);
                testbed.power_on(&self.targets)?;
                testbed.start_nodes(&self.targets)?;
                Ok(effective)
            }
            Undo::Replace { effective } => {
                testbed.start_nodes(&self.targets)?;
                Ok(effective)
            }
            Undo::Nothing => Ok(true),
        }
    }

    /// Waits until the affected nodes are ready again.
    ///
    /// # Errors
    /// They are not ready in time.
    pub async fn settle(&self, testbed: &mut Testbed) -> Outcome {
        for id in &self.targets {
            let node = testbed.cluster.node(*id);
            if let Some(status) = node.has_died()? {
                return Err(format!("node {id} ended unexpectedly: {status}").into());
            }
            node.wait_ready().await?;
        }
        testbed.wait_voters().await
    }
}

/// Returns whether a process is paused.
fn is_stopped(testbed: &mut Testbed, id: u64) -> bool {
    let Ok(pid) = testbed.cluster.node(id).pid() else { return false };
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the process name, which is in parentheses.
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('T'))
}
