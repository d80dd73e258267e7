//! The values in forwarded calls and their answers. Their fields are part of the format.

use std::sync::Arc;

use bytes::Bytes;
use duramen_net::Charge;
use duramen_transaction::{AbortedRanges, Producer, Transaction, TransactionalId, Verdict};
use duramen_types::{NodeId, Offset, Term, Timestamp, TopicId, TopicPartition};
use serde::{Deserialize, Serialize};

/// The result of a produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Produced {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// When the leader appended the records, or [`Timestamp::MIN`] if that is unknown.
    pub append_time: Timestamp,
    /// The term in which the records were appended, or zero if it is unknown.
    pub leader_epoch: Term,
    /// Offset of the first record that is still stored.
    pub log_start_offset: Offset,
    /// Whether an earlier attempt had appended them.
    pub duplicate: bool,
    /// Number of voters that are known to have the records on disk.
    pub synced_replicas: u32,
    /// Number of voters of the partition.
    pub replicas: u32,
}

/// The position to read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// The record with this offset. At the high watermark, the next record.
    Offset(Offset),
    /// The first record with this timestamp or a later one.
    Timestamp(Timestamp),
    /// The first record with the latest timestamp of all.
    LatestTimestamp,
    /// The first retained record.
    First,
    /// This many records before the high watermark.
    Last(u64),
    /// Like `Timestamp`, among the records from an offset on. Needs feature level 14.
    TimestampFrom(Offset, Timestamp),
}

/// The transactions of a partition at the time of a fetch.
#[derive(Clone, Debug, Default)]
pub struct Stability {
    /// The high watermark, regardless of the reader's isolation.
    pub high_watermark: Offset,
    /// The first offset of the oldest open transaction, or else the high watermark.
    pub last_stable_offset: Offset,
    /// The aborted transactions among the batches; only for [`crate::Isolation::Committed`].
    pub aborted: AbortedRanges,
}

/// The result of a fetch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetched {
    /// The topic's id.
    pub topic_id: TopicId,
    /// The leader's term.
    pub leader_epoch: Term,
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The offset after the last record that the reader may see.
    pub high_watermark: Offset,
    /// The offset of the first requested record. The first batch may contain earlier ones, which
    /// must be skipped.
    pub start_offset: Offset,
    /// The offset after the last returned record.
    pub next_offset: Offset,
    /// Concatenated batches, one item per log entry; empty if there were none in time.
    pub batches: Vec<Bytes>,
    /// The memory of the batches, which is charged to the client's connection.
    #[serde(skip)]
    pub charge: Option<Arc<Charge>>,
    /// The state of transactions.
    #[serde(skip)]
    pub stability: Stability,
    /// The follower in a Kafka client's rack, from which it should fetch the records instead.
    #[serde(skip)]
    pub nearer_node: Option<NodeId>,
}

/// The messages of a queue in each second of the last measured step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rates {
    /// Those that have arrived.
    pub received: f32,
    /// Those that workers have finished.
    pub done: f32,
}

/// A producer's claim that a participant belongs to its transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The transactional id.
    pub id: TransactionalId,
    /// The producer.
    pub producer: Producer,
    /// Whether the write itself adds the participant (version 2 of KIP-890).
    pub may_add: bool,
}

/// A call between nodes. The order of the variants is part of the format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TransactionCall {
    /// Asks the coordinator for the open transaction that includes a participant.
    Join(Membership, TopicPartition),
    /// Asks the coordinator for a verdict.
    Inquire(Transaction),
    /// Gives a verdict to a participant.
    End(Transaction, Verdict),
    /// Asks the coordinator to abort the open transaction, if it has this number.
    Abort(TransactionalId, u64),
    /// Asks the coordinator for its unfinished transactions.
    List,
    /// Begins a transaction in a participant that it lists, and appends all of its batches there.
    /// Needs feature level 6.
    Write(Transaction, Bytes),
}

/// A transaction that has not finished.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedTransaction {
    /// The transaction.
    pub transaction: Transaction,
    /// The verdict; `None` while the transaction is open.
    pub verdict: Option<Verdict>,
    /// When its first participant was added.
    pub started_at: Timestamp,
    /// Its timeout in milliseconds.
    pub timeout_ms: u32,
    /// The number of its partitions, including shards of groups.
    pub participants: u32,
}

impl ListedTransaction {
    /// Returns the name of its state.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        match self.verdict {
            None => "open",
            Some(Verdict::Commit) => "committing",
            Some(Verdict::Abort) => "aborting",
        }
    }
}

/// What a node knows about the use of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) consumers: Consumers,
    /// Whether a worker has asked for messages without being such a consumer.
    pub(crate) had_poller: bool,
    /// The time since the last call of a reader. It is known only for temporary queues.
    pub(crate) called_ago: Option<std::time::Duration>,
}

/// The consumers of a queue that announce their start and their end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumers {
    /// Their number.
    pub all: u32,
    /// The number of those that exclude all others.
    pub exclusive: u32,
}

impl std::ops::AddAssign for Consumers {
    fn add_assign(&mut self, more: Self) {
        self.all = self.all.saturating_add(more.all);
        self.exclusive = self.exclusive.saturating_add(more.exclusive);
    }
}
