//! Batches for an SNS topic with filtered subscriptions. Each acknowledged message must reach exactly
//! the queues whose filters it matches, while another subscription of the topic comes and goes.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::Client;
use duramen_types::FeatureLevel;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Line, PAUSE_MS, sqs};
use crate::simulation::clouds::Cloud;
use crate::simulation::reading;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

const TOPIC: &str = "fan-out";
const BATCH: u64 = 3;

/// The queue whose subscription changes.
const GUEST: &str = "sns-guest";

#[derive(Clone, Copy)]
enum Subscriber {
    /// Gets every message in an envelope.
    All,
    ByAttribute,
    ByBody,
}

impl Subscriber {
    const ALL: [Self; 3] = [Self::All, Self::ByAttribute, Self::ByBody];

    const fn queue(self) -> &'static str {
        match self {
            Self::All => "sns-all",
            Self::ByAttribute => "sns-even",
            Self::ByBody => "sns-thirds",
        }
    }

    const fn attributes(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::All => &[],
            Self::ByAttribute => {
                &[("RawMessageDelivery", "true"), ("FilterPolicy", r#"{"half":["0"]}"#)]
            }
            Self::ByBody => &[
                ("RawMessageDelivery", "true"),
                ("FilterPolicyScope", "MessageBody"),
                ("FilterPolicy", r#"{"third":[0]}"#),
            ],
        }
    }

    const fn matches(self, number: u64) -> bool {
        match self {
            Self::All => true,
            Self::ByAttribute => number.is_multiple_of(2),
            Self::ByBody => number.is_multiple_of(3),
        }
    }

    fn number_in(self, value: &[u8]) -> Option<u64> {
        let mut body: Value = serde_json::from_slice(value).ok()?;
        if matches!(self, Self::All) {
            body = serde_json::from_str(body["Message"].as_str()?).ok()?;
        }
        body["number"].as_u64()
    }
}

pub(super) struct FanOut<'a> {
    world: &'a World,
    rng: Rng,
}

impl<'a> FanOut<'a> {
    pub(super) fn draw(world: &'a World) -> Option<Self> {
        let rng = Rng::new(world.plan.seed, 1_203);
        let has_sqs = Cloud::of(&world.plan).iter().any(|it| matches!(it, Cloud::Sqs));
        let is_drawn = has_sqs && world.plan.level >= FeatureLevel::FOURTEEN && rng.percent(50);
        is_drawn.then_some(Self { world, rng })
    }

    fn line(&self) -> Line {
        Line::new(self.world, Cloud::Sqs, self.rng.of(10_000..=1_000_000))
    }

    pub(super) async fn create(&self) {
        let line = &self.line();
        let create = async || {
            call(line, "CreateTopic", &format!("Name={TOPIC}")).await?;
            for queue in Subscriber::ALL.map(Subscriber::queue).into_iter().chain([GUEST]) {
                let creating = sqs::call(line, "CreateQueue", json!({ "QueueName": queue }));
                line.attempt(Box::pin(creating)).await?;
            }
            for subscriber in Subscriber::ALL {
                subscribe(line, subscriber.queue(), subscriber.attributes()).await?;
            }
            Ok::<(), String>(())
        };
        if let Err(problem) = self.world.insist("create it", create).await {
            self.world.violated(format!("topic {TOPIC}: {problem}"));
        }
    }

    pub(super) async fn run(&self, client: &Client) {
        let (acknowledged, ()) = futures::future::join(self.publish(), self.change_guest()).await;
        for subscriber in Subscriber::ALL {
            if let Err(problem) = Box::pin(self.check(client, subscriber, &acknowledged)).await {
                self.world.violated(format!("queue {}: {problem}", subscriber.queue()));
            }
        }
    }

    /// Publishes each number once. Returns the acknowledged ones.
    async fn publish(&self) -> BTreeSet<u64> {
        let line = self.line();
        let mut acknowledged = BTreeSet::new();
        let mut first = 0;
        while !self.world.is_load_over() {
            let numbers = first..first + BATCH;
            first = numbers.end;
            let entries: Vec<String> = (1..).zip(numbers.clone()).map(entry).collect();
            let answer = call(&line, "PublishBatch", &entries.join("&")).await.unwrap_or_default();
            let successful = between(&answer, "<Successful>", "</Successful>").unwrap_or_default();
            acknowledged
                .extend(numbers.filter(|it| successful.contains(&format!("<Id>{it}</Id>"))));
            sleep(Duration::from_millis(self.rng.of(0..=4 * PAUSE_MS))).await;
        }
        acknowledged
    }

    /// These changes write the labels of the same topic, and must leave the other subscriptions.
    async fn change_guest(&self) {
        let line = self.line();
        while !self.world.is_load_over() {
            let answer = subscribe(&line, GUEST, &[]).await.unwrap_or_default();
            sleep(Duration::from_millis(self.rng.of(500..=4_000))).await;
            if let Some(arn) = between(&answer, "<SubscriptionArn>", "</SubscriptionArn>") {
                let ended = call(&line, "Unsubscribe", &format!("SubscriptionArn={arn}")).await;
                if ended.is_ok() {
                    self.world.count("sns_changes");
                }
            }
        }
    }

    async fn check(
        &self,
        client: &Client,
        subscriber: Subscriber,
        acknowledged: &BTreeSet<u64>,
    ) -> Result<(), String> {
        let partitions = reading::read(self.world, client, subscriber.queue()).await?;
        let mut seen = BTreeSet::new();
        for value in partitions.iter().flat_map(|it| it.values.values()) {
            let number = subscriber.number_in(value).ok_or_else(|| format!("it has {value:?}"))?;
            if !subscriber.matches(number) {
                return Err(format!("message {number} does not match its filter"));
            }
            if !seen.insert(number) {
                return Err(format!("message {number} has arrived twice"));
            }
        }
        let mut lost = Vec::new();
        for &number in acknowledged.iter().filter(|it| subscriber.matches(**it)) {
            self.world.count("sns_copies");
            if !seen.contains(&number) {
                lost.push(number);
            }
        }
        if lost.is_empty() { Ok(()) } else { Err(format!("the messages {lost:?} are lost")) }
    }
}

fn entry((place, number): (u64, u64)) -> String {
    let fields = [
        ("Id", number.to_string()),
        ("Message", json!({ "number": number, "third": number % 3 }).to_string()),
        ("MessageAttributes.entry.1.Name", "half".to_owned()),
        ("MessageAttributes.entry.1.Value.DataType", "String".to_owned()),
        ("MessageAttributes.entry.1.Value.StringValue", (number % 2).to_string()),
    ];
    fields
        .map(|(name, value)| format!("PublishBatchRequestEntries.member.{place}.{name}={value}"))
        .join("&")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

async fn subscribe(
    line: &Line,
    queue: &str,
    attributes: &[(&str, &str)],
) -> Result<String, String> {
    let mut parameters = format!("Protocol=sqs&Endpoint=arn:aws:sqs:r:0:{queue}");
    for (place, (name, value)) in (1..).zip(attributes) {
        let entry = format!("Attributes.entry.{place}");
        parameters += &format!("&{entry}.key={name}&{entry}.value={value}");
    }
    call(line, "Subscribe", &parameters).await
}

async fn call(line: &Line, action: &str, parameters: &str) -> Result<String, String> {
    line.attempt(Box::pin(sqs::call_topic(line, TOPIC, action, parameters))).await
}
