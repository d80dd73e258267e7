//! The layout of a batch header. No other module knows the positions of fields.
//!
//! All numbers are big-endian. The CRC-32C covers everything from the attributes to the end, so a
//! server can set the base offset and the leader epoch without recomputing it.
//!
//! ```text
//!   0                8              12             16     17        21
//!   +----------------+--------------+--------------+------+---------+
//!   | base offset    | length       | leader epoch | magic| crc-32c |
//!   | i64, server    | i32, of rest | i32, server  | i8=2 | u32     |
//!   +----------------+--------------+--------------+------+---------+
//!  21           23               27               35              43
//!   +------------+----------------+----------------+---------------+
//!   | attributes | last offset    | base timestamp | max timestamp |
//!   | i16        | delta i32      | i64 ms         | i64 ms        |
//!   +------------+----------------+----------------+---------------+
//!  43             51               53              57             61
//!   +-------------+----------------+---------------+--------------+--- …
//!   | producer id | producer epoch | base sequence | record count | payload
//!   | i64, -1 = – | i16            | i32           | i32          |
//!   +-------------+----------------+---------------+--------------+--- …
//! ```

use duramen_types::{Offset, ProducerEpoch, ProducerId, Sequence, Term, Timestamp};

use crate::limits::{BATCH_BYTES_MAX, HEADER_BYTES, UNCOUNTED_BYTES};
use crate::{BatchError, BuildError, Compression};

/// The only supported format version.
const MAGIC: i8 = 2;
/// Start of the data covered by the checksum.
const CHECKED_FROM: usize = 21;
/// Leader epoch of a batch that no leader has appended yet.
const NO_LEADER_EPOCH: i32 = -1;

/// Stands for a missing timestamp.
pub const NO_TIMESTAMP: Timestamp = Timestamp::from_millis(-1);

const CODEC_MASK: u16 = 0b0000_0111;
const LOG_APPEND_TIME: u16 = 1 << 3;
const TRANSACTIONAL: u16 = 1 << 4;
const CONTROL: u16 = 1 << 5;
const DELETE_HORIZON: u16 = 1 << 6;
/// Kafka assigns its bits from the lowest on.
const PRIVATE: u16 = 1 << 14;
const KNOWN_BITS: u16 =
    CODEC_MASK | LOG_APPEND_TIME | TRANSACTIONAL | CONTROL | DELETE_HORIZON | PRIVATE;

/// The attribute flags of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes(u16);

impl Attributes {
    /// Creates the attributes of an ordinary batch with this compression.
    #[must_use]
    pub const fn new(compression: Compression) -> Self {
        Self(compression.code() as u16)
    }

    pub(crate) const fn transactional(self) -> Self {
        Self(self.0 | TRANSACTIONAL)
    }

    pub(crate) const fn control(self) -> Self {
        Self(self.0 | TRANSACTIONAL | CONTROL)
    }

    pub(crate) const fn private(self) -> Self {
        Self(self.0 | PRIVATE)
    }

    /// Returns the same flags without a codec.
    #[cfg(feature = "server")]
    pub(crate) const fn uncompressed(self) -> Self {
        Self(self.0 & !CODEC_MASK)
    }

    /// Removes the flags that have a meaning only in the cluster that stored the batch.
    #[cfg(feature = "server")]
    pub(crate) const fn detached(self) -> Self {
        Self(self.0 & !(TRANSACTIONAL | DELETE_HORIZON))
    }

    /// Returns the stored bits.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Returns the compression of the payload.
    ///
    /// # Errors
    /// [`BatchError::UnsupportedCompression`] for an unknown codec.
    pub const fn compression(self) -> Result<Compression, BatchError> {
        Compression::from_code((self.0 & CODEC_MASK) as u8)
    }

    /// Returns whether the server set the timestamp of all records. The maximum timestamp is then
    /// valid for all of them.
    #[must_use]
    pub const fn is_log_append_time(self) -> bool {
        self.0 & LOG_APPEND_TIME != 0
    }

    /// Returns whether the batch belongs to a transaction.
    #[must_use]
    pub const fn is_transactional(self) -> bool {
        self.0 & TRANSACTIONAL != 0
    }

    /// Returns whether the batch is a transaction marker.
    #[must_use]
    pub const fn is_control(self) -> bool {
        self.0 & CONTROL != 0
    }

