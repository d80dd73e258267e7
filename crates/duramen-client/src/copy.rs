//! Copies a time range to another topic exactly once. The progress is stored in the cluster, as one
//! [`Checkpoint`] per partition in the committed offsets of a group.
//!
//! All runs of a copy use one producer id and give a record the same sequence number. So the last
//! batch with this id in the target tells how many records were stored after the checkpoint, and
//! the nodes do not store a late request of an earlier run twice.

mod checkpoint;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use crate::cluster::{Cluster, PinnedTopic};
use crate::{
    Admin, ClientError, Consumer, ConsumerOptions, ConsumerRecord, Delivery, ErrorCode, GroupAdmin,
    GroupOffset, NamedPartition, PartitionId, PartitionOffsets, Producer, ProducerEpoch,
    ProducerOptions, ProducerPosition, ProducerRecord, Sequence, Start, TimeRange, limits,
};
use checkpoint::Checkpoint;

/// One run of a copy.
pub(crate) struct CopyJob {
    cluster: Arc<Cluster>,
    groups: GroupAdmin,
    group: String,
    /// The group's fence. A later run changes it, which rejects the checkpoints of this run.
    fence: u64,
    source: PinnedTopic,
    target: PinnedTopic,
    options: ProducerOptions,
}

impl CopyJob {
    pub(crate) async fn new(
        cluster: Arc<Cluster>,
        id: &str,
        from: &str,
        to: &str,
    ) -> Result<Self, ClientError> {
        let (source, target) = (cluster.pin_topic(from).await?, cluster.pin_topic(to).await?);
        if source.id == target.id || source.partitions != target.partitions {
            let rule = "must be another topic with the same number of partitions";
            return Err(ClientError::InvalidOption { option: "to", rule });
        }
        let described = Admin::new(Arc::clone(&cluster)).describe_topic(to).await?;
        let options = ProducerOptions::for_copy(&described);
        let (groups, group) = (GroupAdmin::new(Arc::clone(&cluster)), format!("copy.{id}"));
        let fence = groups.reset(&group, &[], None).await?;
        Ok(Self { cluster, groups, group, fence, source, target, options })
    }

    /// Returns the number of records that all runs have copied.
    pub(crate) async fn run(self, times: TimeRange) -> Result<u64, ClientError> {
        let checkpoints = self.load().await?;
        // The first run may have saved only some of the partitions.
        let times = checkpoints.values().next().map_or(times, |saved| saved.times);
        let all = (0..self.source.partitions).map(PartitionId::new);
        let missing: Vec<_> = all.filter(|id| !checkpoints.contains_key(id)).collect();
        let mut planned = self.plan(&missing, times).await?;
        planned.extend(checkpoints.into_values());
        futures::stream::iter(planned)
            .map(|checkpoint| self.copy_partition(checkpoint))
            .buffer_unordered(limits::COPY_PARTITIONS)
            .try_fold(0, |sum: u64, copied| std::future::ready(Ok(sum.saturating_add(copied))))
            .await
    }

    async fn load(&self) -> Result<BTreeMap<PartitionId, Checkpoint>, ClientError> {
        let described = self.groups.describe(&self.group).await?;
        if described.fence != self.fence {
            return Err(ClientError::GroupChanged { group: self.group.as_str().into() });
        }
        let mut checkpoints = BTreeMap::new();
        for found in described.partitions {
            let Some(committed) = found.committed else { continue };
            let NamedPartition { topic_id, partition, .. } = found.partition;
            let rule = "belongs to a copy of other topics, or its offsets were changed";
            let checkpoint = Checkpoint::parse(partition, &committed, self.target.id)
                .filter(|_| topic_id == self.source.id)
                .ok_or(ClientError::InvalidOption { option: "id", rule })?;
            checkpoints.insert(partition, checkpoint);
        }
        Ok(checkpoints)
    }

