//! Reads single records and attachments, and keeps their batches and entries open for a while.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use duramen_record::{Batch, PlainRecord, RecordsCursor, split_batches};
use duramen_types::{LedgerEntry, LedgerId, Offset, Timestamp, TopicPartition};

use crate::CacheMemory;
use crate::error::ReadError;
use crate::format::{
    self, Attachment, AttachmentKind, Change, LedgerChange, RouteChange, StoredRecord,
};
use crate::limits;
use crate::outbox::Outgoing;
use crate::partition::Partition;
use crate::private::Owner;

/// An opened batch remembers the position of every so many records.
const CURSOR_INTERVAL: usize = 16;

/// Memory of a cached batch besides its bytes.
const BATCH_OVERHEAD_BYTES: usize = 512;

/// The result of reading a message's record.
#[derive(Debug)]
pub(crate) enum Found {
    Record(StoredRecord),
    TooLarge,
    Trimmed,
    /// The offset belongs to the marker or an aborted record of a transaction, or to a private record
    /// of another owner, or compaction has removed its record.
    Skipped,
}

/// The attachments and outputs of a ledger entry.
#[derive(Debug, Default)]
pub(crate) struct EntryContents {
    pub(crate) attachments: BTreeMap<(LedgerId, Offset, AttachmentKind), Attachment>,
    pub(crate) outputs: BTreeMap<TopicPartition, Vec<Outgoing>>,
}

impl EntryContents {
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, ReadError> {
        decode_entry(payload).map(|cached| cached.value)
    }

    pub(crate) fn into_changes(self) -> impl Iterator<Item = Change> {
        let attachments = self.attachments.into_iter().map(|((id, offset, _), attachment)| {
            Change::Ledger(id, LedgerChange::Attach(offset, Box::new(attachment)))
        });
        attachments.chain(self.outputs.into_iter().flat_map(|(destination, records)| {
            let outputs = records.into_iter().map(RouteChange::from);
            outputs.map(move |output| Change::Route(destination, output))
        }))
    }
}

#[derive(Debug)]
pub(crate) struct Records {
    /// The batches by their base offset. An empty batch may be listed under a later one of its offsets.
    batches: BTreeMap<Offset, Cached<OpenBatch>>,
    entries: BTreeMap<LedgerEntry, Cached<EntryContents>>,
    bytes: usize,
    /// Memory of the caches of all partitions of the node.
    memory: Arc<CacheMemory>,
    swept_at: Duration,
    /// Bytes that were read or decompressed in this round.
    pub(crate) loaded_bytes: usize,
    /// The size of the largest deliverable message.
    pub(crate) message_bytes_max: usize,
}

#[derive(Debug)]
struct Cached<T> {
    value: T,
    bytes: usize,
    /// Whether it was used since the last sweep.
    is_used: bool,
}

#[derive(Debug)]
struct OpenBatch {
    batch: Batch,
    append_time: Timestamp,
    /// The decompressed records, after the first read.
    payload: Option<Bytes>,
    /// The offsets of the records, if the batch is open and compaction has removed some.
    offsets: Option<Vec<Offset>>,
    /// The position after each [`CURSOR_INTERVAL`] records, as far as they were read.
    cursors: Vec<RecordsCursor>,
    /// The number and the position of the record after the one that was read last.
    next: Option<(usize, RecordsCursor)>,
}

impl Records {
    pub(crate) fn new(memory: Arc<CacheMemory>) -> Self {
        let (batches, entries) = (BTreeMap::new(), BTreeMap::new());
        Self {
            batches,
            entries,
            bytes: 0,
            memory,
            swept_at: Duration::ZERO,
            loaded_bytes: 0,
            message_bytes_max: limits::MESSAGE_BYTES_MAX,
        }
    }

