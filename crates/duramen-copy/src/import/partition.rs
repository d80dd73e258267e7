//! Copies a partition so that every record keeps its offset. Batches without records fill the gaps.
//!
//! A node appends batches only at their own offset, so nothing is stored twice. A producer could have
//! taken offsets, though. So the records after the saved progress are compared with the source's.

use duramen_client::{ConsumerOptions, Offset, Start};
use duramen_command::error::{CliError, full_text};
use duramen_command::output;
use duramen_kafka::{KafkaSource, SourceBatches};
use duramen_proto::v1::restore_partition_request::Step;
use duramen_record::{Batch, RECORDS_MAX, RetainError, detach, retain_records};
use futures::TryStreamExt as _;
use tokio::time::Instant;

use super::progress::Progress;
use super::target::Target;
use crate::limits;
use crate::packer::Packer;

/// Copies what the source has now. Returns the progress, and the number of records that it wrote.
pub(super) async fn copy(
    target: &Target<'_>,
    source: &mut KafkaSource,
) -> Result<(Progress, u64), CliError> {
    let (first, end) = target.source_bounds(source).await?;
    let mut progress = target.saved.unwrap_or_default();
    let is_recreated = progress.replace_topic(source.topic_id(&target.partition.topic));
    if !(progress.target..=end).contains(&target.end) || (is_recreated && target.end > Offset::ZERO)
    {
        return Err(target.foreign());
    }
    match target.saved {
        // The next run must continue in the same way.
        None if target.end == Offset::ZERO => target.save(progress).await?,
        None => return Err(target.foreign()),
        Some(_) if first > target.end && progress.records > 0 => output::note(&format!(
            "{}: Kafka has deleted the offsets from {} to before {first}, which were not copied",
            target.partition, target.end
        )),
        Some(_) => {}
    }
    let mut writer = Writer { target, packer: Packer::new(target.end.get()) };
    let (mut next, mut written, mut saved_at) = (progress.source.max(first), 0, Instant::now());
    target.bar.inc_length(end.distance_from(next));
    while progress.target < end {
        let read = match next < end {
            true => target.fetch(source, next).await?,
            false => SourceBatches { batches: Vec::new(), next_offset: end },
        };
        let batches: Result<Vec<_>, _> = read.batches.iter().map(|it| prepare(it, next)).collect();
        let batches = batches.map_err(|error| target.failed(&full_text(&error)))?;
        let (stored, new) =
            batches.split_at(batches.partition_point(|it| it.header().next_offset() <= target.end));
        compare(target, stored).await?;
        writer.append(new, read.next_offset).await?;
        if progress.target == Offset::ZERO && target.start < first {
            target.start_at(first).await?;
        }
        target.bar.inc(read.next_offset.distance_from(next));
        (next, written) = (read.next_offset, written + records(new));
        progress = Progress {
            source: next,
            target: next,
            records: progress.records + records(&batches),
            ..progress
        };
        if next >= end || saved_at.elapsed() >= limits::CHECKPOINT_INTERVAL {
            target.save(progress).await?;
            saved_at = Instant::now();
        }
    }
    Ok((progress, written))
}

fn records(batches: &[Batch]) -> u64 {
    batches.iter().map(|it| u64::from(it.header().record_count)).sum()
}

/// Kafka serves a whole batch even if a client has deleted its first records.
fn prepare(batch: &Batch, from: Offset) -> Result<Batch, RetainError> {
    let payload = batch.payload(limits::DECOMPRESSED_BYTES)?;
    if batch.header().base_offset < from
        && let Some(rest) = retain_records(batch, &payload, |it| it.offset >= from)?
    {
        return prepare(&Batch::parse(rest)?, Offset::ZERO);
    }
    detach(batch, &payload)
}

/// Checks that the target has these records, unless it has deleted them. It may have others between
/// them, which the source has compacted since.
async fn compare(target: &Target<'_>, batches: &[Batch]) -> Result<(), CliError> {
    let Some(first) = batches.first() else { return Ok(()) };
    let options = ConsumerOptions {
        partitions: Some(vec![target.partition.partition]),
        ..ConsumerOptions::default()
    };
    let options = options
        .start(Start::Offset(first.header().base_offset.max(target.start)))
        .until_high_watermark();
    let mut consumer = target.client.consumer(&target.partition.topic, options).await?;
    for batch in batches {
        let payload = batch.payload(limits::DECOMPRESSED_BYTES).map_err(CliError::failed)?;
        for record in batch.records(&payload).flatten().filter(|it| it.offset >= target.start) {
            let stored = loop {
                match consumer.try_next().await? {
                    Some(stored) if stored.offset < record.offset => {}
                    stored => break stored.ok_or_else(|| target.foreign())?,
                }
            };
            if (stored.offset, stored.timestamp, stored.key.as_deref(), stored.value.as_deref())
                != (record.offset, record.timestamp, record.key, record.value)
            {
                return Err(target.foreign());
            }
        }
    }
    Ok(())
}

struct Writer<'a> {
    target: &'a Target<'a>,
    packer: Packer,
}

impl Writer<'_> {
    /// Stores batches, and the gaps up to an offset.
    async fn append(&mut self, batches: &[Batch], end: Offset) -> Result<(), CliError> {
        for batch in batches {
            self.skip_to(batch.header().base_offset).await?;
            if self.packer.size() + batch.bytes().len() > limits::BACKUP_CALL_BYTES as usize {
                self.flush().await?;
            }
            self.packer.push(batch).map_err(|reason| self.target.failed(&reason))?;
        }
        self.skip_to(end).await?;
        self.flush().await
    }

    async fn skip_to(&mut self, offset: Offset) -> Result<(), CliError> {
        if offset.get() > duramen_queue::limits::RESTORED_COUNT_MAX {
            return Err(self.target.failed(&format!("the offset {offset} is too large")));
        }
        // A call counts its offsets in 32 bits.
        while let full = self.packer.start() + u64::from(RECORDS_MAX)
            && offset.get() > full
        {
            self.packer.skip_to(full);
            self.flush().await?;
        }
        self.packer.skip_to(offset.get());
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CliError> {
        let (Target { client, partition, .. }, end) = (self.target, self.packer.end());
        let batches = std::mem::replace(&mut self.packer, Packer::new(end)).finish();
        if !batches.is_empty() {
            let stored =
                client.backup().restore_partition(partition, Step::ImportedBatches(batches)).await;
            if stored.map_err(|error| self.target.failed(&full_text(&error)))?.get() != end {
                return Err(self.target.foreign());
            }
        }
        Ok(())
    }
}
