//! The requests that show or lease messages without a receiver's credit.

use duramen_broker::{MessageId, PeekRequest};
use duramen_queue::Status;
use duramen_types::Offset;
use serde_amqp::Value;
use tokio::time::Instant;

use super::{Answer, Call};
use crate::entity::Entity;
use crate::error::{Condition, Failure, persist};
use crate::format::{as_integer, ids, map};
use crate::shown::Shown;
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
}
