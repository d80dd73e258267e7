//! Reads a limited range of records again for a group's handler, without changing the group itself.
//!
//! The replay commits its progress under a separate group name, `GROUP.replay.ID`, together with
//! the end offset. A resumed replay therefore ends where the first run would have ended, even if
//! the partition has grown.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::ErrorCode;
use duramen_types::{Offset, PartitionId, TopicId};
use tokio::time::Instant;

use crate::admin::groups::{GroupAdmin, GroupOffset, NamedPartition};
use crate::admin::ranges::{OffsetLimit, OffsetSelection, Wanted};
use crate::cluster::{Cluster, PinnedTopic};
use crate::offset_metadata::{field, format_times, parse_times};
use crate::{
    Admin, ClientError, CommittedOffset, Consumer, ConsumerOptions, ConsumerRecord, End,
    OutOfRange, Start, TimeRange, limits,
};

/// Prefix of the end offset in the metadata of committed offsets.
const END: &str = "replay-end=";

/// Prefix of the word that marks a replay of chosen partitions.
const CHOSEN: &str = "chosen=";

/// The range and speed of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayOptions {
    /// Where to start. A timestamp also excludes later records with an earlier timestamp.
    pub from: Start,
    /// The position before which to stop. Default: the end of each partition when the replay is
    /// first started. With a timestamp, the replay scans to that end for earlier timestamps.
    pub to: Start,
    /// The partitions; `None` = all, or those that earlier runs of the replay have chosen.
    pub partitions: Option<Vec<PartitionId>>,
    /// Records per second; `None` = no limit.
    pub records_per_second: Option<u32>,
}

impl Default for ReplayOptions {
    fn default() -> Self {
        Self { from: Start::First, to: Start::Last(0), partitions: None, records_per_second: None }
    }
}

impl ReplayOptions {
    fn validate(&self) -> Result<(), ClientError> {
        if self.records_per_second == Some(0) {
            let rule = "must be at least 1; omit it for no limit";
            return Err(ClientError::InvalidOption { option: "records_per_second", rule });
        }
        let is_reversed = match (self.from, self.to) {
            (Start::Offset(from), Start::Offset(to)) => from > to,
            (Start::Timestamp(from), Start::Timestamp(to)) => from > to,
            (Start::Last(from), Start::Last(to)) => from < to,
            _ => false,
        };
        if is_reversed {
            let rule = "must not be before `from`";
            return Err(ClientError::InvalidOption { option: "to", rule });
        }
        Ok(())
    }

    fn times(&self) -> TimeRange {
        let time = |position: Start| match position {
            Start::Timestamp(timestamp) => Some(timestamp),
            _ => None,
        };
        TimeRange { since: time(self.from), until: time(self.to) }
    }
}

/// A running replay. It does not change the group's own offsets.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ReplayOptions, Start};
///
/// let options = ReplayOptions { from: Start::Last(1_000), ..ReplayOptions::default() };
/// let mut replay = client.replay("billing", "monday", "orders", options).await?;
/// while let Some(record) = replay.next().await {
///     println!("{:?}", record?.value);
/// }
/// replay.close().await
/// # }
/// ```
#[derive(Debug)]
pub struct ReplayJob {
    admin: GroupAdmin,
    name: String,
    consumer: Consumer,
    ends: BTreeMap<PartitionId, Offset>,
    scope: Scope,
    /// The offsets of the last commit.
    committed: BTreeMap<PartitionId, Offset>,
    committed_at: Instant,
    wait: Option<Duration>,
    next_at: Instant,
}

/// The next offset and the end offset of each partition.
type Ranges = BTreeMap<PartitionId, (Offset, Offset)>;

/// What the first run has selected. It is saved with each offset.
#[derive(Clone, Copy, Debug)]
struct Scope {
    times: TimeRange,
    /// Whether the run named its partitions. Otherwise the replay includes added ones.
    is_chosen: bool,
}

