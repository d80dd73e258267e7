//! Loses the whole cluster, restores a new one from the bucket, and works on with it.
//!
//! The bucket is copied at a random moment of the faults. The first cluster then runs on to its own
//! checks, and so tells what the restored records must be.
//!
//! ```text
//! empty disks ─▶ restore ─▶ compare ─▶ write ─▶ groups, queues ─▶ uploads, trims ─▶ power cut ─▶ compare
//! ```

mod groups;
mod queues;
mod timeline;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use duramen_checker::{Fate, Placed};
use duramen_client::{Client, PartitionId, ProducerOptions, ProducerRecord};
use duramen_copy::{MemoryArchive, RestoreOptions, SavedRange};
use duramen_env::CrashMode;
use duramen_env::store::SimStore;
use duramen_metadata::ConfigKey;
use duramen_types::ClusterId;
use tokio::time::sleep;
use turmoil::Sim;

pub(super) use self::timeline::{Event, Timeline};
use super::clients::{RETRY, connect};
use super::node::Node;
use super::plan::{BALANCES, Plan, TASKS, TopicPlan};
use super::reading::{Reading, read};
use super::rng::Rng;
use super::world::World;
use super::{SimError, step};
use crate::tiered::tier_options;
use crate::workload::{content_of, value_of};

/// Time for new records to be uploaded, and to leave the disks.
const COOLING: Duration = Duration::from_secs(12);

/// What is left of the first cluster.
#[derive(Default)]
pub(super) struct LostCluster {
    /// The bucket at the time of the loss.
    pub(super) objects: BTreeMap<String, Bytes>,
    cluster: Option<ClusterId>,
    /// The partitions of each topic at the end.
    topics: BTreeMap<String, Vec<Reading>>,
}

/// The second cluster, and what it is compared with.
struct Restored<'a> {
    world: &'a World,
    client: &'a Client,
    legacy: LostCluster,
    timeline: Timeline,
    saved: Vec<SavedRange>,
    /// The catalog was written within this time.
    writing: Range<Duration>,
}

/// Returns the topics with readings that can be compared. Compaction changes the other one.
fn topics(plan: &Plan) -> impl Iterator<Item = &TopicPlan> {
    plan.topics.iter().filter(|topic| topic.name != BALANCES)
}

/// Reads the first cluster for the last time, if there is anything to compare.
pub(super) async fn read_first_cluster(world: &World, client: &Client) -> Result<(), String> {
    world.legacy.borrow_mut().cluster = Some(client.cluster_id());
    if world.plan.lost_at.is_some() || world.plan.serves_kafka() {
        for topic in topics(&world.plan) {
            let readings = read(world, client, &topic.name).await?;
            world.legacy.borrow_mut().topics.insert(topic.name.clone(), readings);
        }
    }
    Ok(())
}

fn has_catalog(objects: &BTreeMap<String, Bytes>) -> bool {
    newest_manifest(objects).is_some()
}

fn newest_manifest(objects: &BTreeMap<String, Bytes>) -> Option<u32> {
    objects.keys().rev().find_map(|name| name.split_once("/catalog/manifests/")?.1.parse().ok())
}

/// Records which catalog is the newest. Must be called regularly.
pub(super) fn watch_catalogs(world: &World) {
    if world.plan.lost_at.is_some() {
        let newest = newest_manifest(&world.store.objects()).unwrap_or(0);
        world.timeline.borrow_mut().catalogs.push((world.now(), newest));
    }
}

/// Complains if a cluster with a tier has written no catalog.
pub(super) fn missing_catalog(world: &World) -> Option<String> {
    let is_missing = world.has_tier() && !has_catalog(&world.store.objects());
    is_missing.then(|| "the tier has no catalog".to_owned())
}

