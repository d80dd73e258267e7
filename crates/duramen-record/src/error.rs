//! Errors of parsing and building batches.

use duramen_types::{Offset, Term};
use thiserror::Error;

use crate::Compression;

/// Why data is not a valid batch.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BatchError {
    /// The data ends before the end of the batch.
    #[error("batch is truncated: {needed} bytes needed, {available} available")]
    Truncated {
        /// Bytes that the batch needs, as far as known.
        needed: usize,
        /// Bytes available.
        available: usize,
    },
    /// The length field is negative or smaller than a header.
    #[error("invalid batch length {length}")]
    BadLength {
        /// The length field.
        length: i32,
    },
    /// More data follows although exactly one batch was expected.
    #[error("{trailing} bytes follow the batch")]
    TrailingBytes {
        /// Number of extra bytes.
        trailing: usize,
    },
    /// The batch has another format version.
    #[error("batch format version {magic} is not supported; only version 2 is")]
    UnsupportedMagic {
        /// The version byte.
        magic: i8,
    },
    /// The checksum does not match the data.
    #[error(
        "batch at offset {base_offset} fails its checksum: {stored:#010x} stored, {computed:#010x} computed"
    )]
    BadChecksum {
        /// Base offset of the batch.
        base_offset: Offset,
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the data.
        computed: u32,
    },
    /// A header field has an invalid value.
    #[error("invalid value {value} in batch header field {field}")]
    BadField {
        /// Name of the field.
        field: &'static str,
        /// Its value.
        value: i64,
    },
    /// The compression codec does not exist.
    #[error("unknown compression codec {codec}")]
    UnsupportedCompression {
        /// Bits 0 to 2 of the attributes.
        codec: u8,
    },
    /// The program was built without the codec.
    #[error("reading {compression} batches needs the feature `{compression}` of duramen-client")]
    CodecDisabled {
        /// The codec.
        compression: Compression,
    },
    /// The payload cannot be decompressed.
    #[error("could not decompress the {compression} payload")]
    Decompress {
        /// The codec.
        compression: Compression,
    },
    /// The decompressed payload exceeds the caller's limit.
    #[error("payload decompresses to more than {limit} bytes")]
    TooLargeDecompressed {
        /// The limit.
        limit: usize,
    },
    /// A record is malformed.
    #[error("record {index} has an invalid {part}")]
    BadRecord {
        /// The record's index in the batch, starting at 0.
        index: u32,
        /// The invalid part of the record.
        part: &'static str,
    },
    /// The payload's number of records differs from the header's.
    #[error("batch header announces {expected} records, but the payload has another number")]
    RecordCount {
        /// The number in the header.
        expected: u32,
    },
    /// A client sent a kind of batch that it may not write.
    #[error("{what} batches are not accepted from clients")]
    Forbidden {
        /// The kind of batch.
        what: &'static str,
    },
    /// The leader epoch exceeds the 31 bits of its field.
    #[error("leader epoch {epoch} does not fit in a batch header")]
    LeaderEpochRange {
        /// The epoch.
        epoch: Term,
    },
    /// The offset exceeds the 63 bits of its field.
    #[error("base offset {offset} does not fit in a batch header")]
    OffsetRange {
        /// The offset.
        offset: Offset,
    },
}

/// Why a record cannot be added or a batch cannot be built.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BuildError {
    /// The batch would exceed the format's limit of 2 GiB.
    #[error("batch would have {bytes} bytes, more than the format allows")]
    TooLarge {
        /// Size of the batch with the record.
        bytes: usize,
    },
    /// The record's timestamp is too far from the first record's to be stored as a difference.
    #[error("timestamp {timestamp} ms is too far from the batch's first, {base} ms")]
    TimestampRange {
        /// The record's timestamp, in milliseconds.
        timestamp: i64,
        /// The first record's timestamp, in milliseconds.
        base: i64,
    },
    /// A batch must have at least one record.
    #[error("batch has no records")]
    Empty,
    /// The producer's id, epoch or sequence number exceeds its signed header field.
    #[error("producer {field} {value} does not fit in a batch header")]
    ProducerRange {
        /// Name of the field.
        field: &'static str,
        /// Its value.
        value: u64,
    },
    /// Compression failed. Memory ran out, or the codec is not [writable](Compression::is_writable).
    #[error("could not compress with {compression}")]
    Compress {
        /// The codec.
        compression: Compression,
    },
}
