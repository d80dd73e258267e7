//! Checks that a temporary queue disappears, or that it stays with its confirmed messages.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use amq_protocol::protocol::queue::{AMQPMethod as Queue, Declare};
use amq_protocol::types::AMQPValue;
use duramen_client::{Client, ErrorCode, QueueChange};
use duramen_types::FeatureLevel;
use tokio::time::sleep;

use super::channel::Ended;
use super::drawn::Lifetime;
use super::{Clients, RETRY, declaration};
use crate::simulation::clients::connect;
use crate::simulation::world::Phase;

/// A healthy cluster deletes an unused temporary queue within this time.
const REAPED_WITHIN: Duration = Duration::from_secs(15);

/// The confirmed messages of a queue that stays.
const MESSAGES: usize = 5;

impl Clients<'_> {
    /// Each attempt has its own name, because a late declaration would renew the queue.
    pub(super) async fn declare_temporary(&self, lifetime: Lifetime) {
        self.repeat(async |channel| {
            let name = format!("temporary-{}", self.next_number());
            let declare = if matches!(lifetime, Lifetime::Idle | Lifetime::IdleTimeoutOff) {
                declaration(&name, &[("x-expires", AMQPValue::LongInt(self.drawn.expires_ms))])
            } else {
                Declare { auto_delete: true, ..declaration(&name, &[]) }
            };
            self.temporary.replace(name);
            channel.queue(Queue::Declare(declare)).await
        })
        .await;
    }

    pub(super) async fn check_lifetime(&self) {
        let Some(lifetime) = self.drawn.lifetime else { return };
        let Some(client) = connect(self.world, 1_400).await else { return };
        sleep(self.world.plan.faults_for * self.drawn.use_at_percent / 100).await;
        let must_end = matches!(lifetime, Lifetime::Consumed | Lifetime::Idle);
        let holds = if must_end {
            self.ends_in_time(Box::pin(self.await_end(&client, lifetime))).await
        } else {
            self.ends_in_time(Box::pin(self.keep(&client, lifetime))).await
        };
        if !holds {
            let name = self.temporary.take();
            let problem = if must_end { "remains" } else { "is gone or has lost messages" };
            self.world.violated(format!("the queue {name} ({lifetime:?}) {problem}"));
        }
    }

    async fn await_end(&self, client: &Client, lifetime: Lifetime) {
        if lifetime == Lifetime::Consumed {
            self.consume_briefly().await;
        } else {
            self.declare_temporary(lifetime).await;
        }
        let name = self.temporary.borrow().clone();
        // Without a native change, the converted labels alone must end the queue.
        if lifetime == Lifetime::Idle && self.world.plan.level == FeatureLevel::NEWEST {
            self.set(client, "idle.sends", self.drawn.idle_sends).await;
            self.repeat(async |channel| channel.publish("", &name, 0).await.map(drop)).await;
        }
        self.world.reached(Phase::Draining).await;
        // A passive declaration would count as a use, and would miss a lingering queue.
        while !client.list_queues().await.is_ok_and(|all| all.iter().all(|it| it.name != name)) {
            sleep(5 * RETRY).await;
        }
    }

    async fn keep(&self, client: &Client, lifetime: Lifetime) {
        if lifetime != Lifetime::NeverConsumed {
            self.switch_off(client, lifetime).await;
            self.consume_briefly().await;
        }
        let name = self.temporary.borrow().clone();
        let missing = RefCell::new(BTreeSet::new());
        self.repeat(async |channel| {
            while missing.borrow().len() < MESSAGES {
                let number = self.next_number();
                // This node may not know the queue yet.
                if !channel.publish("", &name, number).await? {
                    return Err(Ended::Lost);
                }
                missing.borrow_mut().insert(number);
            }
            Ok(())
        })
        .await;
        self.world.reached(Phase::Healing).await;
        sleep(REAPED_WITHIN).await;
        // A reader that loses its connection must not end the queue.
        if lifetime == Lifetime::NeverConsumed {
            self.switch_off(client, lifetime).await;
        }
        self.read_all(&name, &missing, false).await;
    }

    async fn switch_off(&self, client: &Client, lifetime: Lifetime) {
        let level = FeatureLevel::FOURTEEN.get();
        while !client.admin().describe_cluster().await.is_ok_and(|it| it.level >= level) {
            sleep(5 * RETRY).await;
        }
        loop {
            let is_off = if lifetime == Lifetime::IdleTimeoutOff {
                // The queue may rightly expire before the change.
                self.declare_temporary(lifetime).await;
                self.set(client, "idle.timeout", "none").await
            } else {
                self.set(client, "auto.delete", "off").await
            };
            if is_off {
                return;
            }
            sleep(5 * RETRY).await;
        }
    }

    /// Changes a setting natively. Returns `false` if the queue is unknown.
    async fn set(&self, client: &Client, key: &str, value: &str) -> bool {
        let queue = client.queue(&self.temporary.borrow());
        while let Err(error) = Box::pin(queue.alter(QueueChange::default().set(key, value))).await {
            self.world.note(format_args!("could not set {key}={value}: {error}"));
            if error.code() == Some(ErrorCode::UnknownQueue) {
                return false;
            }
            sleep(RETRY).await;
        }
        true
    }

    async fn consume_briefly(&self) {
        let name = self.temporary.borrow().clone();
        self.repeat(async |channel| match channel.consume(&name).await {
            // An attempt with an unknown outcome may have ended the queue.
            Err(Ended::Closed(404)) => Ok(()),
            outcome => outcome,
        })
        .await;
    }
}
