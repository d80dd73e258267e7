//! Service Bus clients at random nodes, which compete for a few sessions. [`SessionHistory`] checks
//! their observations.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_checker::sessions::{Owner, SessionHistory, Tick};
use duramen_client::{Client, QueueChange};
use duramen_env::Env;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{RETRY, env};
use crate::servicebus::{Delivery, Failed, Management, Outcome, Peer};
use crate::simulation::load::Load;
use crate::simulation::plan::{Plan, SESSION_JOBS as JOBS, SESSION_RESULTS as RESULTS};
use crate::simulation::world::{Phase, World};

const SESSIONS: u64 = 4;
const LEASE: Duration = Duration::from_secs(3);
const LOCK_LOST: &str = "com.microsoft:session-lock-lost";

/// How long the load may continue after the faults, and how long the backlog may take.
const FINISH_WITHIN: Duration = Duration::from_secs(60);

/// A run fails unless each of these has happened.
const EVENTS: [&str; 13] = [
    "send",
    "complete",
    "abandon",
    "commit",
    "commit state",
    "commit schedule",
    "output",
    "renew",
    "set state",
    "inherit state",
    "close",
    "vanish",
    "lose lock",
];

struct Clients<'a> {
    world: &'a World,
    env: Env,
    history: RefCell<SessionHistory>,
    unseen: RefCell<BTreeSet<&'static str>>,
    /// The times of the scheduled outputs, in milliseconds since 1970.
    scheduled: RefCell<BTreeMap<Tick, i64>>,
}

/// A locked session with its links.
struct Held {
    owner: Owner,
    receiver: u32,
    management: Management,
    /// `None` unless the session uses transactions.
    forwarding: Option<Forwarding>,
}

/// The links of transactions.
struct Forwarding {
    coordinator: u32,
    outputs: u32,
    schedule: Management,
}

pub(super) async fn run(world: &World, client: &Client) {
    for (queue, sessions) in [(JOBS, "on"), (RESULTS, "off")] {
        let change = QueueChange::default()
            .topic(queue)
            .set("sessions", sessions)
            .set("leases", "strict")
            .set("lease", format!("{}s", LEASE.as_secs()))
            .set("start", "earliest")
            .set("retry", "none")
            .set("max.deliveries", "unlimited");
        if let Err(error) = client.queue(queue).create(change).await {
            return world.violated(format!("the run did not start: {error}"));
        }
    }
    let it = &Clients {
        world,
        env: env(world, 500),
        history: RefCell::default(),
        unseen: RefCell::new(EVENTS.into()),
        scheduled: RefCell::default(),
    };
    world.begin(Load::ServiceBus).await;
    let senders = (0..SESSIONS).map(|at| it.repeat(async move |peer| it.send(peer, at).await));
    let workers = (0..2 * SESSIONS).map(|at| async move {
        while !world.is_load_over() {
            it.repeat(async |peer| it.work(peer, at % SESSIONS).await).await;
        }
    });
    let reader = async {
        while !world.is_load_over() {
            it.repeat(async |peer| it.read_outputs(peer).await).await;
            sleep(LEASE).await;
        }
    };
    futures::join!(it.end_load(), join_all(senders), join_all(workers), reader);
    if timeout(FINISH_WITHIN, Box::pin(it.finish())).await.is_err() {
        let missing = it.history.borrow().missing();
        world.violated(format!("the queues did not drain; lost or without output: {missing:?}"));
    }
    if !world.is_violated() && !it.unseen.borrow().is_empty() {
        world.violated(format!("these events never happened: {:?}", it.unseen.borrow()));
    }
}

const fn has_transactions(session: u64) -> bool {
    session.is_multiple_of(2)
}

/// Damaged content becomes a tick that the history does not know.
fn tick_in(bytes: &[u8]) -> Tick {
    <[u8; 8]>::try_from(bytes).map_or(0, Tick::from_be_bytes)
}

/// The node repeats its calls, so these refusals can follow a call that was applied.
fn may_be_applied(failed: &Failed) -> bool {
    let conditions =
        [LOCK_LOST, "com.microsoft:timeout", "com.microsoft:server-busy", "amqp:connection:forced"];
    matches!(failed, Failed::Lost | Failed::Silent) || conditions.iter().any(|it| failed.is(it))
}

