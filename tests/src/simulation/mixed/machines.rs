//! Executes what the clients of a mixed run want to happen to machines and links. This is possible
//! only between two steps.

use std::rc::Rc;

use duramen_env::CrashMode;
use turmoil::Sim;

use super::stage::Stage;
use crate::simulation::fault::FaultKind;
use crate::simulation::injector::Losses;
use crate::simulation::network::{Link, Network};
use crate::simulation::node::{self, Node};
use crate::simulation::plan::Plan;

/// Something that happens to the machines. Nodes are named by their numbers.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Cuts the power of nodes at the same time. Without a mode, it only kills their processes.
    Stop(Vec<u64>, Option<CrashMode>),
    /// Starts stopped nodes.
    Start(Vec<u64>),
    /// Removes the data directory of a stopped node.
    Wipe(u64),
    /// Separates nodes from the other nodes. Clients still reach all of them.
    Isolate(Vec<u64>),
    /// Drops the packets from the first to the second node.
    CutOneWay(u64, u64),
    /// Repairs all links.
    Repair,
    /// Stops all nodes for good, and starts a new node that founds its own cluster.
    ReplaceCluster(u64),
}

/// The machines and their network.
pub(super) struct Machines {
    stage: Rc<Stage>,
    network: Network,
    /// The nodes of the current cluster.
    nodes: Vec<Rc<Node>>,
    cuts: Vec<u64>,
    pub(super) losses: Losses,
}

impl Machines {
    pub(super) fn new(stage: &Rc<Stage>, network: Network) -> Self {
        let (stage, nodes) = (Rc::clone(stage), stage.nodes.clone());
        Self { stage, network, nodes, cuts: Vec::new(), losses: Losses::default() }
    }

    /// Must be called after every step. No fault of this simulation allows a node to stop by itself.
    pub(super) fn after_step(&mut self, sim: &mut Sim<'_>) {
        let world = Rc::clone(&self.stage.world);
        world.set_outside(sim.elapsed());
        for node in &self.nodes {
            if let Some(reason) = node.failure.take() {
                world.violated(format!("{} has stopped: {reason}", node.name));
            }
        }
        for action in self.stage.actions.take() {
            world.note(format_args!("{action:?}"));
            if let Some(kind) = self.execute(sim, action) {
                world.tally.borrow_mut().count(kind, false);
            }
        }
    }

    /// Returns the kind of the fault that has started, if any.
    fn execute(&mut self, sim: &mut Sim<'_>, action: Action) -> Option<FaultKind> {
        match action {
            Action::Stop(numbers, mode) => return Some(self.stop(sim, &numbers, mode)),
            Action::Start(numbers) => {
                self.losses.restarts += numbers.len() as u64;
                numbers.into_iter().for_each(|number| sim.bounce(Plan::node_name(number)));
            }
            Action::Wipe(number) => {
                self.nodes.iter().find(|node| node.number == number)?.wipe().ok()?;
                return Some(FaultKind::Wipe);
            }
            Action::Isolate(numbers) => {
                let mut pairs = Vec::new();
                for other in self.nodes.iter().filter(|node| !numbers.contains(&node.number)) {
                    let names = numbers.iter().copied().map(Plan::node_name);
                    pairs.extend(names.map(|name| (name, other.name.clone())));
                }
                self.cuts.push(self.network.request(sim, &pairs, Link::Cut));
                return Some(FaultKind::CutMinority);
            }
            Action::CutOneWay(from, to) => {
                let pair = (Plan::node_name(from), Plan::node_name(to));
                self.cuts.push(self.network.request_one_way(sim, &[pair]));
                return Some(FaultKind::CutOneWay);
            }
            Action::Repair => self.cuts.drain(..).for_each(|cut| self.network.withdraw(sim, cut)),
            Action::ReplaceCluster(number) => self.replace_cluster(sim, number),
        }
        None
    }

    fn stop(&mut self, sim: &mut Sim<'_>, numbers: &[u64], mode: Option<CrashMode>) -> FaultKind {
        for node in self.nodes.iter().filter(|node| numbers.contains(&node.number)) {
            if mode.is_some() {
                self.network.silenced(sim, &node.name, |sim| node.cut_power(sim, mode));
            } else {
                node.kill(sim);
            }
        }
        match (mode, numbers.len() == self.nodes.len()) {
            (Some(_), true) => {
                self.losses.power_all += 1;
                FaultKind::PowerAll
            }
            (Some(_), false) => FaultKind::PowerOne,
            (None, true) => FaultKind::KillAll,
            (None, false) => FaultKind::Kill,
        }
    }

    fn replace_cluster(&mut self, sim: &mut Sim<'_>, number: u64) {
        self.nodes.iter().for_each(|node| node.kill(sim));
        // The witness cannot tell the metadata groups of two clusters apart.
        duramen_env::witness::set_witness(None);
        let world = Rc::clone(&self.stage.world);
        let node = Node::new(&world.plan, number);
        self.nodes = vec![Rc::clone(&node)];
        sim.host(node.name.clone(), move || node::run(Rc::clone(&world), Rc::clone(&node)));
    }
}
