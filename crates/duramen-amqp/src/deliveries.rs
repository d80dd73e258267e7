//! The unacknowledged messages of a channel, and the credit of its consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use amq_protocol::protocol::basic::{AMQPMethod as Basic, Qos};
use duramen_broker::{DeadLetter, PlainRecord, Receipt, ReceiveRequest, Session, Source};
use duramen_queue::{DeadCause, Take};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::{Code, Failure};
use crate::format::Content;
use crate::labels::Declared;
use crate::limits;
use crate::message::Message;
use crate::node::client::Client;
use crate::node::running::{ChannelDetails, OpenChannel};

/// Identifies a consumer within its channel. Clients can reuse their tags.
pub(crate) type ConsumerId = u64;

/// A consumer that has ended by itself. Without an error, its queue was deleted.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) id: ConsumerId,
    pub(crate) result: Result<(), Failure>,
}

/// A message that this node has leased.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) queue: Declared,
    pub(crate) topic: Arc<str>,
    pub(crate) receipt: Receipt,
    /// When the client must have answered.
    pub(crate) deadline: Option<Instant>,
}

impl Lease {
    /// Converts the leased record.
    pub(crate) fn message(&self, record: &PlainRecord) -> Message {
        Message::from_record(record, self.queue.local_name(), || self.message_id(record))
    }

    pub(crate) fn dead_letter(&self, record: &PlainRecord, cause: DeadCause) -> DeadLetter {
        DeadLetter {
            record: record.clone(),
            id: self.message_id(record),
            cause,
            was_delivered: true,
        }
    }

    fn message_id(&self, record: &PlainRecord) -> String {
        format!("{}/{}/{}", self.topic, self.receipt.partition.partition, record.offset)
    }
}

#[derive(Debug)]
pub(crate) struct Deliveries {
    pub(crate) client: Arc<Client>,
    channel: u16,
    pub(crate) state: watch::Sender<Unacknowledged>,
}

impl OpenChannel for Deliveries {
    fn details(&self) -> ChannelDetails {
        let state = self.state.borrow();
        ChannelDetails {
            number: self.channel,
            unanswered: state.unanswered.len() + state.read.len(),
            consumer_prefetch: state.consumer_prefetch,
            channel_prefetch: state.channel_prefetch,
        }
    }
}

/// The delivery tags of a channel.
#[derive(Debug, Default)]
pub(crate) struct Unacknowledged {
    last_tag: u64,
    /// The messages that the client has not answered. `basic.get` has no consumer.
    unanswered: BTreeMap<u64, (Lease, Option<ConsumerId>)>,
    /// The messages whose answer is being recorded.
    answered: BTreeMap<u64, (Lease, Option<ConsumerId>)>,
    /// The unanswered messages from streams, which have no lease.
    read: BTreeMap<u64, ConsumerId>,
    /// The messages and the reserved credit of each consumer, unless it is zero.
    used: BTreeMap<ConsumerId, usize>,
    /// The sum of `used`.
    used_by_all: usize,
    /// The messages from `basic.get`.
    fetched: usize,
    consumer_prefetch: u16,
    channel_prefetch: u16,
}

impl Unacknowledged {
    /// Returns how many more messages the channel may hold.
    pub(crate) const fn room(&self) -> usize {
        limits::UNACKNOWLEDGED_MAX.saturating_sub(self.used_by_all + self.fetched)
    }

    pub(crate) const fn has_prefetch(&self) -> bool {
        self.consumer_prefetch > 0 || self.channel_prefetch > 0
    }

    fn credit(&self, consumer: ConsumerId) -> usize {
        let left = |prefetch: u16, used| match prefetch {
            0 => usize::MAX,
            _ => usize::from(prefetch).saturating_sub(used),
        };
        let own = left(self.consumer_prefetch, self.used.get(&consumer).copied().unwrap_or(0));
        own.min(left(self.channel_prefetch, self.used_by_all)).min(self.room())
    }

    fn count(&mut self, consumer: Option<ConsumerId>, messages: usize) {
        let Some(consumer) = consumer else { return self.fetched += messages };
        *self.used.entry(consumer).or_default() += messages;
        self.used_by_all += messages;
    }

    fn uncount(&mut self, consumer: Option<ConsumerId>, messages: usize) {
        let Some(consumer) = consumer else { return self.fetched -= messages };
        let left = self.used.remove(&consumer).unwrap_or(0) - messages;
        self.used.extend((left > 0).then_some((consumer, left)));
        self.used_by_all -= messages;
    }

    /// Marks messages as answered, and returns them. With `multiple`, the tag 0 stands for all.
    pub(crate) fn answer(
        &mut self,
        tag: u64,
        multiple: bool,
    ) -> Result<Vec<(u64, Lease)>, Failure> {
        let tags = match (tag, multiple) {
            (0, true) => 0..=u64::MAX,
            _ if !self.unanswered.contains_key(&tag) && !self.read.contains_key(&tag) => {
                return Err(Code::PreconditionFailed.because(format!("unknown delivery tag {tag}")));
            }
            (_, true) => 0..=tag,
            (_, false) => tag..=tag,
        };
        let read: Vec<_> = self.read.extract_if(tags.clone(), |_, _| true).collect();
        for (_, consumer) in read {
            self.uncount(Some(consumer), 1);
        }
        let found: Vec<_> =
            self.unanswered.range(tags).map(|(tag, it)| (*tag, it.0.clone())).collect();
        self.answered.extend(found.iter().filter_map(|(tag, _)| self.unanswered.remove_entry(tag)));
        Ok(found)
    }

