//! Copies ledgers and unsent outputs into a backup and back, a page at a time.
//!
//! The first page of a ledger fixes its frontier. Later pages show the messages before that frontier
//! in a later state. This is safe, because a message that has ended never opens again.

mod export;
mod format;
mod import;
mod outline;

use std::convert::Infallible;

use duramen_record::{BatchError, BuildError};

pub use self::export::{ExportSource, ExportedPage};
pub use self::import::ImportTarget;
pub use self::outline::PageOutline;
use crate::error::{ReadError, Undecodable};

/// Why a page could not be exported or imported.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    /// The bytes are not a page or a cursor.
    #[error("the bytes are malformed")]
    Malformed(#[from] Undecodable),
    /// An item or a cursor could not be serialized.
    #[error("could not encode a page")]
    Unencodable(#[from] postcard::SerializerError<Infallible, Infallible>),
    /// A record of the page is invalid.
    #[error("a record is invalid")]
    Record(#[from] BatchError),
    /// A record does not fit a batch.
    #[error("could not encode a record")]
    Build(#[from] BuildError),
    /// The page describes a state that no queue has.
    #[error("{0}")]
    Impossible(&'static str),
    /// The earlier pages describe a ledger that no longer exists.
    #[error("the queue was reset or created again during the backup: run the backup again")]
    Reset,
    /// The partition's log is not readable.
    #[error(transparent)]
    Read(#[from] ReadError),
}
