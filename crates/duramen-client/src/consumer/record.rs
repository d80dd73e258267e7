//! The batches and records that a consumer returns.

use std::sync::Arc;

use bytes::Bytes;
use duramen_record::{Batch, BatchError, RecordView, Records};
use duramen_types::{Offset, PartitionId, Timestamp};

use crate::{RecordHeader, TimeRange, limits};

/// A stored record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionId,
    /// The offset.
    pub offset: Offset,
    /// The creation time, or the append time if the topic is configured so.
    pub timestamp: Timestamp,
    /// The key; `None` is null.
    pub key: Option<Bytes>,
    /// The value; `None` is null.
    pub value: Option<Bytes>,
    /// The headers.
    pub headers: Vec<RecordHeader>,
}

impl ConsumerRecord {
    /// Returns the value of the last header with this key.
    #[must_use]
    pub fn header(&self, key: &str) -> Option<&Bytes> {
        self.headers.iter().rfind(|header| header.key == key)?.value.as_ref()
    }

    /// The memory of the key, the value and the headers.
    pub(crate) fn size_bytes(&self) -> usize {
        let len = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|it| size_of_val(it) + it.key.len() + len(&it.value));
        len(&self.key) + len(&self.value) + headers.sum::<usize>()
    }
}

/// A stored batch, limited to the records from the consumer's position to its end. Keys and values
/// are slices of the batch's memory.
#[derive(Clone, Debug)]
pub struct ConsumerBatch {
    topic: Arc<str>,
    partition: PartitionId,
    batch: Batch,
    payload: Bytes,
    from: Offset,
    until: Offset,
    /// Records with other timestamps are skipped.
    pub(super) times: TimeRange,
}

impl ConsumerBatch {
    /// Decompresses a batch and checks all of its records once, so that iterating cannot fail.
    pub(crate) fn open(
        topic: &Arc<str>,
        partition: PartitionId,
        batch: Batch,
        range: (Offset, Offset),
    ) -> Result<Self, BatchError> {
        let payload = batch.payload(limits::DECOMPRESSED_BYTES)?;
        batch.records(&payload).check()?;
        let topic = Arc::clone(topic);
        Ok(Self {
            topic,
            partition,
            batch,
            payload,
            from: range.0,
            until: range.1,
            times: TimeRange::default(),
        })
    }

    /// The topic.
    #[must_use]
    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    /// The partition.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The batch, with its header and all of its records.
    #[must_use]
    pub const fn batch(&self) -> &Batch {
        &self.batch
    }

    /// The first offset of the returned range. In a compacted topic, there may be no record at this
    /// offset.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        self.from.max(self.batch.header().base_offset)
    }

    /// The consumer's position after this batch.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.until.min(self.batch.header().next_offset())
    }

    /// The number of records. In a compacted topic or with a time range, this is an upper bound.
    #[must_use]
    pub fn record_count(&self) -> u64 {
        let given = self.next_offset().distance_from(self.first_offset());
        given.min(self.batch.header().record_count.into())
    }

    /// Iterates over the records without allocating.
    pub fn views(&self) -> impl Iterator<Item = RecordView<'_>> {
        let (from, until) = (self.from, self.until);
        self.records_raw()
            .filter_map(Result::ok)
            .filter(move |record| record.offset >= from && record.offset < until)
            .filter(move |record| self.times.contains(record.timestamp))
    }

    pub(crate) fn has_records(&self) -> bool {
        // Transaction markers are not visible to consumers.
        !self.batch.header().attributes.is_control() && self.views().next().is_some()
    }

    pub(crate) fn into_parts(self) -> (Batch, Offset, Offset) {
        (self.batch, self.from, self.until)
    }

    fn records_raw(&self) -> Records<'_> {
        self.batch.records(&self.payload)
    }
}

impl IntoIterator for ConsumerBatch {
    type Item = ConsumerRecord;
    type IntoIter = ConsumerRecords;

    fn into_iter(self) -> ConsumerRecords {
        let cursor = self.records_raw().cursor();
        ConsumerRecords { batch: self, cursor }
    }
}

/// An iterator over the records of one batch that owns the batch.
#[derive(Clone, Debug)]
pub struct ConsumerRecords {
    batch: ConsumerBatch,
    cursor: duramen_record::RecordsCursor,
}

impl ConsumerRecords {
    pub(crate) fn is_of(&self, partition: PartitionId) -> bool {
        self.batch.partition == partition
    }

    /// The offset after the last returned record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.batch.from
    }

    pub(crate) fn into_batch(self) -> ConsumerBatch {
        self.batch
    }
}

impl Iterator for ConsumerRecords {
    type Item = ConsumerRecord;

    fn next(&mut self) -> Option<ConsumerRecord> {
        let batch = &self.batch;
        let mut records = batch.records_raw().resume(self.cursor);
        let record = loop {
            match records.next() {
                // `open` has already checked all records, so there are no errors here.
                None | Some(Err(_)) => break None,
                Some(Ok(record)) if record.offset < batch.from => {}
                Some(Ok(record)) if record.offset >= batch.until => break None,
                Some(Ok(record)) if !batch.times.contains(record.timestamp) => {}
                Some(Ok(record)) => break Some(own(batch, &record)),
            }
        };
        self.cursor = records.cursor();
        self.batch.from = match &record {
            Some(record) => record.offset.next(),
            None => self.batch.next_offset().max(self.batch.from),
        };
        record
    }
}

/// Creates a record whose key and value are slices of the batch's memory.
fn own(batch: &ConsumerBatch, record: &RecordView<'_>) -> ConsumerRecord {
    let slice = |field: &[u8]| batch.payload.slice_ref(field);
    let headers = record.headers.clone().map(|header| RecordHeader {
        key: String::from_utf8_lossy(header.key).into_owned(),
        value: header.value.map(slice),
    });
    ConsumerRecord {
        topic: Arc::clone(&batch.topic),
        partition: batch.partition,
        offset: record.offset,
        timestamp: record.timestamp,
        key: record.key.map(slice),
        value: record.value.map(slice),
        headers: headers.collect(),
    }
}
