//! Executes a plan between the steps of a simulation: starts and ends faults, and restarts stopped
//! nodes like a supervisor.

mod last_sync;
mod loss;
mod power;
mod slow;
mod start;
mod store;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_env::store::StoreFaults;
use duramen_env::{CrashMode, SimDisk};
use duramen_types::NodeId;
use turmoil::Sim;

use self::slow::NarrowDisk;
use super::cost::Costs;
use super::fault::FaultKind;
use super::network::Network;
use super::node::{self, Node};
use super::plan::Episode;
use super::progress;
use super::rng::Rng;
use super::second_life;
use super::world::{KeyName, Phase, World};

/// The hosts with the clients.
pub(super) const CLIENT_HOSTS: [&str; 2] = ["clients1", "clients2"];

/// Maximum time until a node stops after a failed sync.
const STOP_AFTER: Duration = Duration::from_secs(2);

/// Time for a started node to open its replicas. A sync that fails earlier is repeated after
/// writing all data again, so the node does not have to stop.
const OPEN_AFTER: Duration = Duration::from_millis(1_500);

/// How long a planned power failure waits for its condition.
const TRAP_FOR: Duration = Duration::from_secs(4);

/// How often progress and costs are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Counters for the nodes of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Restarted processes, for any reason.
    pub restarts: u64,
    /// Processes that stopped with an error.
    pub stopped: u64,
    /// Power failures of a majority at the same time.
    pub power_majority: u64,
    /// Power failures of all nodes at the same time.
    pub power_all: u64,
    /// Replicas that replaced others.
    pub replaced: u64,
}

/// Executes a plan.
pub(super) struct Injector {
    world: Rc<World>,
    nodes: Vec<Rc<Node>>,
    network: Network,
    rng: Rng,
    active: Vec<Active>,
    next_episode: usize,
    isolation: Option<Episode>,
    common_fault: Option<Episode>,
    began: Duration,
    calm_at: Option<Duration>,
    lost_at: Option<Duration>,
    checked_at: Duration,
    costs: Costs,
    pending_cut: Option<PendingCut>,
    watched: Vec<Watched>,
    /// The node with a flipped bit, and the number of its starts at that time.
    flipped: Option<(Rc<Node>, u64)>,
    pub(super) losses: Losses,
}

/// A fault that has to be ended.
struct Active {
    kind: FaultKind,
    until: Duration,
    undo: Undo,
}

enum Undo {
    Link(u64),
    Latency(Rc<Node>),
    Loss(Rc<Node>),
    Capacity(Rc<Node>),
    Slow(Rc<Node>),
    Clock(Rc<Node>),
    Hang(Rc<Node>),
    NarrowDisk(NarrowDisk),
    NarrowLink(Rc<Node>),
    Refusal(Rc<Node>),
    StoreDown,
    StoreFaults,
    CatalogDenial,
    WrongStore(Vec<Rc<Node>>),
}

/// A planned power failure that waits for its condition.
struct PendingCut {
    until: Duration,
    /// Whether to wait until a client receives an acknowledgement, or until a leader has synced.
    on_acknowledgement: bool,
}

/// A node whose disk is going to fail.
struct Watched {
    node: Rc<Node>,
    kind: FaultKind,
    was_leader: bool,
    /// Whether all later syncs hang.
    then_hangs: bool,
    faults_hit: u64,
    boots: u64,
    hit_at: Option<Duration>,
    until: Duration,
}

impl Injector {
    pub(super) fn new(world: &Rc<World>, nodes: Vec<Rc<Node>>, network: Network) -> Self {
        Self {
            world: Rc::clone(world),
            nodes,
            network,
            rng: Rng::new(world.plan.seed, 3),
            active: Vec::new(),
            next_episode: 0,
            isolation: world.plan.isolation,
            common_fault: world.plan.common_fault,
            began: Duration::ZERO,
            calm_at: world.plan.sickness.map(|it| it.calm_at),
            lost_at: world.plan.lost_at,
            checked_at: Duration::ZERO,
            costs: Costs::default(),
            pending_cut: None,
            watched: Vec::new(),
            flipped: None,
            losses: Losses::default(),
        }
    }

    /// Returns the counters and all nodes.
    pub(super) fn into_losses(self) -> (Losses, Vec<Rc<Node>>) {
        let witness = self.world.witness.borrow();
        let replaced = |key: &KeyName| {
            let replication = self.world.plan.topics[key.topic].replication as usize;
            witness.replicas_ever(&key.group()).saturating_sub(replication)
        };
        let replaced: usize = self.world.keys.borrow().iter().map(replaced).sum();
        let replaced = u64::try_from(replaced).unwrap_or(0);
        (Losses { replaced, ..self.losses }, self.nodes)
    }

