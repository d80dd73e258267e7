//! The state that the clients of a mixed run share with each other and with the machines.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{Client, PartitionId};
use tokio::time::{sleep, timeout};

use super::history::{Deletion, History, Topic};
use super::machines::Action;
use crate::simulation::clients::{RETRY, connect};
use crate::simulation::node::Node;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The only partition of each topic.
pub(super) const PARTITION: PartitionId = PartitionId::new(0);

/// The name of the header with the id of a write.
pub(super) const ID: &str = "id";

/// The name of the queue and of the group.
pub(super) const WORKERS: &str = "workers";

/// Maximum time for anything that a healthy cluster must do.
const PATIENCE: Duration = Duration::from_secs(30);

/// What has not happened, although it must. It ends the run.
pub(super) type Failure = String;

/// The shared state. All of it is used by one thread.
pub(super) struct Stage {
    pub(super) world: Rc<World>,
    /// The nodes of the original cluster.
    pub(super) nodes: Vec<Rc<Node>>,
    pub(super) history: RefCell<History>,
    /// What happens to the machines after the current step.
    pub(super) actions: RefCell<Vec<Action>>,
    /// Whether the load must not change the metadata.
    pub(super) is_metadata_quiet: Cell<bool>,
    /// A topic whose writer waits.
    pub(super) paused: Cell<Option<Topic>>,
    pub(super) is_queue_paused: Cell<bool>,
    pub(super) are_writers_done: Cell<bool>,
    pub(super) are_workers_done: Cell<bool>,
}

impl Stage {
    pub(super) fn new(world: &Rc<World>, nodes: Vec<Rc<Node>>) -> Self {
        Self {
            world: Rc::clone(world),
            nodes,
            history: RefCell::default(),
            actions: RefCell::default(),
            is_metadata_quiet: Cell::default(),
            paused: Cell::default(),
            is_queue_paused: Cell::default(),
            are_writers_done: Cell::default(),
            are_workers_done: Cell::default(),
        }
    }

    /// Returns the random generator of one part of the run.
    pub(super) fn rng(&self, part: u64) -> Rng {
        Rng::new(self.world.plan.seed, 2_000 + part)
    }

    /// Connects a client to the original cluster. Each client needs its own number.
    pub(super) async fn connect(&self, number: u64) -> Result<Client, Failure> {
        connect(&self.world, number).await.ok_or_else(|| "no node has answered".to_owned())
    }

    pub(super) fn act(&self, action: Action) {
        self.actions.borrow_mut().push(action);
    }

    /// Counts an event for the figures, and adds it to the trace.
    pub(super) fn count(&self, event: &str) {
        self.world.note(event);
        self.world.count(event);
    }

    /// Waits until the load may add entries to the metadata's log, as a backup does.
    pub(super) async fn may_change_metadata(&self) {
        while self.is_metadata_quiet.get() {
            sleep(RETRY).await;
        }
    }

    /// Asks once to delete the records before an offset.
    pub(super) async fn delete_records(&self, client: &Client, topic: Topic, before: u64) {
        let asked = self.world.now();
        self.history.borrow_mut().deletions.push(Deletion { topic, before, asked });
        let offset = duramen_client::Offset::new(before);
        if client.admin().delete_records(topic, PARTITION, offset).await.is_ok() {
            self.world.note(format_args!("{topic} is deleted before {before}"));
            self.world.count("deletions");
        }
    }

    /// Repeats a call until it succeeds. The failure has the `problem` and the last error.
    pub(super) async fn retry<T, E: Display>(
        &self,
        problem: impl Display,
        mut call: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, Failure> {
        let mut last = "no answer".to_owned();
        let calling = Box::pin(async {
            loop {
                match call().await {
                    Ok(value) => return value,
                    Err(error) => last = error.to_string(),
                }
                self.world.note(format_args!("retry: {last}"));
                sleep(RETRY).await;
            }
        });
        let called = timeout(PATIENCE, calling).await;
        called.map_err(|_| format!("{problem} for {} s: {last}", PATIENCE.as_secs()))
    }

    /// Waits for a condition. It is checked in every step, so that a fault can follow it at once.
    pub(super) async fn until(
        &self,
        problem: impl Display,
        holds: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let waiting = async {
            while !holds() {
                sleep(Duration::from_millis(self.world.plan.tick_ms)).await;
            }
        };
        let waited = timeout(PATIENCE, waiting).await;
        waited.map_err(|_| format!("{problem} for {} s", PATIENCE.as_secs()))
    }
}

/// Sleeps for a random number of milliseconds.
pub(super) async fn pause(rng: &Rng, millis: RangeInclusive<u64>) {
    sleep(Duration::from_millis(rng.of(millis))).await;
}

/// Decodes the value of the header [`ID`].
pub(super) fn id_of(record: &duramen_client::ConsumerRecord) -> Option<usize> {
    let header = record.headers.iter().find(|header| header.key == ID)?;
    std::str::from_utf8(header.value.as_deref()?).ok()?.parse().ok()
}
