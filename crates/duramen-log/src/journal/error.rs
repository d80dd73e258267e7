//! Errors when opening or reading a journal.

use std::io;
use std::path::{Path, PathBuf};

use super::JournalOwner;

const ADVICE: &str = "if other nodes have the records, this one copies them when it starts; if \
    not, run `duramen cluster recover DIR`";

/// Why a journal could not be read.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The journal was in use, but does not exist.
    #[error(
        "could not find the journal {path}, so any replica of this node may lack acknowledged \
         records: if you have moved it, put it back, but never an older copy. Otherwise, {ADVICE}"
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A durable sector is no longer readable.
    #[error(
        "the journal {path} is damaged at byte {position}, so any replica of this node may lack \
         acknowledged records: {ADVICE}"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The position of the sector, in bytes.
        position: u64,
    },
    /// The file belongs to another node.
    #[error(
        "the journal {path} is that of node {} of cluster {}: put this node's own file back",
        owner.node,
        owner.cluster
    )]
    OtherOwner {
        /// The file.
        path: PathBuf,
        /// The node that it belongs to.
        owner: JournalOwner,
    },
    /// A newer version of Duramen wrote the file. Nothing was changed.
    #[error("the journal {path} was written by a newer version of Duramen")]
    Newer {
        /// The file.
        path: PathBuf,
    },
    /// A system call failed.
    #[error("could not {action} {path}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl JournalError {
    /// Whether acknowledged frames are lost, so that no replica of the node may be used again.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Damaged { .. })
    }

    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}
