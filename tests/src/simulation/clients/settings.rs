//! A queue with drawn settings, some of which change during the faults.
//!
//! ```text
//! table ─▶ producer, workers, changes ─▶ history ─▶ checks of deliveries and fates ◀─ audit
//! ```

mod audit;
mod deliveries;
mod fates;
mod history;
mod producer;
mod table;
#[cfg(test)]
mod tests;
mod worker;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use duramen_client::{Client, ConsumerRecord, ErrorCode, ProducerOptions, Queue, QueueChange};
use futures::future::join;
use tokio::time::sleep;

use self::history::History;
use self::table::{Change, Settings};
use super::{RETRY, together};
use crate::simulation::SimError;
use crate::simulation::load::Load;
use crate::simulation::plan::TASKS;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const WORKERS: usize = 2;

struct Clients<'a> {
    world: &'a World,
    client: &'a Client,
    queue: Queue,
    partitions: u32,
    rng: Rng,
    /// When all workers pause, so that tasks expire, overflow and leave for the tier.
    rest: Range<Duration>,
    history: RefCell<History>,
    is_audited: Cell<bool>,
}

pub(super) async fn run(world: &World, client: &Client) {
    let it = Clients::new(world, client);
    it.require(Box::pin(it.create()).await.map_err(|error| error.to_string()));
    world.begin(Load::Settings).await;
    let leading = async {
        join(Box::pin(it.produce()), Box::pin(it.alter())).await;
        it.require(Box::pin(it.check()).await);
        it.is_audited.set(true);
    };
    join(leading, together((0..WORKERS).map(|worker| it.work(worker)))).await;
}

impl<'a> Clients<'a> {
    fn new(world: &'a World, client: &'a Client) -> Self {
        let plan = &world.plan;
        let rng = Rng::new(plan.seed, 1_300);
        let partitions = plan.topic(TASKS).map_or(1, |at| plan.topics[at].partitions);
        let mut settings = Settings::draw(&rng, partitions);
        if plan.level < duramen_types::FeatureLevel::FOURTEEN {
            settings.initial.retain(|name, _| !name.starts_with("forward"));
            settings.changes.retain(|it| !it.name.starts_with("forward"));
        }
        let history = History {
            settings,
            tasks: Vec::new(),
            has_wrong_clocks: plan.has_wrong_clocks,
            has_tier: world.has_tier(),
        };
        let rest_at = world.now() + Duration::from_secs(rng.of(0..=plan.faults_for.as_secs()));
        Self {
            world,
            client,
            queue: client.queue(TASKS),
            partitions,
            rest: rest_at..rest_at + plan.faults_for / rng.pick(&[2, 4, 20]),
            rng,
            history: RefCell::new(history),
            is_audited: Cell::default(),
        }
    }

    /// Ends the run if there is a problem.
    fn require<T>(&self, result: Result<T, String>) -> Option<T> {
        result.map_err(|problem| self.world.violated(format!("queue {TASKS}: {problem}"))).ok()
    }

    /// Returns the task of a record of the queue's topic, and records its offset.
    fn locate(&self, record: &ConsumerRecord) -> Result<usize, String> {
        let mut history = self.history.borrow_mut();
        let number = history.identify(record)?;
        history.place(number, record.offset.get())?;
        Ok(number)
    }

    /// Creates the queue after some records, so that its start matters.
    async fn create(&self) -> Result<(), SimError> {
        let start = async || self.client.producer(TASKS, ProducerOptions::default()).await;
        self.send_burst(&self.world.insist("start a producer", start).await?).await?;
        let skips = self.history.borrow().settings.first("start") == "latest";
        self.history.borrow_mut().tasks.iter_mut().for_each(|it| it.is_before_start = skips);
        let mut change = QueueChange::default().topic(TASKS);
        for (name, value) in &self.history.borrow().settings.initial {
            change = change.set(*name, *value);
        }
        self.world.note(format_args!("{TASKS} starts with {:?}", change.set));
        let create = async || match self.queue.create(change.clone()).await {
            Err(error) if error.code() != Some(ErrorCode::QueueExists) => Err(error),
            _ => Ok(()),
        };
        Ok(self.world.insist("create it", create).await?)
    }

    async fn alter(&self) {
        let changes = self.history.borrow().settings.changes.clone();
        let pause_ms = 1_000 * self.world.plan.faults_for.as_secs() / (changes.len() as u64 + 1);
        for (at, Change { name, value, .. }) in changes.into_iter().enumerate() {
            sleep(Duration::from_millis(self.rng.of(pause_ms / 2..=pause_ms))).await;
            let began = self.world.now();
            while let Err(error) = self.queue.alter(QueueChange::default().set(name, value)).await {
                self.world.note(format_args!("could not alter {TASKS}: {error}"));
                sleep(RETRY).await;
            }
            self.world.note(format_args!("{TASKS} has {name}={value}"));
            self.history.borrow_mut().settings.changes[at].during = began..self.world.now();
        }
    }

    async fn check(&self) -> Result<(), String> {
        let audit = self.audit().await;
        let history = self.history.borrow();
        let checked = audit.and_then(|audit| {
            let stored = audit.fates.len();
            self.world.note(format_args!("{TASKS} has ended {:?} of {stored}", audit.ended));
            deliveries::check(&history)?;
            fates::check(&history, &audit)
        });
        checked.map_err(|problem| format!("{problem}; {:?}", history.settings))
    }
}
