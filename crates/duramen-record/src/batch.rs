//! Parsing and validation of batches.

use std::borrow::Cow;

use bytes::Bytes;

use crate::limits::HEADER_BYTES;
use crate::records::Records;
use crate::{BatchError, BatchHeader, Compression, compression, format};
#[cfg(feature = "server")]
use crate::{Decoders, Opened, contents};

/// A borrowed batch. Its header is parsed, but nothing else has been checked.
#[derive(Clone, Debug)]
pub struct BatchView<'a> {
    bytes: &'a [u8],
    header: BatchHeader,
}

impl<'a> BatchView<'a> {
    /// Parses the first batch in `bytes`. Also returns the bytes after it.
    ///
    /// # Errors
    /// The errors of [`BatchHeader::parse`].
    pub fn parse_front(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), BatchError> {
        let header = BatchHeader::parse(bytes)?;
        let available = bytes.len();
        let (batch, rest) = bytes
            .split_at_checked(header.size_bytes)
            .ok_or(BatchError::Truncated { needed: header.size_bytes, available })?;
        Ok((Self { bytes: batch, header }, rest))
    }

    /// Parses bytes that are exactly one batch.
    ///
    /// # Errors
    /// The errors of [`BatchHeader::parse`], or [`BatchError::TrailingBytes`].
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        match Self::parse_front(bytes)? {
            (batch, []) => Ok(batch),
            (_, rest) => Err(BatchError::TrailingBytes { trailing: rest.len() }),
        }
    }

    /// The header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes of the batch, including the header.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Checks the CRC-32C.
    ///
    /// # Errors
    /// [`BatchError::BadChecksum`].
    pub fn verify_checksum(&self) -> Result<(), BatchError> {
        let computed = format::checksum(self.bytes);
        if computed == self.header.crc {
            return Ok(());
        }
        Err(BatchError::BadChecksum {
            base_offset: self.header.base_offset,
            stored: self.header.crc,
            computed,
        })
    }

    /// Checks a batch of any origin: checksum, attributes, counts and, if it is not compressed,
    /// the structure of every record. Compressed payloads are not decompressed;
    /// [`records`](Self::records) detects their errors. A compacted batch may have no records.
    ///
    /// # Errors
    /// The first error found.
    pub fn validate(&self) -> Result<(), BatchError> {
        if self.check_header()? == Compression::None {
            self.records(self.raw_payload()).check()?;
        }
        Ok(())
    }

    /// Checks everything but the payload. Returns the codec.
    fn check_header(&self) -> Result<Compression, BatchError> {
        let header = &self.header;
        let bad = |field, value| Err(BatchError::BadField { field, value });
        self.verify_checksum()?;
        let compression = header.attributes.compression()?;
        if header.attributes.has_unknown_bits() {
            return bad("attributes", i64::from(header.attributes.bits()));
        }
        if header.offset_count() < header.record_count {
            return bad("last offset delta", i64::from(header.last_offset_delta));
        }
        Ok(compression)
    }

    /// Checks a batch that a client produces, before it is stored. The checks of
    /// [`validate`](Self::validate) apply. In addition, it must be an ordinary batch with the
    /// client's timestamps, and its payload must hold the records that the header announces: the
    /// same number, with offset deltas 0, 1, 2 …, in at most
    /// `limit` decompressed bytes. The payload is decompressed piece by piece and not kept.
    ///
    /// The header's largest timestamp may be wrong; see [`restamp_time`](crate::restamp_time).
    ///
    /// # Errors
    /// The first error found. [`BatchError::Forbidden`] for control batches, transactional
    /// batches without a producer, and batches with a server's time.
    #[cfg(feature = "server")]
    pub fn validate_produced(
        &self,
        decoders: &mut Decoders,
        limit: usize,
    ) -> Result<Opened, BatchError> {
        let (header, attributes) = (&self.header, self.header.attributes);
        let bad = |field, value| Err(BatchError::BadField { field, value });
        let forbidden = |what| Err(BatchError::Forbidden { what });
        let compression = self.check_header()?;
        if header.record_count == 0 {
            return bad("record count", 0);
        }
        if attributes.is_control() {
            return forbidden("control");
        }
        if attributes.is_transactional() && header.producer.is_none() {
            return forbidden("transactional");
        }
        if attributes.is_log_append_time() {
            return forbidden("log append time");
        }
        if attributes.has_delete_horizon() {
            return forbidden("delete horizon");
        }
        if header.offset_count() != header.record_count {
            return bad("last offset delta", i64::from(header.last_offset_delta));
        }
        if compression != Compression::None {
            return contents::check(header, self.raw_payload(), decoders, limit);
        }
        // Increasing offset deltas up to this last one have no gaps.
        let mut opened = Opened::EMPTY;
        for record in self.records(self.raw_payload()) {
            let record = record?;
            opened.add_timestamp(record.timestamp);
            opened.has_null_key |= record.key.is_none();
        }
        Ok(opened)
    }

    /// Returns the payload, decompressed into at most `limit` bytes. It is borrowed if it is not
    /// compressed.
    ///
    /// # Errors
    /// [`BatchError::TooLargeDecompressed`], `Decompress`, `CodecDisabled` or
    /// `UnsupportedCompression`.
    pub fn payload(&self, limit: usize) -> Result<Cow<'a, [u8]>, BatchError> {
        let compression = self.header.attributes.compression()?;
        compression::decompress(compression, self.raw_payload(), limit)
    }

    /// Returns the records in a payload from [`payload`](Self::payload).
    #[must_use]
    pub fn records<'p>(&self, payload: &'p [u8]) -> Records<'p> {
        Records::new(&self.header, payload)
    }

    fn raw_payload(&self) -> &'a [u8] {
        self.bytes.get(HEADER_BYTES..).unwrap_or_default()
    }
}