    /// Returns whether the base timestamp is the time from which tombstones may be removed
    /// (KIP-534).
    #[must_use]
    pub const fn has_delete_horizon(self) -> bool {
        self.0 & DELETE_HORIZON != 0
    }

    /// Returns whether queues have written the records for themselves. Other readers of the topic
    /// skip their offsets.
    #[must_use]
    pub const fn is_private(self) -> bool {
        self.0 & PRIVATE != 0
    }

    /// Returns whether any undefined flags are set.
    #[must_use]
    pub const fn has_unknown_bits(self) -> bool {
        self.0 & !KNOWN_BITS != 0
    }
}

/// The producer's id, epoch and sequence number, which make a batch idempotent (KIP-98).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: ProducerEpoch,
    /// Sequence number of the first record. The following records have consecutive numbers.
    pub base_sequence: Sequence,
}

/// A parsed batch header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record. 0 until a server sets it.
    pub base_offset: Offset,
    /// Size of the whole batch in bytes, including the header.
    pub size_bytes: usize,
    /// Epoch of the leader that appended the batch, or `None` before that.
    pub leader_epoch: Option<Term>,
    /// CRC-32C of everything from the attributes to the end.
    pub crc: u32,
    /// Compression and flags.
    pub attributes: Attributes,
    /// Offset of the last record minus the base offset. Compaction does not change it.
    pub last_offset_delta: u32,
    /// Timestamp to which the records' timestamp deltas are added.
    pub base_timestamp: Timestamp,
    /// The largest timestamp of all records.
    pub max_timestamp: Timestamp,
    /// Set if the producer is idempotent.
    pub producer: Option<ProducerStamp>,
    /// Number of records.
    pub record_count: u32,
}

impl BatchHeader {
    /// Returns the offset of the last record.
    #[must_use]
    pub const fn last_offset(&self) -> Offset {
        self.base_offset.saturating_add(self.last_offset_delta as u64)
    }

    /// Returns the offset after the last record.
    #[must_use]
    pub const fn next_offset(&self) -> Offset {
        self.last_offset().saturating_add(1)
    }

    /// Returns the number of offsets that the batch covers. It was produced with this many records,
    /// and has fewer after a compaction.
    #[must_use]
    pub const fn offset_count(&self) -> u32 {
        self.last_offset_delta.saturating_add(1)
    }

    /// Parses a header and checks that `bytes` contains the whole batch. Does not verify the
    /// checksum.
    ///
    /// # Errors
    /// [`BatchError::Truncated`], `BadLength`, `UnsupportedMagic` or `BadField`.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let size_bytes = batch_size(bytes)?;
        let mut fields = Fields { rest: bytes };
        let base_offset = fields.i64()?;
        let base_offset = u64::try_from(base_offset)
            .map_err(|_| BatchError::BadField { field: "base offset", value: base_offset })?;
        let _length = fields.i32()?;
        let leader_epoch = fields.i32()?;
        let magic = fields.i8()?;
        if magic != MAGIC {
            return Err(BatchError::UnsupportedMagic { magic });
        }
        let (crc, attributes) = (fields.u32()?, Attributes(fields.u16()?));
        Ok(Self {
            base_offset: Offset::new(base_offset),
            size_bytes,
            leader_epoch: u64::try_from(leader_epoch).ok().map(Term::new),
            crc,
            attributes,
            last_offset_delta: fields.count("last offset delta")?,
            base_timestamp: Timestamp::from_millis(fields.i64()?),
            max_timestamp: Timestamp::from_millis(fields.i64()?),
            producer: fields.producer(attributes)?,
            record_count: fields.count("record count")?,
        })
    }

    /// Returns the largest timestamp of the records, or `None` if the producer left the field at -1,
    /// as the Go client sarama does.
    #[must_use]
    pub fn stated_max_timestamp(&self) -> Option<Timestamp> {
        Some(self.max_timestamp).filter(|time| *time != NO_TIMESTAMP)
    }

    /// Writes the header, including the checksum, to the beginning of a complete batch.
    pub(crate) fn write(&self, batch: &mut [u8]) -> Result<(), BuildError> {
        let bytes = batch.len();
        let too_large = BuildError::TooLarge { bytes };
        if bytes > BATCH_BYTES_MAX {
            return Err(too_large);
        }
        let length = i32::try_from(bytes.saturating_sub(UNCOUNTED_BYTES))
            .map_err(|_| BuildError::TooLarge { bytes })?;
        let (id, epoch, sequence) = producer_fields(self.producer)?;
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.extend_from_slice(&self.base_offset.get().to_be_bytes());
        header.extend_from_slice(&length.to_be_bytes());
        header.extend_from_slice(&NO_LEADER_EPOCH.to_be_bytes());
        header.extend_from_slice(&MAGIC.to_be_bytes());
        header.extend_from_slice(&[0; 4]);
        header.extend_from_slice(&self.attributes.bits().to_be_bytes());
        header.extend_from_slice(&self.last_offset_delta.to_be_bytes());
        header.extend_from_slice(&self.base_timestamp.as_millis().to_be_bytes());
        header.extend_from_slice(&self.max_timestamp.as_millis().to_be_bytes());
        header.extend_from_slice(&id.to_be_bytes());
        header.extend_from_slice(&epoch.to_be_bytes());
        header.extend_from_slice(&sequence.to_be_bytes());
        header.extend_from_slice(&self.record_count.to_be_bytes());
        let Some((place, _payload)) = batch.split_first_chunk_mut::<HEADER_BYTES>() else {
            return Err(too_large);
        };
        place.copy_from_slice(&header);
        seal(batch);
        Ok(())
    }
}

