//! Why the tier could not be read or written. Clients retry after each of these errors.

use duramen_env::store::StoreError;
use duramen_raft::tier::Item;
use duramen_types::Offset;

use crate::error::BrokerError;

/// A failure of the tier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TierError {
    #[error("this node has no object store: start it with --tier URL")]
    NoStore,
    #[error(
        "only {found} of {nodes} nodes have reached this store so far; if that lasts, compare their --tier and credentials"
    )]
    NotShared { found: usize, nodes: usize },
    #[error("the store lacks the uploaded object {key}: check --tier and its mount")]
    HistoryMissing { key: String },
    #[error("the store has not been checked yet")]
    Unchecked,
    #[error("the store has lost {key}: check that it is mounted")]
    MarkerLost { key: String },
    #[error("{key}: {error}")]
    Store { key: String, error: StoreError },
    #[error("the object {key} is damaged")]
    Damaged { key: String },
    #[error("no object has offset {0}")]
    NotListed(Offset),
    #[error("the records are still being loaded")]
    Loading,
    #[error(
        "old objects stay for the open message at offset {0}, which could not be copied to the disks: process or drop old dead letters and delayed messages"
    )]
    HeldByMessage(Offset),
}

impl TierError {
    pub(crate) fn damaged(item: &Item) -> Self {
        Self::Damaged { key: item.key() }
    }
}

impl From<TierError> for BrokerError {
    fn from(error: TierError) -> Self {
        Self::Tier { reason: error.to_string() }
    }
}
