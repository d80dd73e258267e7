//! The metadata of a cluster: nodes, topics, partitions, placement and configuration.
//!
//! This is a pure state machine. Planning (the `plan_*` functions) checks a request against the
//! state and creates a [`Command`]. Raft orders the commands, and [`State::apply`] executes them
//! identically on every node. There is no I/O, clock or random number in this crate: times and
//! random numbers are arguments of the planning functions and part of the command.
//!
//! ```text
//!  request ──plan──▶ Command ──Raft──▶ State::apply ──▶ Outcome (done, or refused)
//! ```
//!
//! The state may change between planning and applying, so `apply` repeats all checks that other
//! commands can affect. It does not check settings, because the known keys and values may differ
//! between versions of Duramen, while the result of `apply` must not.

pub mod aliases;
mod balance;
mod command;
mod config;
mod dead_exchange;
mod error;
mod finalize;
mod format;
mod lifetime;
mod limits;
mod outcome;
mod owners;
mod placement;
mod plan;
mod queue;
mod remove;
mod replace;
mod replication;
mod report;
mod restore;
mod schemas;
mod stalls;
mod state;
mod topic;

pub use balance::{BalancePlan, Move, free_moves, plan_balance, start_move};
pub use command::{
    AdvanceReplacement, Command, FormedMark, NewPartitions, NewTopic, RemoveNode, ReplaceReplicas,
    ReplacementStep, TopicChange,
};
pub use config::{
    CompactionConfig, ConfigKey, INERT_KEYS, InertKey, InertValues, Settings, TierConfig,
    TimestampConfig, TopicConfig,
};
pub use dead_exchange::DeadExchange;
pub use error::{ConfigError, DecodeError, PlanError};
pub use finalize::{FinalizeError, plan_finalize};
pub use lifetime::{Lifetime, LifetimeChange, LifetimeStep, Usage};
pub use limits::{
    DELETED_TOPICS_MAX, GROUP_SHARDS, GROUPS_TOPIC, LABELS_BYTES_MAX, NAME_BYTES_MAX,
    PARTITIONS_MAX, PREFERRED_LEADERS_MAX, QUEUE_TOPICS_MAX, QUEUES_MAX, REMOVED_REPLICAS_MAX,
    REPLACEMENTS_MAX, REPLICATION_FACTOR_DEFAULT, RESERVED_PREFIX, RETIRED_INCARNATIONS_MAX,
    SCHEMAS_TOPIC, WEIGHT_MAX,
};
pub use outcome::{Outcome, Refusal};
pub use owners::{DEAD_TOPIC, Owners, dead_topic};
pub use placement::{Candidate, place};
pub use plan::{
    PartitionsRequest, TopicEdit, TopicRequest, is_topic_name, plan_add_partitions,
    plan_alter_topic, plan_create_groups_topic, plan_create_topic, plan_delete_topic,
    plan_register_node,
};
pub use queue::{Holder, Queue, QueueChange, Queues, Subscription};
pub use remove::{RemoveError, check_room, plan_remove_node};
pub use replace::{
    ReplaceError, plan_cancel_change, plan_cancel_move, plan_move_replica, plan_reassign,
    plan_repair,
};
pub use replication::{Reachability, is_resizing, plan_replication};
pub use report::{NodeReport, ReplicaLoad, Reports};
pub use restore::{RESTORED_FROM, RESTORED_UNTIL, RESTORING, RESTORING_WITH_UPLOADS};
pub use schemas::{plan_create_schemas_topic, plan_restore_topic};
pub use stalls::Stalls;
pub use state::State;
pub use topic::{ExternalAddresses, Node, Partition, Replacement, Replica, Topic};
