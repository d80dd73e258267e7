//! AMQP clients at random nodes. They check that:
//!
//! - every confirmed message reaches the work queue, and passes the delay queue in its order;
//! - a binding routes from its confirmation until its removal, or that of its queue;
//! - an exclusive queue gets no message twice, and does not outlast its connection;
//! - a stream has every confirmed message, and a consistent hash gives each key one queue;
//! - the drawn settings for dead letters, delays and the lifetime of a queue hold, also if a policy gives them.

mod channel;
mod detour;
mod drawn;
mod hash;
mod lifetime;
mod policy;
mod stream;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use amq_protocol::protocol::queue::{AMQPMethod as Queue, Bind, Declare, Delete, Unbind};
use amq_protocol::types::AMQPValue;
use duramen_env::Env;
use duramen_types::FeatureLevel;
use futures::future::{Either, OptionFuture, select};
use tokio::time::{sleep, timeout};

use self::channel::{Channel, Ended, Outcome};
use self::drawn::{Detour, Drawn, Lifetime};
use super::{RETRY, env};
use crate::simulation::load::Load;
use crate::simulation::plan::Plan;
use crate::simulation::world::{Phase, World};

const EXCHANGE: &str = "amq.topic";

/// The load continues after the faults until this many messages are confirmed.
const CONFIRMED_MIN: usize = 30;

/// Leases and claims of dead nodes end within this time.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);

struct Clients<'a> {
    world: &'a World,
    env: Env,
    last_number: Cell<u64>,
    confirmed: RefCell<BTreeSet<u64>>,
    /// The messages that have left the work queue, and the delay queue.
    received: [RefCell<BTreeSet<u64>>; 2],
    /// The exclusive queues that may exist.
    exclusive: RefCell<Vec<String>>,
    drawn: Drawn,
    /// The queue with the drawn lifetime.
    temporary: RefCell<String>,
}

pub(super) async fn run(world: &World) {
    let it = Clients {
        world,
        env: env(world, 500),
        last_number: Cell::default(),
        confirmed: RefCell::default(),
        received: Default::default(),
        exclusive: RefCell::default(),
        drawn: Drawn::new(world.plan.seed),
        temporary: RefCell::default(),
    };
    world.note(format_args!("the AMQP clients have {:?}", it.drawn));
    it.repeat(async |channel| declare_queues(channel).await).await;
    let is_newest = world.plan.level == FeatureLevel::NEWEST;
    let mut by_policy = None;
    if let Some(detour) = it.drawn.detour {
        if is_newest && it.drawn.has_policy && !matches!(detour, Detour::Delayed(_)) {
            it.set_policy(detour).await;
            by_policy = Some(detour);
        }
        it.repeat(async |channel| detour::declare(channel, detour, by_policy.is_some()).await)
            .await;
    }
    let has_hash = it.drawn.has_hash && is_newest;
    if has_hash {
        it.repeat(async |channel| hash::declare(channel).await).await;
    }
    let has_stream = it.drawn.has_stream && is_newest;
    if has_stream {
        it.repeat(async |channel| stream::declare(channel).await).await;
    }
    // A queue that expires is declared just before its use.
    if let Some(lifetime) = it.drawn.lifetime
        && !matches!(lifetime, Lifetime::Idle | Lifetime::IdleTimeoutOff)
    {
        it.declare_temporary(lifetime).await;
    }
    world.begin(Load::Amqp).await;
    futures::join!(
        Box::pin(check_routing(&it)),
        Box::pin(it.check_detour()),
        Box::pin(it.check_lifetime()),
        OptionFuture::from(has_stream.then(|| Box::pin(it.check_stream()))),
        OptionFuture::from(has_hash.then(|| Box::pin(it.check_hash()))),
        OptionFuture::from(by_policy.map(|detour| Box::pin(it.change_policies(detour)))),
    );
}

