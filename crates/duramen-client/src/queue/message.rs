//! Leased messages and their outcomes.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_proto::v1::{self, MessageId, Outcome};
use duramen_types::{Offset, PartitionId, Timestamp};
use tokio::time::Instant;

use super::lineage::Lineage;
use crate::{ClientError, ConsumerRecord, ProducerRecord, RecordHeader, limits};

/// A leased message. Dereferences to its record.
#[derive(Clone, Debug)]
pub struct Message {
    /// The record with its topic, partition and offset.
    pub record: ConsumerRecord,
    /// 1 for the first attempt, plus one for each failure since the last redrive.
    pub attempt: u32,
    /// How often the message was leased, including this time and released deliveries.
    pub deliveries: u32,
    /// The lease lasts at least until this time.
    pub lease_end: Instant,
    /// Identifies this delivery.
    pub receipt: Receipt,
}

impl Message {
    /// Returns the messages of a response to a call that began at `started`.
    pub(super) fn from_response(
        response: v1::ReceiveResponse,
        started: Instant,
        now: Instant,
    ) -> Result<Vec<Self>, ClientError> {
        let lease = Arc::new(Lease {
            place: Place::new(&response.topic, response.partition),
            start: now.min(started + Duration::from_millis(response.waited_ms.into())),
            length: Duration::from_millis(response.lease_ms.into()),
            is_suspect: response.is_suspect,
        });
        if lease.length < limits::LEASE_MIN && !response.messages.is_empty() {
            return Err(ClientError::Protocol { what: "lease under one second" });
        }
        let lease_end = lease.start + lease.length;
        let mut messages = Vec::with_capacity(response.messages.len());
        for message in response.messages {
            let record = lease.place.record(message.record)?;
            let lineage = Lineage::of(&record).map(Arc::new);
            messages.push(Self {
                record,
                attempt: message.attempt,
                deliveries: message.deliveries,
                lease_end,
                receipt: Receipt {
                    lease: Arc::clone(&lease),
                    bytes: message.receipt,
                    state: message.state,
                    lineage,
                },
            });
        }
        Ok(messages)
    }

    /// Returns the message's topic, partition and offset.
    #[must_use]
    pub fn id(&self) -> MessageId {
        id_of(&self.record)
    }

    /// Returns the state of the message's session, if it has one and the message was received
    /// [with it](crate::Queue::with_state).
    #[must_use]
    pub const fn state(&self) -> Option<&Bytes> {
        self.receipt.state.as_ref()
    }

    /// Returns the value of the last header with this key.
    #[must_use]
    pub fn header(&self, key: &str) -> Option<&Bytes> {
        self.record.header(key)
    }

    /// Returns the settlement with this outcome.
    pub fn settled(&self, settled: Settled) -> Settlement {
        self.receipt.clone().settled(settled)
    }

    /// Returns the settlement that finishes the message.
    pub fn done(&self) -> Settlement {
        self.settled(Settled::done())
    }

    /// Returns the settlement that makes the message ready again without counting a failure.
    pub fn release(&self) -> Settlement {
        self.settled(Settled::release())
    }

    /// Returns the settlement that restarts the lease, optionally with another length.
    pub fn extend(&self, length: Option<Duration>) -> Settlement {
        self.settled(Settled::extend(length))
    }

    /// Approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|header| (&header.key, &header.value));
        record_bytes([&self.key, &self.value], headers) + self.state().map_or(0, Bytes::len)
    }
}

impl Deref for Message {
    type Target = ConsumerRecord;

    fn deref(&self) -> &ConsumerRecord {
        &self.record
    }
}

/// Identifies one delivery of a message.
#[derive(Clone, Debug)]
pub struct Receipt {
    pub(super) lease: Arc<Lease>,
    pub(super) bytes: Bytes,
    /// It is here because programs may create a [`Message`], which therefore cannot get new fields.
    state: Option<Bytes>,
    lineage: Option<Arc<Lineage>>,
}

impl Receipt {
    /// Returns the settlement with this outcome.
    pub fn settled(self, mut settled: Settled) -> Settlement {
        if let Some(lineage) = &self.lineage {
            settled = settled.following(lineage);
        }
        Settlement { lease: self.lease, wire: v1::Settlement { receipt: self.bytes, ..settled.0 } }
    }
}

