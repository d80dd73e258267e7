//! Sends tasks with keys, kinds, priorities, delays and repeated ids.

use std::time::Duration;

use duramen_client::{ClientError, PartitionId, Producer, ProducerOptions, ProducerRecord};
use duramen_queue::headers::PRIORITY;
use futures::future::join_all;
use tokio::time::sleep;

use super::super::{CALL_TIMEOUT, RETRY};
use super::Clients;
use super::history::{Task, VALUE_BYTES};
use crate::simulation::plan::TASKS;
use crate::workload::content_of;

/// The mean time between two bursts.
const PAUSE_MS: u64 = 400;

/// The keys move on after this many tasks, so that dead letters do not park all of them.
const TASKS_PER_KEY: usize = 5;

impl Clients<'_> {
    pub(super) async fn produce(&self) {
        while let Err(error) = self.try_produce().await {
            self.world.note(format_args!("the producer of {TASKS} has failed: {error}"));
            sleep(RETRY).await;
        }
    }

    async fn try_produce(&self) -> Result<(), ClientError> {
        let options =
            ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..ProducerOptions::default() };
        let producer = self.client.producer(TASKS, options).await?;
        while !self.world.is_load_over() {
            self.send_burst(&producer).await?;
            sleep(Duration::from_millis(self.rng.of(0..=2 * PAUSE_MS))).await;
        }
        Ok(())
    }

    pub(super) async fn send_burst(&self, producer: &Producer) -> Result<(), ClientError> {
        join_all((0..self.rng.of(1..=3)).map(|_| self.send(producer))).await.into_iter().collect()
    }

    async fn send(&self, producer: &Producer) -> Result<(), ClientError> {
        let number = self.history.borrow().tasks.len();
        let task = self.draw_task(number);
        let record = ProducerRecord::new(content_of(number as u64, VALUE_BYTES))
            .partition(PartitionId::new(task.partition))
            .key(format!("key-{}", task.key))
            .message_id(task.id.to_string())
            .delay(task.delay)
            .header("lane", task.lane().to_string())
            .header("kind", task.kind.to_string())
            .header(PRIORITY, task.priority.to_string());
        self.history.borrow_mut().tasks.push(task);
        let stored = producer.send(record).await?.await?;
        self.world.note(format_args!("task {number} is at {}/{}", stored.partition, stored.offset));
        self.world.acknowledged.update(|count| count + 1);
        let mut history = self.history.borrow_mut();
        history.tasks[number].acknowledged = Some(self.world.now());
        self.require(history.place(number, stored.offset.get()));
        Ok(())
    }

    fn draw_task(&self, number: usize) -> Task {
        let rng = &self.rng;
        let mut task = Task {
            id: number,
            key: number / TASKS_PER_KEY + rng.place(4),
            kind: rng.place(6),
            priority: rng.pick(&[0, 0, 1, 2, 3]),
            sent: self.world.now(),
            ..Task::default()
        };
        if number > 0 && rng.percent(15) {
            let original = &self.history.borrow().tasks[number - 1 - rng.place(number.min(40))];
            task.id = original.id;
            task.key = original.key;
        }
        // A delay counts from the append time, which a wrong clock can put days ahead.
        if !self.world.plan.has_wrong_clocks && rng.percent(8) {
            task.delay = Duration::from_millis(rng.of(500..=6_000));
        }
        task.partition = u32::try_from(task.lane()).unwrap_or(0) % self.partitions;
        task
    }
}
