//! Drains the restored queues, and checks that they skip no unfinished message.
//!
//! A message was unfinished in the catalog if the first cluster has leased it afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::{
    ClientError, Message, MessageId, PartitionId, PeekOptions, Queue, QueueDefinition,
    ReceiveOptions, Settled,
};

use super::{Event, Restored};
use crate::simulation::SimError;
use crate::simulation::clients::RETRY;
use crate::simulation::plan::{GUARDED, SESSION_JOBS, TASKS};
use crate::simulation::reading::Reading;

/// Maximum time for one worker to finish the backlog. Delays start again after a restore.
const DRAIN_WITHIN: Duration = Duration::from_secs(70);

/// How the drawn settings of [`TASKS`] can end a message without a delivery.
const EXCLUSIONS: [&str; 5] = ["filtered", "duplicate", "expired", "dropped", "moved"];

/// Partitions and offsets.
type Places = BTreeSet<(u32, u64)>;

impl Restored<'_> {
    /// Returns the queues, and fails if one is missing.
    pub(super) async fn queues(&self) -> Result<Vec<QueueDefinition>, SimError> {
        let mut queues = self.client.list_queues().await?;
        for name in self.timeline.queues_throughout(&self.writing) {
            if !queues.iter().any(|it| it.name == name) {
                return Err(format!("the queue {name} is missing").into());
            }
        }
        // Its workers record no leases.
        let needs_sessions = self.follows_set_up() && self.ranges(SESSION_JOBS).next().is_some();
        let mut read_topics = queues.iter().flat_map(|it| &it.topics);
        if needs_sessions && !read_topics.any(|it| it.topic == SESSION_JOBS) {
            return Err(format!("the queue of {SESSION_JOBS} is missing").into());
        }
        // These queues only serve as a way to write to other topics.
        queues.retain(|queue| !queue.topics.iter().any(|it| GUARDED.contains(&it.topic.as_str())));
        Ok(queues)
    }

    /// Drains a queue with one topic.
    pub(super) async fn continue_queue(
        &self,
        definition: &QueueDefinition,
        topic: &str,
        readings: &[Reading],
    ) -> Result<(), SimError> {
        let name = &definition.name;
        let queue = self.client.queue(name);
        let has_sessions =
            definition.settings.iter().any(|it| it.name == "sessions" && it.value == "on");
        let mut missing = self.unfinished(name, topic, readings);
        let deadline = self.world.now() + DRAIN_WITHIN;
        loop {
            for message in
                self.world.insist("work", async || work(&queue, has_sessions).await).await?
            {
                let partition = message.partition.get();
                let offset = message.offset.get();
                let stored = readings[partition as usize].values.get(&offset);
                if stored.is_some_and(|it| it != message.value.as_deref().unwrap_or_default()) {
                    return Err(format!("{name} has changed {partition}/{offset}").into());
                }
                missing.remove(&(partition, offset));
            }
            let state = queue.describe().await?.partitions;
            if state.iter().all(|it| {
                it.error.is_none() && it.backlog + it.ready + it.leased + it.outbox_bytes == 0
            }) {
                break;
            }
            if self.world.now() > deadline {
                return Err(format!("the queue {name} does not drain: {state:?}").into());
            }
        }
        self.world.count("restored_queues");
        Box::pin(self.account_for(name, topic, missing)).await
    }

    /// Returns the messages that the queue cannot have finished, including the new records.
    fn unfinished(&self, queue: &str, topic: &str, readings: &[Reading]) -> Places {
        let mut places = Places::new();
        for range in self.ranges(topic) {
            let partition = range.partition;
            for (at, offset) in self.timeline.of(Event::Leased(queue.to_owned()), topic, partition)
            {
                if *at > self.writing.end && *offset < range.offsets.end {
                    places.insert((partition, *offset));
                    self.world.count("leases_after_catalog");
                }
            }
            let new = readings[partition as usize].values.range(range.offsets.end..);
            places.extend(new.map(|(offset, _)| (partition, *offset)));
        }
        places
    }

    /// Checks that each undelivered message is still open, or that a setting has ended it.
    async fn account_for(
        &self,
        name: &str,
        topic: &str,
        mut missing: Places,
    ) -> Result<(), SimError> {
        let queue = self.client.queue(name);
        let all = PeekOptions { max_messages: usize::MAX, ..PeekOptions::default() };
        for open in queue.peek(all).await?.messages {
            missing.remove(&(open.record.partition.get(), open.record.offset.get()));
        }
        let kept = self.client.admin().list_offsets(topic, &BTreeMap::new()).await?;
        for (partition, offset) in missing {
            if offset < kept[&PartitionId::new(partition)].log_start_offset.get() {
                continue;
            }
            let id = MessageId { topic: topic.to_owned(), partition, offset };
            let reason = queue.explain(Some(id)).await?.pop().ok_or("no explanation")?.reason;
            if name != TASKS || !EXCLUSIONS.contains(&reason.as_str()) {
                return Err(format!("{name} has skipped {partition}/{offset}: {reason}").into());
            }
        }
        Ok(())
    }
}

/// Finishes some messages, and returns them.
async fn work(queue: &Queue, has_sessions: bool) -> Result<Vec<Message>, ClientError> {
    let options = ReceiveOptions::default().max_messages(40);
    let done = |all: &[Message]| all.iter().map(|it| it.settled(Settled::done())).collect();
    if has_sessions {
        let Some(mut session) = queue.next_session(RETRY).await? else { return Ok(Vec::new()) };
        let messages = session.receive(options).await?;
        session.settle(done(&messages)).await?;
        return Ok(messages);
    }
    let messages = queue.receive(options.max_wait(RETRY)).await?;
    queue.settle(done(&messages)).await?;
    Ok(messages)
}