/// The outcome of an attempt to process a message.
#[derive(Clone, Debug)]
#[must_use]
pub struct Settled(pub(crate) v1::Settlement);

impl Settled {
    fn new(outcome: Outcome, duration: Option<Duration>, mut error: String) -> Self {
        error.truncate(error.floor_char_boundary(limits::ERROR_TEXT_BYTES));
        let duration_ms = duration.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        Self(v1::Settlement { outcome: outcome.into(), error, duration_ms, ..Default::default() })
    }

    pub(super) fn extend(length: Option<Duration>) -> Self {
        Self::new(Outcome::Extend, length, String::new())
    }

    pub(crate) fn following(mut self, lineage: &Lineage) -> Self {
        lineage.pass_to(&mut self.0);
        self
    }

    /// The message is finished.
    pub fn done() -> Self {
        Self::new(Outcome::Done, None, String::new())
    }

    /// Like [`done`](Self::done), and replaces or deletes the state of the message's session. The
    /// settlement, the state of up to 256 KiB and the outputs take effect together, or not at all.
    /// Needs a queue with `sessions=on`, and feature level 14.
    pub fn step(state: Option<Bytes>) -> Self {
        Self(v1::Settlement { state, ..Self::new(Outcome::Step, None, String::new()).0 })
    }

    /// The attempt failed. The message is delivered again after the queue's delay, unless this was
    /// its last attempt.
    pub fn retry(error: impl Into<String>) -> Self {
        Self::new(Outcome::Retry, None, error.into())
    }

    /// Like [`retry`](Self::retry), with this delay instead of the queue's.
    pub fn retry_in(delay: Duration, error: impl Into<String>) -> Self {
        Self::new(Outcome::Retry, Some(delay), error.into())
    }

    /// The message becomes ready again without counting a failure.
    pub fn release() -> Self {
        Self::new(Outcome::Release, None, String::new())
    }

    /// The message becomes a dead letter.
    pub fn reject(error: impl Into<String>) -> Self {
        Self::new(Outcome::Reject, None, error.into())
    }

    /// Adds a record that is stored exactly once if the outcome is accepted. Requires
    /// [`done`](Self::done) or [`step`](Self::step). The records of an outcome may take 4 MiB together.
    pub fn send(mut self, topic: impl Into<String>, record: ProducerRecord) -> Self {
        self.0.outputs.push(wire_output(topic.into(), record));
        self
    }

    /// Sets the record for the address in the message's header `reply-to`. Requires
    /// [`done`](Self::done) or [`step`](Self::step).
    pub fn reply(mut self, record: ProducerRecord) -> Self {
        self.0.reply = Some(Box::new(wire_record(record)));
        self
    }
}

/// A delivery with its outcome.
#[derive(Clone, Debug)]
#[must_use = "pass the settlement to `Queue::settle`"]
pub struct Settlement {
    pub(super) lease: Arc<Lease>,
    pub(super) wire: v1::Settlement,
}

impl Settlement {
    pub(super) fn receipt(&self) -> Receipt {
        Receipt {
            lease: Arc::clone(&self.lease),
            bytes: self.wire.receipt.clone(),
            state: None,
            lineage: None,
        }
    }

    pub(super) fn is_extension(&self) -> bool {
        self.wire.outcome() == Outcome::Extend
    }

    pub(super) fn is_step(&self) -> bool {
        self.wire.outcome() == Outcome::Step
    }

    /// Whether the handler supplied something that a node may reject.
    pub(super) fn may_be_invalid(&self) -> bool {
        let wire = &self.wire;
        !wire.outputs.is_empty()
            || wire.reply.is_some()
            || wire.duration_ms.is_some()
            || self.is_step()
    }
}

/// The cluster's answer to a settlement. Only an accepted one changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleResult {
    /// A majority has the outcome on disk.
    Accepted,
    /// The message had ended before, perhaps by an earlier attempt of this call.
    AlreadyEnded,
    /// The message was returned, leased again or reset in the meantime. A step without a lock also gets
    /// this if its state has no room, and counts as a failed attempt.
    LeaseLost,
    /// The partition has too many unsent outputs, or they must wait for an earlier message of the series:
    /// try again later. A step under a lock may also wait for an earlier one, or for room for its state.
    OutboxFull,
}

