//! The values that identify a transaction and that coordinators and participants exchange.

use std::fmt;

use duramen_types::{ProducerEpoch, ProducerId};
use serde::{Deserialize, Serialize};

use crate::limits;

/// The name that a producer keeps across restarts (`transactional.id`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionalId(Box<str>);

impl TransactionalId {
    /// Accepts 1 to [`limits::ID_BYTES_MAX`] bytes without control characters.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let fits = (1..=limits::ID_BYTES_MAX).contains(&text.len());
        (fits && !text.contains(char::is_control)).then(|| Self(text.into()))
    }

    /// The string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TransactionalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

/// Identifies one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The transactional id, which determines the coordinator.
    pub id: TransactionalId,
    /// The producer that writes in the transaction.
    pub producer: Producer,
    /// Increases with each transaction of the coordinator. Clients do not know it.
    pub number: u64,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// Its writes are discarded.
    Abort,
    /// Its writes take effect.
    Commit,
}

/// A change of a transaction in one participant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Accepts the writes of the transaction from now on, unless it has already ended.
    Begin(Transaction),
    /// Ends the transaction, even if it has not begun here.
    End(Transaction, Verdict),
}
