//! The stored form of a page: a list of [`Item`]s in the format of `postcard`, back to back. Unlike
//! a ledger entry, a page contains no id and no log index of its cluster.

use bytes::Bytes;
use duramen_record::{Batch, BatchBuilder, Compression, PlainRecord};
use duramen_types::{Offset, PartitionId, Timestamp};
use serde::{Deserialize, Serialize};

use super::PageError;
use crate::format::{MarkBlock, Message, Origin, Routing};
use crate::ledger::Totals;
use crate::limits;

/// The order of the variants and fields defines the bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Item<'a> {
    /// The first item of a ledger's first page.
    Begin {
        origin: Origin,
        frontier: Offset,
        totals: Totals,
    },
    Message(Offset, Message),
    /// The append time and the record of the preceding message, if retention has deleted it.
    Record(Timestamp, &'a [u8]),
    /// The last error of the preceding message.
    Error(&'a str),
    /// The first item of a page of outputs. `number` counts the pages of this destination.
    Destination {
        topic: &'a str,
        partition: PartitionId,
        number: usize,
    },
    Output(&'a [u8]),
    /// The name of a session, when its state was stored, and that state. Needs feature level 12.
    State(&'a [u8], Timestamp, &'a [u8]),
    /// Recent duplicates. They follow `Begin`, and are written from feature level 14.
    Mark(MarkBlock),
    /// Follows `Begin`. Needs feature level 14.
    Routing(Box<Routing>),
    /// Like `Output`, for a private batch. Needs feature level 14.
    PrivateOutput(&'a [u8]),
}

impl Item<'_> {
    pub(super) fn write(&self, page: &mut Vec<u8>) -> Result<(), PageError> {
        postcard::to_extend(self, page)?;
        Ok(())
    }
}

/// Removes the first item from a page.
pub(super) fn next_item<'a>(page: &mut &'a [u8]) -> Result<Option<Item<'a>>, PageError> {
    if page.is_empty() {
        return Ok(None);
    }
    let item;
    (item, *page) = postcard::take_from_bytes(page)?;
    Ok(Some(item))
}

/// Encodes a record as a batch. Its size in memory can then be checked before it is decoded.
pub(super) fn encode_record(record: &PlainRecord) -> Result<Bytes, PageError> {
    let mut builder = BatchBuilder::new(Compression::None);
    record.append_to(&mut builder)?;
    Ok(builder.finish(None)?)
}

/// Decodes a record, and adds its size in memory to that of the page's earlier records.
pub(super) fn decode_record(bytes: &[u8], memory: &mut usize) -> Result<PlainRecord, PageError> {
    let batch = Batch::parse(Bytes::copy_from_slice(bytes))?;
    let payload = batch.payload(bytes.len())?;
    let view =
        batch.records(&payload).next().ok_or(PageError::Impossible("a batch is empty"))??;
    *memory += view.memory_bytes();
    if *memory > limits::PAGE_RECORD_BYTES_MAX {
        return Err(PageError::Impossible("the records are too large"));
    }
    Ok(PlainRecord::from_view(view, &payload))
}