    pub(crate) fn record(
        &mut self,
        log: &dyn Partition,
        offset: Offset,
        reader: Owner,
    ) -> Result<Found, ReadError> {
        if let Some(found) = self.cached_record(offset, reader)? {
            return Ok(found);
        }
        self.make_room();
        for stored in log.read(offset)? {
            for batch in split_batches(stored.batches) {
                let batch = batch.map_err(ReadError::new)?;
                let (base, end) = (batch.header().base_offset, batch.header().next_offset());
                // Compaction joins empty batches, so this one may overlap some that are cached.
                let is_joined = batch.header().record_count == 0 && (base..end).contains(&offset);
                self.insert(if is_joined { offset } else { base }, batch, stored.append_time);
            }
        }
        Ok(self.cached_record(offset, reader)?.unwrap_or(Found::Trimmed))
    }

    /// Whether [`Self::record`] finds an offset without reading the log.
    pub(crate) fn contains(&self, offset: Offset) -> bool {
        let last = self.batches.range(..=offset).next_back();
        last.is_some_and(|(_, it)| offset < it.value.batch.header().next_offset())
    }

    /// Returns the end of the empty batch in which [`Self::record`] has just found an offset.
    pub(crate) fn empty_until(&self, offset: Offset) -> Option<Offset> {
        let header = self.batches.range(..=offset).next_back()?.1.value.batch.header();
        (header.record_count == 0 && offset < header.next_offset()).then(|| header.next_offset())
    }

    fn insert(&mut self, from: Offset, batch: Batch, append_time: Timestamp) {
        if let Entry::Vacant(vacant) = self.batches.entry(from) {
            let bytes = batch.bytes().len() + BATCH_OVERHEAD_BYTES;
            let value = OpenBatch {
                batch,
                append_time,
                payload: None,
                offsets: None,
                cursors: vec![],
                next: None,
            };
            vacant.insert(Cached { value, bytes, is_used: false });
            self.charge(bytes);
        }
    }

    fn cached_record(&mut self, offset: Offset, reader: Owner) -> Result<Option<Found>, ReadError> {
        let Some((&base_offset, cached)) = self.batches.range_mut(..=offset).next_back() else {
            return Ok(None);
        };
        if offset >= cached.value.batch.header().next_offset() {
            return Ok(None);
        }
        if cached.value.batch.header().record_count == 0 {
            return Ok(Some(Found::Skipped));
        }
        let was_open = cached.value.payload.is_some();
        let found = cached.value.read(offset, self.message_bytes_max, reader)?;
        cached.is_used = true;
        let opened_bytes = cached.value.payload.as_ref().map_or(0, Bytes::len);
        if !was_open && opened_bytes > cached.bytes {
            // The batch is compressed. It is set aside while others make room for its records.
            let Some(mut opened) = self.batches.remove(&base_offset) else { return Ok(None) };
            self.make_room();
            opened.bytes += opened_bytes;
            self.batches.insert(base_offset, opened);
            self.charge(opened_bytes);
        }
        Ok(Some(found))
    }

    /// Returns the contents of a ledger entry; nothing if it was trimmed.
    pub(crate) fn entry(
        &mut self,
        log: &dyn Partition,
        id: LedgerEntry,
    ) -> Result<&EntryContents, ReadError> {
        let mut cached = match self.entries.remove(&id) {
            Some(cached) => cached,
            None => {
                self.make_room();
                let cached = decode_entry(&log.read_entry(id)?.unwrap_or_default())?;
                self.charge(cached.bytes);
                cached
            }
        };
        cached.is_used = true;
        Ok(&self.entries.entry(id).or_insert(cached).value)
    }

    /// Discards what was not used recently, if it is time to do so.
    pub(crate) fn expire(&mut self, now: Duration) {
        if now >= self.swept_at + limits::CACHE_INTERVAL {
            self.swept_at = now;
            self.sweep();
        }
    }

