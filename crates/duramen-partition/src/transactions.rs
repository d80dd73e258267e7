//! A partition's log as transactions and their readers see it.
//!
//! The last stable offset is in [`Progress`](crate::Progress). The state of transactions is derived
//! from their steps and markers, so compaction removes them only before the replay start.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_log::LogError;
use duramen_record::{BatchHeader, Marker, hide_batches, split_batches};
use duramen_transaction::{AbortedRange, AbortedRanges, PartitionTransactions};
use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

use crate::partition::{Checksums, FetchedBatches, fetched};
use crate::replicated_log::{Partition, ReplicatedLog};

/// Bytes that the search for markers reads at a time.
const SEARCH_BYTES: u64 = 1 << 20;

/// What a partition knows about a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerState {
    /// The producer.
    pub id: ProducerId,
    /// The epoch of its last batch.
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record.
    pub last_sequence: Sequence,
    /// When its last batch was appended.
    pub last_append: Timestamp,
    /// The first offset of its open transaction.
    pub transaction_offset: Option<Offset>,
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Reads the state of transactions after the last appended entry. Appends wait meanwhile.
    pub fn with_transactions<T>(&self, read: impl FnOnce(&PartitionTransactions) -> T) -> T {
        self.replica.with_state(|state| read(&state.transactions))
    }

    /// Whether a transaction has ever included the partition.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        !self.with_transactions(PartitionTransactions::is_unused)
    }

    /// Returns the offset below which all transactions have a committed marker.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.replica.progress().last_stable_offset
    }

    /// Returns the aborted transactions with batches at these offsets, which must be stable. The
    /// result is complete for the offsets that are still in the log afterwards. Blocks.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn read_aborted(&self, offsets: Range<Offset>) -> Result<AbortedRanges, LogError> {
        let (mut aborted, unindexed) = self.indexed(&offsets);
        search(&**self.replica, unindexed, offsets.end, &mut aborted)?;
        Ok(aborted)
    }

    /// Aborted transactions before this offset are forgotten, because no replica has their records.
    /// If it changes while batches are read, they may be older than that, and must be read again.
    pub(crate) fn aborted_known_from(&self) -> Offset {
        let plan = self.replica.with_state(|state| state.compaction);
        plan.map_or(Offset::ZERO, |(plan, _)| plan.replay.offset)
    }

    /// Returns the aborted transactions in the index, and the offsets to search for further ones.
    fn indexed(&self, offsets: &Range<Offset>) -> (AbortedRanges, Range<Offset>) {
        let (aborted, all) = self.with_transactions(|it| (it.aborted(offsets), it.unindexed()));
        // Earlier batches are committed. Their markers may be gone, and a later one is not theirs.
        let replay = self.replica.log().replay_start().base_offset.max(self.aborted_known_from());
        (aborted, all.start.max(offsets.start).max(replay)..all.end)
    }

    /// Like [`Self::read`], but stops at the last stable offset and lists the aborted transactions.
    ///
    /// # Errors
    /// [`LogError`].
    pub async fn read_stable(
        &self,
        offset: Offset,
        bytes_max: u64,
    ) -> Result<FetchedBatches, LogError> {
        self.read_stable_with(offset, bytes_max, Checksums::Node).await
    }

    async fn read_stable_with(
        &self,
        offset: Offset,
        bytes_max: u64,
        checksums: Checksums,
    ) -> Result<FetchedBatches, LogError> {
        loop {
            let known_from = self.aborted_known_from();
            let read = self.read_with(offset, bytes_max, checksums).await?;
            let stable = self.stable_part(offset, read).await?;
            if self.aborted_known_from() == known_from {
                return Ok(stable);
            }
        }
    }

    /// Cuts batches at the last stable offset, and lists their aborted transactions.
    async fn stable_part(
        &self,
        offset: Offset,
        mut read: FetchedBatches,
    ) -> Result<FetchedBatches, LogError> {
        if !self.has_transactions() {
            return Ok(read);
        }
        let end = self.last_stable_offset();
        if read.next_offset > end {
            read.batches = read.batches.into_iter().map(|entry| before(entry, end)).collect();
            read.batches.retain(|entry| !entry.is_empty() && offset < end);
            read.next_offset = end.max(offset);
        }
        let first = read.batches.first().and_then(|entry| BatchHeader::parse(entry).ok());
        let Some(first) = first else { return Ok(read) };
        let end = read.next_offset;
        let (mut aborted, unindexed) = self.indexed(&(first.base_offset..end));
        if !unindexed.is_empty() {
            let replica = Arc::clone(self.replica);
            let searching =
                move || search(&*replica, unindexed, end, &mut aborted).map(|()| aborted);
            aborted = self.replica.env().tasks.blocking("find-markers", searching).await?;
        }
        Ok(FetchedBatches { aborted, ..read })
    }

    /// Like [`Self::read_stable`], but markers and aborted batches are replaced with empty batches,
    /// so that the reader needs to know nothing about transactions.
    ///
    /// # Errors
    /// [`LogError`].
    pub async fn read_filtered(
        &self,
        offset: Offset,
        bytes_max: u64,
        checksums: Checksums,
    ) -> Result<FetchedBatches, LogError> {
        let mut read = self.read_stable_with(offset, bytes_max, checksums).await?;
        if self.has_transactions() {
            let aborted = std::mem::take(&mut read.aborted);
            read.is_plain = false;
            read.batches = read.batches.into_iter().map(|it| hide_aborted(it, &aborted)).collect();
        }
        Ok(read)
    }

    /// Whether a committed marker has this offset, or the empty batch that has replaced one. May read
    /// the disk.
    pub async fn is_marker(&self, offset: Offset) -> bool {
        let is_marker = |read: FetchedBatches| {
            let batches = read.batches.into_iter().flat_map(split_batches).flatten();
            let mut later = batches.filter(|batch| batch.header().next_offset() > offset);
            later.next().is_some_and(|it| {
                it.header().record_count == 0 || it.header().attributes.is_control()
            })
        };
        self.has_transactions() && self.read(offset, 0).await.is_ok_and(is_marker)
    }

    /// Describes the producers that the partition remembers.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerState> {
        self.replica.with_state(|state| {
            let open = state.transactions.open().map(|(it, first)| (it.producer.id, first));
            let open: BTreeMap<_, _> = open.collect();
            let states = state.producers.states().map(|producer| ProducerState {
                transaction_offset: open.get(&producer.id).copied().flatten(),
                ..producer
            });
            states.collect()
        })
    }
}

