//! How far one replica has compacted its log. If the file is lost, the replica repeats its work.

use std::io;

use duramen_env::panics::lock;
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset};
use prost::Message as _;

use super::CompactionPlan;
use crate::checkpoint;
use crate::replica::Replica;

const FILE: &str = "compacted";

/// The part of the plans that a replica has executed durably.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// No record before this offset supersedes another one.
    pub(crate) clean: Offset,
    /// The part of [`CompactionPlan::tombstones`] that is executed.
    pub(crate) tombstones: Offset,
    /// Entries without records are removed before this index.
    pub(crate) replay: LogIndex,
}

impl Compacted {
    /// Whether nothing of a plan is left to do.
    pub(crate) fn covers(&self, plan: &CompactionPlan) -> bool {
        self.covers_records(plan) && self.replay >= plan.replay.index
    }

    /// Whether a plan removes no further records.
    pub(crate) fn covers_records(&self, plan: &CompactionPlan) -> bool {
        self.clean >= plan.end && self.tombstones >= plan.tombstones
    }

    /// Reads the progress from the disk.
    pub(crate) fn load(replica: &Replica) -> Self {
        let (path, log) = (replica.dir.join(FILE), &replica.log);
        match checkpoint::read(&*replica.env.disk, &path, log.identity()) {
            Ok(payload) => payload
                .and_then(|payload| Self::decode(&payload))
                .filter(|done| done.clean <= log.end_offset())
                .filter(|done| done.replay <= log.replay_start().first_index)
                .unwrap_or_default(),
            Err(error) => {
                tracing::warn!(group = %replica.group, %error, "compaction starts from the beginning");
                Self::default()
            }
        }
    }

    /// Writes the progress durably, and then publishes it.
    pub(crate) fn save(self, replica: &Replica) -> io::Result<()> {
        let owner = replica.log.identity();
        checkpoint::write(&*replica.env.disk, &replica.dir, owner, FILE, &self.encode())?;
        *lock(&replica.compacted) = self;
        Ok(())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (clean_offset, tombstone_offset) = (self.clean.get(), self.tombstones.get());
        let replay_index = self.replay.get();
        pb::CompactionProgress { clean_offset, tombstone_offset, replay_index }.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let wire = pb::CompactionProgress::decode(bytes).ok()?;
        let (clean, tombstones) =
            (Offset::new(wire.clean_offset), Offset::new(wire.tombstone_offset));
        let replay = LogIndex::new(wire.replay_index);
        (tombstones <= clean).then_some(Self { clean, tombstones, replay })
    }
}
