//! How far one replica has compacted its log.

use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset};
use prost::Message as _;

use super::CompactionPlan;

/// The part of the plans that a replica has executed durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// No record before this offset supersedes another one.
    pub clean: Offset,
    /// The part of [`CompactionPlan::tombstones`] that is executed.
    pub tombstones: Offset,
    /// Entries without records are removed before this index.
    pub replay: LogIndex,
}

impl Compacted {
    /// Whether nothing of a plan is left to do.
    #[must_use]
    pub fn covers(&self, plan: &CompactionPlan) -> bool {
        self.covers_records(plan) && self.replay >= plan.replay.index
    }

    /// Whether a plan removes no further records.
    pub(crate) fn covers_records(&self, plan: &CompactionPlan) -> bool {
        self.clean >= plan.end && self.tombstones >= plan.tombstones
    }

    /// Encodes the progress.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (clean_offset, tombstone_offset) = (self.clean.get(), self.tombstones.get());
        let replay_index = self.replay.get();
        pb::CompactionProgress { clean_offset, tombstone_offset, replay_index }.encode_to_vec()
    }

    /// Decodes the progress. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let wire = pb::CompactionProgress::decode(bytes).ok()?;
        let (clean, tombstones) =
            (Offset::new(wire.clean_offset), Offset::new(wire.tombstone_offset));
        let replay = LogIndex::new(wire.replay_index);
        (tombstones <= clean).then_some(Self { clean, tombstones, replay })
    }
}
