//! The bytes of a frame: local envelope, canonical header, payload, padding.
//!
//! ```text
//!        0      4  5        8                       24          32          40     44      48
//!        +------+--+--------+-----------------------+-----------+-----------+------+-------+
//!        | magic|v | zero   | segment id (16)       | generation| durable   | CRC  | zero  |
//!        | DFRM |1 |        |                       |           | end       |      |       |
//!        +------+--+--------+-----------------------+-----------+-----------+------+-------+
//!     48 | canonical header (72), see below                                                |
//!        +---------------------------------------------------------------------------------+
//!    120 | payload, then zeros up to the next multiple of 8                                |
//!        +---------------------------------------------------------------------------------+
//!
//! canonical header, the same on every replica
//!        0    1       2     4         8      16       24      32          40
//!        +----+-------+-----+---------+------+--------+-------+-----------+-------------+
//!        |kind|subkind| zero| records | term | leader | index | base      | append time |
//!        |    |       |     |         |      |        |       | offset    | (i64 ms)    |
//!        +----+-------+-----+---------+------+--------+-------+-----------+-------------+
//!       48                       56            60            64                       72
//!        +-----------------------+-------------+-------------+------------------------+
//!        | largest timestamp     | payload len | payload CRC | chain hash             |
//!        +-----------------------+-------------+-------------+------------------------+
//! ```
//! The CRC at 40 is CRC-32 over bytes 0..40 and 44..120. The chain hash is xxh3-64 over the
//! previous chain hash (8 bytes) and bytes 0..64 of the canonical header.
//!
//! A compacted frame has version 2. Its generation has 4 bytes, 28..32 is the length of the
//! compacted payload, and 44..48 is the CRC of that payload.
//!
//! A gap has kind 3. Bytes 56..64 of its canonical header are the index after its last entry.

use duramen_types::{LogIndex, NodeId, Offset, Term, Timestamp};
use xxhash_rust::xxh3::xxh3_64;

use super::Output;
use crate::error::FrameFault;
use crate::frame::{FrameHeader, FrameKind, PayloadSum};
use crate::limits::{CANONICAL_HEADER_BYTES, FRAME_OVERHEAD_BYTES};
use crate::segment_id::SegmentId;

/// The first four bytes of every frame.
pub(crate) const FRAME_MAGIC: [u8; 4] = *b"DFRM";
const VERSION: u8 = 1;
const VERSION_COMPACTED: u8 = 2;

/// Where the checksum of envelope and header is.
const HEAD_CRC: std::ops::Range<usize> = 40..44;
/// Frames start at multiples of this many bytes.
pub(crate) const FRAME_ALIGN: u64 = 8;

const KIND_DATA: u8 = 1;
const KIND_INTERNAL: u8 = 2;
const KIND_GAP: u8 = 3;

/// The part of a frame that is specific to this replica and its segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    /// The segment that the frame was written to.
    pub(crate) segment: SegmentId,
    /// The truncation generation at the time of writing.
    pub(crate) generation: u64,
    /// The durable end of the log at the time of writing, exclusive.
    pub(crate) durable_end: LogIndex,
}

/// The size in a segment of a frame with this payload length, in bytes.
pub(crate) fn frame_bytes(payload_len: u32) -> u64 {
    (FRAME_OVERHEAD_BYTES as u64 + u64::from(payload_len)).next_multiple_of(FRAME_ALIGN)
}

/// The zeros between a frame's payload and the next frame.
pub(crate) fn padding(header: &FrameHeader) -> &'static [u8] {
    const ZEROS: [u8; 8] = [0; 8];
    let len = FRAME_OVERHEAD_BYTES as u64 + u64::from(header.stored().len);
    let zeros = usize::try_from(header.frame_bytes() - len).unwrap_or(0);
    ZEROS.get(..zeros).unwrap_or_default()
}

/// Encodes a canonical header.
pub(crate) fn encode_canonical(header: &FrameHeader) -> [u8; CANONICAL_HEADER_BYTES] {
    let mut out = Output::<CANONICAL_HEADER_BYTES>::new();
    let payload = u64::from(header.payload_crc) << 32 | u64::from(header.payload_len);
    let (kind, subkind, payload_or_end) = match header.kind {
        FrameKind::Data => (KIND_DATA, 0, payload),
        FrameKind::Internal(subkind) => (KIND_INTERNAL, subkind, payload),
        FrameKind::Gap { end } => (KIND_GAP, 0, end.get()),
    };
    out.put([kind, subkind, 0, 0])
        .put(header.records.to_le_bytes())
        .put(header.term.get().to_le_bytes())
        .put(header.leader.get().to_le_bytes())
        .put(header.index.get().to_le_bytes())
        .put(header.base_offset.get().to_le_bytes())
        .put(header.append_time.as_millis().to_le_bytes())
        .put(header.max_timestamp.as_millis().to_le_bytes())
        .put(payload_or_end.to_le_bytes())
        .put(header.chain.to_le_bytes());
    out.finish()
}

