//! Record batches, version 2 (Kafka's format): build, parse, validate, compress, checksum.
//!
//! Producers build batches, logs store them unchanged, and consumers verify them. This crate does
//! no I/O and knows nothing of topics, Raft or network protocols.
//!
//! - [`BatchBuilder`] builds a batch. [`stamp`] sets the two fields that belong to the server, and
//!   [`restamp_producer`] sets those of the producer.
//! - [`BatchView`] borrows a batch, and [`Batch`] owns one. [`split_batches`] separates consecutive
//!   batches.
//! - [`Records`] iterates over the records of a batch and borrows from its (decompressed) payload.
//! - [`partition_for_key`] is Kafka's default partitioner.
//!
//! Decoders accept any bytes and return a value or a typed error. They never panic, and never
//! allocate memory just because of a length field.

mod batch;
mod builder;
mod compression;
#[cfg(feature = "server")]
mod contents;
mod control;
mod error;
mod format;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod limits;
mod partitioner;
mod plain;
mod records;
#[cfg(feature = "server")]
mod retain;
mod varint;

pub use batch::{Batch, BatchView, SplitBatches, split_batches};
pub use builder::{BatchBuilder, RecordRef, record_bytes};
#[cfg(feature = "server")]
pub use compression::Decoders;
pub use compression::{Compression, UnknownCompression};
#[cfg(feature = "server")]
pub use contents::Opened;
pub use control::{Marker, empty_batch, hide_batches};
pub use error::{BatchError, BuildError};
pub use format::{
    Attributes, BatchHeader, BatchTime, NO_TIMESTAMP, ProducerStamp, restamp_producer,
    restamp_time, stamp,
};
pub use limits::{BATCH_BYTES_MAX, HEADER_BYTES, RECORDS_MAX};
pub use partitioner::{murmur2, partition_for_key};
pub use plain::{PlainRecord, overhead_bytes};
pub use records::{HeaderRef, Headers, RecordView, Records, RecordsCursor};
#[cfg(feature = "server")]
pub use retain::{RetainError, detach, remove_records, retain_records};
