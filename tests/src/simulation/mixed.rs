//! A simulation in which features meet: retention, compaction, deleted records, transactions, a
//! queue, backups and moves, while settings change and faults are aimed at these changes.
//!
//! ```text
//! set up ─▶ scenes, under load and backups ─▶ rest ─▶ final read ─▶ sizes ─▶ restores ─▶ check
//! ```
//! | topic | written by | what happens to it |
//! |---|---|---|
//! | `balances` | transactions | compacted; its settings change |
//! | `events` | the SDK, and some transactions | its settings change, and records are deleted |
//! | `jobs` | the SDK | compacted; its settings change; a queue reads it |
//! | `orders` | the SDK | a group reads it, and deletes the records that it has committed |
//! | `answers` | the queue and the group | one output for each job and each order |
//! | `drafts` | the SDK | its only replica moves |
//!
//! With an even seed, all topics but `balances` and `drafts` are tiered, and never compacted.
//!
//! The clients record a [`History`](history::History), and [`check`] judges it.

mod backups;
mod check;
mod history;
mod machines;
mod operator;
mod scenes;
mod sizes;
mod stage;
mod tier;
mod workers;
mod writers;

use std::rc::Rc;

use duramen_env::store::StoreFaults;

use self::machines::Machines;
use self::operator::Operator;
use self::stage::{Failure, Stage};
use super::injector::Losses;
use super::node::Node;
use super::world::{Phase, World};
use super::{SimError, build, step};

/// The host of all clients.
const CLIENTS: &str = "clients";

/// Runs the seed of a world, and reports all findings to the world.
pub(super) fn run(world: &Rc<World>, nodes: Vec<Rc<Node>>) -> Losses {
    let (mut sim, mut network) = build(world, &nodes);
    let stage = Rc::new(Stage::new(world, nodes));
    sim.client(CLIENTS, direct(Rc::clone(&stage)));
    network.add_host(CLIENTS);
    let mut machines = Machines::new(&stage, network);
    while !world.is_violated() {
        let stepped = step(&mut sim);
        machines.after_step(&mut sim);
        match stepped {
            Ok(false) => {}
            Ok(true) => break,
            Err(error) => world.violated(error.to_string()),
        }
    }
    duramen_env::witness::set_witness(None);
    for finding in check::check(&stage.history.borrow()) {
        world.violated(finding.to_string());
    }
    machines.losses
}

/// Runs all clients, from the start to the last restore.
async fn direct(stage: Rc<Stage>) -> Result<(), SimError> {
    let operator = Operator::new(&stage, stage.connect(1).await?);
    operator.set_up().await?;
    stage.world.enter(Phase::Faults);
    operator.disturb_store();
    let load = async {
        Box::pin(writers::run(&stage)).await?;
        stage.are_writers_done.set(true);
        Ok::<_, Failure>(())
    };
    let scenes = async {
        Box::pin(scenes::play(&operator)).await?;
        stage.world.store.set_faults(StoreFaults::default());
        stage.world.enter(Phase::Draining);
        stage.until("the load does not end", || stage.are_workers_done.get()).await
    };
    let (workers, backups) = (Box::pin(workers::run(&stage)), Box::pin(backups::make(&stage)));
    let (.., backups) = futures::future::try_join4(load, workers, scenes, backups).await?;
    Box::pin(operator.read_everything()).await?;
    if stage.world.has_tier() {
        Box::pin(operator.check_tier()).await?;
    }
    Box::pin(sizes::measure(&operator)).await?;
    Ok(Box::pin(backups::restore(&stage, &backups)).await?)
}
