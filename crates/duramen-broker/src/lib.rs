//! The operations of a node: produce, fetch, topics, groups, queues and administration. The
//! listeners translate the clients' wire formats into these operations.

mod authorize;
mod background;
mod backup;
mod balance;
mod broker;
mod cluster;
mod compute;
mod delete_records;
mod deletion;
mod diagnosis;
mod error;
mod faults;
mod fetch;
mod fetch_many;
mod forward;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod groups;
mod history;
mod housekeeping;
pub mod labels;
mod leadership;
pub mod limits;
mod log_calls;
mod logins;
pub mod metrics;
mod move_leader;
mod moves;
mod options;
mod parallel;
mod partition;
mod partition_counts;
mod produce;
mod producer_ids;
mod publish;
mod queues;
mod record;
pub mod recovery;
mod restore;
mod room;
mod routes;
mod schemas;
mod security;
mod serving_node;
mod sizes;
mod topic_state;
mod topics;
mod traffic;
mod transactions;

pub use authorize::{Caller, Operation, Resource, ResourceKind};
pub use backup::{BackupState, CatalogPage, SecurityPage};
pub use balance::{BalanceDescription, MoveKind};
pub use broker::Broker;
pub use cluster::{ClusterDescription, Finalized, NodeDescription};
pub use deletion::{Confirmed, Deletion};
pub use diagnosis::{NodeDiagnosis, PartitionReport};
pub use duramen_metadata::{ExternalAddresses, SCHEMAS_TOPIC};
pub use duramen_node::{
    Founder, Identity, IdentityError, NodeError, NodeOptions, Phase, SecurityOptions,
};
pub use duramen_proto::v1::ErrorCode;
pub use duramen_raft::{ProducerState, read_journal};
pub use duramen_record::PlainRecord;
pub use error::BrokerError;
pub use faults::{Call, CallFaults, Cut, FetchFault, ProduceFault};
pub use fetch::{
    FetchLimits, Fetched, Isolation, ListedOffset, PartitionName, Position, Reader, Stability,
};
pub use fetch_many::FetchTarget;
pub use forward::relay::Relay;
pub use groups::{
    Assignment, Beat, ClassicDescription, ConsumerAnswer, ConsumerDescription, ConsumerHeartbeat,
    ConsumerState, Coordinator, Done, Granted, GroupDescription, GroupList, GroupPartition,
    GroupSession, JoinRequest, Lag, ListedGroup, MemberAction, MemberDescription,
};
pub use history::{NodeSample, Samples};
pub use housekeeping::EXCHANGE_PREFIX;
pub use log_calls::OffsetReader;
pub use moves::{MoveRequest, ReplacementDescription, ReplacementState};
pub use options::{GroupOptions, StartOptions};
pub use partition::Produced;
pub use produce::{ProducePayload, ProduceRequest, Queued};
pub use publish::Published;
pub use queues::{
    DeadLetterReport, Explained, JobRequest, MessageId, OutputTopic, PeekPage, PeekRequest,
    QueueDefinition, QueueEdit, Receipt, ReceiveRequest, Received, Source, StartedJob, hashed_id,
    is_topic_of, random_id,
};
pub use record::PlainRecords;
pub use restore::RestoreStep;
pub use routes::{ClusterRoutes, PartitionRoute, TopicRoutes};
pub use schemas::{SchemaError, SchemaReader};
pub use security::{Credential, ScramLogin, SignedLogin};
pub use sizes::ReplicaSize;
pub use topic_state::{FollowerState, PartitionState, ReplicaState, TopicState};
pub use topics::{ConfigValue, PartitionDescription, TopicDescription};
pub use traffic::Traffic;
pub use transactions::{ListedTransaction, Membership, TransactionList};
