//! The clients of a simulation. They use the real SDK and record all responses.

mod admin;
mod amqp;
mod appends;
mod backlog;
mod clouds;
mod consumer;
mod doctor;
mod drained;
mod group;
mod kafka;
mod member;
mod phases;
mod probes;
mod producer;
mod queue;
mod rights;
mod servicebus;
mod settings;
mod steps;
mod transactions;

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use duramen_client::{Client, ClientOptions, Producer};
use duramen_env::{Env, SimDisk, TokioClock};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

pub(super) use self::kafka::committed::read_like_kafka;
pub(super) use self::kafka::session::Session;
use super::SimError;
use super::load::Load;
use super::security::{self, OPERATOR};
use super::world::{EPOCH, World};
use crate::workload::{Recorder, Writer};

/// Timeout of a client's call.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Delay before a failed client is replaced.
pub(super) const RETRY: Duration = Duration::from_millis(200);

type Actor = Pin<Box<dyn Future<Output = ()>>>;

/// Runs the clients with even or with odd numbers. The first host also controls the run.
pub(super) async fn run(world: Rc<World>, host: usize) -> Result<(), SimError> {
    let mine = |at: usize| at % 2 == host;
    let mut actors: Vec<Actor> = Vec::new();
    for at in (0..world.plan.producers.len()).filter(|at| mine(*at)) {
        actors.push(Box::pin(producer::run(Rc::clone(&world), at)));
    }
    for at in (0..world.plan.consumers.len()).filter(|at| mine(*at)) {
        actors.push(Box::pin(consumer::run(Rc::clone(&world), at)));
    }
    for at in (0..world.plan.members.len()).filter(|at| mine(*at)) {
        actors.push(Box::pin(member::run(Rc::clone(&world), at)));
    }
    if host == 1 && world.plan.has(Load::Kafka) {
        actors.push(Box::pin(kafka::run(Rc::clone(&world))));
    }
    if world.plan.has(Load::Group) {
        actors.push(Box::pin(group::run(Rc::clone(&world), host)));
    }
    if host == 0 {
        actors.push(Box::pin(phases::run(Rc::clone(&world))));
    } else {
        actors.push(Box::pin(admin::run(Rc::clone(&world))));
        actors.push(Box::pin(probes::run(Rc::clone(&world))));
        actors.push(Box::pin(doctor::run(Rc::clone(&world))));
    }
    together(actors).await;
    Ok(())
}

/// Runs futures to their ends. Unlike a `join`, it polls only those that were woken.
async fn together<F: Future<Output = ()>>(futures: impl IntoIterator<Item = F>) {
    FuturesUnordered::from_iter(futures).collect().await
}

/// Creates the environment of one client.
pub(super) fn env(world: &World, client: u64) -> Env {
    let disk = SimDisk::new(0);
    let started = i64::try_from(world.now().as_millis()).unwrap_or(i64::MAX);
    let clock = TokioClock::new(EPOCH.saturating_add_millis(started));
    let seed = world.plan.seed.wrapping_mul(37).wrapping_add(client).rotate_left(9);
    Env { net: security::net(world, OPERATOR), ..Env::sim(seed, &disk, Arc::new(clock)) }
}

/// Connects as soon as a node is available. Returns `None` when the run is over.
pub(super) async fn connect(world: &World, number: u64) -> Option<Client> {
    connect_to(world, number, &world.plan.seeds()).await
}

/// Connects to the cluster of these nodes.
pub(super) async fn connect_to(world: &World, number: u64, seeds: &[String]) -> Option<Client> {
    let env = env(world, number);
    loop {
        let options = ClientOptions { request_timeout: CALL_TIMEOUT, ..ClientOptions::new(seeds) };
        match Client::with_env(env.clone(), options).await {
            Ok(client) => {
                client.set_rack(world.plan.rack(number));
                return Some(client);
            }
            Err(_) if world.is_violated() => return None,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Wraps a producer in a writer with a new process number.
fn writer(world: &World, topic: usize, producer: Producer, value_bytes: usize) -> Writer {
    let (recorder, process) = (world.recorder.clone(), Recorder::new_process());
    Writer { producer, recorder, process, first_key: world.first_key(topic), value_bytes }
}