    /// Must be called after every step.
    pub(super) fn after_step(&mut self, sim: &mut Sim<'_>) {
        let now = sim.elapsed();
        self.world.set_outside(now);
        self.supervise(sim, now);
        self.world.check_phase(now);
        if now >= self.checked_at + CHECK_INTERVAL {
            self.checked_at = now;
            progress::check(&self.world);
            second_life::watch_catalogs(&self.world);
            self.costs.check(&self.world, &self.nodes);
        }
        if self.world.phase.get() != Phase::Faults {
            return;
        }
        if self.began.is_zero() {
            self.began = now;
        }
        self.trigger_pending_cut(sim, now);
        self.pace_disks(now);
        if self.calm_at.take_if(|at| self.began + *at <= now).is_some() {
            self.end_faults(sim, now);
        }
        if self.lost_at.take_if(|at| self.began + *at <= now).is_some() {
            self.world.note("the bucket is copied for a restore");
            self.world.legacy.borrow_mut().objects = self.world.store.objects();
        }
        let mut at = 0;
        while at < self.active.len() {
            if self.active[at].until <= now {
                let over = self.active.remove(at);
                self.world.note(format_args!("{} has ended", over.kind.name()));
                self.undo(sim, &over.undo);
            } else {
                at += 1;
            }
        }
        while let Some(episode) = self.due(now) {
            self.next_episode += 1;
            self.start(sim, episode);
        }
        if let Some(episode) = self.isolation.take_if(|episode| self.began + episode.at <= now) {
            self.isolate_clients(sim, episode);
        }
        if let Some(episode) = self.common_fault.take_if(|it| self.began + it.at <= now) {
            self.start_everywhere(sim, episode);
        }
        if now >= self.began + self.world.plan.faults_for {
            self.heal(sim, now);
        }
    }

    fn due(&self, now: Duration) -> Option<Episode> {
        let episode = *self.world.plan.episodes.get(self.next_episode)?;
        (self.began + episode.at <= now).then_some(episode)
    }

    /// Handles processes that stopped and machines that lost their power, and restarts them after
    /// their downtime.
    fn supervise(&mut self, sim: &mut Sim<'_>, now: Duration) {
        for node in self.nodes.clone() {
            if node.disk.is_down() {
                // The disk lost its power at a planned call.
                let was_leader = self.leads(&node);
                self.world.tally.borrow_mut().count(FaultKind::PowerWrite, was_leader);
                let back = now + Duration::from_millis(self.rng.of(50..=3_000));
                self.power_off(sim, &node, None, back);
            }
            let failure = node.failure.borrow_mut().take();
            if let Some(reason) = failure {
                self.world.note(format_args!("{} stopped: {reason}", node.name));
                if !node.must_stop.get() {
                    self.losses.stopped += 1;
                    if !node.may_fail(now) {
                        self.world.violated(format!(
                            "{} has stopped without a fault: {reason}",
                            node.name
                        ));
                    }
                }
                node.kill(sim);
                let wait = Duration::from_millis(self.rng.of(200..=1_500));
                node.down_until.set(Some(now + wait));
            }
            if node.down_until.get().is_some_and(|until| until <= now) {
                node.down_until.set(None);
                node.started.set(now);
                self.world.witness.borrow_mut().with_open_partitions.remove(&node.id());
                self.losses.restarts += 1;
                self.world.note(format_args!("{} starts", node.name));
                sim.bounce(node.name.as_str());
            }
        }
        self.watch(now);
    }

    /// Counts the disk faults that occurred, and checks that nodes stop after a failed sync.
    fn watch(&mut self, now: Duration) {
        let world = Rc::clone(&self.world);
        self.watched.retain_mut(|watched| {
            let node = &watched.node;
            if watched.hit_at.is_none() && node.disk.faults_hit() > watched.faults_hit {
                watched.hit_at = Some(now);
                if watched.then_hangs {
                    world.note(format_args!("the disk of {} hangs after its failure", node.name));
                    node.delays.set_hanging(true);
                }
                world.tally.borrow_mut().count(watched.kind, watched.was_leader);
                world.note(format_args!("{} affects {}", watched.kind.name(), node.name));
            }
            let stopped = node.boots() > watched.boots || !node.is_up();
            match watched.hit_at {
                Some(_) if stopped => {
                    if watched.then_hangs {
                        node.delays.set_hanging(false);
                    }
                    false
                }
                Some(at) if now > at + STOP_AFTER => {
                    world.violated(format!("{} still runs after a failed sync", node.name));
                    false
                }
                Some(_) => true,
                None if stopped || now > watched.until => {
                    node.disk.clear_faults();
                    false
                }
                None => true,
            }
        });
    }

