//! The requests that show, lease or delete messages without a receiver's credit.

use std::time::Duration;

use duramen_broker::{MessageId, PeekRequest};
use duramen_queue::{Outcome, Status, Take};
use duramen_types::{Offset, Timestamp};
use serde_amqp::Value;
use tokio::time::Instant;

use super::{Answer, Call};
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::{as_integer, ids, map};
use crate::shown::{Shown, enqueued_at};
use crate::{limits, settle};

fn listed(messages: Vec<Value>) -> Answer {
    Ok((!messages.is_empty()).then(|| map([("messages", Value::List(messages))])))
}

impl Call<'_> {
    pub(super) async fn peek(&self) -> Answer {
        let entity = self.entity().await?;
        let count = self.number::<usize>("message-count")?.min(limits::PEEKED_MESSAGES);
        let session = self.text("session-id").filter(|_| entity.policy.has_sessions);
        // The leader can filter by most names. This node checks all of them.
        let filter = session
            .filter(|it| !it.contains('"'))
            .map(|it| format!("key == \"{it}\""))
            .unwrap_or_default();
        let (mut messages, mut bytes, deadline) =
            (Vec::new(), 0, Instant::now() + limits::PATIENCE);
        let mut work = 0;
        let mut start = self.first_to_peek(&entity).await?;
        while start.is_some() && messages.len() < count && bytes < limits::CALL_BYTES {
            if Instant::now() >= deadline {
                return Err(Condition::Timeout.because(
                    "too many other messages come first: peek from a later sequence number",
                ));
            }
            let request = PeekRequest {
                status: None,
                filter: filter.clone(),
                start,
                messages_max: count.max(16),
            };
            let page =
                persist(|| self.queues().peek(&self.user, entity.name(), request.clone())).await?;
            let Some(source) = &page.source else { break };
            let alive = page.messages.iter().filter(|it| {
                it.status != Status::Dead
                    && session.is_none_or(|name| it.record.key.as_deref() == Some(name.as_bytes()))
            });
            for peeked in alive.take(count - messages.len()) {
                if bytes >= limits::CALL_BYTES {
                    break;
                }
                let message = Shown::peeked(&entity, source, peeked).encode(&mut work);
                work = self.client.node.pay_slices(&self.user, work).await;
                bytes += message.len();
                messages.push(map([("message", Value::Binary(message.into()))]));
            }
            start = page.next;
        }
        listed(messages)
    }

    /// The survey removes duplicates and expired messages, and knows where the dead letters end.
    async fn first_to_peek(&self, entity: &Entity) -> Result<Option<MessageId>, Failure> {
        let (place, offset) = ids::position(self.number("from-sequence-number")?);
        let place = if entity.is_converted() { place % ids::IN_ENTITY } else { place };
        let summaries = persist(|| self.queues().survey_queue(&self.user, entity.name())).await?;
        Ok(entity.sources.get(place).zip(summaries.get(place)).map(|(source, summary)| MessageId {
            topic: source.topic.to_string(),
            partition: source.id.partition,
            offset: summary.first_offset.max(offset.unwrap_or(Offset::ZERO)),
        }))
    }

    pub(super) async fn recall(&self) -> Answer {
        let entity = self.entity().await?;
        let positions = self.list("sequence-numbers", |it| as_integer(it).map(ids::position))?;
        let Some(&(place, _)) = positions.first() else {
            return Ok(Some(map([("messages", Value::List(Vec::new()))])));
        };
        let offsets: Option<Vec<_>> =
            positions.iter().map(|(own, offset)| offset.filter(|_| *own == place)).collect();
        let wanted = entity.sources.get(place).cloned().zip(offsets);
        let wanted = wanted.ok_or_else(|| {
            Condition::MessageNotFound
                .because("the sequence numbers are not those of one partition")
        })?;
        let held = entity.policy.has_sessions.then(|| self.held(&entity)).transpose()?;
        let locked_at = (self.number("receiver-settle-mode") != Ok(0)).then(|| self.client.now());
        let received = persist(|| {
            self.queues().recall(
                &self.user,
                entity.name(),
                wanted.clone(),
                held.clone(),
                &self.client.responses,
            )
        })
        .await?;
        let receipts: Vec<_> =
            received.taken.deliveries.iter().map(|it| received.receipt(it.id)).collect();
        if locked_at.is_none() {
            settle::delete(self.client, &self.user, &entity, &receipts).await?;
        }
        let mut messages = Vec::new();
        let mut work = 0;
        for (delivery, receipt) in received.taken.deliveries.iter().zip(&receipts) {
            let token = Value::Uuid(ids::token(place, receipt).into());
            let message = Shown::delivered(&entity, &received, delivery, locked_at)
                .deferred(delivery.id.number.saturating_sub(1), locked_at.map(|_| token.clone()))
                .encode(&mut work);
            messages.push(map([("message", Value::Binary(message.into())), ("lock-token", token)]));
            work = self.client.node.pay_slices(&self.user, work).await;
        }
        listed(messages)
    }

    /// Deletes the oldest messages that a receiver could get.
    pub(super) async fn delete_batch(&self) -> Answer {
        let entity = self.entity().await?;
        if entity.policy.has_sessions {
            return Err(Condition::NotImplemented
                .because("messages of sessions cannot be deleted in batches"));
        }
        let count = self.number::<usize>("message-count")?.min(limits::BATCH_MESSAGES_MAX);
        let before = Timestamp::from_millis(self.number("enqueued-time-utc")?);
        let mut deleted = 0;
        // These stay leased until the end, so that they do not hide the older messages behind them.
        let mut spared = Vec::new();
        while deleted < count && spared.len() < limits::BATCH_MESSAGES_MAX {
            let request = Take {
                worker: "servicebus-delete".to_owned(),
                messages_max: count - deleted,
                bytes_max: limits::CALL_BYTES,
                wait: Duration::ZERO,
                lease: None,
            }
            .into();
            let Some(received) = persist(|| {
                self.queues().receive(&self.user, entity.name(), &request, &self.client.responses)
            })
            .await?
            else {
                break;
            };
            let deliveries = &received.taken.deliveries;
            let mut old = Vec::new();
            for delivery in deliveries {
                if enqueued_at(&delivery.record) <= before {
                    old.push(received.receipt(delivery.id));
                } else {
                    spared.push(received.receipt(delivery.id));
                }
            }
            settle::delete(self.client, &self.user, &entity, &old).await?;
            deleted += old.len();
            if deliveries.iter().any(|it| it.record.timestamp > before) {
                break;
            }
        }
        if !spared.is_empty() {
            self.settle(&entity, &spared, &Outcome::Release).await?;
        }
        Ok(Some(map([("message-count", i32::try_from(deleted).unwrap_or(i32::MAX).into())])))
    }
}