/// Runs the clients that every seed has.
async fn check_routing(it: &Clients<'_>) {
    let world = it.world;
    let enough = async {
        world.unfinished.borrow_mut().insert(Load::Amqp);
        while it.confirmed.borrow().len() < CONFIRMED_MIN {
            sleep(RETRY).await;
        }
        world.unfinished.borrow_mut().remove(&Load::Amqp);
    };
    futures::join!(
        enough,
        it.repeat(async |channel| it.publish(channel).await),
        it.repeat(async |channel| it.work(channel, || world.is_load_over()).await),
        it.repeat(async |channel| it.subscribe(channel).await),
        it.repeat(async |channel| it.churn(channel).await),
    );
    let draining = async {
        it.repeat(async |channel| it.work(channel, || it.missing(0).is_empty()).await).await;
        it.repeat(async |channel| it.read_delayed(channel).await).await;
        it.repeat(async |channel| it.probe_exclusive(channel).await).await;
    };
    if timeout(DRAIN_WITHIN, draining).await.is_err() {
        let left = [("work", it.missing(0)), ("late", it.missing(1))]
            .into_iter()
            .find(|it| !it.1.is_empty());
        world.violated(match left {
            Some((queue, lost)) => {
                format!("the confirmed messages {lost:?} did not reach the queue {queue}")
            }
            None => format!("the exclusive queue {:?} remains", it.exclusive.borrow().last()),
        });
    }
}

fn text(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}

fn declaration(queue: &str, arguments: &[(&str, AMQPValue)]) -> Declare {
    let mut declare = Declare { queue: queue.into(), ..Declare::default() };
    for (name, value) in arguments {
        declare.arguments.insert((*name).into(), value.clone());
    }
    declare
}

fn bind(queue: &str, key: &str) -> Queue {
    Queue::Bind(Bind {
        queue: queue.into(),
        exchange: EXCHANGE.into(),
        routing_key: key.into(),
        ..Bind::default()
    })
}

async fn declare_queues(channel: &mut Channel) -> Outcome {
    let work = [
        ("x-single-active-consumer", AMQPValue::Boolean(true)),
        ("x-max-priority", AMQPValue::LongInt(3)),
    ];
    let delay = [
        ("x-message-ttl", AMQPValue::LongInt(700)),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("late")),
    ];
    for declare in
        [declaration("work", &work), declaration("delay", &delay), declaration("late", &[])]
    {
        channel.queue(Queue::Declare(declare)).await?;
    }
    channel.queue(bind("work", "job.*")).await?;
    channel.queue(bind("delay", "job.#")).await
}