impl ReplayJob {
    pub(crate) async fn new(
        cluster: Arc<Cluster>,
        (group, id, topic): (&str, &str, &str),
        options: ReplayOptions,
        offsets: Option<Wanted>,
    ) -> Result<Self, ClientError> {
        options.validate()?;
        let admin = GroupAdmin::new(Arc::clone(&cluster));
        let name = format!("{group}.replay.{id}");
        let pinned = cluster.pin_topic(topic).await?;
        let (mut ranges, saved) = load(&admin, &name, pinned.id).await?;
        let is_chosen = options.partitions.is_some();
        let scope = saved.unwrap_or(Scope { times: options.times(), is_chosen });
        let partitions: Vec<PartitionId> = match &options.partitions {
            Some(partitions) => partitions.clone(),
            None if scope.is_chosen => ranges.keys().copied().collect(),
            None => (0..pinned.partitions).map(PartitionId::new).collect(),
        };
        ranges.retain(|partition, _| partitions.contains(partition));
        let fresh: Vec<PartitionId> =
            partitions.into_iter().filter(|id| !ranges.contains_key(id)).collect();
        if !fresh.is_empty() {
            let planned = match offsets {
                Some(mut offsets) => {
                    offsets.retain(|partition, _| fresh.contains(partition));
                    Admin::new(Arc::clone(&cluster)).resolve_offsets(topic, offsets).await?
                }
                None => plan(&cluster, &pinned, &fresh, &options, saved).await?,
            };
            let mut begin = Vec::new();
            for (id, Range { start, end }) in planned {
                ranges.insert(id, (start, end));
                let (topic, topic_id) = (Arc::clone(&pinned.name), pinned.id);
                let partition = NamedPartition { topic, topic_id, partition: id };
                begin.push(offset(partition, start, end, scope));
            }
            let refused = admin.commit(&name, &begin, None).await?;
            if let Some(refused) = refused.into_iter().next() {
                return Err(refused.error);
            }
        }
        let starts = ranges.iter().map(|(id, (from, _))| (*id, Start::Offset(*from))).collect();
        let ends: BTreeMap<_, _> = ranges.iter().map(|(id, (_, end))| (*id, *end)).collect();
        let consumer_options = ConsumerOptions {
            partitions: Some(ranges.keys().copied().collect()),
            starts,
            end: End::Offsets(ends.clone()),
            times: scope.times,
            out_of_range: OutOfRange::First,
            ..ConsumerOptions::default()
        };
        let consumer = Consumer::new(cluster, topic, consumer_options).await?;
        let rate = options.records_per_second;
        let committed = ranges.iter().map(|(id, (from, _))| (*id, *from)).collect();
        let now = Instant::now();
        let wait = rate.map(|rate| Duration::from_secs(1) / rate);
        Ok(Self {
            admin,
            name,
            consumer,
            ends,
            scope,
            committed,
            committed_at: now,
            wait,
            next_at: now,
        })
    }

    /// The group name under which the progress is committed. Delete this group after the replay.
    #[must_use]
    pub fn group(&self) -> &str {
        &self.name
    }

    /// Returns the next record, or `None` at the end of all partitions. The previous record then
    /// counts as processed. Cancel safe: no record is skipped or repeated.
    pub async fn next(&mut self) -> Option<Result<ConsumerRecord, ClientError>> {
        if self.committed_at.elapsed() >= limits::COMMIT_INTERVAL
            && let Err(error) = self.commit().await
        {
            return Some(Err(error));
        }
        if self.wait.is_some() {
            tokio::time::sleep_until(self.next_at).await;
        }
        let record = self.consumer.next().await?;
        if record.is_ok()
            && let Some(wait) = self.wait
        {
            self.next_at = Instant::now().max(self.next_at) + wait;
        }
        Some(record)
    }

