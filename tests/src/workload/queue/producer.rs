//! Sends messages with keys, delays and times to live.

use std::time::Duration;

use duramen_checker::queue::Message;
use duramen_client::{ErrorKind, PartitionId, Producer, ProducerOptions, ProducerRecord};
use duramen_env::Random as _;

use super::{JOBS, QueueLoad, SECOND};
use crate::processes::{Outcome, eventually};
use crate::workload::{content_of, now};

/// Shorter than some outages, so that some outcomes are unknown.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Each run of this many messages has its own keys, so that dead letters do not park all keys.
const KEY_PERIOD: u64 = 200;
const KEYS_PER_PERIOD: u64 = 10;

impl QueueLoad<'_> {
    pub(super) async fn produce(&self) -> Outcome {
        let (burst, interval) = self.plan.burst;
        let mut ticks = tokio::time::interval(interval);
        let mut producer = self.new_producer().await?;
        while self.sent() < self.plan.messages {
            ticks.tick().await;
            let values = self.sent()..self.allowed.get().min(self.sent() + burst);
            if !self.send(&producer, values.map(|value| self.draw_message(value))).await {
                producer = self.new_producer().await?;
            }
        }
        Ok(())
    }

    pub(super) async fn send_one(&self, message: Message) -> Outcome {
        let is_stored = self.send(&self.new_producer().await?, std::iter::once(message)).await;
        if is_stored { Ok(()) } else { Err("could not produce after the faults".into()) }
    }

    async fn new_producer(&self) -> Outcome<Producer> {
        eventually("a producer starts", async || {
            let options = ProducerOptions {
                delivery_timeout: DELIVERY_TIMEOUT,
                ..ProducerOptions::default()
            };
            Ok(self.client.producer(JOBS, options).await?)
        })
        .await
    }

    fn draw_message(&self, value: u64) -> Message {
        let key = value / KEY_PERIOD * KEYS_PER_PERIOD + self.random.below(KEYS_PER_PERIOD);
        let key = u32::try_from(key).unwrap_or(0);
        let mut message = Message { partition: key % self.plan.partitions, ..Message::default() };
        match self.random.below(20) {
            0..6 => message.key = Some(key),
            6..8 => message.delay = self.random.below(self.plan.delay),
            8 if !self.plan.has_wrong_clocks => {
                message.ttl = Some(if self.is_drawn(200) { SECOND } else { 86_400 * SECOND });
            }
            _ => {}
        }
        message
    }

    fn record_of(&self, value: u64, message: &Message) -> ProducerRecord {
        let mut record = ProducerRecord::new(content_of(value, self.plan.value_bytes))
            .partition(PartitionId::new(message.partition));
        record.key = message.key.map(|key| key.to_string().into());
        if let Some(ttl) = message.ttl {
            record.ttl(Duration::from_micros(ttl))
        } else if message.delay == 0 {
            record
        } else if self.plan.has_wrong_clocks || self.is_drawn(500) {
            let due_ms = (message.sent.start + message.delay) / 1_000;
            record.deliver_at(self.plan.epoch.saturating_add_millis(due_ms.cast_signed()))
        } else {
            record.delay(Duration::from_micros(message.delay))
        }
    }

    /// Sends messages and records their outcomes. Returns whether all were acknowledged.
    async fn send(&self, producer: &Producer, messages: impl Iterator<Item = Message>) -> bool {
        let first = self.history.borrow().messages.len();
        let mut pending = Vec::new();
        for mut message in messages {
            message.sent.start = now();
            let record = self.record_of(self.sent(), &message);
            self.history.borrow_mut().messages.push(message);
            pending.push(producer.send(record).await);
        }
        let mut is_complete = true;
        for (index, delivery) in (first..).zip(pending) {
            let result = async { delivery?.await }.await;
            is_complete &= result.is_ok();
            self.summary.borrow_mut().acknowledged += u64::from(result.is_ok());
            let message = &mut self.history.borrow_mut().messages[index];
            message.sent.end = now();
            match result {
                Ok(stored) => message.observe(stored.offset.get()),
                Err(error) => message.is_refused = error.kind() != ErrorKind::UnknownOutcome,
            }
        }
        is_complete
    }
}