/// Returns the size of the first batch in `bytes`. Fails if the batch is incomplete.
fn batch_size(bytes: &[u8]) -> Result<usize, BatchError> {
    let available = bytes.len();
    let (_offset, rest) = bytes
        .split_first_chunk::<8>()
        .ok_or(BatchError::Truncated { needed: HEADER_BYTES, available })?;
    let (length, _) = rest
        .split_first_chunk::<4>()
        .ok_or(BatchError::Truncated { needed: HEADER_BYTES, available })?;
    let length = i32::from_be_bytes(*length);
    let needed = usize::try_from(length)
        .ok()
        .map(|length| length.saturating_add(UNCOUNTED_BYTES))
        .filter(|size| *size >= HEADER_BYTES)
        .ok_or(BatchError::BadLength { length })?;
    if needed > available {
        return Err(BatchError::Truncated { needed, available });
    }
    Ok(needed)
}

/// Computes the CRC-32C of a batch.
pub(crate) fn checksum(batch: &[u8]) -> u32 {
    crc32c::crc32c(batch.get(CHECKED_FROM..).unwrap_or_default())
}

/// Sets the two fields that belong to the server. The checksum stays valid.
///
/// # Errors
/// [`BatchError::OffsetRange`] or `LeaderEpochRange` if a number exceeds its signed field, and
/// [`BatchError::Truncated`] if `batch` is shorter than a header. The batch is not changed then.
pub fn stamp(batch: &mut [u8], base_offset: Offset, leader_epoch: Term) -> Result<(), BatchError> {
    let offset = i64::try_from(base_offset.get())
        .map_err(|_| BatchError::OffsetRange { offset: base_offset })?;
    let epoch = i32::try_from(leader_epoch.get())
        .map_err(|_| BatchError::LeaderEpochRange { epoch: leader_epoch })?;
    let available = batch.len();
    let Some((header, _)) = batch.split_first_chunk_mut::<HEADER_BYTES>() else {
        return Err(BatchError::Truncated { needed: HEADER_BYTES, available });
    };
    header[0..8].copy_from_slice(&offset.to_be_bytes());
    header[12..16].copy_from_slice(&epoch.to_be_bytes());
    Ok(())
}

/// Replaces the producer's id, epoch and sequence number in a batch and updates the checksum. Only
/// the batch's producer may do this, and only if the batch cannot have been appended before.
///
/// # Errors
/// [`BuildError::ProducerRange`] if a number exceeds its signed field, and [`BuildError::Empty`] if
/// `batch` is shorter than a header. The batch is not changed then.
pub fn restamp_producer(batch: &mut [u8], producer: ProducerStamp) -> Result<(), BuildError> {
    let (id, epoch, sequence) = producer_fields(Some(producer))?;
    let Some((header, _)) = batch.split_first_chunk_mut::<HEADER_BYTES>() else {
        return Err(BuildError::Empty);
    };
    header[43..51].copy_from_slice(&id.to_be_bytes());
    header[51..53].copy_from_slice(&epoch.to_be_bytes());
    header[53..57].copy_from_slice(&sequence.to_be_bytes());
    seal(batch);
    Ok(())
}