    /// When to call [`Self::expire`].
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        (self.bytes > 0).then(|| self.swept_at + limits::CACHE_INTERVAL)
    }

    /// Discards batches while the node's cache is over its limit.
    pub(crate) fn make_room(&mut self) {
        // The second sweep discards everything.
        for _ in 0..2 {
            if self.memory.must_shrink(self.bytes) {
                self.sweep();
            }
        }
    }

    fn sweep(&mut self) {
        let freed = sweep(&mut self.batches) + sweep(&mut self.entries);
        self.bytes -= freed;
        self.memory.used.fetch_sub(freed, Ordering::Relaxed);
    }

    fn charge(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.loaded_bytes += bytes;
        self.memory.used.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Removes the items that were not used since the last sweep. Returns their size.
fn sweep<K: Ord, T>(items: &mut BTreeMap<K, Cached<T>>) -> usize {
    let unused = items.extract_if(.., |_, cached| !std::mem::take(&mut cached.is_used));
    unused.map(|(_, cached)| cached.bytes).sum()
}

fn decode_entry(payload: &[u8]) -> Result<Cached<EntryContents>, ReadError> {
    let (mut contents, mut bytes) = (EntryContents::default(), payload.len() + 1);
    for change in format::decode(payload) {
        match change.map_err(ReadError::new)? {
            Change::Ledger(id, LedgerChange::Attach(offset, attachment)) => {
                bytes += attachment.bytes();
                contents.attachments.insert((id, offset, attachment.kind()), *attachment);
            }
            Change::Route(destination, RouteChange::Output(record)) => {
                bytes += record.memory_bytes();
                let output = Outgoing { record: *record, is_private: false };
                contents.outputs.entry(destination).or_default().push(output);
            }
            Change::Route(destination, RouteChange::PrivateOutput(record)) => {
                bytes += record.memory_bytes();
                let output = Outgoing { record: *record, is_private: true };
                contents.outputs.entry(destination).or_default().push(output);
            }
            _ => {}
        }
    }
    Ok(Cached { value: contents, bytes, is_used: true })
}

impl OpenBatch {
    /// Reads the record at an offset that the batch covers.
    fn read(
        &mut self,
        offset: Offset,
        bytes_max: usize,
        reader: Owner,
    ) -> Result<Found, ReadError> {
        let payload = match &self.payload {
            Some(payload) => payload,
            None => {
                let payload = self.batch.payload(limits::OPENED_BATCH_BYTES);
                self.payload.insert(payload.map_err(ReadError::new)?)
            }
        };
        let header = self.batch.header();
        if header.record_count < header.offset_count() && self.offsets.is_none() {
            let offsets = self.batch.records(payload).map(|record| record.map(|it| it.offset));
            self.offsets = Some(offsets.collect::<Result<_, _>>().map_err(ReadError::new)?);
        }
        let number = match &self.offsets {
            Some(offsets) => offsets.binary_search(&offset).ok(),
            None => usize::try_from(offset.distance_from(header.base_offset)).ok(),
        };
        let Some(number) = number else { return Ok(Found::Skipped) };
        let known = self.cursors.len().min(number / CURSOR_INTERVAL);
        let stored = known.checked_sub(1).map(|last| (known * CURSOR_INTERVAL, self.cursors[last]));
        let starts = stored.into_iter().chain(self.next.filter(|(next, _)| *next <= number));
        let (mut next, mut records) = match starts.max_by_key(|(next, _)| *next) {
            Some((next, cursor)) => (next, self.batch.records(payload).resume(cursor)),
            None => (0, self.batch.records(payload)),
        };
        let view = loop {
            let view = records.next().ok_or_else(|| ReadError::new("a batch lacks records"))?;
            let view = view.map_err(ReadError::new)?;
            next += 1;
            if next == (self.cursors.len() + 1) * CURSOR_INTERVAL {
                self.cursors.push(records.cursor());
            }
            if next > number {
                break view;
            }
        };
        self.next = Some((next, records.cursor()));
        if view.memory_bytes() > bytes_max {
            return Ok(Found::TooLarge);
        }
        let mut record = PlainRecord::from_view(view, payload);
        let is_private = header.attributes.is_private();
        if is_private && !reader.claims(&mut record) {
            return Ok(Found::Skipped);
        }
        Ok(Found::Record(StoredRecord { record, append_time: self.append_time, is_private }))
    }
}
