//! Copies the partitions of a topic.
//!
//! The new topic contains only copied records, so its end offset is their number. Every second, the
//! offsets in the source and in the new topic are saved as a committed offset of a consumer group.
//! A later run uses them to find the first record that is missing:
//!
//! ```text
//!  source   0 … 40 (gap) 43 44 45 46 47 …      saved: source 44, target 42
//!  target   0 … 40       41 42 43] end at 44   ⇒ 44 and 45 are stored: resume at 46
//! ```

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use duramen_client::{
    Client, ConsumerOptions, Delivery, ErrorCode, GroupOffset, NamedPartition, Offset, PartitionId,
    Producer, ProducerOptions, ProducerRecord, RecordHeader, Start,
};
use duramen_command::error::CliError;
use duramen_kafka::KafkaSource;
use duramen_record::{Batch, RecordView};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use indicatif::ProgressBar;
use tokio::time::Instant;

use crate::limits;

/// The progress of a partition. Every record of the source before the offset `source` is stored
/// before the offset `target`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The first offset that the source had when the import began.
    pub(super) first: Offset,
    /// The next offset of the source.
    pub(super) source: Offset,
    /// The next offset of the new topic.
    pub(super) target: Offset,
}

impl Progress {
    /// Returns the metadata for the committed offset.
    fn text(self) -> String {
        format!("first={} source={}", self.first, self.source)
    }

    fn parse(text: &str, target: Offset) -> Option<Self> {
        let (first, source) = text.strip_prefix("first=")?.split_once(" source=")?;
        let (first, source) = (first.parse().ok()?, source.parse().ok()?);
        Some(Self { first: Offset::new(first), source: Offset::new(source), target })
    }
}

/// A copied topic.
#[derive(Debug)]
pub(super) struct TopicCopy {
    /// The name.
    pub(super) name: String,
    /// The partitions in their order.
    pub(super) partitions: Vec<Progress>,
    /// Records written by this run.
    pub(super) written: u64,
}

impl TopicCopy {
    /// Copies all records that are currently in the source.
    pub(super) async fn run(
        client: &Client,
        source: &KafkaSource,
        (name, partitions): (&str, usize),
        bar: &ProgressBar,
    ) -> Result<Self, CliError> {
        let group = format!("import.{}", source.cluster());
        let saved = saved(client, &group, name).await?;
        let ends = client.admin().list_offsets(name, &BTreeMap::new()).await?;
        let options = ProducerOptions::for_copy(&client.admin().describe_topic(name).await?);
        let producer = client.producer(name, options).await?;
        let partitions = (0..u32::try_from(partitions).unwrap_or(u32::MAX)).map(PartitionId::new);
        let copies = partitions.map(|partition| {
            let end = ends.get(&partition).map_or(Offset::ZERO, |offsets| offsets.high_watermark);
            let copy = PartitionCopy {
                client,
                group: &group,
                topic: name,
                partition,
                producer: &producer,
                bar,
                progress: saved.get(&partition).copied(),
                written: 0,
            };
            copy.run(source.another(), end)
        });
        let copied: Result<Vec<(Progress, u64)>, CliError> =
            stream::iter(copies).buffered(limits::IMPORT_PARTITIONS).try_collect().await;
        let closed = producer.clone().close().await;
        let copied = copied?;
        closed?;
        Ok(Self {
            name: name.to_owned(),
            written: copied.iter().map(|(_, written)| written).sum(),
            partitions: copied.into_iter().map(|(progress, _)| progress).collect(),
        })
    }
}

/// Returns the saved progress of earlier runs.
async fn saved(
    client: &Client,
    group: &str,
    topic: &str,
) -> Result<BTreeMap<PartitionId, Progress>, CliError> {
    let found = match client.groups().describe(group).await {
        Ok(found) => found,
        Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => return Ok(BTreeMap::new()),
        Err(error) => return Err(error.into()),
    };
    let own = found.partitions.into_iter().filter(|found| &*found.partition.topic == topic);
    let progress = own.filter_map(|found| {
        let committed = found.committed?;
        let progress = Progress::parse(&committed.metadata, committed.offset)?;
        Some((found.partition.partition, progress))
    });
    Ok(progress.collect())
}

