//! Checks the records of a compressed batch while its payload is decompressed. Only one piece of
//! the payload is in memory at a time, however large the records are.

use std::io::{BufRead, ErrorKind};

use duramen_types::Timestamp;

use crate::compression::lz4;
use crate::format::NO_TIMESTAMP;
use crate::{BatchError, BatchHeader, Compression, Decoders, varint};

/// Largest size of a varint.
const VARINT_BYTES_MAX: usize = 10;

/// A summary of a validated payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Bytes that the decoder wrote: the decompressed payload, or more for LZ4 frames with large
    /// blocks; 0 for an uncompressed batch.
    pub bytes: usize,
    /// Largest timestamp of the records.
    pub max_timestamp: Timestamp,
    /// Smallest timestamp of the records that have one.
    pub min_timestamp: Timestamp,
    /// Whether a record has no key.
    pub has_null_key: bool,
}

impl Opened {
    pub(crate) const EMPTY: Self = Self {
        bytes: 0,
        max_timestamp: Timestamp::MIN,
        min_timestamp: Timestamp::from_millis(i64::MAX),
        has_null_key: false,
    };

    #[inline]
    pub(crate) fn add_timestamp(&mut self, timestamp: Timestamp) {
        self.max_timestamp = self.max_timestamp.max(timestamp);
        if timestamp != NO_TIMESTAMP {
            self.min_timestamp = self.min_timestamp.min(timestamp);
        }
    }
}

/// Checks that a compressed payload holds the records that the header announces: the same number,
/// with offset deltas 0, 1, 2 …, and nothing after them. The decompressed payload may have at most
/// `limit` bytes.
pub(crate) fn check(
    header: &BatchHeader,
    payload: &[u8],
    decoders: &mut Decoders,
    limit: usize,
) -> Result<Opened, BatchError> {
    let compression = header.attributes.compression()?;
    let malformed = BatchError::Decompress { compression };
    match compression {
        Compression::None => walk(header, &mut &payload[..], limit),
        Compression::Gzip => walk(header, &mut decoders.gzip(payload), limit),
        Compression::Snappy => walk(header, &mut decoders.snappy(payload, limit), limit),
        Compression::Lz4 => {
            let Some(mut decoder) = Decoders::lz4(payload) else { return Err(malformed) };
            let mut opened = walk(header, &mut decoder, limit)?;
            // The payload is exactly one frame. After an empty block, the decoder expects more.
            if !decoder.get_ref().is_empty() || decoder.fill_buf().is_err() {
                return Err(malformed);
            }
            opened.bytes = opened.bytes.max(lz4::large_block_bytes(payload));
            Ok(opened)
        }
        Compression::Zstd => {
            let mut decoder = decoders.zstd(payload).map_err(|_| malformed)?;
            walk(header, &mut decoder, limit)
        }
    }
}

/// Reads all records of a decompressed payload.
fn walk(
    header: &BatchHeader,
    payload: &mut impl BufRead,
    limit: usize,
) -> Result<Opened, BatchError> {
    let mut contents = Contents {
        payload,
        compression: header.attributes.compression()?,
        limit,
        base_timestamp: header.base_timestamp.as_millis(),
        opened: Opened::EMPTY,
        index: 0,
        taken: 0,
        end: 0,
    };
    let expected = header.record_count;
    while !contents.piece()?.is_empty() {
        if contents.index == expected {
            return Err(BatchError::RecordCount { expected });
        }
        contents.record()?;
    }
    if contents.index != expected {
        return Err(BatchError::RecordCount { expected });
    }
    Ok(Opened { bytes: contents.taken, ..contents.opened })
}

/// A decompressed payload that is read from its start.
struct Contents<'a, R> {
    payload: &'a mut R,
    compression: Compression,
    limit: usize,
    base_timestamp: i64,
    opened: Opened,
    /// Index of the current record in the batch.
    index: u32,
    /// Number of bytes that have been read.
    taken: usize,
    /// End of the current record, counted like `taken`.
    end: usize,
}

