//! The state that is derived from the appended log: the voters, the sequence numbers of producers
//! and their transactions, the ledgers of queues, and the plan of compaction.
//!
//! It is updated by appends and rebuilt by truncations. Checkpoints are saved at segment boundaries
//! and at shutdown, so that a restart reads at most about one segment.

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Frame, FrameHeader, FrameKind};
use duramen_proto::internal as pb;
use duramen_queue::{DecodeError, Ledgers};
use duramen_record::{BatchError, Marker};
use duramen_transaction::{PartitionTransactions, Verdict, format};
use duramen_types::{LedgerEntry, LogIndex, Offset};
use prost::Message as _;

use crate::compaction::CompactionPlan;
use crate::entry;
use crate::producers::Producers;
use crate::proposal::{Batches, ProducerRun};
use crate::types::{LogId, StoredMembership, log_id};
use crate::wire::{self, WireError};

/// The state after the last processed entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tracker {
    pub(crate) membership: StoredMembership,
    pub(crate) producers: Producers,
    pub(crate) ledgers: Ledgers,
    pub(crate) transactions: PartitionTransactions,
    /// The plan, and the index of the last entry that has changed it.
    pub(crate) compaction: Option<(CompactionPlan, LogIndex)>,
}

/// Why an entry could not be processed. The log has verified its checksum, so the entry was written
/// incorrectly.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TrackError {
    #[error("could not read the batches of log index {index}")]
    Batch {
        index: LogIndex,
        #[source]
        source: BatchError,
    },
    #[error("could not read the membership of log index {index}")]
    Membership {
        index: LogIndex,
        #[source]
        source: WireError,
    },
    #[error("could not read the ledger entry of log index {index}")]
    Ledger {
        index: LogIndex,
        #[source]
        source: DecodeError,
    },
    #[error("could not read the transaction of log index {index}")]
    Transaction { index: LogIndex },
    #[error("could not read the compaction plan of log index {index}")]
    Compaction { index: LogIndex },
    #[error("log index {index} was removed, but no saved state includes it")]
    Gap { index: LogIndex },
    #[error("could not read the saved state of a replica")]
    State,
}

impl Tracker {
    /// Processes the next frame of the log.
    pub(crate) fn appended(&mut self, frame: &Frame) -> Result<(), TrackError> {
        let header = &frame.header;
        let index = header.index;
        match header.kind {
            FrameKind::Data => {
                if let Some(Marker { producer, is_commit, .. }) = Marker::read(&frame.payload) {
                    let verdict = if is_commit { Verdict::Commit } else { Verdict::Abort };
                    self.transactions.add_marker(producer, verdict, header.base_offset);
                    return Ok(());
                }
                let batches = Batches::parse(frame.payload.clone())
                    .map_err(|source| TrackError::Batch { index, source })?;
                self.appended_runs(header, &batches.producer_runs());
                Ok(())
            }
            FrameKind::Internal(entry::MEMBERSHIP) => {
                let membership = wire::decode_membership(&frame.payload)
                    .map_err(|source| TrackError::Membership { index, source })?;
                let id = log_id(header.term, index);
                self.membership = StoredMembership::new(Some(id), membership);
                Ok(())
            }
            FrameKind::Internal(entry::LEDGER) => {
                let applied = self.ledgers.apply(LedgerEntry::new(index.get()), &frame.payload);
                applied.map_err(|source| TrackError::Ledger { index, source })
            }
            FrameKind::Internal(entry::TRANSACTION) => {
                let step =
                    format::decode(&frame.payload).ok_or(TrackError::Transaction { index })?;
                self.transactions.apply(&step);
                Ok(())
            }
            FrameKind::Internal(entry::RESTORED) => {
                self.producers = Producers::default();
                Ok(())
            }
            FrameKind::Internal(entry::COMPACT) => {
                let plan = CompactionPlan::decode(&frame.payload);
                let plan =
                    plan.filter(|it| it.end <= header.base_offset && it.replay.index <= index);
                let plan = plan.ok_or(TrackError::Compaction { index })?;
                let plan = self.compaction.map_or(plan, |(before, _)| before.followed_by(plan));
                self.compaction = Some((plan, index));
                self.transactions.forget_aborted(plan.replay.offset);
                Ok(())
            }
            FrameKind::Internal(_) => Ok(()),
            FrameKind::Gap { .. } => Err(TrackError::Gap { index }),
        }
    }