/// Decodes a canonical header. Does not check whether it matches its position in the log.
#[inline(always)]
pub(crate) fn decode_canonical(
    bytes: &[u8; CANONICAL_HEADER_BYTES],
) -> Result<FrameHeader, FrameFault> {
    let [kind, subkind, zero_1, zero_2] = field(bytes, 0);
    let header = FrameHeader {
        kind: FrameKind::Data,
        records: u32::from_le_bytes(field(bytes, 4)),
        term: Term::new(u64::from_le_bytes(field(bytes, 8))),
        leader: NodeId::new(u64::from_le_bytes(field(bytes, 16))),
        index: LogIndex::new(u64::from_le_bytes(field(bytes, 24))),
        base_offset: Offset::new(u64::from_le_bytes(field(bytes, 32))),
        append_time: Timestamp::from_millis(i64::from_le_bytes(field(bytes, 40))),
        max_timestamp: Timestamp::from_millis(i64::from_le_bytes(field(bytes, 48))),
        payload_len: u32::from_le_bytes(field(bytes, 56)),
        payload_crc: u32::from_le_bytes(field(bytes, 60)),
        chain: u64::from_le_bytes(field(bytes, 64)),
        compacted: None,
    };
    match (kind, subkind, zero_1, zero_2) {
        (KIND_DATA, 0, 0, 0) => Ok(header),
        (KIND_INTERNAL, subkind, 0, 0) => {
            Ok(FrameHeader { kind: FrameKind::Internal(subkind), ..header })
        }
        (KIND_GAP, 0, 0, 0) => {
            let kind = FrameKind::Gap { end: LogIndex::new(u64::from_le_bytes(field(bytes, 56))) };
            let gap = FrameHeader { kind, payload_len: 0, payload_crc: 0, ..header };
            check_gap(&gap).map(|()| gap)
        }
        _ => Err(FrameFault::Kind(kind)),
    }
}

/// Returns the bytes at a fixed position. A replay decodes a header for each small batch.
#[inline(always)]
fn field<const N: usize, const ALL: usize>(bytes: &[u8; ALL], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}

/// Checks that a gap stands for at least one entry, and has no payload.
pub(crate) fn check_gap(gap: &FrameHeader) -> Result<(), FrameFault> {
    let is_valid = gap.index < gap.end_index() && gap.to_gap() == Some(*gap);
    if is_valid { Ok(()) } else { Err(FrameFault::Gap) }
}

/// Computes the chain hash of a frame. The header's own chain field is ignored.
pub(crate) fn chain_after(previous: u64, header: &FrameHeader) -> u64 {
    const HASHED: usize = CANONICAL_HEADER_BYTES - 8;
    let canonical = encode_canonical(header);
    let mut input = [0; 8 + HASHED];
    input[..8].copy_from_slice(&previous.to_le_bytes());
    input[8..].copy_from_slice(&canonical[..HASHED]);
    xxh3_64(&input)
}

/// Encodes envelope and canonical header, which precede the payload.
pub(crate) fn encode_head(envelope: &Envelope, header: &FrameHeader) -> [u8; FRAME_OVERHEAD_BYTES] {
    let canonical = encode_canonical(header);
    let mut out = Output::<FRAME_OVERHEAD_BYTES>::new();
    let version = if header.compacted.is_some() { VERSION_COMPACTED } else { VERSION };
    out.put(FRAME_MAGIC).put([version, 0, 0, 0]).put(envelope.segment.0);
    match header.compacted {
        None => out.put(envelope.generation.to_le_bytes()),
        // Each generation takes two syncs and a new leader, so no log reaches the limit.
        Some(compacted) => out
            .put(u32::try_from(envelope.generation).unwrap_or(u32::MAX).to_le_bytes())
            .put(compacted.len.to_le_bytes()),
    };
    out.put(envelope.durable_end.get().to_le_bytes());
    let compacted_crc = header.compacted.map_or(0, |compacted| compacted.crc).to_le_bytes();
    out.put([0; 4]).put(compacted_crc).put(canonical);
    let mut head = out.finish();
    let crc = head_crc(&head[..HEAD_CRC.start], &head[HEAD_CRC.end..]);
    head[HEAD_CRC].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Decodes envelope and canonical header and verifies their checksum.
pub(crate) fn decode_head(bytes: &[u8]) -> Result<(Envelope, FrameHeader), FrameFault> {
    let head = bytes.first_chunk::<FRAME_OVERHEAD_BYTES>().ok_or(FrameFault::Short)?;
    if !head.starts_with(&FRAME_MAGIC) {
        return Err(FrameFault::Magic);
    }
    if head_crc(&head[..HEAD_CRC.start], &head[HEAD_CRC.end..])
        != u32::from_le_bytes(field(head, HEAD_CRC.start))
    {
        return Err(FrameFault::HeaderChecksum);
    }
    let (generation, compacted) = match head[4] {
        VERSION => (u64::from_le_bytes(field(head, 24)), None),
        VERSION_COMPACTED => {
            let len = u32::from_le_bytes(field(head, 28));
            let crc = u32::from_le_bytes(field(head, 44));
            (u32::from_le_bytes(field(head, 24)).into(), Some(PayloadSum { len, crc }))
        }
        version => return Err(FrameFault::Version(version)),
    };
    let durable_end = LogIndex::new(u64::from_le_bytes(field(head, 32)));
    let envelope = Envelope { segment: SegmentId(field(head, 8)), generation, durable_end };
    let header = decode_canonical(head.last_chunk().ok_or(FrameFault::Short)?)?;
    Ok((envelope, FrameHeader { compacted, ..header }))
}

fn head_crc(before: &[u8], after: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(before);
    hasher.update(after);
    hasher.finalize()
}
