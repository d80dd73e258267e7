//! The request that deletes the messages up to an enqueued time.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_broker::{Receipt, ReceiveRequest, Received};
use duramen_queue::{Outcome, Policy, Take};
use duramen_types::{Timestamp, TopicPartition};
use tokio::time::Instant;

use super::{Answer, Call};
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::map;
use crate::shown::{enqueued_at, has_priority};
use crate::{limits, settle};

#[derive(Debug)]
struct Purge {
    count: usize,
    before: Timestamp,
    deleted: usize,
    /// The partitions that may have more old messages.
    unfinished: BTreeSet<TopicPartition>,
    /// These stay leased until the search of their partition ends. A scheduled message is stored when it
    /// is sent, so it can hide messages with an earlier enqueued time.
    spared: Vec<Receipt>,
}

/// Why a search has ended.
#[derive(Clone, Copy, Debug)]
enum End {
    Done,
    TooManySpared,
    HeldBack,
    TimeIsOver,
}

impl Call<'_> {
    /// Deletes the first messages that a receiver could get.
    pub(super) async fn delete_batch(&self) -> Answer {
        let entity = self.entity().await?;
        if entity.policy.has_sessions {
            return Err(Condition::NotImplemented
                .because("messages of sessions cannot be deleted in batches"));
        }
        let count = self.number::<usize>("message-count")?.min(limits::BATCH_MESSAGES_MAX);
        let before = Timestamp::from_millis(self.number("enqueued-time-utc")?);
        let unfinished = entity.sources.iter().map(|source| source.id).collect();
        let mut purge = Purge { count, before, deleted: 0, unfinished, spared: Vec::new() };
        let searched = self.search(&entity, &mut purge).await;
        // Also after an error, because an expired lease would count as a failed delivery.
        let released = self.release_spared(&entity, &purge.spared).await;
        let end = searched?;
        released?;
        // A client takes the count 0 for the end of its purge.
        if purge.deleted == 0 {
            end.check()?;
        }
        let deleted = i32::try_from(purge.deleted).unwrap_or(i32::MAX);
        Ok(Some(map([("message-count", deleted.into())])))
    }

    async fn search(&self, entity: &Entity, purge: &mut Purge) -> Result<End, Failure> {
        let deadline = Instant::now() + limits::PATIENCE;
        let mut has_seen_ready = false;
        while purge.deleted < purge.count && !purge.unfinished.is_empty() {
            if purge.room() == 0 {
                return Ok(End::TooManySpared);
            }
            if Instant::now() >= deadline {
                return Ok(End::TimeIsOver);
            }
            if let Some(received) = self.take_for_purge(entity, purge).await? {
                self.delete_old(entity, purge, &received).await?;
            } else if purge.deleted > 0 || !self.has_ready(entity, purge).await? {
                break;
            } else if has_seen_ready {
                return Ok(End::HeldBack);
            } else {
                // The message may have just arrived, so it gets another round.
                has_seen_ready = true;
            }
        }
        Ok(End::Done)
    }

    async fn delete_old(
        &self,
        entity: &Entity,
        purge: &mut Purge,
        received: &Received,
    ) -> Result<(), Failure> {
        let old = purge.select(received);
        settle::delete(self.client, &self.user, entity, &old).await?;
        purge.deleted += old.len();
        if purge.has_passed_the_old(received, &entity.policy) {
            let spared = purge.finish(received.source.id);
            self.release_spared(entity, &spared).await?;
        }
        Ok(())
    }

    /// Whether an unfinished partition has ready messages. Fails if one does not answer.
    async fn has_ready(&self, entity: &Entity, purge: &Purge) -> Result<bool, Failure> {
        for source in entity.sources.iter().filter(|it| purge.unfinished.contains(&it.id)) {
            let survey = || self.queues().survey_source(&self.user, entity.name(), source);
            if persist(survey).await?.ready > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn release_spared(&self, entity: &Entity, spared: &[Receipt]) -> Result<(), Failure> {
        if !spared.is_empty() {
            self.settle(entity, spared, &Outcome::Release).await?;
        }
        Ok(())
    }

    async fn take_for_purge(
        &self,
        entity: &Entity,
        purge: &Purge,
    ) -> Result<Option<Received>, Failure> {
        // The rounds double in size while they find only messages to spare.
        let wanted = purge.count - purge.deleted + purge.spared.len();
        let take = Take {
            worker: "servicebus-delete".to_owned(),
            messages_max: wanted.min(purge.room()),
            bytes_max: limits::CALL_BYTES,
            wait: Duration::ZERO,
            lease: Some(limits::PURGE_LEASE),
        };
        let request = ReceiveRequest { partitions: Some(purge.unfinished.clone()), ..take.into() };
        let account = &self.client.responses;
        let receive = || self.queues().receive(&self.user, entity.name(), &request, account);
        if purge.deleted == 0 {
            return persist(receive).await;
        }
        // An error would hide the count. The client gets it from its next request.
        Ok(receive().await.unwrap_or_default())
    }
}

impl Purge {
    /// Returns how many more messages it can spare.
    const fn room(&self) -> usize {
        limits::BATCH_MESSAGES_MAX.saturating_sub(self.spared.len())
    }

    /// Whether the partition has delivered a new message that cannot have overtaken old ones.
    fn has_passed_the_old(&self, received: &Received, policy: &Policy) -> bool {
        received.taken.deliveries.iter().any(|delivery| {
            let may_overtake = policy.priority_max > 0 && has_priority(&delivery.record);
            delivery.record.timestamp > self.before && !may_overtake
        })
    }

    /// Ends the search of a partition, and returns its spared messages.
    fn finish(&mut self, partition: TopicPartition) -> Vec<Receipt> {
        self.unfinished.remove(&partition);
        self.spared.extract_if(.., |receipt| receipt.partition == partition).collect()
    }

    /// Returns the messages to delete, and spares the others.
    fn select(&mut self, received: &Received) -> Vec<Receipt> {
        let mut old = Vec::new();
        for delivery in &received.taken.deliveries {
            let is_old = enqueued_at(&delivery.record) <= self.before;
            if is_old && self.deleted + old.len() < self.count {
                old.push(received.receipt(delivery.id));
            } else {
                self.spared.push(received.receipt(delivery.id));
            }
        }
        old
    }
}

impl End {
    /// Fails if old messages may remain.
    fn check(self) -> Result<(), Failure> {
        match self {
            Self::Done => Ok(()),
            Self::TooManySpared => Err(Condition::Limit.because(format!(
                "the first {} messages are too new, and older ones may follow because of schedules \
                 or priorities: receive them first",
                limits::BATCH_MESSAGES_MAX
            ))),
            Self::HeldBack => Err(Condition::Limit.because(
                "the queue holds back messages that may be old: it has reached max.in.flight, or \
                 keeps them for their order or its active worker",
            )),
            Self::TimeIsOver => {
                Err(Condition::Busy.because("the search for old messages took too long"))
            }
        }
    }
}
