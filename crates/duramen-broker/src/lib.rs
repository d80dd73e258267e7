//! The operations of a node: produce, fetch, topics, groups, queues and administration. The
//! listeners translate the clients' wire formats into these operations.

mod access;
mod admin;
mod backup;
mod broker;
mod cold;
mod compute;
mod deletion;
mod dialect;
mod dispatch;
mod error;
mod exchanges;
mod faults;
mod features;
mod forward;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod groups;
mod ids;
pub mod labels;
pub mod limits;
mod log;
mod metadata;
pub mod metrics;
mod options;
mod pace;
mod parallel;
mod peers;
mod queues;
pub mod recovery;
mod retention;
mod schemas;
mod series;
mod tier;
mod topics;
mod transactions;
mod users;

pub use access::authorize::{Caller, Operation, Resource, ResourceKind};
pub use access::gate::Gate;
pub use access::login::{Credential, ScramLogin};
pub use access::meter::Meter;
pub use access::session::{SelfMetered, Session};
pub use access::signed::SignedLogin;
pub use access::work::Work;
pub use admin::Admin;
pub use admin::balance::{BalanceDescription, MoveKind};
pub use admin::cluster::{ClusterDescription, Finalized, NodeDescription};
pub use admin::diagnosis::{NodeDiagnosis, PartitionReport};
pub use admin::history::NodeSample;
pub use admin::moves::MoveRequest;
pub use admin::sizes::ReplicaSize;
pub use admin::topic_state::{FollowerState, PartitionState, ReplicaState, TopicState};
pub use backup::restore::RestoreStep;
pub use backup::{Backup, BackupState, CatalogPage, RemainingTier, SecurityPage, remaining_tier};
pub use broker::Broker;
pub use cold::{TierError, VerifiedTier, verify_tier};
pub use dialect::Dialect;
pub use duramen_metadata::{ExternalAddresses, SCHEMAS_TOPIC};
pub use duramen_node::{
    Founder, Identity, IdentityError, MemoryBudget, NodeError, NodeOptions, Phase, SecurityOptions,
};
pub use duramen_proto::v1::ErrorCode;
pub use duramen_raft::tier::List as TierList;
pub use duramen_raft::{ProducerState, read_journal, read_state_machine};
pub use duramen_record::PlainRecord;
pub use duramen_topology::names::EXCHANGE_PREFIX;
pub use error::BrokerError;
pub use exchanges::Exchanges;
pub use exchanges::policies::{Applied, Matcher, check_policy};
pub use exchanges::routing::{Routable, Route, Routed, is_routable};
pub use faults::{Call, CallFaults, Cut, FetchFault, ProduceFault};
pub use features::StartOptions;
pub use forward::values::{
    Consumers, Fetched, ListedTransaction, Membership, Position, Produced, Rates, Stability,
};
pub use groups::{
    Assignment, Beat, ClassicDescription, ConsumerAnswer, ConsumerDescription, ConsumerHeartbeat,
    ConsumerState, Coordinator, Done, Granted, GroupDescription, GroupList, GroupPartition,
    GroupSession, Groups, JoinRequest, Lag, ListedGroup, MemberAction, MemberDescription,
};
pub use ids::{hashed_id, random_id};
pub use log::Log;
pub use log::calls::OffsetReader;
pub use log::fetch::{FetchLimits, Isolation, ListedOffset, PartitionName, PrivateBatches, Reader};
pub use log::fetch_many::FetchTarget;
pub use log::produce::conditional::Appended;
pub use log::produce::{Joined, ProducePayload, ProduceRequest, Queued};
pub use log::publish::{OnBlocked, Published};
pub use log::record::PlainRecords;
pub use log::traffic::Traffic;
pub use metadata::Metadata;
pub use options::{GroupOptions, TierOptions};
pub use peers::Peers;
pub use peers::amqp::{Addressed, AmqpListener, ManagementRequest, Publication};
pub use peers::relay::Relay;
pub use queues::follows_policies;
pub use queues::own_topic::OwnedQueue;
pub use queues::{
    Copies, Counted, DeadLetter, DeadLetterReport, Envelope, ExchangeFormat, Explained, Formats,
    HeldSession, JobRequest, MessageId, NewRuleLanguage, OutputTopic, PeekPage, PeekRequest,
    QueueDefinition, QueueEdit, Queues, Readdress, Receipt, ReceiveRequest, Received, Recipient,
    RuleLanguage, ShownSetting, Source, StartedJob, Taking, Terms,
};
pub use schemas::{SchemaError, SchemaReader, Schemas};
pub use series::Samples;
pub use tier::{CatalogStatus, Tier, TierStatus};
pub use topics::replacement::{ReplacementDescription, ReplacementState};
pub use topics::routes::{ClusterRoutes, PartitionRoute, TopicRoutes};
pub use topics::{ConfigValue, PartitionDescription, TopicDescription, Topics};
pub use transactions::{TransactionList, Transactions};
pub use users::Users;