/// Runs the second cluster on the stopped machines of the first.
pub(super) fn run(
    world: &Rc<World>,
    sim: &mut Sim<'_>,
    nodes: &[Rc<Node>],
) -> Result<(), SimError> {
    let store = SimStore::new(world.plan.seed);
    let mut objects = std::mem::take(&mut world.legacy.borrow_mut().objects);
    if !has_catalog(&objects) {
        // Faults have prevented the first one, so the cluster is lost only now.
        objects = world.store.objects();
    }
    for (name, content) in objects {
        store.set_object(&name, Some(content));
    }
    world.note("the cluster is lost");
    world.witness.take();
    for node in nodes {
        node.wipe()?;
        node.other_store.replace(Some(store.clone()));
        sim.bounce(node.name.as_str());
    }
    let wants_power_cut = Rc::new(Cell::new(false));
    sim.client("heir", restore_and_check(Rc::clone(world), store, Rc::clone(&wants_power_cut)));
    let rng = Rng::new(world.plan.seed, 800);
    while !step(sim)? && !world.is_violated() {
        world.set_outside(sim.elapsed());
        if let Some(reason) = nodes.iter().find_map(|node| node.failure.take()) {
            return Err(format!("a node has stopped: {reason}").into());
        }
        if wants_power_cut.take() {
            for node in nodes {
                node.cut_power(sim, Some(rng.pick(&CrashMode::ALL)));
                sim.bounce(node.name.as_str());
            }
        }
    }
    nodes.iter().for_each(|node| node.kill(sim));
    Ok(())
}

async fn restore_and_check(
    world: Rc<World>,
    store: SimStore,
    wants_power_cut: Rc<Cell<bool>>,
) -> Result<(), SimError> {
    let world = &*world;
    let legacy = world.legacy.take();
    let archive =
        MemoryArchive::catalogs(&tier_options(&store), legacy.cluster.ok_or("no cluster")?);
    let number = archive.newest().await?;
    let client = &connect(world, 800).await.ok_or("no node has answered")?;
    while client.admin().describe_cluster().await.map_or(0, |it| it.nodes.len() as u64)
        < world.members.get()
    {
        sleep(RETRY).await;
    }
    world
        .insist("restore", async || archive.restore(client, &RestoreOptions::default()).await)
        .await?;
    let saved = archive.ranges(number).await?;
    if !saved.iter().any(|it| it.topic == world.plan.topics[0].name) {
        return Err("the catalog lacks the oldest topic".into());
    }
    let timeline = world.timeline.take();
    let writing = timeline.writing_of(number);
    world.note(format_args!("catalog {number} of {writing:?} is restored: {saved:?}"));
    let cluster = Restored { world, client, legacy, timeline, saved, writing };
    let staleness = archive.staleness(number).await?;
    if !staleness.has_stale_partitions {
        cluster.check_topics()?;
        cluster.check_ends()?;
        if !staleness.has_stale_groups {
            cluster.check_commits()?;
        }
    }
    let queues = cluster.queues().await?;
    let mut restored = Vec::new();
    // The first catalog can be older than a topic.
    for topic in topics(&world.plan).filter(|it| cluster.ranges(&it.name).next().is_some()) {
        let readings = Box::pin(cluster.continue_topic(topic)).await?;
        for queue in queues.iter().filter(|it| it.topics.iter().any(|it| it.topic == topic.name)) {
            Box::pin(cluster.continue_queue(queue, &topic.name, &readings)).await?;
        }
        restored.push((topic, readings, cluster.offsets(&topic.name).await?));
    }
    sleep(COOLING).await;
    wants_power_cut.set(true);
    sleep(RETRY).await;
    for (topic, before, offsets) in restored {
        if cluster.offsets(&topic.name).await? != offsets {
            return Err(format!("{} has lost the offsets {offsets:?}", topic.name).into());
        }
        for (before, after) in before.iter().zip(read(world, client, &topic.name).await?) {
            compare(topic, before, &after, before.offsets.end)?;
            let may_expire = topic.number(ConfigKey::RetentionMs).is_some();
            if after.values.is_empty() && !before.values.is_empty() && !may_expire {
                return Err(format!("{} has lost all its records", topic.name).into());
            }
        }
    }
    world.count("second_lives");
    Ok(())
}

