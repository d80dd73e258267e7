//! The transactions of a partition, as a function of its log.
//!
//! `last stable offset ≤ high watermark`, and each record below it has a committed verdict.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use duramen_types::{Offset, ProducerId};
use serde::{Deserialize, Serialize};

use crate::error::TransactionError;
use crate::limits;
use crate::participant::Participant;
use crate::transaction::{Step, Transaction, Verdict};

/// The offsets in which all transactional batches of a producer are aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedRange {
    /// The producer.
    pub producer: ProducerId,
    /// The base offset of the first batch.
    pub first_offset: Offset,
    /// The offset of the marker.
    pub marker_offset: Offset,
}

/// The aborted ranges of a part of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AbortedRanges(BTreeMap<(ProducerId, Offset), Offset>);

impl AbortedRanges {
    /// Adds a range.
    pub fn insert(&mut self, range: AbortedRange) {
        self.0.insert((range.producer, range.first_offset), range.marker_offset);
    }

    /// Whether the transactional batch of a producer at this offset is aborted.
    #[must_use]
    pub fn contains(&self, producer: ProducerId, offset: Offset) -> bool {
        let mut earlier = self.0.range((producer, Offset::ZERO)..=(producer, offset));
        earlier.next_back().is_some_and(|(_, marker)| offset < *marker)
    }

    /// Returns the ranges, ordered by producer and offset.
    pub fn iter(&self) -> impl Iterator<Item = AbortedRange> {
        self.0.iter().map(|(&(producer, first_offset), &marker_offset)| AbortedRange {
            producer,
            first_offset,
            marker_offset,
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    /// The writes of a transaction are the offset of its first record.
    participant: Participant<Option<Offset>>,
    /// The latest aborted transactions, in the order of their markers.
    aborted: VecDeque<AbortedRange>,
    /// Contains all aborted transactions that were removed from `aborted`, with their markers.
    unindexed: Range<Offset>,
}

/// The open and the aborted transactions of a partition after its last appended entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Stored")]
pub struct PartitionTransactions {
    stored: Stored,
    /// The first offsets of the transactions that are open or in `uncommitted`.
    unstable: BTreeSet<Offset>,
    /// The first offset and the marker of transactions whose marker may not be committed yet. These
    /// are not stored, because only the state after a committed entry is stored.
    uncommitted: VecDeque<(Offset, Offset)>,
}

impl Serialize for PartitionTransactions {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.stored.serialize(to)
    }
}

impl From<Stored> for PartitionTransactions {
    fn from(stored: Stored) -> Self {
        let unstable = stored.participant.open.values().filter_map(|(_, first)| *first).collect();
        Self { stored, unstable, uncommitted: VecDeque::new() }
    }
}

impl PartitionTransactions {
    /// Whether no transaction has ever included the partition.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.stored.participant.is_unused()
    }

    /// Whether a step ends a transaction with records. The log then needs a marker instead.
    #[must_use]
    pub fn needs_marker(&self, step: &Step) -> bool {
        matches!(step, Step::End(it, _) if matches!(self.stored.participant.writes(it), Some(Some(_))))
    }

    /// Processes a step in the log.
    pub fn apply(&mut self, step: &Step) {
        match step {
            Step::Begin(transaction) => drop(self.stored.participant.begin(transaction)),
            Step::End(..) if self.needs_marker(step) => {}
            Step::End(transaction, _) => drop(self.stored.participant.end(transaction)),
        }
    }

    /// Processes a transactional batch. Batches outside of a transaction come from a backup, which
    /// has only committed ones.
    pub fn add_batch(&mut self, producer: ProducerId, base_offset: Offset) {
        if let Some((_, first @ None)) = self.stored.participant.open.get_mut(&producer) {
            *first = Some(base_offset);
            self.unstable.insert(base_offset);
        }
    }

    /// Processes a marker, which ends the open transaction of its producer.
    pub fn add_marker(&mut self, producer: ProducerId, verdict: Verdict, marker_offset: Offset) {
        let Some(transaction) = self.open_of(producer).cloned() else { return };
        let Stored { participant, aborted, unindexed } = &mut self.stored;
        let Some(first_offset) = participant.end(&transaction).flatten() else { return };
        self.uncommitted.push_back((first_offset, marker_offset));
        if verdict == Verdict::Abort {
            aborted.push_back(AbortedRange { producer, first_offset, marker_offset });
        }
        if aborted.len() > limits::ABORTED_MAX
            && let Some(oldest) = aborted.pop_front()
        {
            let start = if unindexed.is_empty() { oldest.first_offset } else { unindexed.start };
            *unindexed = start.min(oldest.first_offset)..oldest.marker_offset.saturating_add(1);
        }
    }

    /// Forgets the aborted transactions that have ended before an offset. No replica may have their
    /// records, because all transactional batches before it then count as committed.
    pub fn forget_aborted(&mut self, before: Offset) {
        let Stored { aborted, unindexed, .. } = &mut self.stored;
        aborted.drain(..aborted.partition_point(|it| it.marker_offset < before));
        unindexed.start = unindexed.start.max(before);
        if unindexed.is_empty() {
            *unindexed = Range::default();
        }
    }

    /// Records that the log is committed up to the high watermark. Returns the last stable offset.
    pub fn advance(&mut self, high_watermark: Offset) -> Offset {
        while let Some(&(first, marker)) = self.uncommitted.front()
            && marker < high_watermark
        {
            self.uncommitted.pop_front();
            self.unstable.remove(&first);
        }
        self.unstable.first().map_or(high_watermark, |first| high_watermark.min(*first))
    }

    /// Checks that a transaction is open or may begin.
    ///
    /// # Errors
    /// The reason why its `Begin` would have no effect.
    pub fn admit(&self, transaction: &Transaction) -> Result<(), TransactionError> {
        self.stored.participant.admit(transaction)
    }

    /// Returns the open transaction of a producer.
    #[must_use]
    pub fn open_of(&self, producer: ProducerId) -> Option<&Transaction> {
        self.stored.participant.open.get(&producer).map(|(transaction, _)| transaction)
    }

    /// Returns the open transactions, each with the offset of its first record.
    pub fn open(&self) -> impl Iterator<Item = (&Transaction, Option<Offset>)> {
        self.stored.participant.open.values().map(|(transaction, first)| (transaction, *first))
    }

    /// Returns the aborted transactions in the index that overlap these offsets.
    #[must_use]
    pub fn aborted(&self, offsets: &Range<Offset>) -> AbortedRanges {
        let aborted = &self.stored.aborted;
        let later = aborted.range(aborted.partition_point(|it| it.marker_offset < offsets.start)..);
        let mut ranges = AbortedRanges::default();
        later.filter(|it| it.first_offset < offsets.end).for_each(|it| ranges.insert(*it));
        ranges
    }

    /// Returns the offsets that contain the aborted transactions which are no longer in the index.
    #[must_use]
    pub fn unindexed(&self) -> Range<Offset> {
        self.stored.unindexed.clone()
    }
}
