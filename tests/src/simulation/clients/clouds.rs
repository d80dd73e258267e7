//! Clients of SQS, Pub/Sub and Azure Storage Queue at random nodes. Each queue has one sender and two
//! unreliable workers, and a [`Book`] checks what they see.

mod azure;
mod book;
mod fan_out;
mod line;
mod moves;
mod pubsub;
mod pubsub_rest;
mod replays;
mod sqs;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use duramen_client::Client;
use duramen_types::FeatureLevel;
use futures::future::join_all;
use tokio::time::sleep;

use self::azure::Azure;
use self::book::{Book, Promises, group_of, text_of};
use self::fan_out::FanOut;
use self::line::Line;
use self::moves::Moves;
use self::pubsub::PubSub;
use self::pubsub_rest::PubSubRest;
use self::replays::Replays;
use self::sqs::Sqs;
use super::drained::drained;
use super::{RETRY, together};
use crate::simulation::SimError;
use crate::simulation::clouds::Cloud;
use crate::simulation::load::Load;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The visibility timeout, or ack deadline.
const LEASE_SECONDS: u8 = 3;
const LEASE: Duration = Duration::from_secs(LEASE_SECONDS as u64);

/// The most messages in a response.
const BATCH: u8 = 5;

/// The mean time between two messages of a queue.
const PAUSE_MS: u64 = 300;

type Outcome<T = ()> = Result<T, SimError>;
type Call<'a, T = ()> = futures::future::LocalBoxFuture<'a, Outcome<T>>;

/// A message to send.
struct Letter {
    /// Its deduplication id.
    number: usize,
    group: String,
    text: String,
}

/// A delivered message.
struct Received {
    text: String,
    receipt: String,
}

/// The message on which a worker works.
struct Held {
    number: usize,
    receipt: String,
    /// When the call that delivered it began.
    asked: Duration,
}

/// The calls of a protocol for one queue.
trait Service {
    /// Returns the name by which the SDK knows the queue.
    fn queue(&self) -> &'static str;

    fn promises(&self) -> Promises;

    /// Creates the queue unless it exists.
    fn create<'a>(&'a self, line: &'a Line) -> Call<'a>;

    fn send<'a>(&'a self, line: &'a Line, letter: &'a Letter) -> Call<'a>;

    fn receive<'a>(&'a self, line: &'a Line) -> Call<'a, Vec<Received>>;

    /// Hides a message from now on; 0 abandons it. Returns its next receipt.
    fn hide<'a>(&'a self, line: &'a Line, receipt: &'a str, seconds: u8) -> Call<'a, String>;

    fn delete<'a>(&'a self, line: &'a Line, receipt: &'a str) -> Call<'a>;
}

/// The clients of one queue.
struct Driver<'a> {
    world: &'a World,
    rng: &'a Rng,
    cloud: Cloud,
    service: Box<dyn Service>,
    book: RefCell<Book>,
    is_drained: Cell<bool>,
}

pub(super) async fn run(world: &World, client: &Client) {
    let rng = &Rng::new(world.plan.seed, 1_201);
    let mut drivers = Vec::new();
    for cloud in Cloud::of(&world.plan) {
        let service: Box<dyn Service> = match cloud {
            Cloud::Sqs => Box::new(Sqs {
                is_fifo: rng.percent(60),
                has_topic: world.plan.level >= FeatureLevel::FOURTEEN,
            }),
            Cloud::PubSub => {
                let grpc = PubSub { is_ordered: rng.percent(50), is_exactly_once: rng.percent(50) };
                if world.plan.seed.is_multiple_of(2) {
                    Box::new(PubSubRest(grpc))
                } else {
                    Box::new(grpc)
                }
            }
            Cloud::Azure => Box::new(Azure),
        };
        world.note(format_args!("{} has {:?}", service.queue(), service.promises()));
        let book = RefCell::new(Book::new(service.promises()));
        drivers.push(Driver { world, rng, cloud, service, book, is_drained: Cell::default() });
    }
    join_all(drivers.iter().map(Driver::create)).await;
    let moves = Moves::draw(world);
    join_all(moves.iter().map(Moves::create)).await;
    let fan_out = FanOut::draw(world);
    join_all(fan_out.iter().map(FanOut::create)).await;
    let replays = Replays::draw(world);
    join_all(replays.iter().map(Replays::create)).await;
    world.begin(Load::Clouds).await;
    let working = together(drivers.iter().map(|driver| driver.run(client)));
    let moving = join_all(moves.iter().map(|it| it.run(client)));
    let publishing = join_all(fan_out.iter().map(|it| it.run(client)));
    let replaying = join_all(replays.iter().map(|it| it.run(client)));
    futures::future::join4(working, moving, publishing, replaying).await;
}

