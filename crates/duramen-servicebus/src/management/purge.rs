//! The request that deletes the messages up to an enqueued time.

use std::time::Duration;

use duramen_broker::{Receipt, Received};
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
    deleted: usize,
    /// These stay leased until the end. A scheduled message is stored when it is sent, so it can hide
    /// messages with an earlier enqueued time.
    spared: Vec<Receipt>,
}

impl Call<'_> {
    /// Deletes the oldest messages that a receiver could get.
    pub(super) async fn delete_batch(&self) -> Answer {
        let entity = self.entity().await?;
        if entity.policy.has_sessions {
            return Err(Condition::NotImplemented
                .because("messages of sessions cannot be deleted in batches"));
        }
        let count = self.number::<usize>("message-count")?.min(limits::BATCH_MESSAGES_MAX);
        let before = Timestamp::from_millis(self.number("enqueued-time-utc")?);
        let mut purge = Purge { count, before, deleted: 0, spared: Vec::new() };
        let purged = self.purge(&entity, &mut purge).await;
        // Also after an error, because an expired lease would count as a failed delivery.
        let released = self.release_spared(&entity, &purge.spared).await;
        purged?;
        released?;
        let deleted = i32::try_from(purge.deleted).unwrap_or(i32::MAX);
        Ok(Some(map([("message-count", deleted.into())])))
    }

    async fn purge(&self, entity: &Entity, purge: &mut Purge) -> Result<(), Failure> {
        let deadline = Instant::now() + limits::PATIENCE;
        while purge.deleted < purge.count {
            let room = limits::BATCH_MESSAGES_MAX.saturating_sub(purge.spared.len());
            if room == 0 {
                return purge.give_up(purge.too_many_spared());
            }
            if Instant::now() >= deadline {
                let failure = Condition::Busy.because("the search for old messages took too long");
                return purge.give_up(failure);
            }
            // The rounds double in size while they find only messages to spare.
            let wanted = purge.count - purge.deleted + purge.spared.len();
            let Some(received) = self.take_for_purge(entity, wanted.min(room)).await? else {
                if !purge.spared.is_empty() && self.lacks_leases(entity).await? {
                    return purge.give_up(purge.too_many_spared());
                }
                break;
            };
            let old = purge.select(&received);
            settle::delete(self.client, &self.user, entity, &old).await?;
            purge.deleted += old.len();
            if received.taken.deliveries.iter().any(|it| it.record.timestamp > purge.before) {
                break;
            }
        }
        Ok(())
    }

    /// Whether `max.in.flight` holds messages back.
    async fn lacks_leases(&self, entity: &Entity) -> Result<bool, Failure> {
        let summaries = persist(|| self.queues().survey_queue(&self.user, entity.name())).await?;
        let most = u64::try_from(entity.policy.in_flight_max).unwrap_or(u64::MAX);
        Ok(summaries.iter().any(|it| it.leased >= most && (it.ready > 0 || it.backlog > 0)))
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
        messages_max: usize,
    ) -> Result<Option<Received>, Failure> {
        let take = Take {
            worker: "servicebus-delete".to_owned(),
            messages_max,
            bytes_max: limits::CALL_BYTES,
            wait: Duration::ZERO,
            lease: Some(limits::PURGE_LEASE),
        };
        let request = take.into();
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

    /// A client takes the count 0 for the end of its purge.
    fn give_up(&self, failure: Failure) -> Result<(), Failure> {
        if self.deleted > 0 { Ok(()) } else { Err(failure) }
    }

    fn too_many_spared(&self) -> Failure {
        Condition::Limit.because(format!(
            "the first {} messages were scheduled for a later time, and older ones may follow: \
             receive them first",
            self.spared.len()
        ))
    }
}
