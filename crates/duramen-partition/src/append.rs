//! Turns a proposal into the leader's next entry. Offsets and leader epochs are set here, and depend
//! only on the log before the entry.

use std::io;

use bytes::Bytes;
use duramen_log::FrameKind;
use duramen_record::{Marker, stamp};
use duramen_transaction::{Step, Verdict, format};
use duramen_types::{LogIndex, Term, Timestamp};

use crate::kinds;
use crate::proposal::{BatchSummary, Batches, ProducerRun, Proposal, Restored};
use crate::replicated_log::{Partition, ReplicatedLog};

/// The content of an entry that a leader appends.
#[derive(Debug)]
pub struct NewEntry {
    /// The kind of its frame.
    pub kind: FrameKind,
    /// The payload of its frame.
    pub payload: Bytes,
    /// The number of offsets that it takes.
    pub records: u32,
    /// The largest record timestamp; [`Timestamp::MIN`] if there is none.
    pub max_timestamp: Timestamp,
    /// The append time that the entry must get, because its records carry it.
    pub append_time: Option<Timestamp>,
    /// How to update the state after the append.
    pub tracking: Tracking,
}

/// How the state of a partition learns of an entry that its leader has appended.
#[derive(Debug)]
pub enum Tracking {
    /// Pass the frame to [`appended`](crate::PartitionState::appended), as a follower does.
    Frame,
    /// Pass these to [`appended_runs`](crate::PartitionState::appended_runs), so that the batches
    /// are not parsed again.
    Runs(Vec<ProducerRun>),
    /// The entry does not change the state.
    Nothing,
}

impl NewEntry {
    /// Creates an entry without records, of one of the [`kinds`].
    #[inline]
    #[must_use]
    pub const fn internal(kind: u8, payload: Bytes) -> Self {
        let (kind, max_timestamp) = (FrameKind::Internal(kind), Timestamp::MIN);
        Self {
            kind,
            payload,
            records: 0,
            append_time: None,
            max_timestamp,
            tracking: Tracking::Frame,
        }
    }

    #[inline]
    const fn data(payload: Bytes, records: u32, tracking: Tracking) -> Self {
        Self {
            kind: FrameKind::Data,
            payload,
            records,
            max_timestamp: Timestamp::MIN,
            append_time: None,
            tracking,
        }
    }
}

impl<R: ReplicatedLog> Partition<'_, R> {
    /// Returns the entry for a proposal that gets this term and index. The caller must append it,
    /// and update the state, before any other entry.
    ///
    /// # Errors
    /// If a batch cannot be built, or cannot hold its offset or the term.
    pub fn entry_for(
        &self,
        proposal: Proposal,
        term: Term,
        index: LogIndex,
    ) -> io::Result<NewEntry> {
        let (kind, payload) = match proposal {
            Proposal::Command(command) => (kinds::COMMAND, command),
            Proposal::Tier(change) => (kinds::TIER, change),
            Proposal::Ledger(changes) => (kinds::LEDGER, changes),
            Proposal::LogStart(start) => (kinds::LOG_START, kinds::encode_log_start(start)),
            Proposal::Transaction(step) => return self.step_entry(&step, term),
            Proposal::Compact(plan) => (kinds::COMPACT, plan.encode()),
            Proposal::Batches(batches) => return self.batches_entry(batches, term),
            Proposal::BatchesAt(expected, batches) => {
                if expected == self.replica.log().end_offset() {
                    return self.batches_entry(*batches, term);
                }
                (kinds::REJECTED, Bytes::new())
            }
            Proposal::Restore(expected, restored) => match *restored {
                _ if expected != index => (kinds::REJECTED, Bytes::new()),
                Restored::Skip(records) => {
                    return Ok(NewEntry::data(Bytes::new(), records, Tracking::Nothing));
                }
                Restored::Batches(batches) => {
                    let runs = batches.producer_runs();
                    return self.data_entry(batches, runs, term);
                }
                Restored::Ledger(changes) => (kinds::LEDGER, changes),
                Restored::Tier(change) => (kinds::TIER, change),
                Restored::End => (kinds::RESTORED, Bytes::new()),
            },
        };
        Ok(NewEntry::internal(kind, payload))
    }

    /// Returns batches, or an empty entry if they would leave a gap in a producer's sequence. A gap
    /// is possible because Raft rejects proposals while the leader's lease has expired. The same
    /// applies to the batches of a transaction that has ended meanwhile.
    fn batches_entry(&self, batches: Batches, term: Term) -> io::Result<NewEntry> {
        let runs = batches.producer_runs();
        if !self.replica.with_state(|state| state.accepts(&runs)) {
            return Ok(NewEntry::internal(kinds::REJECTED, Bytes::new()));
        }
        self.data_entry(batches, runs, term)
    }

    /// Returns a step of a transaction. This decides on the marker, because only here no other entry
    /// can come between the check and the append.
    fn step_entry(&self, step: &Step, term: Term) -> io::Result<NewEntry> {
        let needs_marker = self.replica.with_state(|it| it.transactions.needs_marker(step));
        let (Step::End(transaction, verdict), true) = (step, needs_marker) else {
            return Ok(NewEntry::internal(kinds::TRANSACTION, format::encode(step).into()));
        };
        let (producer, epoch) = (transaction.producer.id, transaction.producer.epoch);
        let marker = Marker { producer, epoch, is_commit: *verdict == Verdict::Commit };
        let mut batch =
            marker.build(self.replica.append_time()).map_err(io::Error::other)?.to_vec();
        stamp(&mut batch, self.replica.log().end_offset(), term).map_err(io::Error::other)?;
        Ok(NewEntry::data(Bytes::from(batch), 1, Tracking::Frame))
    }

    fn data_entry(
        &self,
        batches: Batches,
        runs: Vec<ProducerRun>,
        term: Term,
    ) -> io::Result<NewEntry> {
        let gets_append_time =
            batches.summaries.first().is_some_and(BatchSummary::gets_append_time);
        let append_time = gets_append_time.then(|| self.replica.append_time());
        let (records, max_timestamp) =
            (batches.records, append_time.unwrap_or(batches.max_timestamp));
        let payload = batches.stamped(self.replica.log().end_offset(), term, append_time);
        let payload = payload.map_err(io::Error::other)?;
        Ok(NewEntry {
            max_timestamp,
            append_time,
            ..NewEntry::data(payload, records, Tracking::Runs(runs))
        })
    }
}