    /// Withdraws the answer for a message.
    pub(crate) fn take_back(&mut self, tag: u64) {
        self.unanswered.extend(self.answered.remove_entry(&tag));
    }

    /// Forgets an answered message, and returns its credit.
    pub(crate) fn finish(&mut self, tag: u64) {
        if let Some((_, consumer)) = self.answered.remove(&tag) {
            self.uncount(consumer, 1);
        }
    }

    pub(crate) fn leases(&self) -> Vec<Lease> {
        let all = self.answered.values().chain(self.unanswered.values());
        all.map(|(lease, _)| lease.clone()).collect()
    }
}

/// Messages that a consumer may take. Dropping it returns the credit.
#[derive(Debug)]
pub(crate) struct Credit<'a> {
    deliveries: &'a Deliveries,
    consumer: ConsumerId,
    pub(crate) messages: usize,
}

impl Drop for Credit<'_> {
    fn drop(&mut self) {
        self.deliveries.state.send_modify(|it| it.uncount(Some(self.consumer), self.messages));
    }
}

impl Deliveries {
    pub(crate) fn new(client: Arc<Client>, channel: u16) -> Self {
        Self { client, channel, state: watch::Sender::default() }
    }

    pub(crate) fn set_prefetch(&self, qos: &Qos) {
        self.state.send_modify(|state| match qos.global {
            true => state.channel_prefetch = qos.prefetch_count,
            false => state.consumer_prefetch = qos.prefetch_count,
        });
    }

    /// Waits until a consumer has credit, and returns it.
    pub(crate) async fn credit(&self, consumer: ConsumerId) -> usize {
        let mut state = self.state.subscribe();
        let state = state.wait_for(|state| state.credit(consumer) > 0).await;
        state.map_or(0, |state| state.credit(consumer))
    }

    /// Waits until a consumer has credit, and reserves it.
    pub(crate) async fn reserve(&self, consumer: ConsumerId) -> Credit<'_> {
        loop {
            self.credit(consumer).await;
            let credit = self.try_reserve(consumer);
            if credit.messages > 0 {
                return credit;
            }
        }
    }

    /// Reserves the credit that a consumer has now, which may be none.
    pub(crate) fn try_reserve(&self, consumer: ConsumerId) -> Credit<'_> {
        let mut messages = 0;
        self.state.send_if_modified(|state| {
            messages = state.credit(consumer).min(limits::BATCH_MESSAGES);
            (messages > 0).then(|| state.count(Some(consumer), messages));
            false
        });
        Credit { deliveries: self, consumer, messages }
    }

    /// Sends a message of a stream with the next tag.
    pub(crate) fn send_read(
        &self,
        consumer: ConsumerId,
        method: impl FnOnce(u64) -> Basic,
        content: Content<'_>,
    ) {
        self.state.send_if_modified(|state| {
            state.last_tag += 1;
            state.count(Some(consumer), 1);
            state.read.insert(state.last_tag, consumer);
            self.client.outbox.send_message(self.channel, method(state.last_tag), content);
            false
        });
    }

    /// Sends a message with the next tag. Without a lease, the client does not acknowledge it.
    pub(crate) fn send(
        &self,
        held: Option<(Lease, Option<ConsumerId>)>,
        method: impl FnOnce(u64) -> Basic,
        content: Content<'_>,
    ) {
        self.state.send_if_modified(|state| {
            state.last_tag += 1;
            if let Some(held) = held {
                state.count(held.1, 1);
                state.unanswered.insert(state.last_tag, held);
            }
            self.client.outbox.send_message(self.channel, method(state.last_tag), content);
            false
        });
    }
}

/// Returns a request that does not wait, for one partition if `only` names it. Each `worker` may
/// hold one suspect message.
pub(crate) fn ready_messages(
    session: &Session,
    worker: u64,
    count: usize,
    only: Option<&Source>,
) -> ReceiveRequest {
    let take = Take {
        worker: format!("amqp {} {worker:016x}", session.address()),
        messages_max: count,
        bytes_max: limits::OUTPUT_BYTES,
        wait: Duration::ZERO,
        lease: Some(limits::LEASE),
    };
    ReceiveRequest {
        partitions: only.map(|source| [source.id].into()),
        is_counted: true,
        ..take.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_limited_by_both_prefetch_counts_and_by_the_channel() {
        let mut state = Unacknowledged::default();
        assert_eq!(state.credit(1), limits::UNACKNOWLEDGED_MAX);
        (state.consumer_prefetch, state.channel_prefetch) = (3, 4);
        state.count(Some(1), 2);
        assert_eq!([1, 2].map(|consumer| state.credit(consumer)), [1, 2]);
        state.count(None, limits::UNACKNOWLEDGED_MAX - 2);
        assert_eq!((state.credit(2), state.room()), (0, 0));
        state.uncount(Some(1), 2);
        assert_eq!((state.credit(2), state.used.len()), (2, 0));
    }
}
