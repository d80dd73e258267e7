//! The sectors of the journal and of its hint, and the records in a batch.
//!
//! ```text
//! head      0 DURJHEAD   8 version   12 cluster   28 node   36 sectors of the ring          508 CRC
//! hint      0 DURJHINT   8 version   12 cluster   28 node   36 start   44 end               508 CRC
//! sector    0 number     8 distance to the start   12 place in the batch   14 sectors of the batch
//!          16 whether the batch is void   17 body                                           508 CRC
//! ```
//! The bodies of a batch's sectors contain records, followed by zeros. A record is a frame without
//! padding. In place of the segment id, it has the replica id and 8 zeros.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use duramen_env::DIRECT_BYTES;
use duramen_types::{ClusterId, LogIndex, NodeId, ReplicaId};

use super::frame::{self, Envelope};
use super::meta::SlotFault;
use super::{Input, Output};
use crate::error::FrameFault;
use crate::frame::Frame;
use crate::journal::JournalOwner;
use crate::limits::{ATOMIC_BYTES, FRAME_OVERHEAD_BYTES, JOURNAL_BYTES_MAX};
use crate::segment_id::SegmentId;

/// The length of a sector.
pub(crate) const SECTOR_BYTES: u64 = ATOMIC_BYTES as u64;

/// The head and all batches consist of whole blocks with this many sectors.
pub(crate) const BLOCK_SECTORS: u64 = (DIRECT_BYTES / ATOMIC_BYTES) as u64;

/// Bytes of records in a sector.
pub(crate) const BODY_BYTES: usize = BODY.end - BODY.start;

const BODY: Range<usize> = 17..ATOMIC_BYTES - 4;
const HEAD_MAGIC: [u8; 8] = *b"DURJHEAD";
const HINT_MAGIC: [u8; 8] = *b"DURJHINT";
const VERSION: u32 = 1;

/// The largest valid number of a sector: half of the range, so that sums cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

type Sector = [u8; ATOMIC_BYTES];

/// What the journal records about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) owner: JournalOwner,
    /// The size of the ring.
    pub(crate) sectors: u64,
}

impl Head {
    /// The position in the file of the sector with a number.
    pub(crate) const fn position(&self, number: u64) -> u64 {
        (BLOCK_SECTORS + number % self.sectors) * SECTOR_BYTES
    }
}

/// Sectors before `start` are not needed, and those before `end` are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub(crate) owner: JournalOwner,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// What all sectors of a batch have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchHead {
    /// Sectors before this one were not needed when the batch was written.
    pub(crate) start: u64,
    /// The number of its first sector.
    pub(crate) first: u64,
    pub(crate) sectors: u16,
    /// Whether it has no records, and only replaces a torn batch.
    pub(crate) is_void: bool,
}

impl BatchHead {
    /// The numbers of its sectors.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first..self.first + u64::from(self.sectors)
    }
}

/// The contents of a sector of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found<'a> {
    Zeros,
    Valid { number: u64, batch: BatchHead, body: &'a [u8] },
    Damaged,
}

/// A frame of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) replica: ReplicaId,
    /// The log's truncation generation.
    pub(crate) generation: u64,
    /// The log's frames before this index were synced in its segments.
    pub(crate) synced_end: LogIndex,
    pub(crate) frame: Frame,
}

pub(crate) fn encode_head(head: &Head) -> Sector {
    let mut out = begin(HEAD_MAGIC, head.owner);
    out.put(head.sectors.to_le_bytes());
    sealed(out.finish())
}

pub(crate) fn decode_head(bytes: &[u8]) -> Result<Head, SlotFault> {
    let (owner, mut input) = open(HEAD_MAGIC, bytes)?;
    let allowed = BLOCK_SECTORS..=JOURNAL_BYTES_MAX / SECTOR_BYTES;
    let sectors = input.u64().filter(|it| allowed.contains(it) && is_whole_blocks(*it));
    Ok(Head { owner, sectors: sectors.ok_or(SlotFault::Bad)? })
}

pub(crate) fn encode_hint(hint: &Hint) -> Sector {
    let mut out = begin(HINT_MAGIC, hint.owner);
    out.put(hint.start.to_le_bytes()).put(hint.end.to_le_bytes());
    sealed(out.finish())
}

pub(crate) fn decode_hint(bytes: &[u8]) -> Option<Hint> {
    let (owner, mut input) = open(HINT_MAGIC, bytes).ok()?;
    let (start, end) = (input.u64()?, input.u64()?);
    let is_valid = start <= end && end <= NUMBER_MAX && is_whole_blocks(start | end);
    is_valid.then_some(Hint { owner, start, end })
}

