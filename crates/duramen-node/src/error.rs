//! The errors that stop a node.

use std::path::PathBuf;

use duramen_raft::HostError;
pub use duramen_raft::with_causes;

use crate::identity::IdentityError;

/// Why a node cannot start or has to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Another process uses the data directory.
    #[error("could not lock {dir}: another process uses it")]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// The error of the operating system.
        #[source]
        source: std::io::Error,
    },
    /// The votes or directories of the replicas cannot be read.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The replica of the metadata cannot be opened.
    #[error("could not open this node's replica of the metadata")]
    Metadata(#[source] duramen_raft::GroupOpenError),
    /// The data directory belongs to a node that is no longer a member of the cluster.
    #[error(
        "this node is no longer a member of the cluster: it was removed, or replaced by a node \
         with the same --id and another data directory (was the disk mounted too late?). To let it \
         join as a new member, move {dir} away and start the node with an empty directory (in \
         Kubernetes: delete the pod and its volume claim)"
    )]
    Retired {
        /// The data directory.
        dir: PathBuf,
    },
    /// A recovery has started to change the data directory.
    #[error(
        "the recovery of {dir} was interrupted: repeat `duramen cluster recover` with the same \
         arguments"
    )]
    Recovering {
        /// The data directory.
        dir: PathBuf,
    },
    /// A failure while the node was running endangered its data.
    #[error("{0}")]
    Failed(String),
}
