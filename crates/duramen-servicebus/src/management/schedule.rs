//! Schedules messages, and cancels them by their sequence numbers.

use duramen_broker::MessageId;
use duramen_env::panics::lock;
use duramen_net::charged;
use duramen_types::PartitionId;
use serde_amqp::Value;
use serde_amqp::primitives::Array;

use super::{Answer, Call, DONE};
use crate::entity::entity_of;
use crate::error::{Condition, Failure, persist};
use crate::format::{as_integer, field, ids, map};
use crate::limits;
use crate::message::Payload;
use crate::routing::{Routed, Router, Targets};
use crate::work::Work;

impl Call<'_> {
    fn payloads(&self) -> Result<Vec<Payload>, Failure> {
        self.list("messages", |it| match field(it, "message")? {
            Value::Binary(bytes) => Some(Payload { format: 0, bytes: bytes.to_vec().into() }),
            _ => None,
        })
    }

    /// Adds the messages to a transaction. They have no offsets yet, so their numbers name none.
    pub(super) async fn schedule_at_commit(&self, transaction: &[u8]) -> Answer {
        Targets::new(&self.client.node, &self.user).check(entity_of(self.path)).await?;
        let mut numbers = Vec::new();
        for Payload { format, bytes } in self.payloads()? {
            let mut charge = self.client.enlisted.empty();
            if !charge.resize(limits::ENTRY_BYTES + bytes.len()) {
                return Err(Failure::no_memory());
            }
            let payload = Payload { format, bytes: charged(bytes, charge) };
            lock(&self.client.transactions).send(transaction, self.path, Ok(payload))?;
            numbers.push(Value::Long(ids::SCATTERED));
        }
        Ok(Some(map([("sequence-numbers", Value::Array(Array(numbers)))])))
    }

    pub(super) async fn schedule(&self) -> Answer {
        let payloads = self.payloads()?;
        let path = entity_of(self.path);

        let mut work = Work::begin(self.link).await;
        let mut router = Router::open(&mut work, &self.user, path).await?;
        let (topic, is_in_entity) = router.schedule_topic()?;
        let flag = if is_in_entity { ids::IN_ENTITY } else { 0 };
        let (mut routed, mut places) = (Routed::default(), Vec::new());
        for payload in &payloads {
            let own = router.route(payload, &mut routed).await?;
            routed.check_size()?;
            places.push(routed.is_one_in(own.clone(), &topic).then_some(own.start));
        }
        drop(router);
        let stored: Vec<_> =
            routed.store(work, &self.user).await.into_iter().collect::<Result<_, _>>()?;
        let number = |at: usize| {
            ids::sequence_number(stored[at].partition.get() as usize | flag, stored[at].offset)
        };
        let numbers = places.into_iter().map(|at| Value::Long(at.map_or(ids::SCATTERED, number)));
        Ok(Some(map([("sequence-numbers", Value::Array(Array(numbers.collect())))])))
    }

    /// Cancels all that it can, even if one fails.
    pub(super) async fn unschedule(&self) -> Answer {
        let mut targets = Targets::new(&self.client.node, &self.user);
        let mut answer = DONE;
        for number in self.list("sequence-numbers", as_integer)? {
            let (place, offset) = ids::position(number);
            let topic = targets.scheduled_in(entity_of(self.path), place >= ids::IN_ENTITY).await?;
            let place = place % ids::IN_ENTITY;
            let partition = u32::try_from(place)
                .ok()
                .filter(|_| place < topic.partitions.len())
                .map(PartitionId::new);
            let message = partition.zip(offset).map(|(partition, offset)| MessageId {
                topic: topic.name.clone(),
                partition,
                offset,
            });
            if let Some(message) = &message
                && persist(|| self.queues().unschedule(&self.user, message)).await?
            {
                continue;
            }
            answer = Err(match number {
                ids::SCATTERED => Condition::NotImplemented.because(
                    "a message that a transaction has scheduled, or that a subscription has copied \
                     or forwarded, cannot be cancelled",
                ),
                _ => Condition::MessageNotFound.because(format!(
                    "the message {number} is not scheduled: it may be active or cancelled"
                )),
            });
        }
        answer
    }
}