/// The copy of one partition.
struct PartitionCopy<'a> {
    client: &'a Client,
    /// The group whose offsets contain the progress.
    group: &'a str,
    topic: &'a str,
    partition: PartitionId,
    producer: &'a Producer,
    bar: &'a ProgressBar,
    /// The saved progress; `None` in the first run.
    progress: Option<Progress>,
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
    async fn run(
        mut self,
        mut source: KafkaSource,
        target_end: Offset,
    ) -> Result<(Progress, u64), CliError> {
        let (first, end) =
            source.bounds(self.topic, self.partition.get()).await.map_err(CliError::failed)?;
        let begin = Progress { first, source: first, target: Offset::ZERO };
        let mut progress = self.progress.unwrap_or(begin);
        let found = target_end.get().checked_sub(progress.target.get());
        let mut found = match found {
            Some(0) => 0,
            // Additional records must come from this import, and must still be in the source.
            Some(found) if self.progress.is_some() && progress.source >= first => found,
            _ => return Err(self.foreign()),
        };
        progress.source = progress.source.max(first);
        // Without this, the next run would not recognize the first records of this one.
        if self.progress != Some(progress) {
            self.save(progress).await?;
        }
        self.bar.inc_length(end.get().saturating_sub(progress.source.get()));
        let (mut next, mut saved_at) = (progress.source, Instant::now());
        let mut waiting = VecDeque::new();
        while next < end {
            let read = source
                .fetch(self.topic, self.partition.get(), next)
                .await
                .map_err(CliError::failed)?;
            if read.next_offset == next {
                return Err(
                    self.failed(&format!("the Kafka cluster returns no records from {next} on"))
                );
            }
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
                self.save(progress).await?;
                saved_at = Instant::now();
            }
        }
        if found > 0 {
            return Err(self.foreign());
        }
        while !waiting.is_empty() {
            self.settle(waiting.pop_front(), &mut progress).await?;
        }
        self.save(progress).await?;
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
        let unreadable = |error| self.failed(&format!("a batch cannot be read: {error}"));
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
            partitions: Some(vec![self.partition]),
            ..ConsumerOptions::default()
        };
        let options = options.start(Start::Last(1)).until_high_watermark();
        let stored = self.client.consumer(self.topic, options).await?.try_next().await?;
        let is_same = stored.is_some_and(|stored| {
            (stored.timestamp, stored.key.as_deref(), stored.value.as_deref())
                == (record.timestamp, record.key, record.value)
        });
        if is_same { Ok(()) } else { Err(self.foreign()) }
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
                self.failed(&format!("the record at {offset} has a header name that is not UTF-8"))
            })?;
            headers.push(RecordHeader { key: key.to_owned(), value: header.value.map(part) });
        }
        Ok(ProducerRecord {
            partition: Some(self.partition),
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
                return Err(self.foreign());
            }
            progress.target = progress.target.next();
            self.written += 1;
        }
        self.bar.inc(sent.next.get().saturating_sub(progress.source.get()));
        progress.source = sent.next;
        Ok(())
    }

    async fn save(&self, progress: Progress) -> Result<(), CliError> {
        let partition = NamedPartition::new(self.topic, self.partition);
        let offset = GroupOffset {
            metadata: progress.text(),
            ..GroupOffset::new(partition, progress.target)
        };
        let refused = self.client.groups().commit(self.group, &[offset], None).await?;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error.into()))
    }

    fn failed(&self, reason: &str) -> CliError {
        CliError::Failed(format!("partition {} of {}: {reason}", self.partition, self.topic))
    }

    fn foreign(&self) -> CliError {
        self.failed("it contains other records. Delete the topic to import it from the beginning")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_progress_can_be_read() {
        let [first, source, target] = [3, 70, 50].map(Offset::new);
        let progress = Progress { first, source, target };
        assert_eq!(Progress::parse(&progress.text(), target), Some(progress));
        for text in ["", "first=3", "first= source=4", "first=a source=4"] {
            assert_eq!(Progress::parse(text, target), None, "{text:?}");
        }
    }
}
