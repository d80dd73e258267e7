//! A subscription of Pub/Sub that keeps returning to its start, by a seek or by Kafka's
//! `AlterShareGroupOffsets`. Each acknowledged message must then arrive again, despite old ack ids.
//! A seek to the publish time of a message must return that message and the later ones.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_client::Client;
use duramen_types::time::{Reading, show};
use duramen_types::{FeatureLevel, Timestamp};
use http::Request;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::drained::drained;
use super::super::{RETRY, Session};
use super::pubsub_rest::{call, received};
use super::{LEASE_SECONDS, Line, Outcome, PAUSE_MS};
use crate::simulation::clouds::Cloud;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// The name of the topic and of the queue.
const NAME: &str = "replayed";
const TOPIC: &str = "projects/sim/topics/replayed";
const SUBSCRIPTION: &str = "projects/sim/subscriptions/replayed";
const SNAPSHOT: &str = "projects/sim/snapshots/empty";

#[derive(Clone, Copy, Debug)]
enum Way {
    Time,
    PublishTime,
    Snapshot,
    ShareGroup,
}

/// What the client knows.
#[derive(Default)]
struct Account {
    sent: u64,
    acknowledged: BTreeSet<String>,
    /// The messages that have not arrived since their send or the last return.
    owed: BTreeSet<String>,
    /// The ack ids that the client has not sent yet.
    receipts: Vec<String>,
    /// The publish time of each message that has arrived.
    published: BTreeMap<String, Timestamp>,
    /// The latest target of a seek that got no response. The seek may take effect at any time, so
    /// earlier messages are never owed again.
    unanswered_seek: Option<Timestamp>,
}

impl Account {
    /// Expects the messages that were published at a time or later to arrive again.
    fn owe_since(&mut self, time: Option<Timestamp>) {
        self.owed.clone_from(&self.acknowledged);
        for since in [time, self.unanswered_seek].into_iter().flatten() {
            self.owed.retain(|text| self.published.get(text).is_some_and(|at| *at >= since));
        }
    }
}

pub(super) struct Replays<'a> {
    world: &'a World,
    rng: Rng,
}

impl<'a> Replays<'a> {
    pub(super) fn draw(world: &'a World) -> Option<Self> {
        let rng = Rng::new(world.plan.seed, 1_204);
        let has_pubsub = Cloud::of(&world.plan).iter().any(|it| matches!(it, Cloud::PubSub));
        let is_drawn = has_pubsub && world.plan.level >= FeatureLevel::FOURTEEN && rng.percent(50);
        is_drawn.then_some(Self { world, rng })
    }

    fn line(&self) -> Line {
        Line::new(self.world, Cloud::PubSub, self.rng.of(10_000..=1_000_000))
    }

    pub(super) async fn create(&self) {
        let line = &self.line();
        let resources = [
            (TOPIC, json!({ "messageRetentionDuration": "86400s" })),
            (SUBSCRIPTION, json!({ "topic": TOPIC, "ackDeadlineSeconds": LEASE_SECONDS })),
            (SNAPSHOT, json!({ "subscription": SUBSCRIPTION })),
        ];
        for (name, body) in &resources {
            let create = async || line.attempt(Box::pin(create(line, name, body))).await;
            if let Err(problem) = self.world.insist("create it", create).await {
                return self.world.violated(format!("{name}: {problem}"));
            }
        }
    }

    pub(super) async fn run(&self, client: &Client) {
        let line = &self.line();
        let mut kafka = Session::new(self.world, 40, false);
        let mut account = Account::default();
        while !self.world.is_load_over() {
            self.publish(line, &mut account).await;
            self.pull(line, &mut account).await;
            // An earlier return must be complete, or this one would hide what it has lost.
            let is_due = account.owed.is_empty() && self.rng.percent(25);
            // The next step sends the old ack ids, before the messages can arrive again.
            if is_due {
                Box::pin(self.rewind(line, &mut kafka, &mut account)).await;
            }
            acknowledge(line, &mut account).await;
            sleep(Duration::from_millis(self.rng.of(0..=2 * PAUSE_MS))).await;
        }
        if let Err(problem) = Box::pin(self.drain(client, line, account)).await {
            self.world.violated(format!("queue {NAME}: {problem}"));
        }
    }

