//! Finds the open messages that readers of their topic cannot see: those that have outlived the
//! retention of their record, and the further copies that rules make.

use std::ops::Range;

use duramen_broker::{MessageId, Operation, PartitionName, PeekRequest, Resource};
use duramen_metadata::Queue;
use duramen_metadata::aliases::RULE;
use duramen_queue::limits::CALL_MESSAGES_MAX;
use duramen_types::Offset;

use super::partitions::place;
use super::search::{Search, Stop};
use crate::v1::Context;

impl Search {
    /// `offsets` are those of the partition's records.
    pub(super) async fn read_queues(
        &self,
        name: &PartitionName,
        offsets: Range<Offset>,
    ) -> Result<(), Stop> {
        let Context { broker, session, .. } = &self.context;
        for queue in broker.queues().known_queues_of(session, name.topic_id)? {
            let end = if may_copy(&queue) { offsets.end } else { offsets.start };
            if end == Offset::ZERO {
                continue;
            }
            if !session.allows(Operation::Read, Resource::Queue(&queue.name)) {
                self.findings.add_gap(format!("you may not read the queue {}", queue.name));
                continue;
            }
            match self.read_queue(&queue.name, name, end).await {
                Err(Stop::Failed(error)) => self.findings.add_gap(format!(
                    "could not read the queue {} in {}: {}",
                    queue.name,
                    place(name),
                    error.describe()
                )),
                other => other?,
            }
        }
        Ok(())
    }

    async fn read_queue(&self, queue: &str, name: &PartitionName, end: Offset) -> Result<(), Stop> {
        let Context { broker, session, .. } = &self.context;
        let is_wanted = |it: &MessageId| {
            it.topic == name.topic && it.partition == name.partition && it.offset < end
        };
        let topic = name.topic.clone();
        let mut start = Some(MessageId { topic, partition: name.partition, offset: Offset::ZERO });
        // Most queues have no such message, so the first page is short.
        let mut messages_max = 1;
        while start.as_ref().is_some_and(is_wanted) {
            self.check_limits()?;
            let request = PeekRequest { start, messages_max, ..PeekRequest::default() };
            let page = broker.queues().peek(session, queue, request).await?;
            let records = || page.messages.iter().map(|it| &it.record);
            let bytes = records().map(|it| it.memory_bytes()).sum();
            let matches = records().filter_map(|it| self.wanted.examine_one(it)).collect();
            self.findings.add_read(name, 0, bytes, matches);
            start = page.next;
            messages_max = (messages_max * 10).min(CALL_MESSAGES_MAX);
        }
        Ok(())
    }
}

fn may_copy(queue: &Queue) -> bool {
    queue.settings.keys().filter(|key| key.starts_with(RULE)).count() > 1
}
