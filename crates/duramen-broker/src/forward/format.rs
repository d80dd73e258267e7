//! The calls that nodes forward to each other, and their results, in the format of `postcard`.
//!
//! The order of fields and variants defines the bytes. A later version may only append variants,
//! guarded by a feature level.

use std::time::Duration;

use bytes::Bytes;
use duramen_node::with_causes;
use duramen_queue::{Call, Event, Explanation, QueueError, Reply, WorkerReply};
use duramen_record::PlainRecord;
use duramen_schema::{Change, Outcome, RegistryError};
use duramen_transaction::TransactionError;
use duramen_types::{
    ErrorKind, FeatureLevel, LedgerId, MetadataIndex, NodeId, Offset, ProducerEpoch, QueueId,
    ReplicaId, Sequence, Timestamp, TopicId, TopicPartition,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::values::{
    Activity, Consumers, Fetched, ListedTransaction, Position, Produced, Rates, TransactionCall,
};
use crate::access::authorize::{Operation, Origin, ResourceKind};
use crate::error::BrokerError;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerCall {
    Leader(TopicPartition, LeaderCall),
    /// Replies of workers for requests that wait at the called node.
    WorkerReplies(Vec<WorkerReply>),
    /// The call of a client, which the leader authorizes again. Needs feature level 3.
    LeaderFor(TopicPartition, LeaderCall, Box<Origin>),
    /// Replies that are valid only for requests to this topic. Needs feature level 3.
    TopicReplies(TopicId, Vec<WorkerReply>),
    /// Waits until the called node has the metadata up to the index. Needs feature level 3.
    AwaitApplied(MetadataIndex),
    /// Asks how far a replica has compacted its log. Needs feature level 5.
    CleanOffset(TopicPartition, ReplicaId),
    /// A question of a listener for the same listener on the called node. Needs feature level 6.
    Relay(Box<Origin>, Bytes),
    /// A call for a queue in the called node's memory. Needs feature level 9.
    Memory(Box<MemoryCall>),
    /// Counts the called node's AMQP consumers of some queues. Needs feature level 9.
    Consumers(Vec<QueueId>),
    /// Like `Relay`, for the gRPC listener. Needs feature level 11.
    Grpc(Box<Origin>, Bytes),
    /// Asks what the called node knows about its object store. Needs feature level 14.
    Store,
    /// Asks whether the called node's store has an object. Needs feature level 14.
    Object(String),
    /// Asks how the clients of the called node use some queues. Needs feature level 14.
    Activity(Vec<QueueId>),
    /// Asks a partition's leader what its tier holds. Needs feature level 14.
    Tier(TopicPartition),
    /// Asks for the called node's share of the rates of some queues. Needs feature level 14.
    Rates(Vec<String>),
    /// Like `Relay`, for the AMQP listener. Needs feature level 14.
    Amqp(Box<Origin>, Bytes),
    /// Like `Relay`, for the Kafka listener. Needs feature level 14.
    Kafka(Box<Origin>, Bytes),
}

/// A call for a queue in memory. The calling node has authorized it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemoryCall {
    pub(crate) name: String,
    pub(crate) id: QueueId,
    /// The queue exists at this index.
    pub(crate) index: MetadataIndex,
    pub(crate) action: MemoryAction,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MemoryAction {
    Call(Call),
    /// Adds all records or none. The random number identifies a retry.
    Append(u64, Vec<PlainRecord>),
}

impl MemoryAction {
    pub(crate) const fn wait(&self) -> Duration {
        match self {
            Self::Call(call) => call.wait(),
            Self::Append(..) => Duration::ZERO,
        }
    }
}

/// A call that only the leader of a partition can execute. The caller has authorized it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LeaderCall {
    /// The leader first waits until it has the metadata up to the index.
    Queue(LedgerId, MetadataIndex, Call),
    /// Explains a message and reads its history.
    History(LedgerId, Offset),
    /// Appends batches. The caller has checked them against `max.message.bytes`.
    Produce(Bytes),
    /// Finds the offset of a position, and waits up to this long for a record there.
    Locate(Position, Duration),
    /// Reads about this many bytes without waiting.
    Fetch(Offset, u64),
    /// Needs feature level 5.
    Transaction(Box<TransactionCall>),
    /// Changes the schema registry. Needs feature level 5.
    Schemas(Box<Change>),
    /// Like `Produce`, unless a queue of the partition is full. Needs feature level 9.
    Offer(Bytes),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Queue(Reply),
    History(Box<Explanation>, Vec<Event>),
    Produced(Produced),
    Located {
        offset: Offset,
        has_records: bool,
    },
    Fetched(Fetched),
    Received,
    Transaction(duramen_transaction::Reply),
    Transactions(Vec<ListedTransaction>),
    /// Records, and the number of offsets after the last stable one. Needs feature level 5.
    Unstable(Fetched, u64),
    CleanOffset(Offset),
    Schemas(Result<Outcome, RegistryError>),
    Relayed(Bytes),
    Consumers(Vec<Consumers>),
    Store(StoreState),
    Object(Presence),
    Activity(Vec<Activity>),
    Tier(LeaderTier),
    Rates(Vec<Option<Rates>>),
}

