//! The state of a partition that is derived from its appended log: the sequence numbers of producers
//! and their transactions, the ledgers of queues, and the plan of compaction.

use std::ops::Range;

use bytes::Bytes;
use duramen_env::planted::{Planted, is_planted};
use duramen_log::{Frame, FrameHeader, FrameKind};
use duramen_proto::internal as pb;
use duramen_queue::{DecodeError, Ledgers};
use duramen_record::{BatchError, Marker};
use duramen_transaction::{PartitionTransactions, Verdict, format};
use duramen_types::{LedgerEntry, LogIndex, Offset};

use crate::compaction::CompactionPlan;
use crate::kinds;
use crate::producers::Producers;
use crate::proposal::{Batches, ProducerRun};
use crate::tier::{Change, List, Versions};

/// The state after the last processed entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PartitionState {
    pub(crate) producers: Producers,
    pub(crate) ledgers: Ledgers,
    pub(crate) transactions: PartitionTransactions,
    /// The plan, and the index of the last entry that has changed it.
    pub(crate) compaction: Option<(CompactionPlan, LogIndex)>,
    pub(crate) tier: Versions,
}

/// Why a frame could not be processed. The log has verified its checksum, so the frame was written
/// incorrectly.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FrameError {
    #[error("could not read the batches of log index {index}")]
    Batch {
        index: LogIndex,
        #[source]
        source: BatchError,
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
    #[error("could not read the tier entry of log index {index}")]
    Tier { index: LogIndex },
    #[error("log index {index} was removed, but no saved state includes it")]
    Gap { index: LogIndex },
}

impl PartitionState {
    /// Processes the next frame of the log.
    ///
    /// # Errors
    /// [`FrameError`].
    pub fn appended(&mut self, frame: &Frame) -> Result<(), FrameError> {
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
                    .map_err(|source| FrameError::Batch { index, source })?;
                self.appended_runs(header, &batches.producer_runs());
                Ok(())
            }
            FrameKind::Internal(kinds::LEDGER) => {
                let applied = self.ledgers.apply(LedgerEntry::new(index.get()), &frame.payload);
                applied.map_err(|source| FrameError::Ledger { index, source })
            }
            FrameKind::Internal(kinds::TRANSACTION) => {
                let step =
                    format::decode(&frame.payload).ok_or(FrameError::Transaction { index })?;
                self.transactions.apply(&step);
                Ok(())
            }
            FrameKind::Internal(kinds::RESTORED) => {
                self.producers = Producers::default();
                Ok(())
            }
            FrameKind::Internal(kinds::COMPACT) => {
                let plan = CompactionPlan::decode(&frame.payload);
                let plan =
                    plan.filter(|it| it.end <= header.base_offset && it.replay.index <= index);
                let plan = plan.ok_or(FrameError::Compaction { index })?;
                let plan = self.compaction.map_or(plan, |(before, _)| before.followed_by(plan));
                self.compaction = Some((plan, index));
                self.transactions.forget_aborted(plan.replay.offset);
                Ok(())
            }
            FrameKind::Internal(kinds::TIER) => {
                let change = Change::decode(&frame.payload).ok_or(FrameError::Tier { index })?;
                self.tier.appended(index, change, header.base_offset, header.append_time);
                Ok(())
            }
            FrameKind::Internal(_) => Ok(()),
            FrameKind::Gap { .. } => Err(FrameError::Gap { index }),
        }
    }

    /// Processes the next frame of the log, whose batches are already parsed.
    pub fn appended_runs(&mut self, header: &FrameHeader, runs: &[ProducerRun]) {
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

    /// Records that the log is committed up to the high watermark. Returns the last stable offset.
    #[inline]
    pub fn advance(&mut self, high_watermark: Offset) -> Offset {
        let stable = self.transactions.advance(high_watermark);
        debug_assert!(stable <= high_watermark, "the stable offset {stable} is not committed");
        stable
    }

    /// Records that the entries before an index are applied. Returns the offsets in the tier.
    #[inline]
    pub fn advance_tier(&mut self, applied_end: LogIndex) -> Range<Offset> {
        self.tier.advance(applied_end)
    }

    /// Forgets the aborted transactions that have ended before an offset. No replica may have their
    /// records.
    pub fn forget_aborted(&mut self, before: Offset) {
        self.transactions.forget_aborted(before);
    }

    /// The ledgers of the partition's queues.
    #[inline]
    #[must_use]
    pub const fn ledgers(&self) -> &Ledgers {
        &self.ledgers
    }

    /// Whether the log has ever had a plan of compaction.
    #[must_use]
    pub const fn has_compaction_plan(&self) -> bool {
        self.compaction.is_some()
    }

    /// Returns the saved state of a replica, without the membership.
    #[must_use]
    pub fn to_wire(&self) -> pb::ReplicaState {
        pb::ReplicaState {
            membership: None,
            tier: self.tier.latest().map(|list| list.encode()).unwrap_or_default(),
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
        }
    }

    /// The inverse of [`Self::to_wire`]. Returns `None` if the state is invalid.
    #[must_use]
    pub fn from_wire(state: pb::ReplicaState) -> Option<Self> {
        let producers = Producers::from_wire(state.producers)?;
        let ledgers = Ledgers::decode(&state.ledgers).ok()?;
        let transactions = match &state.transactions[..] {
            [] => PartitionTransactions::default(),
            bytes => format::decode(bytes)?,
        };
        let index = LogIndex::new(state.compaction_index);
        let compaction = match state.compaction {
            Some(plan) => Some((CompactionPlan::from_wire(plan)?, index)),
            None => None,
        };
        let tier = match &state.tier[..] {
            [] => Versions::default(),
            bytes => Versions::saved(List::decode(bytes)?),
        };
        Some(Self { producers, ledgers, transactions, compaction, tier })
    }
}