/// What the largest timestamp in a batch's header stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchTime {
    /// The largest of the records' own timestamps.
    Created(Timestamp),
    /// The time of the append, which readers take as the timestamp of every record.
    Appended(Timestamp),
}

/// Sets the largest timestamp of a verified batch, and computes its checksum again.
///
/// # Errors
/// [`BatchError::Truncated`] if there is no header.
pub fn restamp_time(batch: &mut [u8], time: BatchTime) -> Result<(), BatchError> {
    let truncated = BatchError::Truncated { needed: HEADER_BYTES, available: batch.len() };
    let header = batch.first_chunk_mut::<HEADER_BYTES>().ok_or(truncated)?;
    let attributes = u16::from_be_bytes([header[21], header[22]]);
    let (attributes, time) = match time {
        BatchTime::Created(time) => (attributes & !LOG_APPEND_TIME, time),
        BatchTime::Appended(time) => (attributes | LOG_APPEND_TIME, time),
    };
    header[21..23].copy_from_slice(&attributes.to_be_bytes());
    header[35..43].copy_from_slice(&time.as_millis().to_be_bytes());
    seal(batch);
    Ok(())
}

fn seal(batch: &mut [u8]) {
    let crc = checksum(batch);
    if let Some(place) = batch.get_mut(CHECKED_FROM - 4..CHECKED_FROM) {
        place.copy_from_slice(&crc.to_be_bytes());
    }
}

/// Returns the signed producer fields, or -1 for each without a producer.
fn producer_fields(producer: Option<ProducerStamp>) -> Result<(i64, i16, i32), BuildError> {
    let Some(stamp) = producer else { return Ok((-1, -1, -1)) };
    let range = |field, value| BuildError::ProducerRange { field, value };
    let id = i64::try_from(stamp.id.get()).map_err(|_| range("id", stamp.id.get()))?;
    let epoch = i16::try_from(stamp.epoch.get())
        .map_err(|_| range("epoch", u64::from(stamp.epoch.get())))?;
    let sequence = i32::try_from(stamp.base_sequence.get())
        .map_err(|_| range("sequence", u64::from(stamp.base_sequence.get())))?;
    Ok((id, epoch, sequence))
}

/// Reads fields from the beginning of a header.
struct Fields<'a> {
    rest: &'a [u8],
}

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], BatchError> {
        let available = self.rest.len();
        let (field, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(BatchError::Truncated { needed: N, available })?;
        self.rest = rest;
        Ok(*field)
    }

    fn i8(&mut self) -> Result<i8, BatchError> {
        self.take().map(i8::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, BatchError> {
        self.take().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, BatchError> {
        self.take().map(u32::from_be_bytes)
    }

    fn i32(&mut self) -> Result<i32, BatchError> {
        self.take().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64, BatchError> {
        self.take().map(i64::from_be_bytes)
    }

    /// Reads a signed 32-bit number that must not be negative.
    fn count(&mut self, field: &'static str) -> Result<u32, BatchError> {
        let value = self.i32()?;
        u32::try_from(value).map_err(|_| BatchError::BadField { field, value: value.into() })
    }

    /// Reads the producer fields. A negative id means that there is no producer.
    fn producer(&mut self, attributes: Attributes) -> Result<Option<ProducerStamp>, BatchError> {
        let id = self.i64()?;
        let epoch = i16::from_be_bytes(self.take()?);
        // Kafka writes markers without a sequence number.
        let sequence = match self.i32()? {
            -1 if attributes.is_control() => 0,
            sequence => sequence,
        };
        let Ok(id) = u64::try_from(id) else { return Ok(None) };
        let epoch = u16::try_from(epoch)
            .map_err(|_| BatchError::BadField { field: "producer epoch", value: epoch.into() })?;
        let base_sequence = u32::try_from(sequence)
            .map_err(|_| BatchError::BadField { field: "base sequence", value: sequence.into() })?;
        Ok(Some(ProducerStamp {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(base_sequence),
        }))
    }
}
