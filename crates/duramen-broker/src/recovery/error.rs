//! The reasons why a recovery is refused or fails.

use std::io;
use std::path::PathBuf;

use duramen_node::IdentityError;
use duramen_raft::{GroupOpenError, HostError};
use duramen_types::NodeId;

/// Why a recovery is refused or has failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The node is running.
    #[error("could not lock {0}: stop its node first")]
    Locked(PathBuf, #[source] io::Error),
    /// The directory has never been part of a cluster.
    #[error("{0} does not belong to a cluster: leave it out")]
    Unused(PathBuf),
    /// The plan file is not readable.
    #[error("the plan is damaged, or was written by another version of Duramen")]
    Unreadable,
    /// Every surviving copy of the metadata is damaged.
    #[error(
        "no survivor has readable metadata: if a node has moved its files to a directory \
         `quarantine-…`, make that its data directory again; otherwise, add another survivor, or \
         restore a backup"
    )]
    NoMetadata,
    /// A directory belongs to another cluster, or was replaced.
    #[error("the directory of node {0} does not belong to a member of this cluster: leave it out")]
    Foreign(NodeId),
    /// A node is named as lost, but the cluster does not have it.
    #[error(
        "the cluster has no node {0}: check --lost. If the recovery is complete, start the nodes"
    )]
    UnknownNode(NodeId),
    /// A node is named as lost and as a survivor.
    #[error("node {0} is in --lost, but its directory has survived: remove it from --lost")]
    NotLost(NodeId),
    /// A node is neither lost nor surveyed.
    #[error(
        "node {0} is not accounted for: add its directory (with --plan if it is on another \
         machine), or add it to --lost"
    )]
    Missing(NodeId),
    /// A node that is named as lost accepts connections.
    #[error(
        "node {0} is in --lost, but {1} accepts connections: check --lost, or stop that process"
    )]
    Alive(NodeId, Box<str>),
    /// No majority is lost.
    #[error(
        "nothing to recover: the metadata and all partitions have a majority. Start the nodes, and \
         use `duramen node remove` for lost ones"
    )]
    Healthy,
    /// A directory differs from its survey.
    #[error(
        "node {0} is not in the plan, or has run since it was added: make a new plan with all \
         survivors, without --accept-loss"
    )]
    Changed(NodeId),
    /// The identity cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The votes cannot be read.
    #[error(transparent)]
    Host(#[from] HostError),
    /// A replica cannot be opened.
    #[error(transparent)]
    Replica(#[from] GroupOpenError),
    /// A disk operation has failed.
    #[error("could not use a data directory")]
    Io(#[from] io::Error),
}
