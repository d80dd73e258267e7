//! Move tasks of SQS, which are started and canceled at random nodes. Each message must reach the
//! destination exactly once, and no fault may fail a task or make its queue forget it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::Client;
use duramen_types::FeatureLevel;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::drained::drained;
use super::{Line, PAUSE_MS, sqs};
use crate::simulation::clouds::Cloud;
use crate::simulation::reading;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const SOURCE: &str = "sqs-parked";
const DESTINATION: &str = "sqs-moved";

pub(super) struct Moves<'a> {
    world: &'a World,
    rng: Rng,
}

impl<'a> Moves<'a> {
    /// Below feature level 14, a task can repeat a message.
    pub(super) fn draw(world: &'a World) -> Option<Self> {
        let rng = Rng::new(world.plan.seed, 1_202);
        let has_sqs = Cloud::of(&world.plan).iter().any(|it| matches!(it, Cloud::Sqs));
        let is_drawn = has_sqs && world.plan.level >= FeatureLevel::FOURTEEN && rng.percent(60);
        is_drawn.then_some(Self { world, rng })
    }

    fn line(&self) -> Line {
        Line::new(self.world, Cloud::Sqs, self.rng.of(10_000..=1_000_000))
    }

    pub(super) async fn create(&self) {
        let line = self.line();
        for queue in [SOURCE, DESTINATION] {
            let create = async || call(&line, "CreateQueue", json!({ "QueueName": queue })).await;
            if let Err(problem) = self.world.insist("create it", create).await {
                self.world.violated(format!("queue {queue}: {problem}"));
            }
        }
    }

    pub(super) async fn run(&self, client: &Client) {
        let is_drained = Cell::new(false);
        let sending = async {
            let acknowledged = self.send().await;
            let state = Box::pin(drained(self.world, &client.queue(SOURCE), |_| true)).await;
            is_drained.set(true);
            state.map(|_| acknowledged)
        };
        let (sent, ()) = futures::future::join(sending, self.start_tasks(&is_drained)).await;
        let result = match sent {
            Ok(acknowledged) => self.check(client, &acknowledged).await,
            Err(problem) => Err(problem),
        };
        if let Err(problem) = result {
            self.world.violated(format!("queue {SOURCE}: {problem}"));
        }
    }

    /// Sends each text once. Returns the acknowledged ones.
    async fn send(&self) -> BTreeSet<String> {
        let line = self.line();
        let mut acknowledged = BTreeSet::new();
        let mut number = 0_u32;
        while !self.world.is_load_over() {
            number += 1;
            let text = number.to_string();
            let request = json!({ "QueueUrl": sqs::url(SOURCE), "MessageBody": text });
            if call(&line, "SendMessage", request).await.is_ok() {
                acknowledged.insert(text);
            }
            sleep(Duration::from_millis(self.rng.of(0..=2 * PAUSE_MS))).await;
        }
        acknowledged
    }

    async fn start_tasks(&self, is_drained: &Cell<bool>) {
        let line = self.line();
        let mut tasks = Tasks::default();
        while !is_drained.get() {
            let mut request =
                json!({ "SourceArn": arn(SOURCE), "DestinationArn": arn(DESTINATION) });
            // A slow task lasts long enough to meet a fault.
            if !self.world.is_load_over() && self.rng.percent(70) {
                request["MaxNumberOfMessagesPerSecond"] = self.rng.of(4..=10).into();
            }
            let started = call(&line, "StartMessageMoveTask", request).await;
            self.world.note(format_args!("{SOURCE} starts a move: {started:?}"));
            tasks.is_any_started |= started.is_ok();
            sleep(Duration::from_millis(self.rng.of(500..=4_000))).await;
            if let Ok(task) = started
                && self.rng.percent(20)
            {
                let canceled = call(&line, "CancelMessageMoveTask", task.clone()).await;
                self.world.note(format_args!("{SOURCE} cancels its move: {canceled:?}"));
                if canceled.is_ok() {
                    tasks.canceled.push(task["TaskHandle"].clone());
                }
            }
            let request = json!({ "SourceArn": arn(SOURCE) });
            if let Ok(listed) = call(&line, "ListMessageMoveTasks", request).await
                && let Err(problem) = tasks.check(&listed["Results"][0])
            {
                self.world.violated(format!("queue {SOURCE}: {problem}: {listed}"));
            }
        }
    }

    async fn check(&self, client: &Client, acknowledged: &BTreeSet<String>) -> Result<(), String> {
        let partitions = reading::read(self.world, client, DESTINATION).await?;
        let mut seen = BTreeSet::new();
        for value in partitions.iter().flat_map(|it| it.values.values()) {
            let text = String::from_utf8_lossy(value).into_owned();
            if !seen.insert(text.clone()) {
                return Err(format!("message {text} was moved twice"));
            }
            self.world.count("sqs_moves");
        }
        let lost: Vec<&String> = acknowledged.difference(&seen).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("the messages {lost:?} are lost")) }
    }
}

/// What the cluster has acknowledged about the tasks.
#[derive(Default)]
struct Tasks {
    is_any_started: bool,
    canceled: Vec<Value>,
}

impl Tasks {
    /// Checks the latest task that the queue lists. Only a running task has a handle there.
    fn check(&self, latest: &Value) -> Result<(), &'static str> {
        if self.is_any_started && latest.is_null() {
            return Err("a task is forgotten");
        }
        if latest["Status"] == "FAILED" {
            return Err("a task has failed");
        }
        if self.canceled.contains(&latest["TaskHandle"]) {
            return Err("a canceled task is running");
        }
        Ok(())
    }
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

async fn call(line: &Line, action: &str, request: Value) -> Result<Value, String> {
    line.attempt(Box::pin(sqs::call(line, action, request))).await
}
