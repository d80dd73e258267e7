//! Stores a copy of routed messages in each of their queues.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use duramen_boxed::boxed;
use duramen_metadata::{Queue, Topic};
use duramen_queue::headers::{IMMEDIATE, POSTPONE, PRIORITY, TTL};
use duramen_queue::keys;
use duramen_record::PlainRecord;
use duramen_topology::names;
use duramen_types::{FeatureLevel, QueueId};
use futures::StreamExt as _;

use super::Queues;
use crate::access::authorize::{Operation, Resource};
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::exchanges::routing::is_routable;
use crate::labels::topic_name;
use crate::limits;
use crate::log::publish::OnBlocked;

/// How a queue delivers its copy of a message. A zero has no effect.
#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    /// See [`POSTPONE`].
    pub postpone_ms: i64,
    /// See [`TTL`].
    pub ttl_ms: i64,
    /// See [`IMMEDIATE`]. It replaces `ttl_ms` if one leader knows all workers.
    pub is_immediate: bool,
    /// See [`PRIORITY`].
    pub priority: u8,
}

/// A queue that gets a copy.
#[derive(Debug)]
pub struct Recipient {
    /// The queue.
    pub queue: Arc<Queue>,
    /// Selects one of its topics: see [`topic_name`].
    pub level: usize,
    /// How it delivers the copy.
    pub terms: Terms,
}

/// Records, and the queues that receive them.
#[derive(Debug, Default)]
pub struct Copies {
    records: Vec<PlainRecord>,
    /// By queue and level. Each has the indexes of its records.
    targets: BTreeMap<(QueueId, usize), (Target, Vec<Indexed>)>,
}

type Indexed = (usize, Terms);

/// A queue to which the caller may write.
#[derive(Debug)]
pub(super) struct Target {
    queue: Arc<Queue>,
    /// `None` if the queue is in memory, or was just deleted.
    pub(super) topic: Option<Arc<Topic>>,
    has_one_leader: bool,
}

impl Target {
    pub(super) fn copy(&self, record: &PlainRecord, terms: Terms) -> PlainRecord {
        let mut record = record.clone();
        if terms.postpone_ms > 0 {
            record.set_header(POSTPONE, terms.postpone_ms.to_string());
        }
        if terms.priority > 0 && self.queue.settings.contains_key(keys::MAX_PRIORITY.name()) {
            record.set_header(PRIORITY, terms.priority.to_string());
        }
        if terms.is_immediate && self.has_one_leader {
            record.set_header(IMMEDIATE, "");
        } else if terms.ttl_ms > 0 {
            record.set_header(TTL, terms.ttl_ms.to_string());
        }
        record
    }
}

impl Copies {
    /// Returns the records in the order in which they were added.
    #[must_use]
    pub fn records(&self) -> &[PlainRecord] {
        &self.records
    }

    /// Returns the queues that reject producers while they are full.
    #[must_use]
    pub fn limited_queues(&self) -> Vec<Arc<Queue>> {
        let all = self.targets.values().map(|(it, _)| &it.queue);
        all.filter(|it| keys::rejects_overflow(&it.settings)).cloned().collect()
    }

    /// Removes the copies for a queue that exceed its room, and returns the indexes of their records.
    pub fn limit(&mut self, queue: QueueId, mut room: duramen_queue::Length) -> Vec<usize> {
        let bytes =
            |index: usize| self.records[index].value.as_ref().map_or(0, |body| body.len() as u64);
        let mut excess = Vec::new();
        for (_, (_, copies)) in self.targets.range_mut((queue, 0)..=(queue, usize::MAX)) {
            excess
                .extend(copies.extract_if(.., |it| !room.try_subtract(bytes(it.0))).map(|it| it.0));
        }
        excess
    }
}

impl Queues {
    /// Adds a record for some queues.
    ///
    /// # Errors
    /// [`BrokerError`] unless the caller may write to all. Nothing is added then.
    pub fn add_copies(
        &self,
        session: &Session,
        copies: &mut Copies,
        record: PlainRecord,
        recipients: &[Recipient],
    ) -> Result<(), BrokerError> {
        for it in recipients {
            if let Entry::Vacant(vacant) = copies.targets.entry((it.queue.id, it.level)) {
                vacant.insert((self.open_target(session, it)?, Vec::new()));
            }
        }
        for it in recipients {
            copies
                .targets
                .entry((it.queue.id, it.level))
                .and_modify(|(_, all)| all.push((copies.records.len(), it.terms)));
        }
        copies.records.push(record);
        Ok(())
    }

    pub(super) fn open_target(
        &self,
        session: &Session,
        Recipient { queue, level, .. }: &Recipient,
    ) -> Result<Target, BrokerError> {
        let name = topic_name(&queue.name, *level);
        session.authorize(Operation::Write, Resource::Topic(&name))?;
        self.lend_permissions(session, queue);
        let state = self.gate.local()?.metadata().state();
        let topic = state.topic(&name).filter(|it| queue.topics.contains_key(&it.id)).cloned();
        // The queue may have been deleted since the message was routed.
        if topic.is_none()
            && queue.holder.is_none()
            && state
                .queues()
                .get(&queue.name)
                .is_some_and(|it| it.id == queue.id && is_routable(it))
        {
            return Err(BrokerError::invalid(
                "queue",
                format!("'{}' does not read the topic '{name}'", names::local(&queue.name)),
            ));
        }
        let is_single =
            queue.topics.len() <= 1 && topic.as_ref().is_none_or(|it| it.partitions.len() == 1);
        Ok(Target {
            queue: Arc::clone(queue),
            topic,
            has_one_leader: is_single && state.level() >= FeatureLevel::NINE,
        })
    }

    /// Stores all copies, whatever the lengths of their queues. Returns each error with the indexes of its
    /// records. Copies for a queue that was deleted meanwhile are dropped. Those that have failed remain.
    #[boxed]
    pub async fn store_copies(
        &self,
        session: &Session,
        copies: &mut Copies,
        on_blocked: OnBlocked<'_>,
    ) -> Vec<(BrokerError, Vec<usize>)> {
        let mut calls = Vec::new();
        let mut largest = 1;
        let stored = &copies.records;
        for (&(_, level), (target, all)) in
            copies.targets.iter_mut().filter(|(_, (_, all))| !all.is_empty())
        {
            largest = largest.max(all.iter().map(|it| stored[it.0].memory_bytes()).sum());
            calls.push(async move {
                let records =
                    all.iter().map(|&(index, terms)| target.copy(&stored[index], terms)).collect();
                match self.store_admitted(session, &target.queue, level, records, on_blocked).await
                {
                    Err(error) if !super::is_deleted(&error) => {
                        Some((error, all.iter().map(|it| it.0).collect()))
                    }
                    _ => {
                        all.clear();
                        None
                    }
                }
            });
        }
        let parallel = (limits::STORING_BYTES / largest).clamp(1, limits::TOPICS_IN_PARALLEL);
        let results: Vec<_> =
            futures::stream::iter(calls).buffer_unordered(parallel).collect().await;
        results.into_iter().flatten().collect()
    }
}