    async fn publish(&self, line: &Line, account: &mut Account) {
        account.sent += 1;
        let text = account.sent.to_string();
        let request = json!({ "messages": [{ "data": STANDARD.encode(&text) }] });
        if attempt(line, TOPIC, "publish", request).await.is_ok() {
            account.acknowledged.insert(text.clone());
            account.owed.insert(text);
        }
    }

    async fn pull(&self, line: &Line, account: &mut Account) {
        let request = json!({ "maxMessages": 50, "returnImmediately": true });
        let answer = attempt(line, SUBSCRIPTION, "pull", request).await.unwrap_or_default();
        for message in answer["receivedMessages"].as_array().into_iter().flatten() {
            if let Err(problem) = note_arrival(account, message) {
                self.world.violated(format!("queue {NAME}: {problem}"));
            }
        }
    }

    async fn rewind(&self, line: &Line, kafka: &mut Session<'_>, account: &mut Account) {
        let way = self.rng.pick(&[Way::Time, Way::PublishTime, Way::Snapshot, Way::ShareGroup]);
        let seek = async |request| attempt(line, SUBSCRIPTION, "seek", request).await.is_ok();
        let mut since = None;
        let (is_done, counter) = match way {
            Way::Time => (seek(json!({ "time": "2000-01-01T00:00:00Z" })).await, "time_seeks"),
            Way::PublishTime => {
                let Some(time) = self.draw_publish_time(account) else { return };
                since = Some(time);
                (seek(json!({ "time": show(time) })).await, "publish_time_seeks")
            }
            Way::Snapshot => (seek(json!({ "snapshot": SNAPSHOT })).await, "snapshot_seeks"),
            Way::ShareGroup => (kafka.rewind_share_group(NAME, NAME).await, "share_resets"),
        };
        self.world.note(format_args!("{NAME} returns by {way:?} to {since:?}: {is_done}"));
        if is_done {
            self.world.count(counter);
            account.owe_since(since);
        } else {
            account.unanswered_seek = account.unanswered_seek.max(since);
        }
    }

    /// After a jump of a clock, a publish time may be hours away from the time of storage.
    fn draw_publish_time(&self, account: &Account) -> Option<Timestamp> {
        let times: Vec<_> = account.published.values().copied().collect();
        if times.is_empty() || self.world.plan.has_clock_jumps() {
            return None;
        }
        Some(self.rng.pick(&times))
    }

    async fn drain(
        &self,
        client: &Client,
        line: &Line,
        mut account: Account,
    ) -> Result<(), String> {
        let is_drained = Cell::new(false);
        let waiting = async {
            let state = drained(self.world, &client.queue(NAME), |it| it.dead == 0).await;
            is_drained.set(true);
            state
        };
        let working = async {
            while !is_drained.get() {
                self.pull(line, &mut account).await;
                acknowledge(line, &mut account).await;
                sleep(RETRY).await;
            }
        };
        futures::future::join(waiting, working).await.0?;
        if account.owed.is_empty() {
            return Ok(());
        }
        Err(format!("the messages {:?} have not arrived again", account.owed))
    }
}

fn note_arrival(account: &mut Account, wire: &Value) -> Outcome {
    let message = received(wire)?;
    let time = wire["message"]["publishTime"].as_str().ok_or("no publish time")?;
    let time = Reading::parse(time).map_err(|_| format!("the publish time is {time:?}"))?;
    account.owed.remove(&message.text);
    account.published.insert(message.text, time.at);
    account.receipts.push(message.receipt);
    Ok(())
}

async fn acknowledge(line: &Line, account: &mut Account) {
    let receipts = std::mem::take(&mut account.receipts);
    if !receipts.is_empty() {
        drop(attempt(line, SUBSCRIPTION, "acknowledge", json!({ "ackIds": receipts })).await);
    }
}

/// Creates a resource unless it exists.
async fn create(line: &Line, name: &str, body: &Value) -> Outcome {
    match line.request(Request::put(format!("/v1/{name}")), body.to_string()).await {
        Err(error) if !error.to_string().starts_with("409") => Err(error),
        _ => Ok(()),
    }
}

async fn attempt(line: &Line, resource: &str, verb: &str, request: Value) -> Result<Value, String> {
    line.attempt(Box::pin(call(line, resource, verb, request))).await
}
