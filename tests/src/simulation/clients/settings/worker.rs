//! Workers that fail, crash and answer late until the load is over.

use std::time::Duration;

use duramen_client::{
    ClientError, Message, Queue, QueueSession, ReceiveOptions, SettleResult, Settled,
};
use tokio::time::sleep;

use super::super::RETRY;
use super::Clients;
use super::history::{Delivery, Verdict};
use crate::simulation::plan::TASKS;

const WAIT: Duration = Duration::from_secs(1);

/// A message with the place of its delivery in the history.
struct Held {
    message: Message,
    task: usize,
    delivery: usize,
}

impl Clients<'_> {
    pub(super) async fn work(&self, worker: usize) {
        let queue = self.client.queue(TASKS);
        let queue = if self.rng.percent(40) { queue.with_key_series() } else { queue };
        while !self.is_audited.get() {
            if self.is_resting() {
                sleep(RETRY).await;
            } else if let Err(error) = Box::pin(self.work_on_batch(worker, &queue)).await {
                self.world.note(format_args!("worker {worker} of {TASKS} has failed: {error}"));
                sleep(RETRY).await;
            } else if !self.world.is_load_over() {
                sleep(RETRY).await;
            }
        }
    }

    /// Progress is measured during a sickness, so nobody rests then.
    fn is_resting(&self) -> bool {
        let world = self.world;
        self.rest.contains(&world.now()) && world.sick_for().is_none() && !world.is_load_over()
    }

    fn has_mishap(&self, percent: u64) -> bool {
        !self.world.is_load_over() && self.rng.percent(percent)
    }

    async fn work_on_batch(&self, worker: usize, queue: &Queue) -> Result<(), ClientError> {
        let asked = self.world.now();
        let options = ReceiveOptions::default().max_messages(self.rng.pick(&[1, 4, 10]));
        let has_sessions = self.history.borrow().settings.has_sessions();
        let mut session = if has_sessions { queue.next_session(WAIT).await? } else { None };
        let messages = match &mut session {
            Some(session) => session.receive(options).await?,
            None if has_sessions => Vec::new(),
            None => queue.receive(options.max_wait(WAIT)).await?,
        };
        self.world.leased(TASKS, asked, &messages);
        // The settings may rightly leave nothing to deliver, and refuse the producer.
        self.world.advance("receives of a queue with drawn settings");
        let batch = self.require(self.record(worker, asked, messages)).unwrap_or_default();
        if batch.is_empty() || (!has_sessions && self.has_mishap(3)) {
            return Ok(());
        }
        let work_ms = if self.has_mishap(5) { 5_000 } else { 20 };
        let work = Duration::from_millis(self.rng.of(1..=work_ms));
        sleep(work / 2).await;
        if !has_sessions && self.has_mishap(20) {
            self.extend(queue, &batch).await?;
        }
        sleep(work / 2).await;
        for held in &batch {
            self.update(held, |it| it.let_go = Some(self.world.now()));
        }
        if has_sessions && self.has_mishap(5) {
            return Ok(());
        }
        self.settle(queue, session.as_mut(), &batch).await
    }

    fn record(
        &self,
        worker: usize,
        asked: Duration,
        messages: Vec<Message>,
    ) -> Result<Vec<Held>, String> {
        let mut batch: Vec<Held> = Vec::new();
        for message in messages {
            let task = self.locate(&message)?;
            let mut history = self.history.borrow_mut();
            let tasks = &history.tasks;
            let delivery = Delivery {
                worker,
                call: asked..self.world.now(),
                position: batch.len(),
                is_head: !batch.iter().any(|it| history.share_order(&tasks[it.task], &tasks[task])),
                number: message.deliveries,
                attempt: message.attempt,
                ..Delivery::default()
            };
            self.world.note(format_args!("task {task} goes to worker {worker}"));
            self.world.answered(TASKS, message.partition.get());
            batch.push(Held { message, task, delivery: tasks[task].deliveries.len() });
            history.tasks[task].deliveries.push(delivery);
        }
        Ok(batch)
    }

    fn update(&self, held: &Held, change: impl FnOnce(&mut Delivery)) {
        change(&mut self.history.borrow_mut().tasks[held.task].deliveries[held.delivery]);
    }

    async fn extend(&self, queue: &Queue, batch: &[Held]) -> Result<(), ClientError> {
        let asked = self.world.now();
        let results =
            queue.settle(batch.iter().map(|it| it.message.extend(None)).collect()).await?;
        for (held, result) in batch.iter().zip(results) {
            if result == SettleResult::Accepted {
                self.update(held, |it| it.extension = Some(asked..self.world.now()));
            }
        }
        Ok(())
    }

    async fn settle(
        &self,
        queue: &Queue,
        session: Option<&mut QueueSession>,
        batch: &[Held],
    ) -> Result<(), ClientError> {
        let mut settlements = Vec::new();
        for held in batch {
            let (verdict, settled) = if self.has_mishap(15) {
                (Verdict::Retry, Settled::retry("a mishap"))
            } else if self.has_mishap(5) {
                (Verdict::Release, Settled::release())
            } else if self.has_mishap(5) {
                (Verdict::Reject, Settled::reject("a mishap"))
            } else {
                (Verdict::Done, Settled::done())
            };
            self.update(held, |it| it.verdict = Some(verdict));
            settlements.push(held.message.settled(settled));
        }
        let results = match session {
            Some(session) => session.settle(settlements).await?,
            None => queue.settle(settlements).await?,
        };
        for (held, result) in batch.iter().zip(results) {
            self.world.answered(TASKS, held.message.partition.get());
            self.update(held, |it| {
                it.result = Some(result);
                it.settled = Some(self.world.now());
                self.world.note(format_args!("task {} {:?}: {result:?}", held.task, it.verdict));
            });
        }
        Ok(())
    }
}