impl<R: BufRead> Contents<'_, R> {
    /// Returns the bytes that are decompressed and not yet read. Empty at the end of the payload.
    fn piece(&mut self) -> Result<&[u8], BatchError> {
        let (compression, limit) = (self.compression, self.limit);
        self.payload.fill_buf().map_err(|error| match error.kind() {
            ErrorKind::FileTooLarge => BatchError::TooLargeDecompressed { limit },
            _ => BatchError::Decompress { compression },
        })
    }

    fn take(&mut self, bytes: usize) {
        self.payload.consume(bytes);
        self.taken += bytes;
    }

    const fn bad(&self, part: &'static str) -> BatchError {
        BatchError::BadRecord { index: self.index, part }
    }

    /// Reads one record. Its layout is in `records.rs`.
    fn record(&mut self) -> Result<(), BatchError> {
        self.end = usize::MAX;
        let length = self.length("length")?.ok_or(self.bad("length"))?;
        self.end = self
            .taken
            .checked_add(length)
            .filter(|end| *end <= self.limit)
            .ok_or(BatchError::TooLargeDecompressed { limit: self.limit })?;
        self.skip(1, "attributes")?;
        let delta = self.varint("timestamp delta")?;
        let timestamp =
            self.base_timestamp.checked_add(delta).ok_or(self.bad("timestamp delta"))?;
        self.opened.add_timestamp(Timestamp::from_millis(timestamp));
        if self.varint("offset delta")? != i64::from(self.index) {
            return Err(self.bad("offset delta"));
        }
        match self.length("key")? {
            Some(length) => self.skip(length, "key")?,
            None => self.opened.has_null_key = true,
        }
        self.nullable("value")?;
        let headers = self.length("headers")?.ok_or(self.bad("headers"))?;
        for _ in 0..headers {
            let key = self.length("headers")?.ok_or(self.bad("headers"))?;
            self.skip(key, "headers")?;
            self.nullable("headers")?;
        }
        if self.taken != self.end {
            return Err(self.bad("headers"));
        }
        self.index += 1;
        Ok(())
    }

    /// Skips a field that follows its length.
    fn nullable(&mut self, part: &'static str) -> Result<(), BatchError> {
        match self.length(part)? {
            Some(length) => self.skip(length, part),
            None => Ok(()),
        }
    }

    /// Reads a 32-bit length. Returns `None` for -1.
    fn length(&mut self, part: &'static str) -> Result<Option<usize>, BatchError> {
        match i32::try_from(self.varint(part)?) {
            Ok(-1) => Ok(None),
            Ok(length) => usize::try_from(length).map(Some).map_err(|_| self.bad(part)),
            Err(_) => Err(self.bad(part)),
        }
    }

    fn varint(&mut self, part: &'static str) -> Result<i64, BatchError> {
        let piece = self.piece()?;
        let mut rest = piece;
        let (value, bytes) = match varint::take(&mut rest) {
            Some(value) => (value, piece.len() - rest.len()),
            // An empty piece is final, although the LZ4 decoder would continue after it.
            None if piece.is_empty() => return Err(self.bad(part)),
            None if piece.len() >= VARINT_BYTES_MAX => return Err(self.bad(part)),
            None => return self.split_varint(part),
        };
        self.take(bytes);
        if self.taken > self.end { Err(self.bad(part)) } else { Ok(value) }
    }

    /// Reads a varint that continues in the next piece.
    fn split_varint(&mut self, part: &'static str) -> Result<i64, BatchError> {
        let mut bytes = [0; VARINT_BYTES_MAX];
        for place in 0..VARINT_BYTES_MAX {
            let Some(&byte) = self.piece()?.first() else { return Err(self.bad(part)) };
            self.take(1);
            bytes[place] = byte;
            if byte & 0x80 == 0 {
                let value = varint::take(&mut &bytes[..=place]).ok_or(self.bad(part))?;
                return if self.taken > self.end { Err(self.bad(part)) } else { Ok(value) };
            }
        }
        Err(self.bad(part))
    }

    fn skip(&mut self, mut bytes: usize, part: &'static str) -> Result<(), BatchError> {
        if bytes > self.end.saturating_sub(self.taken) {
            return Err(self.bad(part));
        }
        while bytes > 0 {
            let piece = self.piece()?.len().min(bytes);
            if piece == 0 {
                return Err(self.bad(part));
            }
            self.take(piece);
            bytes -= piece;
        }
        Ok(())
    }
}
