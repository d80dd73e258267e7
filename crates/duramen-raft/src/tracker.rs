//! The state that is derived from the appended log: the voters and the state of the partition.
//!
//! It is updated by appends and rebuilt by truncations. Checkpoints are saved at segment boundaries
//! and at shutdown, so that a restart reads at most about one segment.

use bytes::Bytes;
use duramen_log::{Frame, FrameHeader, FrameKind};
use duramen_partition::{FrameError, PartitionState};
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset};
use prost::Message as _;

use crate::entry;
use crate::types::{LogId, StoredMembership, log_id};
use crate::wire::{self, WireError};

/// The state after the last processed entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tracker {
    pub(crate) membership: StoredMembership,
    pub(crate) partition: PartitionState,
}

/// Why an entry could not be processed. The log has verified its checksum, so the entry was written
/// incorrectly.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TrackError {
    #[error(transparent)]
    Partition(#[from] FrameError),
    #[error("could not read the membership of log index {index}")]
    Membership {
        index: LogIndex,
        #[source]
        source: WireError,
    },
    #[error("could not read the saved state of a replica")]
    State,
}

impl Tracker {
    /// Processes the next frame of the log.
    pub(crate) fn appended(&mut self, frame: &Frame) -> Result<(), TrackError> {
        let FrameHeader { kind, term, index, .. } = frame.header;
        if kind != FrameKind::Internal(entry::MEMBERSHIP) {
            return Ok(self.partition.appended(frame)?);
        }
        let membership = wire::decode_membership(&frame.payload)
            .map_err(|source| TrackError::Membership { index, source })?;
        self.membership = StoredMembership::new(Some(log_id(term, index)), membership);
        Ok(())
    }

    /// Encodes the state.
    pub(crate) fn encode(&self) -> Bytes {
        let membership = Some(wire::membership_to_wire(&self.membership));
        pb::ReplicaState { membership, ..self.partition.to_wire() }.encode_to_vec().into()
    }

    /// Decodes the state. Empty input is the state of an empty log.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, TrackError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let state = pb::ReplicaState::decode(bytes).map_err(|_| TrackError::State)?;
        Self::from_wire(state)
    }

    fn from_wire(mut state: pb::ReplicaState) -> Result<Self, TrackError> {
        let membership = state.membership.take().unwrap_or_default();
        let membership = wire::membership_from_wire(membership).map_err(|_| TrackError::State)?;
        let partition = PartitionState::from_wire(state).ok_or(TrackError::State)?;
        Ok(Self { membership, partition })
    }
}

/// The state after one entry, with data for checking that the log still contains this entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Checkpoint {
    pub(crate) log_id: LogId,
    pub(crate) chain: u64,
    pub(crate) end_offset: Offset,
    pub(crate) tracker: Tracker,
    /// Unset by earlier versions, whose tracker may include entries that were never committed.
    pub(crate) is_trusted: bool,
}

impl Checkpoint {
    /// Creates the checkpoint after a frame.
    pub(crate) fn at(header: &FrameHeader, tracker: Tracker) -> Self {
        Self {
            log_id: log_id(header.term, header.index),
            chain: header.chain,
            end_offset: header.end_offset(),
            tracker,
            is_trusted: true,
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
            trusted: self.is_trusted,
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
            is_trusted: wire.trusted,
        })
    }
}