/// The tier of a partition, as its leader knows it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LeaderTier {
    /// How often the tier was switched off.
    pub(crate) generation: u32,
    pub(crate) uploaded_end: Offset,
    /// The first offset that stays on the leader's disk after the committed trims.
    pub(crate) local_start: Offset,
}

/// Whether a node's store has an uploaded object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    Found,
    /// It is missing, although markers show that the cluster has used this store.
    Lost,
    /// The store lacks these markers too, or has not answered.
    Unknown,
}

/// What a node knows about its object store.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoreState {
    pub(crate) check: StoreCheck,
    /// The last append time of the newest object of the node's replicas. The keys are those of
    /// that object and of its partition's oldest.
    pub(crate) newest_object: Option<(Timestamp, [String; 2])>,
    /// Whether the node has looked for that object since its replicas caught up.
    pub(crate) has_looked: bool,
}

/// The result of a node's last check of its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoreCheck {
    Pending,
    /// Has the time since the check began.
    Passed(Duration),
    Failed,
}

/// The errors that the calling node tells apart.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// The call had no effect. Contains the likely leader, if known.
    NotLeader(Option<NodeId>),
    UnknownOutcome,
    Overloaded,
    DiskFull,
    OutOfOrderSequence {
        found: Sequence,
        expected: Sequence,
    },
    ProducerFenced(ProducerEpoch),
    UnknownProducer,
    TooManyProducers,
    OffsetOutOfRange([Offset; 3]),
    Queue(QueueError),
    Invalid(String),
    Storage(String),
    /// Only for [`PeerCall::LeaderFor`].
    Denied {
        who: String,
        operation: Operation,
        kind: ResourceKind,
        name: String,
    },
    /// Only for [`PeerCall::LeaderFor`].
    Unauthenticated,
    Transaction(TransactionError),
    /// Only for calls of feature level 9.
    QueueFull,
    /// The leader could not read from its object store. Needs feature level 14.
    Tier(String),
}

impl Failure {
    /// Replaces a failure that the nodes of a feature level cannot decode.
    pub(crate) fn at_level(self, level: FeatureLevel) -> Self {
        match self {
            Self::Tier(_) if level < FeatureLevel::FOURTEEN => Self::NotLeader(None),
            known => known,
        }
    }
}

impl LeaderCall {
    /// Whether the call may be sent again if its outcome is unknown.
    pub(crate) const fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Produce(_) | Self::Offer(_) | Self::Schemas(_))
    }

    /// How long the leader may wait for records or messages.
    pub(crate) const fn wait(&self) -> Duration {
        match self {
            Self::Queue(_, _, call) => call.wait(),
            Self::Locate(_, wait) => *wait,
            Self::History(..)
            | Self::Produce(_)
            | Self::Offer(_)
            | Self::Fetch(..)
            | Self::Transaction(_)
            | Self::Schemas(_) => Duration::ZERO,
        }
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::NotLeader { leader, .. } => Self::NotLeader(leader.map(|node| node.id)),
            // The caller knows the partition, so the metadata of one of the nodes is behind.
            BrokerError::UnknownTopic { .. } | BrokerError::UnknownPartition { .. } => {
                Self::NotLeader(None)
            }
            BrokerError::UnknownOutcome => Self::UnknownOutcome,
            BrokerError::Overloaded => Self::Overloaded,
            BrokerError::DiskFull => Self::DiskFull,
            BrokerError::QueueFull => Self::QueueFull,
            BrokerError::OutOfOrderSequence { found, expected } => {
                Self::OutOfOrderSequence { found, expected }
            }
            BrokerError::ProducerFenced { current } => Self::ProducerFenced(current),
            BrokerError::UnknownProducer => Self::UnknownProducer,
            BrokerError::TooManyProducers => Self::TooManyProducers,
            BrokerError::OffsetOutOfRange { offset, log_start_offset, high_watermark } => {
                Self::OffsetOutOfRange([offset, log_start_offset, high_watermark])
            }
            BrokerError::Queue(error) => Self::Queue(error),
            BrokerError::Transaction(error) => Self::Transaction(error),
            BrokerError::Tier { reason } => Self::Tier(reason),
            BrokerError::Storage { reason } => Self::Storage(reason),
            BrokerError::Denied { who, operation, kind, name } => {
                Self::Denied { who, operation, kind, name }
            }
            BrokerError::Unauthenticated { .. } => Self::Unauthenticated,
            other => match other.kind() {
                ErrorKind::Retry | ErrorKind::Corrupt => Self::NotLeader(None),
                ErrorKind::Fenced | ErrorKind::Invalid => Self::Invalid(with_causes(&other)),
                ErrorKind::Fatal => Self::Storage(with_causes(&other)),
            },
        }
    }
}

