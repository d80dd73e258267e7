//! Drops objects from a partition's list, by the retention or because the tier is switched off.
//!
//! Retention keeps the backlog of queues. Messages that are set aside, such as dead letters, are copied
//! to the disks first, so that they do not keep all later objects.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_metadata::Topic;
use duramen_node::with_causes;
use duramen_queue::Carry;
use duramen_raft::tier::{Change, Item, Keep, List};
use duramen_raft::{Expiry, RaftGroup};
use duramen_types::{LedgerEntry, LedgerId, Offset, TopicPartition};
use tokio::time::{Instant, sleep};

use super::job::Job;
use crate::access::serving_node::ServingNode;
use crate::cold::TierError;
use crate::deletion::{Deletion as _, TierTrim, confirm};
use crate::error::BrokerError;
use crate::limits;
use crate::queues::Queues;
use crate::queues::carry::{CarryError, LedQueues, queues_of};
use crate::queues::shared::ReplicaQueues;

impl Job {
    pub(super) fn has_objects_to_drop(&self) -> bool {
        self.is_switched_off() || self.due_expiry().is_some()
    }

    /// Whether the oldest object is dropped without waiting for a queue.
    pub(super) fn is_oldest_expired(&self) -> bool {
        let offsets = self.first_record()..self.list.end;
        self.due_expiry().is_some()
            && self.handle.group.with_ledgers(|it| it.first_uncopied(offsets)).is_none()
    }

    fn is_switched_off(&self) -> bool {
        self.config.is_none() && self.list.end > Offset::ZERO
    }

    fn ledgers(&self) -> Vec<LedgerId> {
        queues_of(&self.local, self.id).into_iter().map(|(ledger, _)| ledger).collect()
    }

    /// The first record of the tier that no client has deleted.
    fn first_record(&self) -> Offset {
        self.local.first_offset(self.id).max(self.list.offsets().start)
    }

    /// Returns what retention keeps, if that excludes the oldest object. No expiry passes the local
    /// start, so the log can always be trimmed up to the tier's end.
    fn due_expiry(&self) -> Option<Keep> {
        let oldest = self.list.oldest?;
        let group = &self.handle.group;
        let mut keep = retained(&self.local, &self.topic, self.id, group, &self.list);
        keep.needed = self.progress.local_start_offset;
        let first_offset = keep.first_offset;
        let (frontier, known) = group.with_ledgers(|it| (it.frontier(), it.metadata_index()));
        keep.needed = keep.needed.min(frontier.unwrap_or(keep.needed).max(first_offset));
        if self.list.keeps(&oldest, &keep) || self.ledgers().iter().any(|it| it.get() > known.get())
        {
            return None;
        }
        let in_line = group.with_ledgers(|it| it.first_in_line(first_offset..oldest.span.end));
        in_line.is_none().then_some(keep)
    }

    pub(super) async fn drop_objects(&self, queues: &Queues) -> Result<(), BrokerError> {
        let queues = LedQueues {
            queues,
            local: &self.local,
            id: self.id,
            handle: &self.handle,
            term: self.term,
        };
        let ledgers = self.ledgers();
        if self.is_switched_off() {
            self.copy_messages(&queues, self.progress.local_start_offset).await?;
            let _alone = ReplicaQueues::of(&self.handle).deleting.lock().await;
            return self
                .commit_confirmed(&queues, ledgers, Change::Clear(self.list.generation))
                .await;
        }
        let Some(mut keep) = self.due_expiry() else { return Ok(()) };
        let end = self.first_kept(&keep).await?.map_or(self.list.end, |it| it.span.start);
        debug_assert!(
            end <= self.progress.local_start_offset,
            "the tier's start passes the local one"
        );
        let copied = self.copy_messages(&queues, end).await;
        let open = self.handle.group.with_ledgers(|it| it.first_uncopied(keep.first_offset..end));
        keep.needed = open.unwrap_or(keep.needed);
        let change = match self.first_kept(&keep).await? {
            Some(first) if first.span.start <= self.list.offsets().start => return copied,
            Some(first) => Change::Expire(self.list.generation, Box::new(first)),
            None => Change::ExpireAll(self.list.generation, self.list.end),
        };
        debug_assert!(
            open.is_none()
                || matches!(&change, Change::Expire(_, first) if Some(first.span.start) <= open),
            "an object expires with the only record of an open message"
        );
        self.commit_confirmed(&queues, ledgers, change).await
    }

    async fn first_kept(&self, keep: &Keep) -> Result<Option<Item>, TierError> {
        let is_kept = |item: &Item| self.list.keeps(item, keep);
        self.bucket.cold.find_object(&self.list, Offset::ZERO, &is_kept).await
    }

