//! The Rust client of Duramen: [`Producer`], [`Consumer`], [`GroupConsumer`], [`Queue`], [`Admin`]
//! and [`GroupAdmin`] over one [`Client`].
//!
#![doc = include_str!("../README.md")]
//!
//! # Guarantees
//! - A record whose delivery returns `Ok` is stored exactly once on a majority of disks. Records of
//!   a partition are stored in the order of their `send` calls. This requires idempotence, which is
//!   the default.
//! - If a delivery fails, its error tells whether the record may have been stored:
//!   [`ErrorKind::UnknownOutcome`].
//! - An [`Appender`] stores records only if their partition ends at the expected offset. After a
//!   conflict, they are not stored and never will be.
//! - The records and offsets of a [`Transaction`] take effect together, or not at all.
//! - A consumer returns every record of its partitions exactly once and in order, even if leaders
//!   change or connections are lost. The checksum of every batch is verified.
//! - Memory is limited: `send` waits if too many records are in flight, and a consumer fetches only
//!   as much as fits into its buffer.
//! - If a topic is deleted and re-created, producers and consumers return an error and never mix up
//!   the two topics.
//!
//! All operations have a time limit, either [`ClientOptions::request_timeout`] or
//! [`ProducerOptions::delivery_timeout`], except that consumers, workers and copies wait for
//! records.
//!
//! # Features
//! By default, the client reads every codec and builds without a C compiler.
//!
//! | feature | default | effect |
//! |---|---|---|
//! | `gzip`, `lz4`, `snappy` | yes | reads and writes the codec |
//! | `zstd-read` | yes | reads zstd |
//! | `json` | no | converts values to and from JSON, with serde, and has sagas |
//! | `opentelemetry` | no | makes spans, in the module `telemetry` |
//! | `zstd` | no | writes zstd and reads it faster; needs a C compiler |
//! | `tls` | no | connects to secured clusters; needs a C compiler |

#![warn(unnameable_types)]

mod admin;
mod append;
mod client;
mod cluster;
mod consumer;
mod copy;
mod credentials;
mod error;
mod failure;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod group;
mod handler;
#[cfg(feature = "json")]
mod json;
mod limits;
mod login;
mod metadata;
mod monitor;
mod offset_metadata;
mod options;
mod producer;
mod queue;
mod replay;
mod retry;
#[cfg(feature = "json")]
mod saga;
#[cfg(feature = "opentelemetry")]
pub mod telemetry;
mod tls;
mod transaction;
#[doc(hidden)]
pub mod transfer;

#[cfg(test)]
mod fake;

pub use admin::backup::BackupAdmin;
pub use admin::balance::{BalanceDescription, NodeLoad, PartitionMove};
pub use admin::groups::{
    Clamp, CommittedOffset, ExportedOffset, GroupAdmin, GroupDescription, GroupList, GroupMember,
    GroupOffset, GroupPartition, GroupPhase, GroupReason, GroupSubscription, ListedGroup,
    NamedPartition, RefusedPartition, ResetPlan, ResetScope, ResetStep, ResetTo, SkipReason,
};
#[doc(hidden)]
pub use admin::ranges::{OffsetLimit, OffsetSelection, SelectedOffsets};
pub use admin::security::{NewKey, SecurityAdmin};
pub use admin::transactions::TransactionDescription;
pub use admin::{
    Admin, ClusterDescription, ConfigEntry, Finalized, NewTopic, NodeDescription, NodeHealth,
    PartitionDescription, ReplacementDescription, ReplicaMove, TopicDescription,
};
pub use append::{AppendOutcome, Appender};
pub use bytes::Bytes;
pub use client::Client;
pub use consumer::{
    Consumer, ConsumerBatch, ConsumerOptions, ConsumerRecord, ConsumerRecords, End, OutOfRange,
    TimeRange,
};
pub use credentials::Credentials;
pub use duramen_env::Env;
pub use duramen_net::TlsError;
pub use duramen_proto::v1::{
    Acl, AclOperation, ApiKey, EndedCount, Error as ServerError, ErrorCode, Explanation, Job,
    JobAction, JobState, MessageEvent, MessageId, MessageState, QueuePartition, QueueTopic, Quota,
    ReplacementState, ResetQueueResponse as QueueReset, ResourceKind,
    StartJobResponse as StartedJob, TestAclRequest as AclTest, TestAclResponse as AclDecision,
    User, WhoAmIResponse as Identity,
};
pub use duramen_record::{
    Attributes, Batch, BatchError, BatchHeader, BuildError, Compression, HeaderRef, Headers,
    ProducerStamp, RecordView, UnknownCompression,
};
pub use duramen_types::{
    ClusterId, NodeId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Term, Timestamp,
    TopicId,
};
pub use error::{ClientError, ErrorKind};
pub use group::{
    BatchOutcome, CommitMode, CommitOutcome, GroupConsumer, GroupEvent, GroupEvents, GroupOptions,
    GroupRecord, KeyedOptions, KeyedRecord, Pipeline, PipelineBatch, Processing, RebalanceListener,
    Ticket,
};
pub use handler::HandlerError;
pub use login::{LoginError, LoginOptions, LoginSecret};
pub use monitor::{ClientMetrics, ConnectionEvent, ConnectionEvents};
pub use options::{ClientOptions, PartitionOffsets, RecordHeader, Start};
pub use producer::{
    Delivery, MultiProducer, Producer, ProducerOptions, ProducerPosition, ProducerRecord,
    RecordMetadata,
};
pub use queue::{
    JobOptions, Message, PeekOptions, PeekPage, PeekedMessage, Queue, QueueChange, QueueDefinition,
    QueueDescription, QueueSession, QueueStart, Receipt, ReceiveOptions, Reply, SettleResult,
    Settled, Settlement, WorkCounts, WorkOptions, Worker,
};
pub use replay::{ReplayJob, ReplayOptions};
#[cfg(feature = "json")]
pub use saga::{Saga, SagaStep};
pub use tls::{Pem, TlsOptions};
pub use transaction::{Transaction, TransactionOptions, TransactionOutcome, TransactionalProducer};