/// Encodes the sector at a place in a batch. It takes up to [`BODY_BYTES`] of the records.
pub(crate) fn put_sector(
    sector: &mut Sector,
    batch: &BatchHead,
    place: u16,
    mut records: impl Buf,
) {
    let number = batch.first + u64::from(place);
    // No ring is that long.
    let distance = u32::try_from(number - batch.start).unwrap_or(u32::MAX);
    let mut out = Output::<{ BODY.start }>::new();
    out.put(number.to_le_bytes())
        .put(distance.to_le_bytes())
        .put(place.to_le_bytes())
        .put(batch.sectors.to_le_bytes())
        .put([u8::from(batch.is_void)]);
    sector[..BODY.start].copy_from_slice(&out.finish());
    let (used, rest) = sector[BODY].split_at_mut(records.remaining().min(BODY_BYTES));
    records.copy_to_slice(used);
    rest.fill(0);
    seal(sector);
}

pub(crate) fn decode_sector(sector: &Sector) -> Found<'_> {
    fn read(mut input: Input<'_>) -> Option<Found<'_>> {
        let number = input.u64().filter(|number| *number <= NUMBER_MAX)?;
        let start = number.checked_sub(input.u32()?.into())?;
        let (place, sectors) = (u16::from_le_bytes(input.take()?), input.take()?);
        let (first, sectors) = (number.checked_sub(place.into())?, u16::from_le_bytes(sectors));
        let is_void = input.u8().filter(|flag| *flag <= 1)? == 1;
        let is_aligned = is_whole_blocks(start | first | u64::from(sectors));
        let batch = BatchHead { start, first, sectors, is_void };
        let valid = Found::Valid { number, batch, body: input.0 };
        (is_aligned && start <= first && place < sectors).then_some(valid)
    }
    if *sector == [0; ATOMIC_BYTES] {
        return Found::Zeros;
    }
    unsealed(sector).and_then(read).unwrap_or(Found::Damaged)
}

/// The length of a frame's record.
pub(crate) fn record_bytes(frame: &Frame) -> usize {
    FRAME_OVERHEAD_BYTES + frame.payload.len()
}

pub(crate) fn put_record(out: &mut impl BufMut, record: &Record) {
    let envelope = Envelope {
        segment: SegmentId(u128::from(record.replica.get()).to_le_bytes()),
        generation: record.generation,
        durable_end: record.synced_end,
    };
    out.put_slice(&frame::encode_head(&envelope, &record.frame.header));
    out.put(record.frame.payload.clone());
}

/// Decodes the records in the joined bodies of a batch.
pub(crate) fn decode_records(mut bytes: &[u8]) -> Result<Vec<Record>, FrameFault> {
    let mut records = Vec::new();
    while bytes.first().is_some_and(|byte| *byte != 0) {
        let (envelope, header) = frame::decode_head(bytes)?;
        let rest = bytes.get(FRAME_OVERHEAD_BYTES..).unwrap_or_default();
        let (payload, rest) =
            rest.split_at_checked(header.stored().len as usize).ok_or(FrameFault::Short)?;
        let frame = Frame { header, payload: Bytes::copy_from_slice(payload) };
        frame.check_payload()?;
        let replica = u64::try_from(u128::from_le_bytes(envelope.segment.0));
        let replica = ReplicaId::new(replica.map_err(|_| FrameFault::Segment)?);
        let (generation, synced_end) = (envelope.generation, envelope.durable_end);
        records.push(Record { replica, generation, synced_end, frame });
        bytes = rest;
    }
    Ok(records)
}

const fn is_whole_blocks(sectors: u64) -> bool {
    sectors.is_multiple_of(BLOCK_SECTORS)
}

/// Writes the fields with which head and hint begin.
fn begin(magic: [u8; 8], owner: JournalOwner) -> Output<ATOMIC_BYTES> {
    let mut out = Output::new();
    out.put(magic)
        .put(VERSION.to_le_bytes())
        .put(*owner.cluster.as_bytes())
        .put(owner.node.get().to_le_bytes());
    out
}

/// Reads the fields with which head and hint begin.
fn open(magic: [u8; 8], bytes: &[u8]) -> Result<(JournalOwner, Input<'_>), SlotFault> {
    let mut input = bytes.first_chunk().and_then(unsealed).ok_or(SlotFault::Bad)?;
    let version = input.take().filter(|found| *found == magic).and_then(|_| input.u32());
    match (version, input.take(), input.u64()) {
        (Some(VERSION), Some(cluster), Some(node)) => {
            let (cluster, node) = (ClusterId::from_bytes(cluster), NodeId::new(node));
            Ok((JournalOwner { cluster, node }, input))
        }
        (Some(version), ..) => Err(SlotFault::Version(version)),
        (None, ..) => Err(SlotFault::Bad),
    }
}

/// Sets the CRC at the end of a sector.
pub(crate) fn sealed(mut sector: Sector) -> Sector {
    seal(&mut sector);
    sector
}

fn seal(sector: &mut Sector) {
    let (hashed, crc) = sector.split_at_mut(BODY.end);
    crc.copy_from_slice(&crc32fast::hash(hashed).to_le_bytes());
}

fn unsealed(sector: &Sector) -> Option<Input<'_>> {
    let (hashed, crc) = sector.split_at(BODY.end);
    (crc32fast::hash(hashed).to_le_bytes() == crc).then_some(Input(hashed))
}
