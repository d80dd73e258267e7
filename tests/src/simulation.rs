//! Simulates a whole cluster in one thread, chosen by one seed: the real broker, Raft, gRPC and SDK
//! on simulated disks, clocks and networks, with all kinds of faults.
//!
//! ```text
//! seed ─▶ plan ─▶ nodes, clients ──▶ faults and a sickness ───▶ healing ──▶ rest ──▶ final read
//!                     │ events             ▲                                             │
//!                     ▼                    │ between steps                               ▼
//!                  witness              injector                             dumps ─▶ checker
//! ```
//! The trace contains one line per event. The same seed produces the same trace in any process. A
//! process can run only one seed, because the random state of some libraries is not reset.

mod clients;
mod clouds;
mod cost;
mod dumps;
mod exposure;
mod fault;
mod group_book;
mod heap;
mod injector;
mod line_port;
mod load;
mod management;
mod mixed;
mod network;
mod node;
mod outcome;
mod plan;
mod progress;
mod reading;
mod registry;
mod rng;
mod second_life;
mod security;
mod sweep;
mod wires;
mod witness;
mod world;

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use duramen_checker::Options;
use duramen_env::rare::Rare;
use turmoil::Sim;

use injector::{CLIENT_HOSTS, Injector};
use network::Network;
use node::Node;
use plan::Plan;
use world::{Phase, World};

pub(crate) use exposure::may_show;
pub use fault::{Count, FaultKind, Tally};
pub use heap::count_heap;
pub use injector::Losses;
pub use load::{Load, Preset};
pub use outcome::{Outcome, RunFigures};
pub use sweep::{Sweep, sweep};
pub(crate) use world::EPOCH;

/// Maximum simulated time of a run.
const DURATION_MAX: Duration = Duration::from_secs(600);

/// Capacity of a connection's receive buffer, in packets.
const TCP_CAPACITY: usize = 65_536;

/// Simulated time in nanoseconds. A program can present it to libraries instead of the machine's
/// clock. HTTP/2 uses the clock to expire reset streams and to write dates.
pub static VIRTUAL_NANOS: AtomicU64 = AtomicU64::new(0);

/// Any failure of a simulated host or client.
pub type SimError = Box<dyn std::error::Error>;

/// Returns the plan of a seed as text.
#[must_use]
pub fn describe(seed: u64, preset: &Preset) -> String {
    format!("{:#?}", Plan::draw(seed, preset))
}

/// Runs one seed. `prints_trace` prints its events as they happen.
#[must_use]
pub fn run(seed: u64, preset: &Preset, prints_trace: bool) -> Outcome {
    let plan = Plan::draw(seed, preset);
    if plan.has(Load::DifferentNodes) {
        return match crate::different_nodes::run(seed) {
            Ok(figures) => Outcome { seed, figures, ..Outcome::default() },
            Err(error) => Outcome { seed, findings: vec![error.to_string()], ..Outcome::default() },
        };
    }
    duramen_raft::seed_elections(plan.seed);
    let world = World::new(plan, prints_trace);
    world.note(format_args!("{:?}", world.plan));
    let hearing = Rc::clone(&world);
    duramen_env::witness::set_witness(Some(Box::new(move |group, replica, event| {
        match hearing.witness.borrow().node_of(group, replica) {
            Some(node) => hearing.note(format_args!("node{node} of {group} {event:?}")),
            None => hearing.note(format_args!("{replica} of {group} {event:?}")),
        }
        let heard = hearing.witness.borrow_mut().hear(group, replica, event);
        if let Err(broken) = heard {
            hearing.violated(broken);
        }
    })));
    let nodes: Vec<_> =
        (1..=world.plan.nodes).map(|number| Node::new(&world.plan, number)).collect();
    let losses = if world.plan.has(Load::Mixed) {
        mixed::run(&world, nodes)
    } else {
        simulate(&world, nodes)
    };
    duramen_env::witness::set_witness(None);
    outcome(&world, losses)
}

/// Creates the simulation and its network. The nodes start with its first step.
fn build(world: &Rc<World>, nodes: &[Rc<Node>]) -> (Sim<'static>, Network) {
    let plan = &world.plan;
    let mut sim = turmoil::Builder::new()
        .simulation_duration(DURATION_MAX)
        .tick_duration(Duration::from_millis(plan.tick_ms))
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_millis(plan.latency_ms))
        .tcp_capacity(TCP_CAPACITY)
        .rng_seed(plan.seed)
        .build();
    let mut network = Network::new(plan.latency_ms);
    for node in nodes {
        let (name, world, node) = (node.name.clone(), Rc::clone(world), Rc::clone(node));
        network.add_host(&name);
        sim.host(name, move || node::run(Rc::clone(&world), Rc::clone(&node)));
    }
    (sim, network)
}

