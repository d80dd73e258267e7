//! Checks that confirmed messages arrive through a dead-letter exchange or a delaying one.

use std::cell::RefCell;
use std::collections::BTreeSet;

use amq_protocol::protocol::exchange;
use amq_protocol::protocol::queue::{AMQPMethod as Queue, Bind, Declare};
use amq_protocol::types::AMQPValue;
use duramen_types::FeatureLevel;
use futures::future::select;
use tokio::time::sleep;

use super::channel::{Channel, Ended, Outcome};
use super::drawn::Detour;
use super::{Clients, EXCHANGE, RETRY, bind, declaration, text};

/// The queue or the exchange that gets the messages first.
pub(super) const SOURCE: &str = "detour";
pub(super) const TARGET: &str = "arrived";

pub(super) async fn declare(channel: &mut Channel, detour: Detour, has_policy: bool) -> Outcome {
    let durable = |it: Declare| Queue::Declare(Declare { durable: true, ..it });
    channel.queue(durable(declaration(TARGET, &[]))).await?;
    if matches!(detour, Detour::Delayed(_)) {
        let mut declare = exchange::Declare {
            exchange: SOURCE.into(),
            kind: "x-delayed-message".into(),
            ..Default::default()
        };
        declare.arguments.insert("x-delayed-type".into(), text("fanout"));
        channel.declare_exchange(declare).await?;
        let binding = Bind { queue: TARGET.into(), exchange: SOURCE.into(), ..Bind::default() };
        return channel.queue(Queue::Bind(binding)).await;
    }
    let mut arguments = vec![
        ("x-dead-letter-exchange", text(EXCHANGE)),
        ("x-dead-letter-routing-key", text(TARGET)),
    ];
    if let Detour::Requeued(limit) = detour {
        arguments.push(("x-delivery-limit", AMQPValue::LongInt(limit)));
    }
    if has_policy {
        arguments = vec![("x-queue-type", text("quorum"))];
    }
    channel.queue(durable(declaration(SOURCE, &arguments))).await?;
    channel.queue(bind(TARGET, TARGET)).await
}

async fn reject_all(channel: &mut Channel, requeue: bool) -> Outcome {
    channel.consume(SOURCE).await?;
    loop {
        channel.reject(requeue).await?;
    }
}

impl Clients<'_> {
    pub(super) async fn check_detour(&self) {
        let Some(detour) = self.drawn.detour else { return };
        let is_delayed = matches!(detour, Detour::Delayed(_));
        let is_once = !is_delayed && self.world.plan.level == FeatureLevel::NEWEST;
        let missing = RefCell::new(BTreeSet::new());
        let passing = async {
            self.repeat(async |channel| self.send_on_detour(channel, detour, &missing).await).await;
            self.read_all(TARGET, &missing, is_once).await;
        };
        let rejecting = async {
            if is_delayed {
                std::future::pending::<()>().await;
            }
            self.repeat(async |channel| reject_all(channel, detour != Detour::Rejected).await)
                .await;
        };
        if !self.ends_in_time(select(Box::pin(passing), Box::pin(rejecting))).await {
            let lost = missing.take();
            self.world.violated(format!("the messages {lost:?} did not arrive after {detour:?}"));
        }
    }

    async fn send_on_detour(
        &self,
        channel: &mut Channel,
        detour: Detour,
        missing: &RefCell<BTreeSet<u64>>,
    ) -> Outcome {
        while !self.world.is_load_over() {
            // A message with an unknown outcome is never sent again.
            let number = self.next_number();
            let is_routed = match detour {
                Detour::Delayed(millis) => channel.publish_delayed(SOURCE, number, millis).await?,
                _ => channel.publish("", SOURCE, number).await?,
            };
            self.check(is_routed, number, "had no queue on its detour");
            missing.borrow_mut().insert(number);
            sleep(RETRY).await;
        }
        Ok(())
    }

    /// Reads until no message is missing and the queue is silent, because a copy may come last.
    pub(super) async fn read_all(
        &self,
        queue: &str,
        missing: &RefCell<BTreeSet<u64>>,
        is_once: bool,
    ) {
        let seen = RefCell::new(BTreeSet::new());
        self.repeat(async |channel| {
            channel.consume(queue).await?;
            loop {
                let received = channel.receive().await;
                if received == Err(Ended::Silent) && missing.borrow().is_empty() {
                    return Ok(());
                }
                let (number, is_redelivered) = received?;
                missing.borrow_mut().remove(&number);
                if is_once && !is_redelivered {
                    self.check(seen.borrow_mut().insert(number), number, "was dead-lettered twice");
                }
            }
        })
        .await;
    }
}
