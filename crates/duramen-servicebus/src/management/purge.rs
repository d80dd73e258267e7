//! The request that deletes the messages up to an enqueued time.

use std::mem::take;
use std::time::Duration;

use duramen_broker::{Receipt, ReceiveRequest, Received, Source};
use duramen_queue::{Outcome, Take};
use duramen_types::Timestamp;
use tokio::time::Instant;

use super::{Answer, Call};
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::map;
use crate::shown::enqueued_at;
use crate::{limits, settle};

#[derive(Debug)]
struct Purge {
    count: usize,
    before: Timestamp,
    deadline: Instant,
    deleted: usize,
    /// These stay leased until the search of their partition ends. A scheduled message is stored when it
    /// is sent, so it can hide messages with an earlier enqueued time.
    spared: Vec<Receipt>,
}

/// Why the search of a partition has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
        let deadline = Instant::now() + limits::PATIENCE;
        let mut purge = Purge { count, before, deadline, deleted: 0, spared: Vec::new() };
        let mut first_obstacle = End::Done;
        for source in &entity.sources {
            let searched = self.search(&entity, source, &mut purge).await;
            // Also after an error, because an expired lease would count as a failed delivery.
            let released = self.release_spared(&entity, &take(&mut purge.spared)).await;
            let end = searched?;
            released?;
            if first_obstacle == End::Done {
                first_obstacle = end;
            }
        }
        // A client takes the count 0 for the end of its purge.
        if purge.deleted == 0 {
            first_obstacle.check()?;
        }
        let deleted = i32::try_from(purge.deleted).unwrap_or(i32::MAX);
        Ok(Some(map([("message-count", deleted.into())])))
    }

    /// Deletes the old messages of one partition.
    async fn search(
        &self,
        entity: &Entity,
        source: &Source,
        purge: &mut Purge,
    ) -> Result<End, Failure> {
        let mut has_seen_ready = false;
        while purge.deleted < purge.count {
            let room = limits::BATCH_MESSAGES_MAX.saturating_sub(purge.spared.len());
            if room == 0 {
                return Ok(End::TooManySpared);
            }
            if Instant::now() >= purge.deadline {
                return Ok(End::TimeIsOver);
            }
            // The rounds double in size while they find only messages to spare.
            let wanted = purge.count - purge.deleted + purge.spared.len();
            let Some(received) = self.take_for_purge(entity, source, wanted.min(room)).await?
            else {
                if has_seen_ready {
                    return Ok(End::HeldBack);
                }
                // A ready message may have just arrived, so it gets another round.
                has_seen_ready = self.has_ready(entity, source).await?;
                if has_seen_ready {
                    continue;
                }
                break;
            };
            has_seen_ready = false;
            let old = purge.select(&received);
            settle::delete(self.client, &self.user, entity, &old).await?;
            purge.deleted += old.len();
            let deliveries = &received.taken.deliveries;
            let has_newer = deliveries.iter().any(|it| it.record.timestamp > purge.before);
            if has_newer && entity.policy.priority_max == 0 {
                break;
            }
        }
        Ok(End::Done)
    }

    async fn has_ready(&self, entity: &Entity, source: &Source) -> Result<bool, Failure> {
        let survey = || self.queues().survey_source(&self.user, entity.name(), source);
        Ok(persist(survey).await?.ready > 0)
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
        source: &Source,
        messages_max: usize,
    ) -> Result<Option<Received>, Failure> {
        let take = Take {
            worker: "servicebus-delete".to_owned(),
            messages_max,
            bytes_max: limits::CALL_BYTES,
            wait: Duration::ZERO,
            lease: Some(limits::PURGE_LEASE),
        };
        let request = ReceiveRequest { partitions: Some([source.id].into()), ..take.into() };
        let account = &self.client.responses;
        persist(|| self.queues().receive(&self.user, entity.name(), &request, account)).await
    }
}

impl Purge {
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