    /// Processes the next frame of the log, whose batches are already parsed.
    pub(crate) fn appended_runs(&mut self, header: &FrameHeader, runs: &[ProducerRun]) {
        for run in runs {
            let base_offset = header.base_offset.saturating_add(run.offset_delta);
            self.producers.appended(&run.id, base_offset, header.append_time);
            if run.is_transactional {
                self.transactions.add_batch(run.id.producer, base_offset);
            }
        }
    }

    /// Whether runs continue the sequences of their producers, and their transactions are open.
    pub(crate) fn accepts(&self, runs: &[ProducerRun]) -> bool {
        let is_open = |run: &ProducerRun| {
            let open = self.transactions.open_of(run.id.producer);
            open.is_some_and(|open| open.producer.epoch == run.id.epoch)
        };
        let ids: Vec<_> = runs.iter().map(|run| run.id).collect();
        runs.iter().filter(|run| run.is_transactional).all(is_open) && self.producers.accepts(&ids)
    }

    /// Encodes the state.
    pub(crate) fn encode(&self) -> Bytes {
        let state = pb::ReplicaState {
            membership: Some(wire::membership_to_wire(&self.membership)),
            producers: self.producers.to_wire(),
            ledgers: self.ledgers.encode().into(),
            transactions: match self.transactions.is_unused()
                || is_planted(Planted::CheckpointWithoutTransactions)
            {
                true => Bytes::new(),
                false => format::encode(&self.transactions).into(),
            },
            compaction: self.compaction.map(|(plan, _)| plan.to_wire()),
            compaction_index: self.compaction.map_or(0, |(_, index)| index.get()),
        };
        state.encode_to_vec().into()
    }

    /// Decodes the state. Empty input is the state of an empty log.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, TrackError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let state = pb::ReplicaState::decode(bytes).map_err(|_| TrackError::State)?;
        Self::from_wire(state)
    }

    fn from_wire(state: pb::ReplicaState) -> Result<Self, TrackError> {
        let membership = state.membership.unwrap_or_default();
        let membership = wire::membership_from_wire(membership).map_err(|_| TrackError::State)?;
        let producers = Producers::from_wire(state.producers).ok_or(TrackError::State)?;
        let ledgers = Ledgers::decode(&state.ledgers).map_err(|_| TrackError::State)?;
        let transactions = match &state.transactions[..] {
            [] => PartitionTransactions::default(),
            bytes => format::decode(bytes).ok_or(TrackError::State)?,
        };
        let plan =
            state.compaction.map(|it| CompactionPlan::from_wire(it).ok_or(TrackError::State));
        let compaction = plan.transpose()?.map(|it| (it, LogIndex::new(state.compaction_index)));
        Ok(Self { membership, producers, ledgers, transactions, compaction })
    }
}

/// The state after one entry, with data for checking that the log still contains this entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Checkpoint {
    pub(crate) log_id: LogId,
    pub(crate) chain: u64,
    pub(crate) end_offset: Offset,
    pub(crate) tracker: Tracker,
}

impl Checkpoint {
    /// Creates the checkpoint after a frame.
    pub(crate) fn at(header: &FrameHeader, tracker: Tracker) -> Self {
        Self {
            log_id: log_id(header.term, header.index),
            chain: header.chain,
            end_offset: header.end_offset(),
            tracker,
        }
    }

    pub(crate) const fn index(&self) -> LogIndex {
        LogIndex::new(self.log_id.index)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let checkpoint = pb::Checkpoint {
            log_id: Some(wire::log_id_to_wire(self.log_id)),
            chain: self.chain,
            end_offset: self.end_offset.get(),
            state: pb::ReplicaState::decode(self.tracker.encode()).ok(),
        };
        checkpoint.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let wire = pb::Checkpoint::decode(bytes).ok()?;
        Some(Self {
            log_id: wire::log_id_from_wire(wire.log_id?).ok()?,
            chain: wire.chain,
            end_offset: Offset::new(wire.end_offset),
            tracker: Tracker::from_wire(wire.state?).ok()?,
        })
    }
}
