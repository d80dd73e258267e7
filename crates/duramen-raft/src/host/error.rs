//! Errors when starting a host or opening a replica.

use std::io;
use std::path::PathBuf;

use duramen_log::{DamagedRange, JournalError, LogError, OpenError};
use duramen_types::{ErrorKind, Term};
use openraft::ConfigError;

use crate::hard_state::HardStateError;
use crate::types::GroupId;

/// Why the host could not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The votes are not readable.
    #[error(transparent)]
    HardState(#[from] HardStateError),
    /// The journal is not readable.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The directories could not be created.
    #[error("could not prepare {path}")]
    Prepare {
        /// The directory.
        path: PathBuf,
        /// The disk's error.
        #[source]
        source: io::Error,
    },
    /// openraft rejected the built-in configuration.
    #[error("could not configure Raft")]
    Config(#[from] ConfigError),
}

/// Why a replica could not be opened. In all of these cases, the replica must neither vote nor
/// acknowledge.
#[derive(Debug, thiserror::Error)]
pub enum GroupOpenError {
    /// The replica's log existed before, but is now missing, empty or belongs to another replica.
    #[error("could not open the replica of {group} in {path}: its log is lost")]
    Lost {
        /// The group.
        group: GroupId,
        /// The path of the replica.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Box<OpenError>,
    },
    /// Some acknowledged entries are no longer readable.
    #[error(
        "could not serve the replica of {group} in {path}: log indexes {} are damaged",
        list(ranges)
    )]
    Damaged {
        /// The group.
        group: GroupId,
        /// The path of the replica.
        path: PathBuf,
        /// The damaged indexes.
        ranges: Vec<DamagedRange>,
    },
    /// Damage was found while opening the replica.
    #[error("could not open the replica of {group} in {path}: it is damaged")]
    Unreadable {
        /// The group.
        group: GroupId,
        /// The path of the replica.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The log contains entries of a later term than the replica's vote. Therefore this vote was
    /// lost, and maybe others, too. The votes were moved aside. If the group is a partition, the
    /// node stops as well.
    #[error("could not open the replica of {group}: its vote for term {term} is lost")]
    VoteLost {
        /// The group.
        group: GroupId,
        /// The term of the log's last entry.
        term: Term,
    },
    /// A newer version of Duramen wrote files of the replica. They are kept, and the node must
    /// stop.
    #[error(
        "could not open the replica of {group} in {path}: install the version of Duramen that this \
         node ran before"
    )]
    Newer {
        /// The group.
        group: GroupId,
        /// The path of the replica.
        path: PathBuf,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The log could not be created or read.
    #[error("could not {action} the replica of {group}")]
    Io {
        /// The group.
        group: GroupId,
        /// The operation.
        action: &'static str,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl GroupOpenError {
    /// Whether the replica is permanently lost or damaged, instead of temporarily unavailable.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        match self {
            Self::Lost { .. } | Self::Damaged { .. } | Self::Unreadable { .. } => true,
            Self::VoteLost { .. } | Self::Newer { .. } | Self::Io { .. } => false,
        }
    }
}

/// Whether the error is caused by invalid data instead of a disk failure.
pub(super) fn is_corrupt(error: &io::Error) -> bool {
    let Some(inner) = error.get_ref() else { return error.kind() == io::ErrorKind::InvalidData };
    if let Some(log) = inner.downcast_ref::<LogError>() {
        return log.kind() == ErrorKind::Corrupt;
    }
    match inner.downcast_ref::<io::Error>() {
        Some(inner) => is_corrupt(inner),
        None => error.kind() == io::ErrorKind::InvalidData,
    }
}

/// Formats the first few ranges.
fn list(ranges: &[DamagedRange]) -> String {
    const SHOWN: usize = 5;
    let shown = ranges.iter().take(SHOWN).map(|range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{} to {}", range.first, range.last),
    });
    let mut text = shown.collect::<Vec<_>>().join(", ");
    if ranges.len() > SHOWN {
        text.push_str(&format!(" and {} more ranges", ranges.len() - SHOWN));
    }
    text
}