/// Finds the aborted transactions with a batch before `end` and a marker in `offsets`. The next
/// marker of a batch's producer holds the verdict, so the search ends with the longest transaction.
fn search(
    replica: &impl ReplicatedLog,
    offsets: Range<Offset>,
    end: Offset,
    aborted: &mut AbortedRanges,
) -> Result<(), LogError> {
    let read = |offset| {
        let below = replica.progress().applied_end;
        Ok(fetched(offset, replica.log().read_runs(offset, below, SEARCH_BYTES, None)?))
    };
    search_with(read, offsets, end, aborted)
}

fn search_with(
    read: impl Fn(Offset) -> Result<FetchedBatches, LogError>,
    offsets: Range<Offset>,
    end: Offset,
    aborted: &mut AbortedRanges,
) -> Result<(), LogError> {
    let (mut next, mut open) = (offsets.start, BTreeMap::new());
    while next < offsets.end && (next < end || !open.is_empty()) {
        let FetchedBatches { batches, next_offset, .. } = read(next)?;
        if next_offset <= std::mem::replace(&mut next, next_offset) {
            break;
        }
        for batch in batches.into_iter().flat_map(split_batches).flatten() {
            let header = batch.header();
            if let Some(Marker { producer, is_commit, .. }) = Marker::read(batch.bytes()) {
                let marker_offset = header.base_offset;
                if let Some(first_offset) = open.remove(&producer)
                    && !is_commit
                    && marker_offset < offsets.end
                {
                    aborted.insert(AbortedRange { producer, first_offset, marker_offset });
                }
            } else if let Some(producer) = transactional_producer(header)
                && header.base_offset < end
            {
                open.entry(producer).or_insert(header.base_offset);
            }
        }
    }
    Ok(())
}

