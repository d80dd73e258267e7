//! Asks the cluster what has become of each task.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{
    ConsumerOptions, ConsumerRecord, MessageId, PeekOptions, QueuePartition, Start, Timestamp,
};
use duramen_queue::headers::DEAD_CAUSE;
use futures::TryStreamExt as _;
use tokio::time::{sleep, timeout};

use super::super::drained::drained;
use super::Clients;
use super::fates::{Audit, Fate};
use super::table::SHORT_RETENTION;
use crate::simulation::SimError;
use crate::simulation::plan::{DEAD_TASKS, TASKS};
use crate::simulation::world::EPOCH;

const READ_WITHIN: Duration = Duration::from_secs(10);

/// No count shows a copy that waits for the tier, or for its next attempt.
const COPY_WITHIN: Duration = Duration::from_secs(3);

fn ended(partitions: &[QueuePartition]) -> BTreeMap<String, u64> {
    let mut ended = BTreeMap::new();
    for count in partitions.iter().flat_map(|it| &it.ended) {
        *ended.entry(count.reason.clone()).or_default() += count.count;
    }
    ended
}

impl Clients<'_> {
    /// Waits until the queue is drained, and has not changed during an audit.
    pub(super) async fn audit(&self) -> Result<Audit, String> {
        let keeps_dead = self.history.borrow().settings.last("dead.retention") != SHORT_RETENTION;
        let is_final = |it: &QueuePartition| keeps_dead || it.dead == 0;
        let dead = |all: &[QueuePartition]| all.iter().map(|it| it.dead).sum::<u64>();
        loop {
            let before = drained(self.world, &self.queue, is_final).await?;
            sleep(COPY_WITHIN).await;
            let fates = self.world.insist("read the fates", async || self.fates().await).await?;
            let after = drained(self.world, &self.queue, is_final).await?;
            if ended(&before) == ended(&after) && dead(&before) == dead(&after) {
                return Ok(Audit { fates, ended: ended(&after) });
            }
        }
    }

    async fn fates(&self) -> Result<BTreeMap<usize, Fate>, SimError> {
        let all = PeekOptions { max_messages: usize::MAX, ..PeekOptions::default() };
        let mut open = BTreeMap::new();
        for message in self.queue.peek(all).await?.messages {
            open.insert(self.locate(&message.record)?, message.cause);
        }
        let mut fates = BTreeMap::new();
        for record in self.read(TASKS).await? {
            let number = self.locate(&record)?;
            let is_done = self.history.borrow().tasks[number].is_done();
            let fate = match open.remove(&number) {
                // An explanation reads the log. The counts cover these tasks at a lower cost.
                None if is_done => Fate { reason: "done".to_owned(), ..Fate::default() },
                cause => Fate { cause: cause.unwrap_or_default(), ..self.explain(&record).await? },
            };
            fates.insert(number, fate);
        }
        for copy in self.read(DEAD_TASKS).await? {
            let number = self.history.borrow().identify(&copy)?;
            let header = copy.headers.iter().find(|it| it.key == DEAD_CAUSE);
            let cause = header.and_then(|it| it.value.as_deref()).unwrap_or_default();
            let fate = fates.get_mut(&number).ok_or("a copy has no original")?;
            fate.copies.push(String::from_utf8_lossy(cause).into_owned());
        }
        Ok(fates)
    }

    async fn explain(&self, record: &ConsumerRecord) -> Result<Fate, SimError> {
        let id = MessageId {
            topic: TASKS.to_owned(),
            partition: record.partition.get(),
            offset: record.offset.get(),
        };
        let explanation = self.queue.explain(Some(id)).await?.pop().ok_or("no explanation")?;
        let time = explanation.time.filter(|_| !self.world.plan.has_wrong_clocks);
        let at =
            time.map(|it| Duration::from_millis(Timestamp::from_millis(it).millis_since(EPOCH)));
        Ok(Fate { reason: explanation.reason, at, ..Fate::default() })
    }

    async fn read(&self, topic: &str) -> Result<Vec<ConsumerRecord>, SimError> {
        let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
        let consumer = self.client.consumer(topic, options).await?;
        Ok(timeout(READ_WITHIN, consumer.try_collect()).await??)
    }
}
