//! Loses the whole cluster, restores a new one from the bucket, and works on with it.
//!
//! The bucket is copied at a random moment of the faults. The first cluster then runs on to its own
//! checks, and so tells what the restored records must be.
//!
//! ```text
//! empty disks ─▶ restore ─▶ compare ─▶ write ─▶ uploads and trims ─▶ power cut ─▶ compare
//! ```

use std::cell::Cell;
use std::collections::BTreeMap;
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
pub(super) struct Legacy {
    /// The bucket at the time of the loss.
    pub(super) objects: BTreeMap<String, Bytes>,
    cluster: Option<ClusterId>,
    /// The partitions of each topic at the end.
    topics: BTreeMap<String, Vec<Reading>>,
}

/// Returns the topics whose readings can be compared. Compaction changes the other one.
fn topics(plan: &Plan) -> impl Iterator<Item = &TopicPlan> {
    plan.topics.iter().filter(|topic| topic.name != BALANCES)
}

/// Reads the first cluster for the last time, if there is anything to compare.
pub(super) async fn take_stock(world: &World, client: &Client) -> Result<(), String> {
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
    objects.keys().any(|name| name.contains("/catalog/manifests/"))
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
    sim.client("heir", inherit(Rc::clone(world), store, Rc::clone(&wants_power_cut)));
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
    Ok(())
}

async fn inherit(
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
    let mut restored = Vec::new();
    // The first catalog can be older than a topic.
    for topic in topics(&world.plan).filter(|topic| saved.iter().any(|it| it.topic == topic.name)) {
        let mut readings = read(world, client, &topic.name).await?;
        for range in saved.iter().filter(|it| it.topic == topic.name) {
            let at = range.partition as usize;
            compare(topic, &legacy.topics[&topic.name][at], &readings[at], range.offsets.end)?;
            compare_with_acknowledgements(world, range, &readings[at])?;
        }
        // The restored queue of the tasks may be full, and then refuses producers.
        if topic.is_tiered() && topic.name != TASKS {
            Box::pin(extend(client, topic, &mut readings)).await?;
        }
        restored.push((topic, readings));
    }
    sleep(COOLING).await;
    wants_power_cut.set(true);
    sleep(RETRY).await;
    for (topic, before) in restored {
        for (before, after) in before.iter().zip(read(world, client, &topic.name).await?) {
            compare(topic, before, &after, before.offsets.end)?;
            let may_expire = topic.number(ConfigKey::RetentionMs).is_some();
            if after.values.is_empty() && !before.values.is_empty() && !may_expire {
                return Err(format!("{} has lost all its records", topic.name).into());
            }
        }
    }
    world.group.count("second_lives");
    Ok(())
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
            let stored =
                producer.send_now(ProducerRecord::new(value.clone()).partition(partition)).await?;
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