impl Clients<'_> {
    /// Runs a task on new connections until it succeeds.
    async fn repeat(&self, task: impl AsyncFn(&mut Channel) -> Outcome) {
        let mut node = self.env.random.below(self.world.plan.nodes);
        while !self.world.is_violated() {
            // Random choices could hit a sick node several times in a row.
            node = node % self.world.plan.nodes + 1;
            let address = format!("{}:5672", Plan::node_name(node));
            let attempt = async { task(&mut Channel::open(&self.env, &address).await?).await };
            let Err(ended) = Box::pin(attempt).await else { return };
            self.world.note(format_args!("a channel at {address} ended: {ended:?}"));
            sleep(RETRY).await;
        }
    }

    /// Runs a task, and returns whether it has ended soon enough after the load.
    async fn ends_in_time(&self, task: impl Future + Unpin) -> bool {
        let deadline = async {
            self.world.reached(Phase::Draining).await;
            sleep(DRAIN_WITHIN).await;
        };
        matches!(select(task, Box::pin(deadline)).await, Either::Left(_))
    }

    fn next_number(&self) -> u64 {
        self.last_number.update(|number| number + 1);
        self.last_number.get()
    }

    fn missing(&self, queue: usize) -> Vec<u64> {
        self.confirmed.borrow().difference(&self.received[queue].borrow()).copied().collect()
    }

    fn check(&self, holds: bool, number: u64, problem: &str) {
        if !holds {
            self.world.violated(format!("message {number} {problem}"));
        }
    }

    async fn publish(&self, channel: &mut Channel) -> Outcome {
        let mut news_due = self.world.now();
        while !self.world.is_load_over() {
            let number = self.next_number();
            // The subscriber needs news for its progress, even if confirms are slow.
            let is_news = self.world.now() >= news_due;
            if is_news {
                news_due = self.world.now() + 3 * RETRY;
            }
            let key = if is_news { "job.news" } else { "job.plain" };
            self.check(channel.publish(EXCHANGE, key, number).await?, number, "had no queue");
            self.confirmed.borrow_mut().insert(number);
            self.world.acknowledged.update(|count| count + 1);
            self.world.acknowledged_key.set(Some(0));
            self.world.advance("confirms of AMQP");
            sleep(RETRY / 4).await;
        }
        Ok(())
    }

    async fn work(&self, channel: &mut Channel, is_done: impl Fn() -> bool) -> Outcome {
        channel.consume("work").await?;
        while !is_done() {
            let (number, _) = channel.receive().await?;
            self.received[0].borrow_mut().insert(number);
        }
        Ok(())
    }

    async fn read_delayed(&self, channel: &mut Channel) -> Outcome {
        channel.consume("late").await?;
        let mut last = 0;
        while !self.missing(1).is_empty() {
            let (number, is_redelivered) = channel.receive().await?;
            if self.received[1].borrow_mut().insert(number)
                && !is_redelivered
                && self.confirmed.borrow().contains(&number)
            {
                self.check(number > last, number, "was overtaken in the delay queue");
                last = number;
            }
        }
        Ok(())
    }

    async fn subscribe(&self, channel: &mut Channel) -> Outcome {
        let name = format!("own-{}", self.next_number());
        self.exclusive.borrow_mut().push(name.clone());
        channel
            .queue(Queue::Declare(Declare { exclusive: true, ..declaration(&name, &[]) }))
            .await?;
        channel.queue(bind(&name, "*.news")).await?;
        channel.consume(&name).await?;
        let mut seen = BTreeSet::new();
        while !self.world.is_load_over() {
            let (number, is_redelivered) = channel.receive().await?;
            // The work queue does not count: its next consumer must wait for the leases of a lost one.
            self.world.advance("deliveries of AMQP");
            self.check(
                seen.insert(number) || is_redelivered,
                number,
                "is twice in an exclusive queue",
            );
        }
        Ok(())
    }

    /// Looks for one queue. The answer closes the channel.
    async fn probe_exclusive(&self, channel: &mut Channel) -> Outcome {
        let Some(name) = self.exclusive.borrow().last().cloned() else { return Ok(()) };
        let found = channel
            .queue(Queue::Declare(Declare { passive: true, ..declaration(&name, &[]) }))
            .await;
        if found == Err(Ended::Closed(404)) {
            self.exclusive.borrow_mut().pop();
        }
        found.and(Err(Ended::Lost))
    }

    async fn churn(&self, channel: &mut Channel) -> Outcome {
        while !self.world.is_load_over() {
            let number = self.next_number();
            let name = &*format!("short-{number}");
            let declare = || Queue::Declare(declaration(name, &[]));
            let delete = || Queue::Delete(Delete { queue: name.into(), ..Delete::default() });
            let unbind = Unbind {
                queue: name.into(),
                exchange: EXCHANGE.into(),
                routing_key: name.into(),
                ..Unbind::default()
            };
            let steps = [
                (declare(), false),
                (bind(name, name), true),
                (Queue::Unbind(unbind), false),
                (bind(name, name), true),
                (delete(), false),
                (declare(), false),
                (delete(), false),
            ];
            for (step, (method, is_bound)) in steps.into_iter().enumerate() {
                channel.queue(method).await?;
                let is_routed = channel.publish(EXCHANGE, name, number).await?;
                self.check(
                    is_routed == is_bound,
                    number,
                    &format!("was routed wrongly after step {step}"),
                );
            }
            sleep(5 * RETRY).await;
        }
        Ok(())
    }
}
