//! Builds a batch record by record, without an allocation per record.

use bytes::Bytes;
use duramen_types::{Offset, Timestamp};

use crate::limits::{BATCH_BYTES_MAX, HEADER_BYTES, RECORDS_MAX};
use crate::{
    Attributes, BatchHeader, BuildError, Compression, HeaderRef, ProducerStamp, compression, varint,
};

/// A borrowed record to append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// The key; `None` means null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` means null, which is a tombstone in a compacted topic.
    pub value: Option<&'a [u8]>,
    /// When the record was created.
    pub timestamp: Timestamp,
}

/// Returns the largest size that a record can have in an uncompressed batch.
#[must_use]
pub fn record_bytes<'h>(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = HeaderRef<'h>>,
) -> usize {
    // The largest sizes of the length, the attributes, the timestamp delta, the offset delta and
    // the header count.
    const FIXED: usize = 5 + 1 + 10 + 5 + 5;
    let headers: usize =
        headers.map(|header| nullable_len(Some(header.key)) + nullable_len(header.value)).sum();
    FIXED + nullable_len(key) + nullable_len(value) + headers
}

/// Builds one batch.
///
/// ```
/// use duramen_record::{BatchBuilder, BatchView, Compression, Decoders, RecordRef};
///
/// let mut builder = BatchBuilder::new(Compression::Lz4);
/// builder.append(RecordRef { value: Some(b"hello"), ..RecordRef::default() }, [].into_iter())?;
/// let batch = builder.finish(None)?;
/// let view = BatchView::parse(&batch).expect("it was just built");
/// assert!(view.validate_produced(&mut Decoders::default(), 1 << 20).is_ok());
/// # Ok::<(), duramen_record::BuildError>(())
/// ```
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    compression: Compression,
    /// Space for a header, followed by the records.
    buffer: Vec<u8>,
    count: u32,
    base_timestamp: Timestamp,
    max_timestamp: Timestamp,
}

impl BatchBuilder {
    /// Creates an empty batch.
    #[must_use]
    pub fn new(compression: Compression) -> Self {
        Self::with_capacity(compression, 0)
    }

