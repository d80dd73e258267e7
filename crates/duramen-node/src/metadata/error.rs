//! Why the metadata could not be read or changed.

use std::time::Duration;

use duramen_metadata::PlanError;
use duramen_raft::{ProposeError, Sickness};
use duramen_types::ProducerId;

/// Why the metadata could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// The node is shutting down.
    #[error("this node is shutting down")]
    ShuttingDown,
    /// The metadata group is not available.
    #[error("could not use the metadata: {reason}")]
    Unavailable {
        /// The reason.
        reason: String,
    },
    /// This node's copy stands still.
    #[error("this node has stepped aside: {0}")]
    SteppedAside(Sickness),
    /// The node's copy may be too old to route messages by.
    #[error("this node has not caught up with the metadata")]
    Behind,
    /// The node could not catch up in time.
    #[error("timed out after {}ms", .0.as_millis())]
    Deadline(Duration),
    /// The producer id was not allocated, as far as this node knows.
    #[error("producer id {id} was not allocated by this cluster")]
    UnissuedProducer {
        /// The id.
        id: ProducerId,
    },
    /// The cluster's feature level is too low for the command.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The command does not fit into an entry.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}
