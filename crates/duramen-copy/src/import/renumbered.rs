//! Copies a partition with a producer, which closes its gaps. This needs no right but to write.
//!
//! The new topic contains only copied records, so its end offset is their number. Every second, the
//! offsets in the source and in the new topic are saved as a committed offset of a consumer group.
//! A later run uses them to find the first record that is missing:
//!
//! ```text
//!  source   0 … 40 (gap) 43 44 45 46 47 …      saved: source 44, target 42
//!  target   0 … 40       41 42 43] end at 44   ⇒ 44 and 45 are stored: resume at 46
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use duramen_client::{
    ConsumerOptions, Delivery, Offset, Producer, ProducerRecord, RecordHeader, Start,
};
use duramen_command::error::CliError;
use duramen_kafka::KafkaSource;
use duramen_record::{Batch, RecordView};
use futures::TryStreamExt as _;
use tokio::time::Instant;

use super::progress::Progress;
use super::target::Target;
use crate::limits;

/// Copies what the source has now. Returns the progress, and the number of records that it wrote.
pub(super) async fn copy(
    target: &Target<'_>,
    producer: &Producer,
    source: &mut KafkaSource,
) -> Result<(Progress, u64), CliError> {
    PartitionCopy { target, producer, written: 0 }.run(source).await
}

/// The copy of one partition.
struct PartitionCopy<'a> {
    target: &'a Target<'a>,
    producer: &'a Producer,
    written: u64,
}

/// The records of one fetch.
struct Sent {
    /// The offset after them in the source.
    next: Offset,
    /// The number of records that were stored by an earlier run.
    found: u64,
    deliveries: Vec<Delivery>,
}

impl PartitionCopy<'_> {
    async fn run(mut self, source: &mut KafkaSource) -> Result<(Progress, u64), CliError> {
        let (first, end) = self.target.source_bounds(source).await?;
        let begin = Progress { renumbered_from: Some(first), source: first, ..Progress::default() };
        let mut progress = self.target.saved.unwrap_or(begin);
        let is_recreated = progress.replace_topic(source.topic_id(&self.target.partition.topic));
        if progress.source > end || (is_recreated && progress.source > Offset::ZERO) {
            return Err(self.target.foreign());
        }
        let found = self.target.end.get().checked_sub(progress.target.get());
        let mut found = match found {
            Some(0) => 0,
            // Additional records must come from this import, and must still be in the source.
            Some(found) if self.target.saved.is_some() && progress.source >= first => found,
            _ => return Err(self.target.foreign()),
        };
        progress.source = progress.source.max(first);
        // Without this, the next run would not recognize the first records of this one.
        if self.target.saved != Some(progress) {
            self.target.save(progress).await?;
        }
        self.target.bar.inc_length(end.get().saturating_sub(progress.source.get()));
        let (mut next, mut saved_at) = (progress.source, Instant::now());
        let mut waiting = VecDeque::new();
        while next < end {
            let read = self.target.fetch(source, next).await?;
            let mut sent = Sent { next: read.next_offset, found: 0, deliveries: Vec::new() };
            for batch in &read.batches {
                self.send(batch, next, &mut found, &mut sent).await?;
            }
            next = read.next_offset;
            waiting.push_back(sent);
            // The next records are read while those of one fetch are being stored.
            if waiting.len() > 1 {
                self.settle(waiting.pop_front(), &mut progress).await?;
            }
            if saved_at.elapsed() >= limits::CHECKPOINT_INTERVAL {
                self.target.save(progress).await?;
                saved_at = Instant::now();
            }
        }
        if found > 0 {
            return Err(self.target.foreign());
        }
        while !waiting.is_empty() {
            self.settle(waiting.pop_front(), &mut progress).await?;
        }
        if self.target.saved != Some(progress) {
            self.target.save(progress).await?;
        }
        Ok((progress, self.written))
    }

    /// Sends the records of a batch, except for those that are already stored.
    async fn send(
        &self,
        batch: &Batch,
        from: Offset,
        found: &mut u64,
        sent: &mut Sent,
    ) -> Result<(), CliError> {
        let unreadable = |error| self.target.failed(&format!("a batch cannot be read: {error}"));
        let payload = batch.payload(limits::DECOMPRESSED_BYTES).map_err(unreadable)?;
        for record in batch.records(&payload) {
            let record = record.map_err(unreadable)?;
            if record.offset < from {
                continue;
            }
            if *found == 1 {
                self.check_is_last_stored(&record).await?;
            }
            if *found > 0 {
                *found -= 1;
                sent.found += 1;
                continue;
            }
            let record = self.produced(&record, &payload)?;
            sent.deliveries.push(self.producer.send(record).await?);
        }
        Ok(())
    }

    /// Checks that the last skipped record is the last one in the new topic. Otherwise the source
    /// was compacted or another producer has written, and records would be missing from the copy.
    async fn check_is_last_stored(&self, record: &RecordView<'_>) -> Result<(), CliError> {
        let options = ConsumerOptions {
            partitions: Some(vec![self.target.partition.partition]),
            ..ConsumerOptions::default()
        };
        let options = options.start(Start::Last(1)).until_high_watermark();
        let stored = self
            .target
            .client
            .consumer(&self.target.partition.topic, options)
            .await?
            .try_next()
            .await?;
        let is_same = stored.is_some_and(|stored| {
            (stored.timestamp, stored.key.as_deref(), stored.value.as_deref())
                == (record.timestamp, record.key, record.value)
        });
        if is_same { Ok(()) } else { Err(self.target.foreign()) }
    }

    fn produced(
        &self,
        record: &RecordView<'_>,
        payload: &Bytes,
    ) -> Result<ProducerRecord, CliError> {
        let part = |bytes: &[u8]| payload.slice_ref(bytes);
        let mut headers = Vec::with_capacity(record.headers.len());
        for header in record.headers.clone() {
            let key = std::str::from_utf8(header.key).map_err(|_| {
                let offset = record.offset;
                self.target
                    .failed(&format!("the record at {offset} has a header name that is not UTF-8"))
            })?;
            headers.push(RecordHeader { key: key.to_owned(), value: header.value.map(part) });
        }
        Ok(ProducerRecord {
            partition: Some(self.target.partition.partition),
            key: record.key.map(part),
            value: record.value.map(part),
            headers,
            timestamp: Some(record.timestamp),
        })
    }

    /// Waits until the records of a fetch are stored.
    async fn settle(
        &mut self,
        sent: Option<Sent>,
        progress: &mut Progress,
    ) -> Result<(), CliError> {
        let Some(sent) = sent else { return Ok(()) };
        progress.target = progress.target.saturating_add(sent.found);
        for delivery in sent.deliveries {
            if delivery.await?.offset != progress.target {
                return Err(self.target.foreign());
            }
            progress.target = progress.target.next();
            self.written += 1;
        }
        self.target.bar.inc(sent.next.get().saturating_sub(progress.source.get()));
        progress.source = sent.next;
        progress.records = progress.target.get();
        Ok(())
    }
}