impl SettleResult {
    pub(super) fn from_wire(result: i32) -> Option<Self> {
        match v1::SettleResult::try_from(result).ok()? {
            v1::SettleResult::Unspecified => None,
            v1::SettleResult::Accepted => Some(Self::Accepted),
            v1::SettleResult::AlreadyEnded => Some(Self::AlreadyEnded),
            v1::SettleResult::LeaseLost => Some(Self::LeaseLost),
            v1::SettleResult::OutboxFull => Some(Self::OutboxFull),
        }
    }
}

/// The first lease of all messages of one response.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) place: Place,
    /// The leader started the lease at this time or later.
    pub(super) start: Instant,
    pub(super) length: Duration,
    /// Whether the only message may crash its worker.
    pub(super) is_suspect: bool,
}

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) partition: PartitionId,
    pub(super) topic: Arc<str>,
}

impl Place {
    pub(super) fn new(topic: &str, partition: u32) -> Self {
        Self { partition: PartitionId::new(partition), topic: topic.into() }
    }

    /// Converts a record of this partition.
    pub(super) fn record(&self, record: Option<v1::Record>) -> Result<ConsumerRecord, ClientError> {
        let record = record.ok_or(ClientError::Protocol { what: "message without a record" })?;
        Ok(ConsumerRecord {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            offset: Offset::new(record.offset),
            timestamp: Timestamp::from_millis(record.timestamp),
            key: record.key,
            value: record.value,
            headers: headers(record.headers),
        })
    }
}

pub(super) fn id_of(record: &ConsumerRecord) -> MessageId {
    let (partition, offset) = (record.partition.get(), record.offset.get());
    MessageId { topic: record.topic.to_string(), partition, offset }
}

pub(super) fn headers(headers: Vec<v1::Header>) -> Vec<RecordHeader> {
    headers.into_iter().map(|it| RecordHeader { key: it.key, value: it.value }).collect()
}

pub(crate) fn wire_output(topic: String, record: ProducerRecord) -> v1::Output {
    let partition = record.partition.map(PartitionId::get);
    v1::Output { topic, partition, record: Some(wire_record(record)) }
}

pub(super) fn wire_record(record: ProducerRecord) -> v1::Record {
    let headers = record.headers.into_iter().map(|it| v1::Header { key: it.key, value: it.value });
    v1::Record {
        key: record.key,
        value: record.value,
        headers: headers.collect(),
        timestamp: record.timestamp.map_or(0, Timestamp::as_millis),
        offset: 0,
    }
}

/// Returns how many of the first settlements fit into one call. The first one always fits.
pub(super) fn count_for_call<'a>(settlements: impl Iterator<Item = &'a v1::Settlement>) -> usize {
    let mut bytes = 0;
    let fitting = settlements.take(limits::CALL_MESSAGES).take_while(|settlement| {
        bytes += settlement_bytes(settlement);
        bytes <= limits::SETTLE_BYTES
    });
    fitting.count().max(1)
}

/// Returns the size that a node counts against the limit of a call.
pub(super) fn settlement_bytes(settlement: &v1::Settlement) -> usize {
    let outputs = settlement.outputs.iter().filter_map(|output| output.record.as_ref());
    let records = outputs.chain(settlement.reply.as_deref()).map(|record| {
        let headers = record.headers.iter().map(|header| (&header.key, &header.value));
        record_bytes([&record.key, &record.value], headers)
    });
    settlement.error.len()
        + settlement.state.as_ref().map_or(0, Bytes::len)
        + records.sum::<usize>()
}

fn record_bytes<'a>(
    [key, value]: [&Option<Bytes>; 2],
    headers: impl ExactSizeIterator<Item = (&'a String, &'a Option<Bytes>)>,
) -> usize {
    let length = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
    let headers = headers.map(|(key, value)| key.len() + length(value));
    duramen_record::overhead_bytes(headers.len())
        + length(key)
        + length(value)
        + headers.sum::<usize>()
}
