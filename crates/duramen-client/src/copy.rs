//! Copies a time range to another topic exactly once. The progress is stored in the cluster, as one
//! [`Checkpoint`] per partition in the committed offsets of a group.

mod checkpoint;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};

use crate::admin::ranges::Wanted;
use crate::transfer::{Doubt, Job, Progress, Target, Transfer};
use crate::{
    Client, ClientError, ConsumerOptions, GroupAdmin, GroupOffset, NamedPartition, PartitionId,
    PartitionOffsets, Start, TimeRange, TopicDescription, limits,
};
use checkpoint::Checkpoint;

/// One run of a copy.
pub(crate) struct CopyJob {
    client: Client,
    groups: GroupAdmin,
    group: String,
    /// The group's fence. A later run changes it, which rejects the checkpoints of this run.
    fence: u64,
    source: TopicDescription,
    target: TopicDescription,
}

impl CopyJob {
    pub(crate) async fn new(
        client: Client,
        id: &str,
        from: &str,
        to: &str,
    ) -> Result<Self, ClientError> {
        let admin = client.admin();
        let (source, target) = (admin.describe_topic(from).await?, admin.describe_topic(to).await?);
        if source.id == target.id || source.partitions.len() != target.partitions.len() {
            let rule = "must be another topic with the same number of partitions";
            return Err(ClientError::InvalidOption { option: "to", rule });
        }
        let (groups, group) = (GroupAdmin::new(client.cluster.clone()), format!("copy.{id}"));
        let fence = groups.reset(&group, &[], None).await?;
        Ok(Self { client, groups, group, fence, source, target })
    }

    /// Returns the number of records that all runs have copied. With `offsets`, other partitions are
    /// not copied.
    pub(crate) async fn run(
        self,
        times: TimeRange,
        offsets: Option<Wanted>,
    ) -> Result<u64, ClientError> {
        let checkpoints = self.load().await?;
        // The first run may have saved only some of the partitions.
        let times = checkpoints.values().next().map_or(times, |saved| saved.times);
        let all = self.source.partitions.iter().map(|partition| partition.id);
        let missing: Vec<_> = all.filter(|id| !checkpoints.contains_key(id)).collect();
        let mut planned = self.plan(&missing, times).await?;
        if let Some(mut offsets) = offsets {
            offsets.retain(|partition, _| !checkpoints.contains_key(partition));
            self.restrict(&mut planned, offsets).await?;
        }
        if !planned.is_empty() {
            self.commit(&planned).await?;
        }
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

    /// Creates the first checkpoints of partitions.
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
        let cluster = &self.client.cluster;
        let sources = cluster.list_offsets(&(&self.source).into(), &at(start)).await?;
        let targets = cluster.list_offsets(&(&self.target).into(), &at(Start::First)).await?;
        let (producer, epoch) = cluster.init_producer().await?;
        let mut checkpoints = Vec::new();
        for &partition in partitions {
            let source = offsets_of(&sources, partition)?;
            let offset = offsets_of(&targets, partition)?.high_watermark;
            checkpoints.push(Checkpoint {
                partition,
                next: source.offset.min(source.high_watermark),
                end: source.high_watermark,
                times,
                producer,
                target: Target { offset, epoch, ..Target::default() },
                copied: 0,
            });
        }
        Ok(checkpoints)
    }

    /// Limits new checkpoints to these offsets.
    async fn restrict(
        &self,
        planned: &mut [Checkpoint],
        offsets: Wanted,
    ) -> Result<(), ClientError> {
        let mut ranges = BTreeMap::new();
        if !offsets.is_empty() {
            ranges = self.client.admin().resolve_offsets(&self.source.name, offsets).await?;
        }
        for checkpoint in planned {
            let nothing = checkpoint.end..checkpoint.end;
            let range = ranges.remove(&checkpoint.partition).unwrap_or(nothing);
            checkpoint.next = range.start;
            checkpoint.end = range.end;
        }
        Ok(())
    }

    async fn commit(&self, checkpoints: &[Checkpoint]) -> Result<(), ClientError> {
        let offset = |checkpoint: &Checkpoint| {
            let (topic, topic_id) = (self.source.name.as_str().into(), self.source.id);
            let partition = NamedPartition { topic, topic_id, partition: checkpoint.partition };
            let metadata = checkpoint.metadata(self.target.id);
            GroupOffset { metadata, ..GroupOffset::new(partition, checkpoint.next) }
        };
        let offsets: Vec<GroupOffset> = checkpoints.iter().map(offset).collect();
        let refused = self.groups.commit(&self.group, &offsets, Some(self.fence)).await?;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error))
    }

    /// Copies the rest of a partition. Returns the number of records that all runs have copied.
    async fn copy_partition(&self, checkpoint: Checkpoint) -> Result<u64, ClientError> {
        let mut progress = checkpoint.progress();
        if checkpoint.next < checkpoint.end {
            let Self { client, source, target, .. } = self;
            let sharing = limits::COPY_PARTITIONS;
            let transfer = Transfer {
                client,
                source,
                target,
                by_key: false,
                merge: false,
                sharing,
                job: self,
            };
            transfer.run(&mut progress, std::future::pending()).await?;
            progress.ranges.offsets.values_mut().for_each(|range| range.start = range.end);
            self.save(&progress).await?;
        }
        Ok(progress.copied)
    }
}

impl Job for CopyJob {
    type Error = ClientError;

    async fn save(&self, progress: &Progress) -> Result<(), ClientError> {
        self.commit(Checkpoint::of(progress).as_slice()).await
    }

    fn lost(&self, partition: PartitionId, _: Doubt) -> ClientError {
        ClientError::CopyProgressLost { topic: self.target.name.as_str().into(), partition }
    }
}

fn offsets_of(
    found: &BTreeMap<PartitionId, PartitionOffsets>,
    partition: PartitionId,
) -> Result<PartitionOffsets, ClientError> {
    found.get(&partition).copied().ok_or(ClientError::Protocol { what: "offsets are missing" })
}
