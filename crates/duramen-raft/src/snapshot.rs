//! Snapshots on disk and in messages.
//!
//! A partition's snapshot is the small state at the log's replay start. A follower first receives the
//! records before it (`log_transfer.rs`), and then the later ones by appends. A state machine's
//! snapshot is its full state after the last applied entry.

use std::io::{self, Write as _};
use std::path::Path;

use bytes::Bytes;
use duramen_env::Disk;
use duramen_log::{LogIdentity, LogStart};
use duramen_proto::internal as pb;
use duramen_types::{LogIndex, Offset, Term, Timestamp};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::checkpoint;
use crate::state_machine::StateImage;
use crate::tracker::{TrackError, Tracker};
use crate::types::{Snapshot, SnapshotFile, SnapshotMeta, end_of, log_id_before, term_of};
use crate::wire;

const NAME: &str = "snapshot";

/// Number of the field `state` in the message `SnapshotFile`.
const STATE_FIELD: u32 = 6;

impl SnapshotFile {
    /// Returns the snapshot at a partition's log start.
    pub(crate) fn of_log_start(start: &LogStart) -> Result<Self, TrackError> {
        Ok(Self {
            last_log_id: log_id_before(start),
            membership: Tracker::decode(&start.state)?.membership,
            next_offset: start.base_offset,
            chain: start.prev_chain,
            append_time: start.prev_append_time,
            state: start.state.clone(),
            keeps_records: false,
        })
    }

    /// One past the last index that the snapshot covers.
    pub(crate) fn end_index(&self) -> LogIndex {
        self.last_log_id.map_or(LogIndex::ZERO, end_of)
    }

    /// The term of the last entry that the snapshot covers.
    pub(crate) fn leader_term(&self) -> Term {
        self.last_log_id.as_ref().map_or(Term::ZERO, term_of)
    }

    /// Where a log that begins after this snapshot starts.
    pub(crate) fn log_start(&self, is_partition: bool) -> LogStart {
        let state = if is_partition {
            self.state.clone()
        } else {
            Tracker { membership: self.membership.clone(), ..Tracker::default() }.encode()
        };
        LogStart {
            first_index: self.end_index(),
            base_offset: self.next_offset,
            prev_term: self.last_log_id.as_ref().map(term_of),
            prev_chain: self.chain,
            prev_append_time: self.append_time,
            state,
        }
    }

    /// Converts the snapshot for openraft.
    pub(crate) fn into_raft(self) -> Snapshot {
        let meta = SnapshotMeta {
            last_log_id: self.last_log_id,
            last_membership: self.membership.clone(),
        };
        Snapshot { meta, snapshot: self }
    }

    /// Stores the snapshot durably with a state, and replaces an earlier one. Returns the size of
    /// the state.
    pub(crate) fn save(
        &self,
        state: &StateImage,
        disk: &dyn Disk,
        dir: &Path,
        owner: LogIdentity,
    ) -> io::Result<u64> {
        let bytes = state.len()?;
        checkpoint::write_with(disk, dir, owner, NAME, |file| {
            let mut head = Self { state: Bytes::new(), ..self.clone() }.encode().to_vec();
            if bytes > 0 {
                encode_key(STATE_FIELD, WireType::LengthDelimited, &mut head);
                encode_varint(bytes, &mut head);
            }
            file.write_all(&head)?;
            state.write_to(file)
        })?;
        Ok(bytes)
    }

    /// Reads the stored snapshot, if there is one.
    pub(crate) fn load(
        disk: &dyn Disk,
        dir: &Path,
        owner: LogIdentity,
    ) -> io::Result<Option<Self>> {
        let Some(bytes) = checkpoint::read(disk, &dir.join(NAME), owner)? else { return Ok(None) };
        let snapshot = Self::decode(bytes);
        snapshot.map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let file = pb::SnapshotFile {
            last_log_id: self.last_log_id.map(wire::log_id_to_wire),
            membership: Some(wire::membership_to_wire(&self.membership)),
            next_offset: self.next_offset.get(),
            chain: self.chain,
            append_time: self.append_time.as_millis(),
            state: self.state.clone(),
            keeps_records: self.keeps_records,
        };
        file.encode_to_vec().into()
    }

    /// Decodes a snapshot without copying its state. Returns `None` if it is invalid.
    pub(crate) fn decode(bytes: Bytes) -> Option<Self> {
        let file = pb::SnapshotFile::decode(bytes).ok()?;
        Some(Self {
            last_log_id: file.last_log_id.map(wire::log_id_from_wire).transpose().ok()?,
            membership: wire::membership_from_wire(file.membership?).ok()?,
            next_offset: Offset::new(file.next_offset),
            chain: file.chain,
            append_time: Timestamp::from_millis(file.append_time),
            state: file.state,
            keeps_records: file.keeps_records,
        })
    }
}

/// The amount of entries applied since the last snapshot was started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

#[cfg(test)]
mod tests {
    use duramen_env::RealDisk;
    use duramen_types::{ClusterId, ReplicaId};

    use super::*;
    use crate::types::{LogId, StoredMembership};

    const OWNER: LogIdentity =
        LogIdentity { cluster: ClusterId::from_bytes([1; 16]), replica: ReplicaId::new(2) };

    #[test]
    fn stored_snapshot_equals_its_encoding_for_all_sizes() {
        for len in [0, 1, 127, (1 << 20) - 80, 1 << 20, (3 << 20) + 7] {
            let state: Vec<u8> = (0..len).map(|at: u32| at.to_le_bytes()[0] ^ 0x5a).collect();
            let snapshot = SnapshotFile {
                last_log_id: Some(LogId::new_term_index(3, 40)),
                membership: StoredMembership::default(),
                next_offset: Offset::new(80),
                chain: 7,
                append_time: Timestamp::from_millis(9),
                state: state.into(),
                keeps_records: false,
            };
            let dir = tempfile::tempdir().unwrap();
            let image = StateImage::from(snapshot.state.clone());
            let bytes = snapshot.save(&image, &RealDisk, dir.path(), OWNER).unwrap();
            assert_eq!(bytes, u64::from(len));
            let path = dir.path().join(NAME);
            let payload = checkpoint::read(&RealDisk, &path, OWNER).unwrap().unwrap();
            assert!(payload == snapshot.encode(), "{len}");
            let loaded = SnapshotFile::load(&RealDisk, dir.path(), OWNER).unwrap();
            assert!(loaded == Some(snapshot), "{len}");
            // Any changed bit is detected.
            let mut bytes = std::fs::read(&path).unwrap();
            for at in [0, 5, 9, 20, bytes.len() / 2, bytes.len() - 1] {
                bytes[at] ^= 4;
                std::fs::write(&path, &bytes).unwrap();
                assert!(SnapshotFile::load(&RealDisk, dir.path(), OWNER).is_err(), "{len}, {at}");
                bytes[at] ^= 4;
            }
            std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
            assert!(SnapshotFile::load(&RealDisk, dir.path(), OWNER).is_err(), "{len}, cut");
        }
    }
}