/// An owned batch. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Batch {
    bytes: Bytes,
    header: BatchHeader,
}

impl Batch {
    /// Parses bytes that are exactly one batch.
    ///
    /// # Errors
    /// The errors of [`BatchView::parse`].
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        let header = BatchView::parse(&bytes)?.header;
        Ok(Self { bytes, header })
    }

    /// The header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes of the batch, including the header.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Borrows the batch.
    #[must_use]
    pub fn view(&self) -> BatchView<'_> {
        BatchView { bytes: &self.bytes, header: self.header.clone() }
    }

    /// Returns the payload, decompressed into at most `limit` bytes. It is a slice of the batch if
    /// it is not compressed, so that keys and values can be obtained with [`Bytes::slice_ref`].
    ///
    /// # Errors
    /// The errors of [`BatchView::payload`].
    pub fn payload(&self, limit: usize) -> Result<Bytes, BatchError> {
        match self.view().payload(limit)? {
            Cow::Borrowed(payload) => Ok(self.bytes.slice_ref(payload)),
            Cow::Owned(payload) => Ok(payload.into()),
        }
    }

    /// Returns the records in a payload from [`payload`](Self::payload).
    #[must_use]
    pub fn records<'p>(&self, payload: &'p [u8]) -> Records<'p> {
        Records::new(&self.header, payload)
    }
}

/// Separates consecutive batches without copying.
#[must_use]
pub const fn split_batches(bytes: Bytes) -> SplitBatches {
    SplitBatches { rest: bytes }
}

/// The iterator of [`split_batches`]. It ends after an error.
#[derive(Clone, Debug)]
pub struct SplitBatches {
    rest: Bytes,
}

impl Iterator for SplitBatches {
    type Item = Result<Batch, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match BatchHeader::parse(&self.rest) {
            Ok(header) => {
                let bytes = self.rest.split_to(header.size_bytes);
                Some(Ok(Batch { bytes, header }))
            }
            Err(error) => {
                self.rest.clear();
                Some(Err(error))
            }
        }
    }
}

#[cfg(test)]
mod tests;