impl From<Failure> for BrokerError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotLeader(_) => Self::NoLeader,
            Failure::UnknownOutcome => Self::UnknownOutcome,
            Failure::Overloaded => Self::Overloaded,
            Failure::DiskFull => Self::DiskFull,
            Failure::QueueFull => Self::QueueFull,
            Failure::OutOfOrderSequence { found, expected } => {
                Self::OutOfOrderSequence { found, expected }
            }
            Failure::ProducerFenced(current) => Self::ProducerFenced { current },
            Failure::UnknownProducer => Self::UnknownProducer,
            Failure::TooManyProducers => Self::TooManyProducers,
            Failure::OffsetOutOfRange([offset, log_start_offset, high_watermark]) => {
                Self::OffsetOutOfRange { offset, log_start_offset, high_watermark }
            }
            Failure::Queue(error) => Self::Queue(error),
            Failure::Transaction(error) => Self::Transaction(error),
            Failure::Invalid(rule) => Self::invalid("request", rule),
            Failure::Tier(reason) => Self::Tier { reason },
            Failure::Storage(reason) => Self::Storage { reason },
            Failure::Denied { who, operation, kind, name } => {
                Self::Denied { who, operation, kind, name }
            }
            Failure::Unauthenticated => Self::Unauthenticated {
                reason: "the partition's leader does not accept the caller",
            },
        }
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("a vector has room for every call and result").into()
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes)
        .map_err(|error| Failure::Invalid(format!("could not decode a forwarded call: {error:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that bytes decode to a value with this debug text, and that the value has these bytes.
    #[track_caller]
    fn check<T: DeserializeOwned + Serialize + std::fmt::Debug>(bytes: &[u8], text: &str) {
        let value: T = decode(bytes).unwrap();
        assert!(format!("{value:?}").contains(text), "{value:?}");
        assert_eq!(encode(&value), bytes);
    }

    #[test]
    fn calls_have_fixed_bytes() {
        let calls: [(&[u8], _); 10] = [
            (&[0, 1, 2, 3], "Queue(LedgerId(1), MetadataIndex(2), Describe)"),
            (&[1, 1, 2], "History(LedgerId(1), Offset(2))"),
            (&[2, 1, b'x'], "Produce(b\"x\")"),
            (&[3, 0, 7, 1, 0], "Locate(Offset(Offset(7)), 1s)"),
            (&[3, 1, 8, 1, 0], "Timestamp(4)"),
            (&[3, 2, 1, 0], "LatestTimestamp"),
            (&[3, 3, 1, 0], "First"),
            (&[3, 4, 7, 1, 0], "Last(7)"),
            (&[3, 5, 7, 8, 1, 0], "TimestampFrom(Offset(7), "),
            (&[4, 1, 2], "Fetch(Offset(1), 2)"),
        ];
        for (call, text) in calls {
            check::<PeerCall>(&[&[0; 18], call].concat(), text);
        }
        check::<PeerCall>(&[1, 0], "WorkerReplies([])");
        check::<PeerCall>(&[&[3; 17][..], &[0]].concat(), "TopicReplies");
        check::<PeerCall>(&[4, 7], "AwaitApplied(MetadataIndex(7))");
        check::<PeerCall>(&[&[5; 18][..], &[7]].concat(), "CleanOffset");
    }

    #[test]
    fn answers_have_fixed_bytes() {
        check::<Answer>(&[0, 1, 1], "Queue(Available(true))");
        let produced = "base_offset: Offset(1), last_offset: Offset(2), append_time: Timestamp(3), \
            leader_epoch: Term(4), log_start_offset: Offset(5), duplicate: true, \
            synced_replicas: 2, replicas: 3";
        check::<Answer>(&[2, 1, 2, 6, 4, 5, 1, 2, 3], produced);
        check::<Answer>(&[3, 7, 1], "Located { offset: Offset(7), has_records: true }");
        let fetched = "Term(1), log_start_offset: Offset(2), high_watermark: Offset(3), \
            start_offset: Offset(4), next_offset: Offset(5), batches: []";
        check::<Answer>(&[&[4; 17][..], &[1, 2, 3, 4, 5, 0]].concat(), fetched);
        check::<Answer>(&[5], "Received");
        check::<Answer>(&[9, 7], "CleanOffset(Offset(7))");
    }

    #[test]
    fn write_of_a_transaction_has_fixed_bytes() {
        check::<LeaderCall>(&[5, 5, 1, b't', 9, 1, 4, 1, b'x'], "number: 4 }, b\"x\")");
    }

    #[test]
    fn changes_of_schemas_have_fixed_bytes() {
        check::<LeaderCall>(&[6, 2, 0, 0], "Schemas(SetLevel(None, None))");
        check::<Answer>(&[10, 1, 0], "Schemas(Err(UnknownSubject))");
    }

    #[test]
    fn relayed_questions_have_fixed_bytes() {
        let call = PeerCall::Relay(Box::new(crate::Caller::default().origin()), "x".into());
        assert!(matches!(encode(&call)[..], [6, .., 1, b'x']));
        let call = PeerCall::Kafka(Box::new(crate::Caller::default().origin()), "x".into());
        assert!(matches!(encode(&call)[..], [16, .., 1, b'x']));
        check::<Answer>(&[11, 1, b'x'], "Relayed");
    }

    #[test]
    fn states_of_stores_have_fixed_bytes() {
        check::<PeerCall>(&[10], "Store");
        check::<Answer>(&[13, 0, 0, 0], "Pending");
        check::<Answer>(&[13, 1, 2, 0, 1, 4, 1, b'k', 0, 1], "Passed(2s)");
        check::<Answer>(&[13, 2, 0, 1], "Failed");
        check::<PeerCall>(&[11, 1, b'k'], "Object");
        check::<Answer>(&[14, 0], "Found");
        check::<Answer>(&[14, 1], "Lost");
        check::<PeerCall>(&[13; 18], "Tier");
        let tier = "generation: 1, uploaded_end: Offset(2), local_start: Offset(3)";
        check::<Answer>(&[16, 1, 2, 3], tier);
        check::<Failure>(&[16, 1, b'x'], "Tier");
        assert_eq!(encode(&Failure::Tier("x".into()).at_level(FeatureLevel::THIRTEEN))[..], [0, 0]);
    }

    #[test]
    fn rates_have_fixed_bytes() {
        check::<PeerCall>(&[14, 1, 1, b'q'], "Rates");
        check::<Answer>(&[17, 1, 1, 0, 0, 0, 64, 0, 0, 0, 0], "received: 2.0, done: 0.0");
    }

    #[test]
    fn failures_have_fixed_bytes() {
        let failures: [(&[u8], _); 14] = [
            (&[0, 1, 7], "NotLeader(Some(NodeId(7)))"),
            (&[1], "UnknownOutcome"),
            (&[2], "Overloaded"),
            (&[3], "DiskFull"),
            (&[4, 1, 2], "found: Sequence(1), expected: Sequence(2)"),
            (&[5, 1], "ProducerFenced"),
            (&[6], "UnknownProducer"),
            (&[7], "TooManyProducers"),
            (&[8, 1, 2, 3], "OffsetOutOfRange"),
            (&[9, 0], "Queue(UnknownLedger)"),
            (&[10, 0], "Invalid"),
            (&[11, 0], "Storage"),
            (&[12, 0, 0, 0, 0], "Denied"),
            (&[13], "Unauthenticated"),
        ];
        failures.into_iter().for_each(|(bytes, text)| check::<Failure>(bytes, text));
    }
}