/// Runs the simulation until all clients have finished or a guarantee is violated.
fn simulate(world: &Rc<World>, nodes: Vec<Rc<Node>>) -> Losses {
    let plan = &world.plan;
    let (mut sim, mut network) = build(world, &nodes);
    for (at, name) in CLIENT_HOSTS.into_iter().enumerate() {
        network.add_host(name);
        sim.client(name, clients::run(Rc::clone(world), at));
    }
    let mut injector = Injector::new(world, nodes, network);
    step_through(world, &mut sim, &mut injector);
    let (losses, nodes) = injector.into_losses();
    settle(world, &mut sim, || dumps::different_payloads(world, &nodes));
    settle(world, &mut sim, || cost::remains(world, &nodes));
    settle(world, &mut sim, || cost::oversized_logs(world, &nodes).into_values().next());
    settle(world, &mut sim, || second_life::missing_catalog(world));
    if let Some(reason) = nodes.iter().find_map(|node| node.failure.take()) {
        world.violated(format!("a node has stopped at rest: {reason}"));
    }
    if !world.is_violated() {
        cost::check_totals(world, &nodes);
        nodes.iter().for_each(|node| node.kill(&mut sim));
        dumps::take(world, &nodes);
        judge(world);
    }
    if !world.is_violated()
        && plan.lost_at.is_some()
        && let Err(error) = second_life::run(world, &mut sim, &nodes)
    {
        world.violated(format!("after the loss of the cluster: {error}"));
    }
    cost::check_memory(world, &nodes);
    losses
}

/// Lets the nodes run until their background work has solved a problem.
fn settle(world: &World, sim: &mut Sim<'_>, problem: impl Fn() -> Option<String>) {
    // An object outlasts its topic by three intervals. Finding it and deleting it take further ones.
    let intervals = 6 * world.plan.tier_interval.unwrap_or_default();
    let deadline = sim.elapsed() + world::CONVERGE_WITHIN + intervals;
    while !world.is_violated()
        && let Some(problem) = problem()
    {
        let until = sim.elapsed() + Duration::from_secs(1);
        while sim.elapsed() < until {
            if step(sim).is_err() || until > deadline {
                return world.violated(problem);
            }
        }
    }
}

/// Advances a simulation by one tick. Returns whether all clients have finished.
pub(crate) fn step(sim: &mut Sim<'_>) -> Result<bool, SimError> {
    let nanos = u64::try_from(sim.elapsed().as_nanos()).unwrap_or(u64::MAX);
    VIRTUAL_NANOS.store(nanos, Ordering::Relaxed);
    sim.step()
}

fn step_through(world: &World, sim: &mut Sim<'_>, injector: &mut Injector) {
    loop {
        let stepped = step(sim);
        injector.after_step(sim);
        match stepped {
            Ok(true) => return,
            Ok(false) if world.is_violated() => return,
            Ok(false) => {}
            Err(error) => {
                let phase = world.phase.get();
                return world.violated(format!("the run failed in phase {phase:?}: {error}"));
            }
        }
    }
}

/// Lets the checker verify the histories of the clients and the content of the disks.
fn judge(world: &World) {
    let report =
        world.recorder.with(|history| duramen_checker::check(history, &Options::default()));
    if !report.is_sound() {
        world.violated(report.to_string());
    }
}

fn outcome(world: &World, losses: Losses) -> Outcome {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let (counts, witness) = (world.recorder.counts(), world.witness.borrow());
    let reached_healing = world.is_at_least(Phase::Healing);
    let faults = if reached_healing { world.plan.faults_for } else { Duration::ZERO };
    let figures = RunFigures {
        virtual_ms: millis(world.now()),
        faults_ms: millis(faults),
        acknowledged: world.acknowledged.get().max(counts.acknowledged),
        refused: counts.refused,
        unknown: counts.unknown,
        read: counts.read,
        faults: world.tally.borrow().clone(),
        losses,
        served_ms: world.served_after.get().map_or(0, millis),
        converged_ms: world.converged_after.get().map_or(0, millis),
        leaders: witness.leaders,
        truncations: witness.truncations,
        group: world.counts.take(),
        branches: Rare::ALL.iter().map(|it| (format!("{it:?}"), it.count())).collect(),
    };
    let trace = world.trace.borrow();
    Outcome {
        seed: world.plan.seed,
        findings: world.violations(),
        trace_hash: trace.hash(),
        figures,
    }
}