    /// Commits the consumer's positions, which follow all returned and skipped records.
    async fn commit(&mut self) -> Result<(), ClientError> {
        self.committed_at = Instant::now();
        let (topic_id, mut offsets) = (self.consumer.topic_id(), Vec::new());
        for (&id, &end) in &self.ends {
            let position = self.consumer.position(id)?;
            if self.committed.get(&id) != Some(&position) {
                let partition = NamedPartition { topic: Arc::from(""), topic_id, partition: id };
                offsets.push(offset(partition, position, end, self.scope));
            }
        }
        if offsets.is_empty() {
            return Ok(());
        }
        let refused = self.admin.commit(&self.name, &offsets, None).await?;
        self.committed.extend(offsets.iter().map(|it| (it.partition.partition, it.offset)));
        match refused.into_iter().next() {
            Some(refused) => Err(refused.error),
            None => Ok(()),
        }
    }

    /// Commits the progress, including the last returned record. Another replay with the same id
    /// continues from there.
    ///
    /// # Errors
    /// The same as [`GroupAdmin::commit`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.commit().await
    }

    /// Deletes the progress after the last record, so that the same id starts again. Returns `false`
    /// if the progress is kept, because other partitions of the topic are unfinished. Only the
    /// command uses this.
    ///
    /// # Errors
    /// Those of [`GroupAdmin::commit`] and [`GroupAdmin::delete_group`].
    #[doc(hidden)]
    pub async fn finish(mut self) -> Result<bool, ClientError> {
        // The last offsets of a range may have no records.
        for (&partition, &end) in &self.ends {
            self.consumer.seek(partition, Start::Offset(end)).await?;
        }
        self.commit().await?;
        let topic = self.consumer.topic_id();
        let mut finished = Vec::new();
        let mut has_other_topic = false;
        for found in self.admin.describe(&self.name).await?.partitions {
            let Some(committed) = found.committed else { continue };
            if found.partition.topic_id != topic {
                has_other_topic = true;
            } else if committed.offset < saved_end(&committed) {
                return Ok(false);
            } else {
                finished.push(found.partition);
            }
        }
        if !has_other_topic {
            self.admin.delete_group(&self.name).await?;
            return Ok(true);
        }
        let refused = self.admin.delete_offsets(&self.name, &finished).await?;
        refused.into_iter().next().map_or(Ok(true), |refused| Err(refused.error))
    }
}

/// Returns the offsets to replay of partitions that no earlier run has planned.
async fn plan(
    cluster: &Arc<Cluster>,
    topic: &PinnedTopic,
    partitions: &[PartitionId],
    options: &ReplayOptions,
    saved: Option<Scope>,
) -> Result<BTreeMap<PartitionId, Range<Offset>>, ClientError> {
    let times = saved.map_or_else(|| options.times(), |saved| saved.times);
    let ask = |start| partitions.iter().map(|id| (*id, start)).collect::<BTreeMap<_, _>>();
    let from = times.since.map_or(options.from, Start::Timestamp);
    let to = if times.until.is_some() { Start::Last(0) } else { options.to };
    let starts = cluster.list_offsets(topic, &ask(from)).await?;
    let ends = cluster.list_offsets(topic, &ask(to)).await?;
    let limit = |position| match position {
        Start::Offset(offset) => OffsetLimit::all(offset),
        _ => OffsetLimit::default(),
    };
    let selection =
        OffsetSelection { partitions: partitions.to_vec(), from: limit(from), to: limit(to) };
    let admin = Admin::new(Arc::clone(cluster));
    let selected = match admin.select_offsets(&topic.name, &selection).await {
        Ok(selected) => selected.ranges(),
        // A resumed replay plans only new partitions, which may well be shorter.
        Err(ClientError::OffsetOutOfRange { .. }) if saved.is_some() => {
            ends.iter().map(|(id, it)| (*id, it.high_watermark..it.high_watermark)).collect()
        }
        Err(error) => return Err(error),
    };
    let mut ranges = BTreeMap::new();
    for (id, Range { mut start, mut end }) in selected {
        let (Some(first), Some(last)) = (starts.get(&id), ends.get(&id)) else { continue };
        if !matches!(from, Start::Offset(_)) {
            start = first.offset;
        }
        if !matches!(to, Start::Offset(_)) {
            end = last.offset.min(last.high_watermark);
        }
        ranges.insert(id, start.max(first.log_start_offset).min(end)..end);
    }
    Ok(ranges)
}