    /// Copies the messages before an offset that are set aside. Fails if some remain.
    async fn copy_messages(&self, queues: &LedQueues<'_>, end: Offset) -> Result<(), BrokerError> {
        let offsets = self.first_record()..end;
        let deadline = Instant::now() + limits::TIER_READ_WAIT;
        while let Some(first) =
            self.handle.group.with_ledgers(|it| it.first_set_aside(offsets.clone()))
        {
            if Instant::now() >= deadline || !queues.has_room_for_copies().await {
                return Err(TierError::HeldByMessage(first).into());
            }
            let step_end = end.min(first.saturating_add(limits::TIER_COPY_STEP_RECORDS));
            queues.prepare_offload(carry_of(first..step_end), first).await.map_err(failed)?;
            sleep(duramen_queue::limits::COLD_INTERVAL).await;
        }
        Ok(())
    }

    async fn commit_confirmed(
        &self,
        queues: &LedQueues<'_>,
        ledgers: Vec<LedgerId>,
        change: Change,
    ) -> Result<(), BrokerError> {
        let start = match &change {
            Change::Expire(_, first) => first.span.start,
            _ => self.list.end.min(self.progress.local_start_offset),
        };
        let trim = TierTrim {
            topic: self.id.topic,
            config: self.topic.config(),
            is_tiered: self.config.is_some(),
            queues: ledgers,
            change,
        };
        for trim in confirm(&self.local, vec![trim]).await? {
            let dropped = self.first_record()..start;
            // A queue may have been reset after the plan.
            if !self.is_switched_off() && self.is_needed(dropped.clone()) {
                return Ok(());
            }
            // A trim in progress relies on the objects, so further messages may need a copy.
            if self.is_switched_off() && self.next_local_start().await?.min(self.list.end) > start {
                return Ok(());
            }
            let announcement = queues.prepare_deletion(carry_of(dropped)).await.map_err(failed)?;
            if !trim.is_allowed(&self.local.metadata().state()) {
                return Ok(());
            }
            let group = &self.handle.group;
            announcement.commit(group, self.config, trim.commit(group, self.term)).await?;
        }
        Ok(())
    }

    /// Returns the start of the disk after all trims that were proposed so far.
    async fn next_local_start(&self) -> Result<Offset, BrokerError> {
        let group = Arc::clone(&self.handle.group);
        // This empty entry is applied after them.
        group.commit_ledger(Bytes::new(), self.term).await?;
        let reading = move || group.read_next_start_offset();
        let next = self.local.env.tasks.blocking("tier-start", reading).await;
        let next = next.map_err(|error| BrokerError::Tier { reason: with_causes(&error) })?;
        Ok(next.unwrap_or_default().max(self.handle.group.local_start_offset()))
    }

    fn is_needed(&self, offsets: Range<Offset>) -> bool {
        self.handle.group.with_ledgers(|ledgers| {
            ledgers.frontier().is_some_and(|it| it.max(offsets.start) < offsets.end)
                || ledgers.first_uncopied(offsets).is_some()
        })
    }
}

/// Returns what the settings keep in the tier, regardless of queues and disks.
fn retained(
    local: &ServingNode,
    topic: &Topic,
    id: TopicPartition,
    group: &RaftGroup,
    list: &List,
) -> Keep {
    let config = topic.config();
    let expiry = local.host.time().confirmed().zip(config.retention_ms);
    let expiry = expiry.map(|(now, ms)| Expiry {
        now,
        before: now.saturating_add_millis(-i64::try_from(ms).unwrap_or(i64::MAX)),
    });
    // Segments that are partly uploaded do not count, so no byte counts twice.
    let bytes = config.retention_bytes.map(|bytes| {
        let segments = group.segments().into_iter().filter(|it| it.base_offset >= list.end);
        bytes.saturating_sub(segments.map(|it| it.record_bytes).sum())
    });
    let first_offset = local.first_offset(id).max(list.offsets().start);
    Keep { expiry, bytes, first_offset, needed: list.end }
}

/// Whether the settings keep none of the objects, regardless of queues and disks.
pub(crate) fn is_all_expired(local: &ServingNode, id: TopicPartition, group: &RaftGroup) -> bool {
    let Some(topic) = local.metadata().state().topic_by_id(id.topic).cloned() else { return false };
    let list = group.tier().unwrap_or_default();
    let keep = retained(local, &topic, id, group, &list);
    !list.items.iter().any(|item| list.keeps(item, &keep))
}

/// Returns the first message of a backlog that keeps the oldest object beyond its retention.
pub(crate) fn holding_message(
    local: &ServingNode,
    topic: &Topic,
    id: TopicPartition,
    group: &RaftGroup,
) -> Option<Offset> {
    let list = group.tier()?;
    let keep = retained(local, topic, id, group, &list);
    let expired = list.oldest.filter(|it| !list.keeps(it, &keep))?;
    let offsets = keep.first_offset..expired.span.end;
    group.with_ledgers(|ledgers| {
        let unexamined =
            ledgers.frontier().map(|it| it.max(offsets.start)).filter(|it| *it < offsets.end);
        ledgers.first_in_line(offsets).into_iter().chain(unexamined).min()
    })
}

/// Names some records, and no entry of the log.
const fn carry_of(offsets: Range<Offset>) -> Carry {
    Carry { start_offset: offsets.end, start_entry: LedgerEntry::ZERO, from: offsets.start }
}

fn failed(error: CarryError) -> BrokerError {
    BrokerError::Tier { reason: with_causes(&error) }
}