fn transactional_producer(header: &BatchHeader) -> Option<ProducerId> {
    header.producer.filter(|_| header.attributes.is_transactional()).map(|stamp| stamp.id)
}

/// Returns the batches of an entry that start before an offset.
pub(crate) fn before(entry: Bytes, end: Offset) -> Bytes {
    let batches = split_batches(entry.clone()).flatten();
    let kept = batches.take_while(|batch| batch.header().base_offset < end);
    entry.slice(..kept.map(|batch| batch.bytes().len()).sum::<usize>())
}

/// Replaces the markers and aborted batches of an entry. An entry without any is not copied.
pub(crate) fn hide_aborted(entry: Bytes, aborted: &AbortedRanges) -> Bytes {
    hide_batches(entry, |header| {
        header.attributes.is_control()
            || transactional_producer(header)
                .is_some_and(|it| aborted.contains(it, header.base_offset))
    })
}

#[cfg(test)]
mod tests {
    use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef, stamp};
    use duramen_types::Term;

    use super::*;

    /// Builds a batch for each word: a producer, then `.` for a record, `c` or `a` for a marker.
    fn log(script: &str) -> Vec<Bytes> {
        let batch = |(offset, word): (u64, &str)| {
            let (producer, epoch) =
                (ProducerId::new(word[..1].parse().unwrap()), ProducerEpoch::ZERO);
            let mut builder = BatchBuilder::new(Compression::None);
            builder.append(RecordRef::default(), [].into_iter()).unwrap();
            let batch = match &word[1..] {
                "." => builder.finish_transactional(ProducerStamp {
                    id: producer,
                    epoch,
                    base_sequence: Sequence::ZERO,
                }),
                end => Marker { producer, epoch, is_commit: end == "c" }.build(Timestamp::EPOCH),
            };
            let mut batch = batch.unwrap().to_vec();
            stamp(&mut batch, Offset::new(offset), Term::ZERO).unwrap();
            Bytes::from(batch)
        };
        (0..).zip(script.split(' ')).map(batch).collect()
    }

    #[test]
    fn search_finds_the_aborted_batches_of_every_part_of_a_log() {
        let log = log("1. 2. 1. 3. 1c 1. 2. 3a 2a 1. 2. 1a 2c");
        let (all, visible) = (log.len() as u64, [0, 2, 10].map(Offset::new));
        let read = |offset: Offset| {
            let batches =
                log.iter().skip(offset.get().try_into().unwrap()).take(1).cloned().collect();
            Ok(FetchedBatches { batches, next_offset: offset.next(), ..FetchedBatches::default() })
        };
        for (start, end) in (0..all).flat_map(|start| (start..=all).map(move |end| (start, end))) {
            let (offsets, mut aborted) =
                (Offset::new(start)..Offset::new(end), AbortedRanges::default());
            search_with(read, offsets.start..Offset::new(all), offsets.end, &mut aborted).unwrap();
            let entry = hide_aborted(before(log.concat().into(), offsets.end), &aborted);
            let headers: Vec<_> =
                split_batches(entry).map(|it| it.unwrap().header().clone()).collect();
            assert_eq!(headers.len() as u64, end);
            for header in headers.iter().filter(|it| offsets.contains(&it.base_offset)) {
                assert_eq!(
                    header.record_count > 0,
                    visible.contains(&header.base_offset),
                    "{offsets:?}"
                );
            }
        }
    }
}