    /// Creates and saves the first checkpoints of partitions.
    async fn plan(
        &self,
        partitions: &[PartitionId],
        times: TimeRange,
    ) -> Result<Vec<Checkpoint>, ClientError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let at = |start| partitions.iter().map(|id| (*id, start)).collect::<BTreeMap<_, _>>();
        let start = ConsumerOptions::default().between(times).start;
        let sources = self.cluster.list_offsets(&self.source, &at(start)).await?;
        let targets = self.cluster.list_offsets(&self.target, &at(Start::First)).await?;
        let (producer, epoch) = self.cluster.init_producer().await?;
        let mut checkpoints = Vec::new();
        for &partition in partitions {
            let source = offsets_of(&sources, partition)?;
            checkpoints.push(Checkpoint {
                partition,
                next: source.offset.min(source.high_watermark),
                end: source.high_watermark,
                times,
                producer,
                epoch,
                sequence: Sequence::ZERO,
                target_offset: offsets_of(&targets, partition)?.high_watermark,
                skip: 0,
                copied: 0,
            });
        }
        self.save(&checkpoints).await?;
        Ok(checkpoints)
    }

    async fn save(&self, checkpoints: &[Checkpoint]) -> Result<(), ClientError> {
        let offset = |checkpoint: &Checkpoint| {
            let (topic, topic_id) = (Arc::clone(&self.source.name), self.source.id);
            let partition = NamedPartition { topic, topic_id, partition: checkpoint.partition };
            let metadata = checkpoint.metadata(self.target.id);
            GroupOffset { metadata, ..GroupOffset::new(partition, checkpoint.next) }
        };
        let offsets: Vec<GroupOffset> = checkpoints.iter().map(offset).collect();
        let refused = self.groups.commit(&self.group, &offsets, Some(self.fence)).await?;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error))
    }

    /// Copies the rest of a partition. The nodes reject a sequence number if an earlier run has
    /// stored further records, or if they have forgotten the producer. Both cause another attempt.
    async fn copy_partition(&self, mut checkpoint: Checkpoint) -> Result<u64, ClientError> {
        let (mut attempts, mut is_forgotten) = (0, false);
        while checkpoint.next < checkpoint.end {
            attempts += 1;
            self.catch_up(&mut checkpoint).await?;
            if is_forgotten {
                checkpoint.epoch = ProducerEpoch::new(checkpoint.epoch.get().wrapping_add(1));
                checkpoint.sequence = Sequence::ZERO;
            }
            self.save(&[checkpoint]).await?;
            let producer = self.producer(&checkpoint).await?;
            let result = self.transfer(&producer, &mut checkpoint).await;
            // The error that stopped the producer is the cause of all failed deliveries.
            match producer.close().await.and(result) {
                Err(ClientError::SequenceLost { code, .. }) if attempts < limits::COPY_ATTEMPTS => {
                    is_forgotten = code == ErrorCode::UnknownProducer;
                }
                result => result?,
            }
        }
        Ok(checkpoint.copied)
    }

    /// Advances a checkpoint over the records that were stored after it was saved.
    async fn catch_up(&self, checkpoint: &mut Checkpoint) -> Result<(), ClientError> {
        let partition = checkpoint.partition;
        let asked = [(partition, Start::First)].into();
        let bounds =
            offsets_of(&self.cluster.list_offsets(&self.target, &asked).await?, partition)?;
        let start = checkpoint.target_offset.max(bounds.log_start_offset);
        let (mut last, mut last_end) = (None, start);
        if start < bounds.high_watermark {
            let options = ConsumerOptions::default().partitions([partition]);
            let options =
                options.start(Start::Offset(start)).until(partition, bounds.high_watermark);
            let mut consumer = self.consumer(&self.target, options).await?;
            while let Some(batch) = consumer.next_batch().await.transpose()? {
                let header = batch.batch().header();
                if let Some(own) = header.producer.filter(|stamp| stamp.id == checkpoint.producer) {
                    last = Some((own.epoch, own.base_sequence.advance(header.offset_count())));
                    last_end = batch.next_offset();
                }
            }
        }
        // Compaction may have removed later batches of this copy.
        if bounds.compacted_offset > last_end {
            return Err(self.progress_lost(partition));
        }
        let sequence = match last {
            Some((epoch, sequence)) if epoch == checkpoint.epoch => sequence,
            None if start == checkpoint.target_offset => checkpoint.sequence,
            _ => return Err(self.progress_lost(partition)),
        };
        let found = sequence.distance_from(checkpoint.sequence);
        checkpoint.skip = checkpoint.skip.saturating_add(found.into());
        checkpoint.sequence = sequence;
        checkpoint.target_offset = start.max(bounds.high_watermark);
        Ok(())
    }

    /// Sends the remaining records of a partition. Updates `saved` with each saved checkpoint.
    async fn transfer(
        &self,
        producer: &Producer,
        saved: &mut Checkpoint,
    ) -> Result<(), ClientError> {
        let Checkpoint { partition, next, end, times, .. } = *saved;
        if saved.skip > 0 {
            // The stored records are skipped by their number, which compaction may have changed.
            let asked = [(partition, Start::First)].into();
            let found = self.cluster.list_offsets(&self.source, &asked).await?;
            if offsets_of(&found, partition)?.compacted_offset > next {
                return Err(self.progress_lost(partition));
            }
        }
        let options = ConsumerOptions { times, ..ConsumerOptions::default() };
        let options = options.partitions([partition]).start(Start::Offset(next));
        let mut consumer = self.consumer(&self.source, options.until(partition, end)).await?;
        let (mut sent, mut last, mut saved_at) = (*saved, None, Instant::now());
        while let Some(record) = consumer.next().await {
            let ConsumerRecord { offset, timestamp, key, value, headers, .. } = record?;
            sent.next = offset.next();
            sent.copied = sent.copied.saturating_add(1);
            if sent.skip > 0 {
                sent.skip -= 1;
                continue;
            }
            let record = ProducerRecord { key, value, headers, ..ProducerRecord::default() };
            last = Some(producer.send(record.partition(partition).timestamp(timestamp)).await?);
            sent.sequence = sent.sequence.advance(1);
            if saved_at.elapsed() >= limits::COMMIT_INTERVAL {
                sent = self.save_after(last.take(), sent).await?;
                (*saved, saved_at) = (sent, Instant::now());
            }
        }
        if sent.skip > 0 {
            return Err(self.progress_lost(partition));
        }
        *saved = self.save_after(last, Checkpoint { next: end, ..sent }).await?;
        Ok(())
    }

    /// Saves a checkpoint when its last record is stored. The producer stores no record after a
    /// failed one, so the earlier records are stored as well.
    async fn save_after(
        &self,
        last: Option<Delivery>,
        mut checkpoint: Checkpoint,
    ) -> Result<Checkpoint, ClientError> {
        if let Some(last) = last {
            checkpoint.target_offset = last.await?.offset.next();
        }
        self.save(&[checkpoint]).await?;
        Ok(checkpoint)
    }

    async fn producer(&self, checkpoint: &Checkpoint) -> Result<Producer, ClientError> {
        let partitions = [(checkpoint.partition, (checkpoint.epoch, checkpoint.sequence))].into();
        let options = ProducerOptions {
            position: Some(ProducerPosition { id: checkpoint.producer, partitions }),
            in_flight_bytes: limits::IN_FLIGHT_BYTES / limits::COPY_PARTITIONS,
            ..self.options.clone()
        };
        let producer = Producer::new(Arc::clone(&self.cluster), &self.target.name, options).await?;
        let id = producer.topic_id();
        if id == self.target.id { Ok(producer) } else { Err(self.target.recreated(id.as_bytes())) }
    }

    async fn consumer(
        &self,
        topic: &PinnedTopic,
        mut options: ConsumerOptions,
    ) -> Result<Consumer, ClientError> {
        options.buffer_bytes /= limits::COPY_PARTITIONS;
        let consumer = Consumer::new(Arc::clone(&self.cluster), &topic.name, options).await?;
        let id = consumer.topic_id();
        if id == topic.id { Ok(consumer) } else { Err(topic.recreated(id.as_bytes())) }
    }

    fn progress_lost(&self, partition: PartitionId) -> ClientError {
        ClientError::CopyProgressLost { topic: Arc::clone(&self.target.name), partition }
    }
}

fn offsets_of(
    found: &BTreeMap<PartitionId, PartitionOffsets>,
    partition: PartitionId,
) -> Result<PartitionOffsets, ClientError> {
    found.get(&partition).copied().ok_or(ClientError::Protocol { what: "offsets are missing" })
}
