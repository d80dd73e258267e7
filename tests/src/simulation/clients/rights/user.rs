//! Makes the calls of one user. Its connections stay open, so that they meet revocations.

use std::collections::BTreeMap;

use duramen_broker::labels::servicebus::{FORWARD, RULE};
use duramen_client::{
    Client, ClientError, ClientOptions, ErrorCode, Producer, ProducerOptions, ProducerRecord,
    QueueChange, ReceiveOptions, SettleResult, Settled,
};
use duramen_env::Env;
use serde_json::json;

use super::action::{Action, Change, Name, RULE_MARK, Setting, subscription};
use super::history::History;
use crate::servicebus::{Outcome, Peer};
use crate::simulation::clients::{CALL_TIMEOUT, RETRY, env};
use crate::simulation::plan::Plan;
use crate::simulation::world::World;
use crate::simulation::{SimError, security};

pub(super) struct User<'a> {
    pub(super) name: Name,
    world: &'a World,
    history: &'a History<'a>,
    env: Env,
    client: Client,
    producers: BTreeMap<Name, Producer>,
    /// A Service Bus connection and its link, by topic.
    senders: BTreeMap<Name, (Peer, u32)>,
}

impl<'a> User<'a> {
    pub(super) async fn connect(
        world: &'a World,
        history: &'a History<'a>,
        name: Name,
        number: u64,
    ) -> Result<Self, ClientError> {
        let env = Env { net: security::net(world, name), ..env(world, number) };
        let options = ClientOptions {
            request_timeout: CALL_TIMEOUT,
            ..ClientOptions::new(world.plan.seeds())
        };
        let client = Client::with_env(env.clone(), options).await?;
        Ok(Self {
            name,
            world,
            history,
            env,
            client,
            producers: BTreeMap::new(),
            senders: BTreeMap::new(),
        })
    }

    /// Tries an action once, and records that.
    pub(super) async fn attempt(&mut self, action: Action) -> Result<(), String> {
        let world = self.world;
        let mark = self.history.begin(self.name, action, world.now());
        let outcome =
            Box::pin(self.call(action, &mark.to_string())).await.map_err(|it| it.to_string());
        world.note(format_args!("{} tried {mark} {action:?}: {outcome:?}", self.name));
        if outcome? {
            if !self.history.may_use_queue(self.name, action) {
                world.violated(format!("{} was not refused {action:?}", self.name));
            }
            self.history.acknowledge(mark, world.now());
            world.acknowledged.update(|count| count + 1);
        }
        Ok(())
    }

    /// Returns `false` if there was no message to settle.
    async fn call(&mut self, action: Action, mark: &str) -> Result<bool, SimError> {
        let record = ProducerRecord::new(mark.to_owned());
        match action {
            Action::Produce { topic } => self.produce(topic, record).await?,
            Action::Send { topic } => {
                self.send(topic, mark).await.map_err(|it| format!("{it:?}"))?
            }
            Action::Subscribe(change) => self.subscribe(change, mark).await?,
            Action::Output { topic, owner, to } => {
                return self.settle(topic, owner, Settled::done().send(to, record)).await;
            }
            Action::Reject { topic, owner } => {
                return self.settle(topic, owner, Settled::reject(mark)).await;
            }
        }
        Ok(true)
    }

    async fn produce(&mut self, topic: Name, record: ProducerRecord) -> Result<(), ClientError> {
        let options = ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..Default::default() };
        let producer = match self.producers.remove(topic) {
            Some(producer) => producer,
            None => self.client.producer(topic, options).await?,
        };
        producer.send_now(record).await?;
        self.producers.insert(topic, producer);
        Ok(())
    }

    async fn send(&mut self, topic: Name, mark: &str) -> Outcome {
        let (mut peer, link) = match self.senders.remove(topic) {
            Some(sender) => sender,
            None => self.open_sender(topic).await?,
        };
        peer.send(link, self.name, mark.as_bytes(), None).await?;
        self.senders.insert(topic, (peer, link));
        Ok(())
    }

    async fn open_sender(&self, topic: Name) -> Outcome<(Peer, u32)> {
        let node = Plan::node_name(1 + self.env.random.below(self.world.plan.nodes));
        let mut peer = Peer::open(&self.env, &format!("{node}:5672")).await?;
        let link = peer.sender(topic).await?;
        Ok((peer, link))
    }

    async fn settle(&self, topic: Name, owner: Name, settled: Settled) -> Result<bool, SimError> {
        let queue = self.client.queue(&subscription(topic, owner));
        let options = ReceiveOptions::default().max_messages(1).max_wait(RETRY / 4);
        let messages = match queue.receive(options).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownQueue) => return Ok(false),
            received => received?,
        };
        let Some(message) = messages.first() else { return Ok(false) };
        match queue.settle(vec![message.settled(settled)]).await?.as_slice() {
            [SettleResult::Accepted] => Ok(true),
            other => Err(format!("{other:?}").into()),
        }
    }

    async fn subscribe(&self, change: Change, mark: &str) -> Result<(), ClientError> {
        // Only a rejection may make a dead letter, because it leaves a mark.
        let mut edit = QueueChange::default().set("max.deliveries", "unlimited").set("lease", "3s");
        if change.copy != Setting::Keep {
            let mut rule = json!({ "if": "true" });
            if change.copy != Setting::Off {
                rule["do"] = json!([format!("SET {RULE_MARK} = '{mark}'"), {}]);
            }
            edit = edit.set(format!("{RULE}all"), rule.to_string());
            // Only a further copy is stored in the topic.
            edit = edit.set(format!("{RULE}plain"), json!({ "if": "true" }).to_string());
        }
        for (key, setting) in [(FORWARD, change.forward), ("dead.letters", change.dead_letters)] {
            edit = match setting {
                Setting::Keep => edit,
                Setting::Off => edit.unset(key),
                Setting::To(topic) => edit.set(key, topic),
            };
        }
        let queue = self.client.queue(&subscription(change.topic, self.name));
        match queue.alter(edit.clone()).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownQueue) => {
                queue.create(edit.topic(change.topic).set("start", "earliest")).await.map(drop)
            }
            altered => altered.map(drop),
        }
    }
}
