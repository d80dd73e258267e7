//! The offsets that open transactions will commit for the groups of a shard.

use std::collections::BTreeMap;

use duramen_types::{Offset, Term, TopicPartition};
use serde::{Deserialize, Serialize};

use crate::error::TransactionError;
use crate::limits;
use crate::participant::Participant;
use crate::transaction::Transaction;

/// An offset that takes effect if its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedOffset {
    /// The next offset that the group will read.
    pub offset: Offset,
    /// The leader epoch of the previous record, if known.
    pub leader_epoch: Option<Term>,
    /// Additional data from the client.
    pub metadata: Box<str>,
}

type Offsets = BTreeMap<TopicPartition, StagedOffset>;
/// The offsets of one transaction, by the name of their group.
type Writes = BTreeMap<Box<str>, Offsets>;

/// The uncommitted offsets of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Participant<Writes>")]
pub struct StagedOffsets {
    participant: Participant<Writes>,
    bytes: usize,
}

impl Serialize for StagedOffsets {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.participant.serialize(to)
    }
}

impl From<Participant<Writes>> for StagedOffsets {
    fn from(participant: Participant<Writes>) -> Self {
        let groups = participant.open.values().flat_map(|(_, writes)| writes);
        let bytes = groups.map(|(group, offsets)| bytes_of(group, offsets)).sum();
        Self { participant, bytes }
    }
}

impl StagedOffsets {
    /// Adds offsets to a transaction, and begins it if necessary.
    ///
    /// # Errors
    /// [`TransactionError`] if the transaction has ended, or if there is no room.
    pub fn stage(
        &mut self,
        transaction: &Transaction,
        group: &str,
        offsets: Offsets,
    ) -> Result<(), TransactionError> {
        if self.bytes + bytes_of(group, &offsets) > limits::STAGED_BYTES_MAX {
            return Err(TransactionError::Full);
        }
        let writes = self.participant.begin(transaction)?;
        self.bytes -= writes.get(group).map_or(0, |staged| bytes_of(group, staged));
        let staged = writes.entry(group.into()).or_default();
        staged.extend(offsets);
        self.bytes += bytes_of(group, staged);
        Ok(())
    }

    /// Ends a transaction. Returns its offsets by the name of their group.
    pub fn end(&mut self, transaction: &Transaction) -> Writes {
        let writes = self.participant.end(transaction).unwrap_or_default();
        self.bytes -= writes.iter().map(|(group, offsets)| bytes_of(group, offsets)).sum::<usize>();
        writes
    }

    /// Returns the open transactions.
    pub fn open(&self) -> impl Iterator<Item = &Transaction> {
        self.participant.open.values().map(|(transaction, _)| transaction)
    }

    /// Returns the partitions whose offsets an open transaction may change in a group.
    pub fn pending(&self, group: &str) -> impl Iterator<Item = TopicPartition> {
        let offsets = self.participant.open.values().filter_map(move |(_, it)| it.get(group));
        offsets.flat_map(BTreeMap::keys).copied()
    }

    /// Returns all offsets, each with its transaction and its group.
    pub fn all(&self) -> impl Iterator<Item = (&Transaction, &str, &Offsets)> {
        self.participant.open.values().flat_map(|(transaction, writes)| {
            writes.iter().map(move |(group, offsets)| (transaction, &**group, offsets))
        })
    }

    /// The approximate memory of the offsets.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

fn bytes_of(group: &str, offsets: &Offsets) -> usize {
    /// An entry of a map. This is a constant, because all replicas must reach the limit together.
    const ENTRY_BYTES: usize = 64;
    let sizes = offsets.values().map(|offset| ENTRY_BYTES + offset.metadata.len());
    ENTRY_BYTES + group.len() + sizes.sum::<usize>()
}