/// Returns the remaining offsets and the scope of an earlier run, if there was one.
async fn load(
    admin: &GroupAdmin,
    name: &str,
    topic: TopicId,
) -> Result<(Ranges, Option<Scope>), ClientError> {
    let partitions = match admin.describe(name).await {
        Ok(found) => found.partitions,
        Err(error) if error.code() == Some(ErrorCode::UnknownGroup) => Vec::new(),
        Err(error) => return Err(error),
    };
    let mut ranges = Ranges::new();
    let mut scope = None;
    for found in partitions.into_iter().filter(|found| found.partition.topic_id == topic) {
        let Some(committed) = found.committed else { continue };
        ranges.insert(found.partition.partition, (committed.offset, saved_end(&committed)));
        let is_chosen = field(&committed.metadata, CHOSEN).unwrap_or(false);
        scope = Some(Scope { times: parse_times(&committed.metadata), is_chosen });
    }
    Ok((ranges, scope))
}

fn saved_end(committed: &CommittedOffset) -> Offset {
    field(&committed.metadata, END).map_or(committed.offset, Offset::new)
}

fn offset(partition: NamedPartition, at: Offset, end: Offset, scope: Scope) -> GroupOffset {
    let mut metadata = format!("{END}{end}{}", format_times(scope.times));
    if scope.is_chosen {
        metadata = format!("{metadata} {CHOSEN}true");
    }
    GroupOffset { metadata, ..GroupOffset::new(partition, at) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Compression;
    use crate::fake::Fake;

    async fn fake() -> Fake {
        let fake = Fake::in_memory(1, 2).await;
        fake.store(0, &["a", "b", "c"], Compression::None);
        fake.store(1, &["x"], Compression::None);
        fake
    }

    async fn places(mut replay: ReplayJob) -> Vec<(u32, u64)> {
        let mut places = Vec::new();
        while let Some(record) = replay.next().await.transpose().unwrap() {
            places.push((record.partition.get(), record.offset.get()));
        }
        places.sort_unstable();
        places
    }

    #[tokio::test(start_paused = true)]
    async fn impossible_range_is_refused() {
        let fake = fake().await;
        let client = fake.client().await;
        let replay = |from, to| {
            let [from, to] = [from, to].map(|offset| Start::Offset(Offset::new(offset)));
            client.replay("g", "x", "t", ReplayOptions { from, to, ..ReplayOptions::default() })
        };
        assert!(replay(4, 9).await.unwrap_err().to_string().ends_with("starts at 0 and ends at 3"));
        assert!(matches!(replay(2, 1).await, Err(ClientError::InvalidOption { option: "to", .. })));
        assert_eq!(places(replay(2, 9).await.unwrap()).await, [(0, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_partition_has_its_own_offsets() {
        let fake = fake().await;
        let client = fake.client().await;
        let offsets =
            [(0, 2), (1, 0)].map(|(id, from)| (PartitionId::new(id), Offset::new(from)..));
        let replay = client.replay_offsets("g", "x", "t", offsets, None).await.unwrap();
        assert_eq!(places(replay).await, [(0, 2), (1, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn resumed_replay_keeps_its_chosen_partitions() {
        let fake = fake().await;
        let client = fake.client().await;
        let offsets = [(PartitionId::new(0), Offset::new(1)..)];
        let mut first = client.replay_offsets("g", "x", "t", offsets, None).await.unwrap();
        first.next().await.unwrap().unwrap();
        first.close().await.unwrap();
        let resumed = client.replay("g", "x", "t", ReplayOptions::default()).await.unwrap();
        assert_eq!(places(resumed).await, [(0, 2)]);
    }
}