impl Driver<'_> {
    fn line(&self) -> Line {
        Line::new(self.world, self.cloud, self.rng.of(10_000..=1_000_000))
    }

    /// Ends the run if there is a problem.
    fn require<T>(&self, result: Result<T, String>) -> Option<T> {
        let queue = self.service.queue();
        result.map_err(|problem| self.world.violated(format!("queue {queue}: {problem}"))).ok()
    }

    fn note(&self, event: impl std::fmt::Display) {
        self.world.note(format_args!("{} {event}", self.service.queue()));
    }

    async fn create(&self) {
        let line = &self.line();
        let create = async || line.attempt(self.service.create(line)).await;
        self.require(self.world.insist("create it", create).await);
    }

    async fn run(&self, client: &Client) {
        let sending = async {
            self.send().await;
            let queue = client.queue(self.service.queue());
            let state = Box::pin(drained(self.world, &queue, |it| it.dead == 0)).await;
            self.require(state.and_then(|_| self.book.borrow().check_empty()));
            self.is_drained.set(true);
        };
        futures::future::join(sending, together([self.work(), self.work()])).await;
    }

    async fn send(&self) {
        let line = &self.line();
        let deduplicates = self.service.promises().deduplicates;
        let mut number = self.book.borrow_mut().add();
        while !self.world.is_load_over() {
            let is_sent = self.send_one(line, number, text_of(number)).await;
            if is_sent {
                self.book.borrow_mut().acknowledge(number);
                self.world.acknowledged.update(|count| count + 1);
                self.world.advance(&format!("sends of {:?}", self.cloud));
            }
            if is_sent && deduplicates && self.rng.percent(20) {
                let earlier = number.saturating_sub(self.rng.place(30));
                self.send_one(line, earlier, format!("a duplicate of {earlier}")).await;
            }
            // Without deduplication, a repeated call may store its message twice.
            if is_sent || !deduplicates {
                number = self.book.borrow_mut().add();
            }
            sleep(Duration::from_millis(self.rng.of(0..=2 * PAUSE_MS))).await;
        }
    }

    async fn send_one(&self, line: &Line, number: usize, text: String) -> bool {
        let letter = Letter { number, group: format!("group-{}", group_of(number)), text };
        let result = line.attempt(self.service.send(line, &letter)).await;
        self.note(format_args!("send of {number}: {result:?}"));
        result.is_ok()
    }

    async fn work(&self) {
        let line = &self.line();
        while !self.is_drained.get() {
            if let Err(error) = self.work_on_batch(line).await {
                self.note(format_args!("worker has failed: {error}"));
            }
            sleep(if self.world.is_load_over() { RETRY / 2 } else { 3 * RETRY }).await;
        }
    }

    /// Stops at the first message that it does not delete, as the worker of an ordered queue must.
    async fn work_on_batch(&self, line: &Line) -> Outcome {
        let asked = self.world.now();
        let batch = line.attempt(self.service.receive(line)).await?;
        let texts = batch.iter().map(|it| it.text.as_str());
        let numbers = self.book.borrow_mut().deliver(texts, asked..self.world.now());
        let numbers = self.require(numbers).unwrap_or_default();
        if !numbers.is_empty() {
            self.note(format_args!("delivers {numbers:?}, asked at {}", asked.as_millis()));
            self.world.advance(&format!("deliveries of {:?}", self.cloud));
        }
        for (Received { receipt, .. }, &number) in batch.into_iter().zip(&numbers) {
            let mut held = Held { number, receipt, asked };
            match self.rng.of(0..=99) {
                _ if self.world.is_load_over() => {}
                0..2 => return Ok(()),
                2 => sleep(LEASE + RETRY).await,
                3..10 => {
                    self.book.borrow_mut().abandon(&numbers);
                    return self.hide(line, &mut held, 0).await;
                }
                10..20 => {
                    self.hide(line, &mut held, 2 * LEASE_SECONDS).await?;
                    // The other worker then shows whether the extension holds.
                    if self.rng.percent(20) {
                        return Ok(());
                    }
                }
                _ => {}
            }
            self.book.borrow_mut().begin_deletion(number);
            line.attempt(self.service.delete(line, &held.receipt)).await?;
            self.note(format_args!("has deleted {number}"));
            self.book.borrow_mut().end_deletion(number, asked..self.world.now());
        }
        Ok(())
    }

    async fn hide(&self, line: &Line, held: &mut Held, seconds: u8) -> Outcome {
        let number = held.number;
        let until = self.world.now() + Duration::from_secs(seconds.into());
        self.note(format_args!("hides {number} for {seconds} s"));
        self.book.borrow_mut().begin_update(number);
        let next = line.attempt(self.service.hide(line, &held.receipt, seconds)).await?;
        if next == held.receipt {
            self.book.borrow_mut().end_update(number, until, held.asked..self.world.now());
        }
        self.note(format_args!("has hidden {number}"));
        held.receipt = next;
        Ok(())
    }
}