impl Restored<'_> {
    fn ranges(&self, topic: &str) -> impl Iterator<Item = &SavedRange> {
        self.saved.iter().filter(move |it| it.topic == topic)
    }

    /// Whether the catalog began when all topics and queues of the plan existed.
    fn follows_set_up(&self) -> bool {
        self.writing.start > self.timeline.set_up_at
    }

    fn check_topics(&self) -> Result<(), String> {
        for TopicPlan { name, .. } in &self.world.plan.topics {
            if self.follows_set_up() && self.ranges(name).next().is_none() {
                return Err(format!("the catalog lacks the topic {name}"));
            }
        }
        Ok(())
    }

    /// Checks that the catalog ends behind the records that were acknowledged before it began.
    fn check_ends(&self) -> Result<(), String> {
        for TopicPlan { name, partitions, .. } in self.world.plan.recorded_topics() {
            for partition in 0..*partitions {
                let saved = self.ranges(name).find(|it| it.partition == partition);
                let end = saved.map_or(0, |it| it.offsets.end);
                for (at, offset) in self.timeline.of(Event::Acknowledged, name, partition) {
                    if *at >= self.writing.start {
                        continue;
                    }
                    if *offset >= end {
                        return Err(format!("the catalog lacks {name}-{partition}/{offset}"));
                    }
                    self.world.count("saved_records");
                }
            }
        }
        Ok(())
    }

    /// Checks a topic and its groups, and works on with them. Returns its records.
    async fn continue_topic(&self, topic: &TopicPlan) -> Result<Vec<Reading>, SimError> {
        let name = &topic.name;
        let mut readings = read(self.world, self.client, name).await?;
        let offsets = self.offsets(name).await?;
        for range in self.ranges(name) {
            let at = range.partition as usize;
            compare(topic, &self.legacy.topics[name][at], &readings[at], range.offsets.end)?;
            compare_starts(topic, &self.legacy.topics[name][at], &readings[at])?;
            compare_with_acknowledgements(self.world, range, &readings[at])?;
            self.check_offsets(range, &readings[at], &offsets)?;
        }
        // The restored queue of the tasks may be full, and then refuses producers.
        if topic.is_tiered() && name != TASKS {
            Box::pin(extend(self.client, topic, &mut readings)).await?;
        }
        if !topic.is_limited() {
            Box::pin(self.continue_groups(name, &readings)).await?;
        }
        Ok(readings)
    }
}

/// Checks that a partition has its earlier records up to `end`, as far as its retention keeps them.
fn compare(topic: &TopicPlan, before: &Reading, after: &Reading, end: u64) -> Result<(), String> {
    let name = &topic.name;
    if after.offsets.end < end || (after.offsets.start > 0 && !topic.is_limited()) {
        return Err(format!("{name} has the offsets {:?}, but had all up to {end}", after.offsets));
    }
    match before.difference(after) {
        Some(offset) if offset < end => Err(format!("{name} has another record at {offset}")),
        _ => Ok(()),
    }
}

/// Checks that a restore skips only what the first cluster has deleted too, or retention deletes now.
fn compare_starts(topic: &TopicPlan, first: &Reading, restored: &Reading) -> Result<(), String> {
    let Range { start, end } = restored.offsets;
    if start > first.offsets.start && !topic.may_keep_only(end - start) {
        let name = &topic.name;
        let kept = first.offsets.start;
        return Err(format!("{name} is restored from {start}, but the bucket had all from {kept}"));
    }
    Ok(())
}

/// This also covers the records that the first cluster has deleted after the catalog.
fn compare_with_acknowledgements(
    world: &World,
    saved: &SavedRange,
    reading: &Reading,
) -> Result<(), String> {
    let key = world.plan.topic(&saved.topic).map(|at| world.first_key(at) + saved.partition);
    for sent in world.recorder.with(|history| history.sent().collect::<Vec<_>>()) {
        if let Fate::Acknowledged(Placed { offset: Some(offset), .. }) = sent.fate
            && Some(sent.key) == key
            && reading.offsets.contains(&offset)
            && reading.values.get(&offset).and_then(|it| value_of(it)) != Some(sent.value)
        {
            return Err(format!("{} lacks its acknowledged record at {offset}", saved.topic));
        }
    }
    Ok(())
}

/// Writes enough to each partition that its older segments can leave the disks.
async fn extend(
    client: &Client,
    topic: &TopicPlan,
    readings: &mut [Reading],
) -> Result<(), SimError> {
    let producer = client.producer(&topic.name, ProducerOptions::default()).await?;
    for (partition, reading) in (0..).map(PartitionId::new).zip(readings) {
        for _ in 0..4 {
            let value = content_of(reading.offsets.end, 50_000);
            // A queue with sessions needs a key.
            let record = ProducerRecord::new(value.clone()).key("heir").partition(partition);
            let stored = producer.send_now(record).await?;
            let offset = stored.offset.get();
            if offset < reading.offsets.end {
                return Err(format!("{} uses the offset {offset} again", topic.name).into());
            }
            // The outputs of a restored queue may come between, and the reading lacks those.
            if offset == reading.offsets.end {
                reading.values.insert(offset, value);
                reading.offsets.end += 1;
            }
        }
    }
    Ok(())
}
