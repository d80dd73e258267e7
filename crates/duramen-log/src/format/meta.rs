//! The layout of a slot in the `meta` file, which has two slots.
//!
//! ```text
//!   0          8      12     16                32           40         48           56
//!   +----------+------+------+-----------------+------------+----------+------------+
//!   | DURLMETA | ver 1| flags| cluster id (16) | replica id | sequence | generation |
//!   +----------+------+------+-----------------+------------+----------+------------+
//!  56            64              72        80           4092   4096
//!   +-------------+---------------+---------+------------+------+
//!   | durable end | committed end | cut end | zeros      | CRC  |
//!   +-------------+---------------+---------+------------+------+
//! ```
//! Flag 1: the log was closed and ended at the durable end. Flag 2: a truncate to the cut end is
//! under way. The CRC is CRC-32 over 0..4092.

use duramen_types::{ClusterId, LogIndex, ReplicaId};

use super::{Input, Output};
use crate::options::LogIdentity;

/// The length of a slot. It is a whole block, so that writing one slot cannot damage the other.
pub(crate) const SLOT_BYTES: usize = 4096;
const MAGIC: [u8; 8] = *b"DURLMETA";
const VERSION: u32 = 1;
/// The largest valid sequence and generation: half of the range, so that they can always be
/// incremented.
const COUNTER_MAX: u64 = u64::MAX / 2;
const CLEAN: u32 = 1;
const CUTTING: u32 = 2;

/// The contents of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MetaRecord {
    /// The identity of the log.
    pub(crate) identity: LogIdentity,
    /// The slot with the higher sequence is valid.
    pub(crate) sequence: u64,
    /// Incremented durably before a truncation overwrites anything.
    pub(crate) generation: u64,
    /// The end of the log that is known to be synced in this generation, exclusive.
    pub(crate) durable_end: LogIndex,
    /// The end of the log that is known to be committed, exclusive.
    pub(crate) committed_end: LogIndex,
    /// Whether the log was closed and ended at `durable_end`.
    pub(crate) clean: bool,
    /// Set during a truncation: frames from this index on do not belong to the log.
    pub(crate) cut_end: Option<LogIndex>,
}

/// Why a slot is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotFault {
    /// The slot is torn, unused or damaged.
    Bad,
    /// The slot is valid, but its version is not supported.
    Version(u32),
}

pub(crate) fn encode(record: &MetaRecord) -> [u8; SLOT_BYTES] {
    let flags =
        if record.clean { CLEAN } else { 0 } | if record.cut_end.is_some() { CUTTING } else { 0 };
    let mut out = Output::<SLOT_BYTES>::new();
    out.put(MAGIC)
        .put(VERSION.to_le_bytes())
        .put(flags.to_le_bytes())
        .put(*record.identity.cluster.as_bytes())
        .put(record.identity.replica.get().to_le_bytes())
        .put(record.sequence.to_le_bytes())
        .put(record.generation.to_le_bytes())
        .put(record.durable_end.get().to_le_bytes())
        .put(record.committed_end.get().to_le_bytes())
        .put(record.cut_end.map_or(0, LogIndex::get).to_le_bytes());
    let mut slot = out.finish();
    if let Some((hashed, crc)) = slot.split_last_chunk_mut::<4>() {
        *crc = crc32fast::hash(hashed).to_le_bytes();
    }
    slot
}

pub(crate) fn decode(slot: &[u8]) -> Result<MetaRecord, SlotFault> {
    let slot = slot.first_chunk::<SLOT_BYTES>().ok_or(SlotFault::Bad)?;
    let (hashed, crc) = slot.split_last_chunk::<4>().ok_or(SlotFault::Bad)?;
    if !hashed.starts_with(&MAGIC) || crc32fast::hash(hashed) != u32::from_le_bytes(*crc) {
        return Err(SlotFault::Bad);
    }
    read(Input(hashed)).unwrap_or(Err(SlotFault::Bad))
}

fn read(mut input: Input<'_>) -> Option<Result<MetaRecord, SlotFault>> {
    input.take::<8>()?;
    let version = input.u32()?;
    if version != VERSION {
        return Some(Err(SlotFault::Version(version)));
    }
    let flags = input.u32()?;
    let cluster = ClusterId::from_bytes(input.take()?);
    let replica = ReplicaId::new(input.u64()?);
    // Real counters never get close to the maximum, and there must be a next value.
    let counter = |count: u64| (count <= COUNTER_MAX).then_some(count);
    Some(Ok(MetaRecord {
        identity: LogIdentity { cluster, replica },
        sequence: counter(input.u64()?)?,
        generation: counter(input.u64()?)?,
        durable_end: LogIndex::new(input.u64()?),
        committed_end: LogIndex::new(input.u64()?),
        clean: flags & CLEAN != 0,
        cut_end: (flags & CUTTING != 0).then_some(LogIndex::new(input.u64()?)),
    }))
}