impl Clients<'_> {
    fn record<T>(&self, change: impl FnOnce(&mut SessionHistory) -> T) -> T {
        let mut history = self.history.borrow_mut();
        let result = change(&mut history);
        history.findings.drain(..).for_each(|it| self.world.violated(it));
        result
    }

    fn tick(&self) -> Tick {
        self.record(SessionHistory::tick)
    }

    fn saw(&self, event: &'static str, detail: impl std::fmt::Debug) {
        self.unseen.borrow_mut().remove(event);
        self.world.note(format_args!("{event} {detail:?}"));
    }

    fn one_in(&self, count: u64) -> bool {
        self.env.random.below(count) == 0
    }

    /// Runs a task on new connections until it succeeds.
    async fn repeat(&self, task: impl AsyncFn(&mut Peer) -> Outcome) {
        while !self.world.is_violated() {
            let node = Plan::node_name(1 + self.env.random.below(self.world.plan.nodes));
            let address = format!("{node}:5672");
            let attempt = async { task(&mut self.open(&address).await?).await };
            let Err(failed) = Box::pin(attempt).await else { return };
            self.world.note(format_args!("a connection to {node} ended: {failed:?}"));
            if failed.is(LOCK_LOST) {
                self.saw("lose lock", &node);
            }
            sleep(RETRY).await;
        }
    }

    async fn open(&self, address: &str) -> Outcome<Peer> {
        if self.one_in(4) {
            return Peer::open_websocket(&self.env, address).await;
        }
        Peer::open(&self.env, address).await
    }

    async fn end_load(&self) {
        let world = self.world;
        world.unfinished.borrow_mut().insert(Load::ServiceBus);
        world.reached(Phase::Healing).await;
        let until = world.now() + FINISH_WITHIN;
        let is_enough = || {
            self.unseen.borrow().is_empty()
                && world.acknowledged.get() >= world.plan.acknowledged_min
        };
        while !is_enough() && world.now() < until {
            world.entered.set(world.now());
            sleep(RETRY).await;
        }
        world.unfinished.borrow_mut().remove(&Load::ServiceBus);
    }

    /// Empties both queues. The last pass finds outputs that were stored late or twice.
    async fn finish(&self) {
        let mut clean_passes = 0;
        while clean_passes < 2 && !self.world.is_violated() {
            join_all(
                (0..SESSIONS).map(|at| self.repeat(async move |peer| self.empty(peer, at).await)),
            )
            .await;
            sleep(LEASE).await;
            self.repeat(async |peer| self.read_outputs(peer).await).await;
            clean_passes =
                if self.record(|it| it.missing().is_empty()) { clean_passes + 1 } else { 0 };
        }
    }

    async fn send(&self, peer: &mut Peer, session: u64) -> Outcome {
        let link = peer.sender(JOBS).await?;
        while !self.world.is_load_over() {
            let number = self.record(|it| it.sending(session, has_transactions(session)));
            peer.send(link, &session.to_string(), &number.to_be_bytes(), None).await?;
            self.record(|it| it.accepted(number));
            self.saw("send", (session, number));
            self.world.acknowledged.update(|count| count + 1);
            self.world.answered(JOBS, 0);
            self.world.advance("sends of Service Bus");
            sleep(3 * RETRY).await;
        }
        Ok(())
    }

    /// Locks a session, and reads its state.
    async fn accept(&self, peer: &mut Peer, session: u64) -> Outcome<Held> {
        let name = session.to_string();
        let management = peer.management(JOBS, &name).await?;
        let forwarding = if has_transactions(session) {
            Some(Forwarding {
                coordinator: peer.coordinator().await?,
                outputs: peer.sender(RESULTS).await?,
                schedule: peer.management(RESULTS, "output").await?,
            })
        } else {
            None
        };
        let began = self.tick();
        let receiver = peer.receiver(JOBS, Some(&name)).await?;
        let owner = self.record(|it| it.granted(session, began));
        self.saw("grant", owner);
        let began = self.tick();
        let state = peer.state(&management).await?.as_deref().map(tick_in);
        self.record(|it| it.read(owner, began, state));
        if let Some(state) = state {
            self.saw("inherit state", (owner, state));
        }
        Ok(Held { owner, receiver, management, forwarding })
    }

    /// Pauses between two operations, sometimes for longer than the lock lasts.
    async fn hesitate(&self) {
        let most = if self.one_in(8) && !self.world.is_load_over() { 7_000 } else { 200 };
        sleep(Duration::from_millis(self.env.random.below(most))).await;
    }

    /// Owns a session for a few operations.
    async fn work(&self, peer: &mut Peer, session: u64) -> Outcome {
        if self.world.is_load_over() {
            return Ok(());
        }
        let held = self.accept(peer, session).await?;
        for _ in 0..=self.env.random.below(5) {
            self.hesitate().await;
            match self.env.random.below(4) {
                0 => self.renew(peer, &held).await?,
                1 => {
                    let state = self.record(|it| it.writing(held.owner));
                    peer.set_state(&held.management, &state.to_be_bytes(), None).await?;
                    self.record(|it| it.written(held.owner, state));
                    self.saw("set state", (held.owner, state));
                }
                _ => self.process(peer, &held).await?,
            }
        }
        if self.one_in(3) {
            self.saw("vanish", held.owner);
            // The connection stays open and silent, and then ends without a `close`.
            sleep(Duration::from_secs(self.env.random.below(2 * LEASE.as_secs()))).await;
        } else {
            peer.close().await?;
            self.saw("close", held.owner);
        }
        Ok(())
    }

    /// Completes a batch. It may abandon the last message, which leaves none unsettled.
    async fn process(&self, peer: &mut Peer, held: &Held) -> Outcome {
        let batch = self.receive(peer, held).await?;
        if held.forwarding.is_some() && batch.len() > 1 && self.one_in(2) {
            return self.complete(peer, held, &batch).await;
        }
        for (place, delivery) in batch.iter().enumerate() {
            self.hesitate().await;
            if place + 1 == batch.len() && self.one_in(3) {
                let began = self.tick();
                peer.abandon(delivery).await?;
                self.record(|it| it.confirmed(held.owner, began));
                self.saw("abandon", (held.owner, tick_in(delivery.body())));
            } else {
                self.complete(peer, held, std::slice::from_ref(delivery)).await?;
            }
        }
        Ok(())
    }

    async fn empty(&self, peer: &mut Peer, session: u64) -> Outcome {
        let held = self.accept(peer, session).await?;
        loop {
            let batch = self.receive(peer, &held).await?;
            if batch.is_empty() {
                return peer.close().await;
            }
            for delivery in &batch {
                self.complete(peer, &held, std::slice::from_ref(delivery)).await?;
            }
            self.renew(peer, &held).await?;
        }
    }

    async fn renew(&self, peer: &mut Peer, held: &Held) -> Outcome {
        let began = self.tick();
        peer.renew(&held.management).await?;
        self.record(|it| it.confirmed(held.owner, began));
        self.saw("renew", held.owner);
        Ok(())
    }

    async fn receive(&self, peer: &mut Peer, held: &Held) -> Outcome<Vec<Delivery>> {
        let began = self.tick();
        let batch = peer.drain(held.receiver, 3).await?;
        if !batch.is_empty() {
            self.world.advance("receives of Service Bus");
        }
        for number in batch.iter().map(|it| tick_in(it.body())) {
            self.saw("deliver", (held.owner, number));
            self.record(|it| it.delivered(held.owner, began, number));
        }
        Ok(batch)
    }

    /// Completes messages at once. Without transactions, that is possible only for one.
    async fn complete(&self, peer: &mut Peer, held: &Held, deliveries: &[Delivery]) -> Outcome {
        let attempts: Vec<_> =
            deliveries.iter().map(|it| (tick_in(it.body()), self.tick())).collect();
        let announce = || {
            for &(number, attempt) in &attempts {
                self.record(|it| it.completing(held.owner, number, attempt));
            }
        };
        let (event, outcome) = if let Some(links) = &held.forwarding {
            let id = peer.declare(links.coordinator).await?;
            let due = self.one_in(2).then(|| self.env.clock.now().as_millis() + 3_000);
            for (delivery, (_, attempt)) in deliveries.iter().zip(&attempts) {
                peer.complete(delivery, Some(&id)).await?;
                let body = attempt.to_be_bytes();
                match due {
                    Some(due) => {
                        self.scheduled.borrow_mut().insert(*attempt, due);
                        peer.schedule(&links.schedule, &body, due, &id).await?;
                    }
                    None => peer.send(links.outputs, "output", &body, Some(&id)).await?,
                }
            }
            let state = self.one_in(2).then(|| self.record(|it| it.writing(held.owner)));
            if let Some(state) = state {
                peer.set_state(&held.management, &state.to_be_bytes(), Some(&id)).await?;
            }
            announce();
            let committed = peer.commit(links.coordinator, id).await;
            if let (Some(due), Ok(())) = (due, &committed) {
                self.saw("commit schedule", due);
            }
            if let (Some(state), Ok(())) = (state, &committed) {
                self.record(|it| it.written(held.owner, state));
                self.saw("commit state", (held.owner, state));
            }
            ("commit", committed)
        } else {
            announce();
            ("complete", peer.complete(&deliveries[0], None).await)
        };
        for (number, attempt) in attempts {
            match &outcome {
                Ok(()) => {
                    self.saw(event, (held.owner, number, attempt));
                    self.record(|it| it.completed(number, attempt));
                }
                Err(failed) if may_be_applied(failed) => {}
                Err(_) => self.record(|it| it.refused(number, attempt)),
            }
        }
        outcome
    }

    fn check_is_due(&self, attempt: Tick) {
        let Some(due) = self.scheduled.borrow().get(&attempt).copied() else { return };
        let early_ms = due - self.env.clock.now().as_millis();
        // Even the right clocks of the nodes differ by up to a second.
        if early_ms > 1_000 && !self.world.plan.has_wrong_clocks {
            self.world.violated(format!("the output of {attempt} is {early_ms} ms early"));
        }
    }

    async fn read_outputs(&self, peer: &mut Peer) -> Outcome {
        let link = peer.receiver(RESULTS, None).await?;
        loop {
            let batch = peer.drain(link, 10).await?;
            if batch.is_empty() {
                return peer.close().await;
            }
            for delivery in &batch {
                let attempt = tick_in(delivery.body());
                self.saw("output", attempt);
                self.check_is_due(attempt);
                self.record(|it| it.output(attempt, delivery.sequence_number()));
                peer.complete(delivery, None).await?;
            }
        }
    }
}
