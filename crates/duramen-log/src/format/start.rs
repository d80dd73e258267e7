//! The layout of the `log-start` file.
//!
//! ```text
//!   0          8      12     16           32           40            48            56
//!   +----------+------+------+------------+------------+-------------+-------------+
//!   | DURSTART | ver 1| flags| cluster id | replica id | first index | base offset |
//!   +----------+------+------+------------+------------+-------------+-------------+
//!  56              64               72                    80          84    88
//!   +---------------+----------------+---------------------+-----------+-----+-------+
//!   | previous term | previous chain | prev. append time   | state len | CRC | state |
//!   +---------------+----------------+---------------------+-----------+-----+-------+
//! ```
//! Flag 1: there is a previous term. Flag 2: a reset is under way, all segments are garbage.
//! The CRC is CRC-32 over bytes 0..84 and the state, which is opaque.
//!
//! Version 2 has a replay start after the log start. Its index, offset, previous term, previous
//! chain hash and previous append time take the first 40 bytes of the state, and the rest belongs to
//! it. Flag 4: an import is under way, whose files are the segments.

use bytes::Bytes;
use duramen_types::{ClusterId, LogIndex, Offset, ReplicaId, Term, Timestamp};

use super::index::{BOUNDARY_BYTES, decode_boundary, encode_boundary};
use super::{Input, Output};
use crate::limits::STATE_BYTES_MAX;
use crate::options::LogIdentity;
use crate::start::LogStart;

/// The length without the state.
pub(crate) const START_HEAD_BYTES: usize = 88;
/// The maximum length of a valid file.
pub(crate) const START_BYTES_MAX: u64 =
    (START_HEAD_BYTES + BOUNDARY_BYTES + STATE_BYTES_MAX) as u64;
const MAGIC: [u8; 8] = *b"DURSTART";
const VERSION: u32 = 1;
const VERSION_REPLAY: u32 = 2;
const HAS_TERM: u32 = 1;
const RESET: u32 = 2;
const IMPORT: u32 = 4;

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StartFile {
    /// The identity of the log.
    pub(crate) identity: LogIdentity,
    /// The log start.
    pub(crate) start: LogStart,
    /// The replay start, if it is later. The log start has no state then.
    pub(crate) replay: Option<LogStart>,
    /// Whether a reset to this start is in progress.
    pub(crate) reset: bool,
    /// Whether the files of an import must still become the segments.
    pub(crate) import: bool,
}

impl StartFile {
    /// Describes a log without gaps, and without an operation in progress.
    pub(crate) const fn new(identity: LogIdentity, start: LogStart) -> Self {
        Self { identity, start, replay: None, reset: false, import: false }
    }

    /// The index of the replay start. All earlier frames are durable and committed.
    pub(crate) fn replay_index(&self) -> LogIndex {
        self.replay.as_ref().unwrap_or(&self.start).first_index
    }
}

/// Why the file is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartFault {
    /// Damaged.
    Bad,
    /// The version is not supported.
    Version(u32),
}

pub(crate) fn encode(file: &StartFile) -> Vec<u8> {
    let StartFile { identity, start, replay, reset, import } = file;
    let flag = |is_set: bool, flag: u32| if is_set { flag } else { 0 };
    let flags =
        flag(start.prev_term.is_some(), HAS_TERM) | flag(*reset, RESET) | flag(*import, IMPORT);
    let (version, state) = match replay {
        None => (VERSION, start.state.clone()),
        Some(it) => {
            (VERSION_REPLAY, [&encode_boundary(&it.boundary()), &it.state[..]].concat().into())
        }
    };
    let state_len = u32::try_from(state.len()).unwrap_or(u32::MAX);
    let mut out = Output::<START_HEAD_BYTES>::new();
    out.put(MAGIC)
        .put(version.to_le_bytes())
        .put(flags.to_le_bytes())
        .put(*identity.cluster.as_bytes())
        .put(identity.replica.get().to_le_bytes())
        .put(start.first_index.get().to_le_bytes())
        .put(start.base_offset.get().to_le_bytes())
        .put(start.prev_term.map_or(0, Term::get).to_le_bytes())
        .put(start.prev_chain.to_le_bytes())
        .put(start.prev_append_time.as_millis().to_le_bytes())
        .put(state_len.to_le_bytes());
    let crc = crc(out.filled(), &state);
    out.put(crc.to_le_bytes());
    [&out.finish()[..], &state].concat()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<StartFile, StartFault> {
    let (head, state) = bytes.split_first_chunk::<START_HEAD_BYTES>().ok_or(StartFault::Bad)?;
    let (hashed, found) = head.split_last_chunk::<4>().ok_or(StartFault::Bad)?;
    if !hashed.starts_with(&MAGIC) || crc(hashed, state) != u32::from_le_bytes(*found) {
        return Err(StartFault::Bad);
    }
    read(Input(hashed), state).unwrap_or(Err(StartFault::Bad))
}

fn read(mut input: Input<'_>, state: &[u8]) -> Option<Result<StartFile, StartFault>> {
    input.take::<8>()?;
    let version = input.u32()?;
    if version != VERSION && version != VERSION_REPLAY {
        return Some(Err(StartFault::Version(version)));
    }
    let flags = input.u32()?;
    let cluster = ClusterId::from_bytes(input.take()?);
    let replica = ReplicaId::new(input.u64()?);
    let first_index = LogIndex::new(input.u64()?);
    let base_offset = Offset::new(input.u64()?);
    let term = Term::new(input.u64()?);
    let prev_chain = input.u64()?;
    let prev_append_time = Timestamp::from_millis(input.i64()?);
    if input.u32()? as usize != state.len() {
        return None;
    }
    let mut state = Input(state);
    let replay = match version {
        VERSION => None,
        _ => Some(decode_boundary(&mut state, true).filter(|it| it.index > first_index)?),
    };
    let mut state = Bytes::copy_from_slice(state.0);
    let replay =
        replay.map(|it| LogStart { state: std::mem::take(&mut state), ..LogStart::at(it) });
    let start = LogStart {
        first_index,
        base_offset,
        prev_term: (flags & HAS_TERM != 0).then_some(term),
        prev_chain,
        prev_append_time,
        state,
    };
    let identity = LogIdentity { cluster, replica };
    let (reset, import) = (flags & RESET != 0, flags & IMPORT != 0);
    Some(Ok(StartFile { identity, start, replay, reset, import }))
}

fn crc(head: &[u8], state: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(state);
    hasher.finalize()
}