    /// Creates an empty batch with space for `bytes` of records.
    #[must_use]
    pub fn with_capacity(compression: Compression, bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_BYTES.saturating_add(bytes));
        buffer.resize(HEADER_BYTES, 0);
        Self {
            compression,
            buffer,
            count: 0,
            base_timestamp: Timestamp::EPOCH,
            max_timestamp: Timestamp::MIN,
        }
    }

    /// Number of records appended.
    #[must_use]
    pub const fn record_count(&self) -> u32 {
        self.count
    }

    /// Whether there are no records yet.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The size that the batch would have now. Compression may make it smaller.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Appends a record. Returns its position in the batch, starting at 0.
    ///
    /// # Errors
    /// [`BuildError::TooLarge`] if the batch would exceed the format's limit, or
    /// [`BuildError::TimestampRange`]. The batch is not changed then.
    pub fn append<'h>(
        &mut self,
        record: RecordRef<'_>,
        headers: impl ExactSizeIterator<Item = HeaderRef<'h>> + Clone,
    ) -> Result<u32, BuildError> {
        let timestamp = record.timestamp.as_millis();
        let base = if self.count == 0 { timestamp } else { self.base_timestamp.as_millis() };
        let delta =
            timestamp.checked_sub(base).ok_or(BuildError::TimestampRange { timestamp, base })?;

        let upper = record_bytes(record.key, record.value, headers.clone());
        let bytes = self.buffer.len().saturating_add(upper);
        if bytes > BATCH_BYTES_MAX || self.count >= RECORDS_MAX {
            return Err(BuildError::TooLarge { bytes });
        }

        let index = i64::from(self.count);
        let header_count = headers.len() as u64;
        let body = 1
            + varint::len(delta)
            + varint::len(index)
            + nullable_len(record.key)
            + nullable_len(record.value)
            + varint::len(header_count.cast_signed())
            + headers
                .clone()
                .map(|header| nullable_len(Some(header.key)) + nullable_len(header.value))
                .sum::<usize>();
        let buffer = &mut self.buffer;
        varint::put(buffer, (body as u64).cast_signed());
        buffer.push(0);
        varint::put(buffer, delta);
        varint::put(buffer, index);
        put_nullable(buffer, record.key);
        put_nullable(buffer, record.value);
        varint::put(buffer, header_count.cast_signed());
        for header in headers {
            put_nullable(buffer, Some(header.key));
            put_nullable(buffer, header.value);
        }

        self.base_timestamp = Timestamp::from_millis(base);
        self.max_timestamp = self.max_timestamp.max(record.timestamp);
        self.count += 1;
        Ok(self.count - 1)
    }

    /// Compresses the batch if this makes it smaller, and writes the header and the checksum.
    ///
    /// # Errors
    /// [`BuildError::Empty`] without records, or [`BuildError::ProducerRange`] if the producer's
    /// numbers exceed the signed header fields.
    pub fn finish(self, producer: Option<ProducerStamp>) -> Result<Bytes, BuildError> {
        self.finish_as(producer, |attributes| attributes)
    }

    /// Like [`Self::finish`], for a batch of a transaction.
    ///
    /// # Errors
    /// The errors of [`Self::finish`].
    pub fn finish_transactional(self, producer: ProducerStamp) -> Result<Bytes, BuildError> {
        self.finish_as(Some(producer), Attributes::transactional)
    }

    /// Like [`Self::finish`], for a [private](Attributes::is_private) batch. Only a node may store one.
    ///
    /// # Errors
    /// The errors of [`Self::finish`].
    pub fn finish_private(self, producer: ProducerStamp) -> Result<Bytes, BuildError> {
        self.finish_as(Some(producer), Attributes::private)
    }

    pub(crate) fn finish_as(
        self,
        producer: Option<ProducerStamp>,
        add_flags: fn(Attributes) -> Attributes,
    ) -> Result<Bytes, BuildError> {
        let Some(last_offset_delta) = self.count.checked_sub(1) else {
            return Err(BuildError::Empty);
        };
        let (mut batch, compression) = compress(self.compression, self.buffer)?;
        let header = BatchHeader {
            base_offset: Offset::ZERO,
            size_bytes: batch.len(),
            leader_epoch: None,
            crc: 0,
            attributes: add_flags(Attributes::new(compression)),
            last_offset_delta,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer,
            record_count: self.count,
        };
        header.write(&mut batch)?;
        Ok(batch.into())
    }
}

/// Returns the batch with a compressed payload, or unchanged if that is not larger.
fn compress(
    compression: Compression,
    plain: Vec<u8>,
) -> Result<(Vec<u8>, Compression), BuildError> {
    if compression == Compression::None {
        return Ok((plain, Compression::None));
    }
    let payload = plain.get(HEADER_BYTES..).unwrap_or_default();
    let mut packed = Vec::with_capacity(HEADER_BYTES + payload.len() / 2);
    packed.resize(HEADER_BYTES, 0);
    compression::compress(compression, payload, &mut packed)
        .map_err(|_| BuildError::Compress { compression })?;
    if packed.len() < plain.len() {
        Ok((packed, compression))
    } else {
        Ok((plain, Compression::None))
    }
}

/// Returns the size of a nullable field, including its length.
fn nullable_len(field: Option<&[u8]>) -> usize {
    field.map_or(1, |bytes| varint::len((bytes.len() as u64).cast_signed()) + bytes.len())
}

fn put_nullable(buffer: &mut Vec<u8>, field: Option<&[u8]>) {
    match field {
        None => varint::put(buffer, -1),
        Some(bytes) => {
            varint::put(buffer, (bytes.len() as u64).cast_signed());
            buffer.extend_from_slice(bytes);
        }
    }
}
