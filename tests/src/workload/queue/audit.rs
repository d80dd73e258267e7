//! Reads the log, the outputs and the final state of the queue, and runs the checker.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_checker::queue::{Cause, Remains, check};
use duramen_client::{ConsumerOptions, MessageState, PeekOptions, PeekedMessage, Start};
use tokio::time::{sleep, timeout};

use super::{JOBS, QueueLoad, RESULTS, Stage};
use crate::processes::{DEADLINE, Outcome, eventually};
use crate::workload::{content_of, now, value_of};

/// The counters of a run.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub(crate) struct Summary {
    pub(crate) acknowledged: u64,
    pub(crate) deliveries: u64,
    /// Deliveries of messages whose records retention had deleted from the log.
    pub(super) carried: u64,
    pub(super) crashes: u64,
    done: u64,
    dead: u64,
    parked: u64,
    trimmed: u64,
    outputs: u64,
}

/// Returns the content of the output of a message's delivery.
pub(super) fn output_of(index: usize, delivery: u32) -> Bytes {
    content_of((index as u64) << 32 | u64::from(delivery), 0)
}

fn parse_output(content: &[u8]) -> Option<(usize, u32)> {
    let value = value_of(content)?;
    Some(((value >> 32).try_into().ok()?, (value & u64::from(u32::MAX)).try_into().ok()?))
}

impl QueueLoad<'_> {
    /// Records the place of a record. Returns the index of its message, if it was sent.
    pub(super) fn identify(
        &self,
        content: Option<&[u8]>,
        partition: u32,
        offset: u64,
    ) -> Option<usize> {
        let mut history = self.history.borrow_mut();
        let index = content.and_then(value_of).and_then(|value| usize::try_from(value).ok());
        let is_sent = |index: &usize| {
            history.messages.get(*index).is_some_and(|it| it.partition == partition)
        };
        let index = index.filter(is_sent);
        match index {
            Some(index) => history.messages[index].observe(offset),
            None => history.foreign_records += 1,
        }
        index
    }

    /// Reads the log repeatedly if retention deletes it before the end.
    pub(super) async fn follow_log(&self) {
        let Some(retention) = self.plan.settings.retention else { return };
        let interval = Duration::from_micros(retention);
        while self.stage.get() == Stage::Load {
            // Faults and retention may interrupt the consumer.
            drop(timeout(interval, self.read_log()).await);
            sleep(interval).await;
        }
    }

    async fn read_log(&self) -> Outcome {
        let mut starts = BTreeMap::new();
        self.read(JOBS, |content, partition, offset| {
            starts.entry(partition).or_insert(offset);
            if let Some(index) = self.identify(content, partition, offset) {
                self.history.borrow_mut().messages[index].is_read = true;
            }
        })
        .await?;
        self.log_starts.borrow_mut().extend(starts);
        Ok(())
    }

    async fn read_outputs(&self) -> Outcome {
        self.read(RESULTS, |content, _, _| {
            self.summary.borrow_mut().outputs += 1;
            let mut history = self.history.borrow_mut();
            match content.and_then(parse_output).filter(|it| it.0 < history.messages.len()) {
                Some((index, delivery)) => history.messages[index].outputs.push(delivery),
                None => history.foreign_records += 1,
            }
        })
        .await
    }

    /// Passes the content, the partition and the offset of each record of a topic to `visit`.
    async fn read(&self, topic: &str, mut visit: impl FnMut(Option<&[u8]>, u32, u64)) -> Outcome {
        let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
        let start = async || Ok(self.client.consumer(topic, options.clone()).await?);
        let mut consumer = eventually("a consumer starts", start).await?;
        while let Some(batch) = timeout(DEADLINE, consumer.next_batch()).await?.transpose()? {
            batch.views().for_each(|it| visit(it.value, batch.partition().get(), it.offset.get()));
        }
        Ok(())
    }

    async fn read_remaining(&self) -> Outcome {
        let mut options = PeekOptions { max_messages: 5_000, ..PeekOptions::default() };
        loop {
            let peek = async || Ok(self.queue.peek(options.clone()).await?);
            let page = eventually("the queue lists its messages", peek).await?;
            for peeked in &page.messages {
                let (id, content) = (peeked.id(), peeked.record.value.as_deref());
                if let Some(index) = self.identify(content, id.partition, id.offset) {
                    self.history.borrow_mut().messages[index].remains = Some(remains(peeked));
                }
            }
            let Some(next) = page.next else { return Ok(()) };
            options.start = Some(next);
        }
    }

    pub(super) async fn audit(&self) -> Outcome<Summary> {
        self.read_remaining().await?;
        self.read_outputs().await?;
        self.read_log().await?;
        let partitions = eventually("all leaders answer", async || self.describe().await).await?;
        let ended = |reason: &str| -> u64 {
            let counts = partitions.iter().flat_map(|partition| &partition.ended);
            counts.filter(|it| it.reason == reason).map(|it| it.count).sum()
        };
        let (done, trimmed) = (ended("done"), ended("trimmed"));
        let mut history = self.history.borrow_mut();
        (history.done, history.trimmed) = (done, trimmed);
        let report = check(&mut history);
        if !report.violations.is_empty() {
            return Err(report.to_string().into());
        }
        let dead = partitions.iter().map(|partition| partition.dead).sum();
        let parked = partitions.iter().map(|partition| partition.parked).sum();
        Ok(Summary { done, dead, parked, trimmed, ..self.summary.take() })
    }
}

fn remains(peeked: &PeekedMessage) -> Remains {
    let PeekedMessage { deliveries, failures, .. } = *peeked;
    match (peeked.state, peeked.cause.as_str()) {
        (MessageState::Dead, "rejected") => Remains::Dead(Cause::Rejected),
        (MessageState::Dead, "expired") => Remains::Dead(Cause::Expired(now())),
        (MessageState::Dead, _) => Remains::Dead(Cause::Failed { deliveries, failures }),
        (MessageState::Parked, _) => Remains::Parked,
        _ => Remains::Open,
    }
}