    fn leads(&self, node: &Node) -> bool {
        node.is_up() && self.world.witness.borrow().leaders_of_partitions().contains(&node.id())
    }

    fn any_leads(&self, nodes: &[Rc<Node>]) -> bool {
        nodes.iter().any(|node| self.leads(node))
    }

    fn up(&self) -> Vec<Rc<Node>> {
        self.nodes.iter().filter(|node| node.is_up()).cloned().collect()
    }

    /// Returns a running node. With this probability in percent, it is the leader of a partition.
    fn target(&self, leader_percent: u64) -> Option<Rc<Node>> {
        let up = self.up();
        let leaders: Vec<_> = up.iter().filter(|node| self.leads(node)).cloned().collect();
        let from =
            if !leaders.is_empty() && self.rng.percent(leader_percent) { leaders } else { up };
        (!from.is_empty()).then(|| Rc::clone(&from[self.rng.place(from.len())]))
    }

    fn node(&self, id: NodeId) -> Option<Rc<Node>> {
        self.nodes.iter().find(|node| node.id() == id).cloned()
    }

    fn undo(&mut self, sim: &mut Sim<'_>, undo: &Undo) {
        match undo {
            Undo::Link(request) => self.network.withdraw(sim, *request),
            Undo::Latency(node) => self.network.set_latency(sim, &node.name, None),
            Undo::Loss(node) => self.network.set_loss(sim, &node.name, 0),
            Undo::Capacity(node) => node.restore_disk_size(),
            Undo::Slow(node) => node.delays.set_slow_ms(0),
            Undo::Clock(node) => node.set_skew_ms(0),
            Undo::Hang(node) => node.delays.set_hanging(false),
            Undo::NarrowDisk(disk) => disk.node.delays.set_slow_ms(0),
            Undo::NarrowLink(node) => {
                lock(&self.world.wires.to(&node.name)).bytes_per_second = None
            }
            Undo::Refusal(node) => lock(&self.world.wires.to(&node.name)).refuses_peers = false,
            Undo::StoreDown => self.world.store.set_down(false),
            Undo::StoreFaults => self.world.store.set_faults(StoreFaults::default()),
            Undo::CatalogDenial => self.world.store.deny_creation(None),
            Undo::WrongStore(nodes) => store::switch(sim, nodes, None),
        }
    }

    fn end_faults(&mut self, sim: &mut Sim<'_>, now: Duration) {
        for over in std::mem::take(&mut self.active) {
            self.undo(sim, &over.undo);
        }
        self.pending_cut = None;
        self.show_flip(sim, now);
        for node in &self.nodes {
            node.disk.set_capacity(None);
            node.disk.clear_faults();
            node.disk.cancel_crash();
            node.disk_fails_until.update(|end| end.min(Some(now)));
            if node.down_until.get().is_some() {
                node.down_until.set(Some(now));
            }
        }
        self.watched.retain(|watched| watched.hit_at.is_some());
    }

    /// Ends all faults. From now on, everything must recover.
    fn heal(&mut self, sim: &mut Sim<'_>, now: Duration) {
        self.end_faults(sim, now);
        self.world.healed_at.set(now);
        self.world.enter(Phase::Healing);
    }
}

/// Returns the number of bytes stored on a disk, whose size must be set afterwards.
fn used_bytes(disk: &SimDisk) -> u64 {
    use duramen_env::Disk as _;
    let all = 1 << 40;
    disk.set_capacity(Some(all));
    all - disk.free_bytes(node::DATA.as_ref()).unwrap_or(all)
}

/// Returns random elements of a list, at least one.
fn some<T: Clone>(rng: &Rng, list: &[T], count: usize) -> Vec<T> {
    let mut list = list.to_vec();
    rng.shuffle(&mut list);
    list.truncate(count.max(1));
    list
}

/// Returns all pairs with one host of each list.
fn pairs(one: &[String], other: &[String]) -> Vec<(String, String)> {
    one.iter().flat_map(|a| other.iter().map(move |b| (a.clone(), b.clone()))).collect()
}

fn names(nodes: &[Rc<Node>]) -> Vec<String> {
    nodes.iter().map(|node| node.name.clone()).collect()
}

fn number_of(nodes: &[Rc<Node>]) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.number).collect()
}

fn draw_mode(rng: &Rng) -> CrashMode {
    rng.pick(&CrashMode::ALL)
}
