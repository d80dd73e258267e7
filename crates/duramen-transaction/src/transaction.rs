//! The values that identify a transaction and that coordinators and participants exchange.

use std::fmt;

use duramen_types::{ProducerEpoch, ProducerId, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::limits;

/// The prefix of the ids with which coordinators store the outputs of consumer groups.
const GROUP_PREFIX: &str = "__duramen_group/";

/// The name that a producer keeps across restarts (`transactional.id`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionalId(Box<str>);

impl TransactionalId {
    /// Accepts 1 to [`limits::ID_BYTES_MAX`] bytes without control characters, unless the id is
    /// reserved for a group.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let fits = (1..=limits::ID_BYTES_MAX).contains(&text.len());
        let is_allowed = !text.contains(char::is_control) && !text.starts_with(GROUP_PREFIX);
        (fits && is_allowed).then(|| Self(text.into()))
    }

    /// Returns the id for the outputs of a group's partition. Clients cannot use it.
    #[must_use]
    pub fn of_group(group: &str, TopicPartition { topic, partition }: TopicPartition) -> Self {
        Self(format!("{GROUP_PREFIX}{group}/{topic}/{partition}").into())
    }

    /// The group whose outputs the id stores, if any.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.0.strip_prefix(GROUP_PREFIX)?.rsplitn(3, '/').nth(2)
    }

    /// The name that determines the coordinator. A group shares its coordinator with its ids.
    #[must_use]
    pub fn shard_key(&self) -> &str {
        self.group().unwrap_or(&self.0)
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
