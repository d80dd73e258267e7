//! The offsets that open transactions will commit for the groups of a shard.

use std::collections::BTreeMap;
use std::sync::Arc;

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
    /// Its place among the staged offsets of the shard, from [`StagedOffsets::next_order`]. Below
    /// feature level 14 it is 0, and nothing supersedes the offset. Snapshots store it separately.
    #[serde(skip)]
    pub order: u64,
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
    /// The highest order of any offset so far.
    last_order: u64,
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
        Self { participant, bytes, last_order: 0 }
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
        self.last_order = offsets.values().map(|it| it.order).fold(self.last_order, u64::max);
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

    /// Returns the order of the offsets that are staged next.
    #[must_use]
    pub const fn next_order(&self) -> u64 {
        self.last_order.saturating_add(1)
    }

    /// Removes the offsets of a group that a later write has superseded. Copies a shared table only
    /// if there are any.
    pub fn supersede(
        self: &mut Arc<Self>,
        group: &str,
        is_older: impl Fn(TopicPartition, &StagedOffset) -> bool,
    ) {
        let is_superseded = |partition, it: &StagedOffset| it.order > 0 && is_older(partition, it);
        let of_group = self.participant.open.values().filter_map(|(_, it)| it.get(group));
        if !of_group.flatten().any(|(partition, it)| is_superseded(*partition, it)) {
            return;
        }
        let own = Arc::make_mut(self);
        for (_, writes) in own.participant.open.values_mut() {
            let Some(offsets) = writes.get_mut(group) else { continue };
            own.bytes -= bytes_of(group, offsets);
            offsets.retain(|partition, it| !is_superseded(*partition, it));
            if offsets.is_empty() {
                writes.remove(group);
            } else {
                own.bytes += bytes_of(group, offsets);
            }
        }
    }

    /// Returns the highest order so far and then that of each offset, unless all of them are 0.
    #[must_use]
    pub fn orders(&self) -> Option<(u64, Vec<u64>)> {
        let offsets = self.all().flat_map(|(.., offsets)| offsets.values());
        (self.last_order > 0).then(|| (self.last_order, offsets.map(|it| it.order).collect()))
    }

    /// Restores the result of [`Self::orders`]. Returns `None` if it does not fit the offsets.
    #[must_use]
    pub fn with_orders(mut self, (last_order, orders): (u64, Vec<u64>)) -> Option<Self> {
        let mut orders = orders.into_iter();
        let groups = self.participant.open.values_mut().flat_map(|(_, it)| it.values_mut());
        for offset in groups.flat_map(BTreeMap::values_mut) {
            offset.order = orders.next().filter(|it| *it <= last_order)?;
        }
        (orders.len() == 0 && last_order > 0).then_some(Self { last_order, ..self })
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
