//! Checks that the bytes which nodes send, write and keep follow the payload and the settings.
//!
//! Except for memory, the bounds apply to runs with [`Load::Bulk`]. In the others, the fixed costs of
//! beats and syncs exceed the payload.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use duramen_broker::limits::TIER_COPIES_BYTES_MAX;
use duramen_env::panics::lock;
use duramen_env::{Disk as _, OpenMode};
use duramen_metadata::ConfigKey;
use duramen_types::FeatureLevel;

use super::fault::FaultKind;
use super::load::Load;
use super::node::{DATA, Node};
use super::plan::{BULK, BULK_BYTES_PER_SECOND, Plan, TopicPlan};
use super::world::{Phase, World};

/// How long a log may exceed its bound, because retention and uploads work in intervals.
pub(super) const EXCESS_FOR: Duration = Duration::from_secs(12);

/// The active segment, the oldest one, and one that is being trimmed.
const SEGMENTS_BYTES: u64 = 3 * 131_072;

/// What a node is sent each second besides appends: beats, commits and forwarded calls.
const OVERHEAD_BYTES_PER_SECOND: u64 = 20_000;

/// Each node gets the payload once. Moves, replaced replicas and lost connections repeat some.
const SENT_FACTOR: u64 = 3;

/// A byte is written to the journal and to a segment, after zeros and in whole blocks.
const WRITTEN_FACTOR: u64 = 12;

/// The memory that does not shrink with the scale: connections, tasks and internal partitions.
const PROCESS_BYTES: u64 = 8 << 20;

/// The same for the connections and objects of each load.
const LOAD_BYTES: u64 = 4 << 20;

/// The same for each partition of the plan.
const REPLICA_BYTES: u64 = 128 << 10;

/// What a node was sent by the others, and what it has appended of that.
#[derive(Clone, Copy)]
struct Intake {
    sent: u64,
    stored: u64,
}

/// The state of the regular checks.
#[derive(Default)]
pub(super) struct Costs {
    /// Since when the log of each partition has been too large on its leader.
    excess_since: BTreeMap<String, Duration>,
    /// The intake of each node when the sickness began.
    before_sickness: BTreeMap<u64, Intake>,
}

impl Costs {
    /// Must be called regularly.
    pub(super) fn check(&mut self, world: &World, nodes: &[Rc<Node>]) {
        if !world.plan.has(Load::Bulk) {
            return;
        }
        let sickness = world.plan.sickness.filter(|it| !it.may_hit_majority);
        let sick = sickness.zip(world.sick_for());
        if sick.is_some() || world.phase.get() == Phase::Reading {
            self.check_logs(world, nodes);
        } else {
            self.excess_since.clear();
        }
        if let Some((sickness, time)) = sick
            && sickness.episode.kind == FaultKind::NarrowLink
        {
            nodes.iter().for_each(|node| self.check_intake(world, node, time));
        }
    }

    fn check_logs(&mut self, world: &World, nodes: &[Rc<Node>]) {
        let oversized = oversized_logs(world, nodes);
        self.excess_since.retain(|group, _| oversized.contains_key(group));
        for (group, problem) in oversized {
            if world.now() > *self.excess_since.entry(group).or_insert(world.now()) + EXCESS_FOR {
                world.violated(problem);
            }
        }
    }

    /// A slow link must carry each entry about once.
    fn check_intake(&mut self, world: &World, node: &Node, sick_for: Duration) {
        let wire = world.wires.to(&node.name);
        let stored = world.witness.borrow().received.get(&node.id()).copied().unwrap_or(0);
        let now = Intake { sent: lock(&wire).peer_bytes, stored };
        let before = *self.before_sickness.entry(node.number).or_insert(now);
        let sent = now.sent - before.sent;
        let stored = now.stored - before.stored;
        let under_way = world.plan.scale.size(world.plan.memory.link_bytes()) as u64;
        let bound = stored * 3 / 2 + under_way + sick_for.as_secs() * OVERHEAD_BYTES_PER_SECOND;
        if lock(&wire).bytes_per_second.is_some() && sent > bound {
            world.violated(format!(
                "cost: {} was sent {sent} bytes, and has stored {stored}",
                node.name
            ));
        }
    }
}

/// Describes the partitions whose leaders keep more than the settings allow.
pub(super) fn oversized_logs(world: &World, nodes: &[Rc<Node>]) -> BTreeMap<String, String> {
    let mut problems = BTreeMap::new();
    for key in world.keys.borrow().iter().filter(|key| Some(key.topic) == world.plan.topic(BULK)) {
        let Some(bound) = log_bound(&world.plan, &world.plan.topics[key.topic]) else { break };
        let leader = world.witness.borrow().leader(&key.group());
        let Some(node) = nodes.iter().find(|node| Some(node.id()) == leader) else { continue };
        let bytes = log_bytes(node, &key.group());
        if bytes > bound {
            problems.insert(
                key.group(),
                format!(
                    "cost: {} keeps {bytes} bytes of {BULK}-{}, and may keep {bound}",
                    node.name, key.partition
                ),
            );
        }
    }
    problems
}

/// Returns the size to which the settings limit the log of a partition, if they do.
fn log_bound(plan: &Plan, topic: &TopicPlan) -> Option<u64> {
    let is_uploaded =
        topic.is_tiered() && !topic.settings.contains_key(&ConfigKey::RemoteLogCopyDisable);
    let mut bytes = topic.number(if is_uploaded {
        ConfigKey::LocalRetentionBytes
    } else {
        ConfigKey::RetentionBytes
    })?;
    if is_uploaded {
        // Records stay until they fill an object.
        bytes += plan.object_bytes;
    }
    if plan.has(Load::Backlog) {
        // Otherwise, queues keep their open messages on the disks.
        if !is_uploaded || plan.level < FeatureLevel::FOURTEEN {
            return None;
        }
        // Copies are written again only when that frees twice their size.
        bytes += 3 * plan.scale.length(TIER_COPIES_BYTES_MAX);
    }
    Some(bytes + SEGMENTS_BYTES + 3 * BULK_BYTES_PER_SECOND / u64::from(topic.partitions))
}

/// Returns the directories of a node's replicas of a topic or partition.
fn directories(node: &Node, name: &str) -> Vec<PathBuf> {
    let partitions = Path::new(DATA).join("partitions");
    let prefix = format!("{name}-");
    let entries = node.disk.list(&partitions).unwrap_or_default().into_iter();
    entries.filter(|it| it.name.starts_with(&prefix)).map(|it| partitions.join(it.name)).collect()
}

fn log_bytes(node: &Node, group: &str) -> u64 {
    let mut bytes = 0;
    for dir in directories(node, group) {
        for entry in node.disk.list(&dir).unwrap_or_default() {
            if entry.name.ends_with(".log") {
                let file = node.disk.open(&dir.join(entry.name), OpenMode::Read);
                bytes += file.and_then(|file| file.len()).unwrap_or(0);
            }
        }
    }
    bytes
}

/// Compares the totals of a run with the bytes that clients have sent.
pub(super) fn check_totals(world: &World, nodes: &[Rc<Node>]) {
    if !world.plan.has(Load::Bulk) || world.plan.is_wide {
        return;
    }
    let payload: u64 =
        nodes.iter().map(|node| lock(&world.wires.to(&node.name)).client_bytes).sum();
    let basis = payload + world.now().as_secs() * OVERHEAD_BYTES_PER_SECOND;
    for node in nodes {
        let sent = lock(&world.wires.to(&node.name)).peer_bytes;
        let written = node.disk.bytes_written();
        let figures =
            format!("cost: {} was sent {sent} bytes and wrote {written} for {basis}", node.name);
        if sent > SENT_FACTOR * basis || written > WRITTEN_FACTOR * basis {
            world.violated(figures);
        } else {
            world.note(figures);
        }
    }
}

/// Compares the memory that the ended processes have held with their budget.
pub(super) fn check_memory(world: &World, nodes: &[Rc<Node>]) {
    if !world.is_violated() && nodes.iter().all(|node| node.held_bytes_max.get() == 0) {
        world.violated("cost: the program lacks the allocator that counts memory".to_owned());
    }
    let plan = &world.plan;
    // The plan sets the sizes of the journal and of the tier's cache apart from the budget.
    let mut bound = plan.scale.size(plan.memory.bytes()) as u64 + plan.journal_bytes;
    if world.has_tier() {
        bound += plan.tier_cache_bytes;
    }
    bound += PROCESS_BYTES + LOAD_BYTES * plan.loads.len() as u64;
    bound += REPLICA_BYTES * world.keys.borrow().len() as u64;
    for node in nodes {
        let held = node.held_bytes_max.get();
        // The sizes depend on the build, so they stay out of the trace.
        tracing::info!(node = node.number, held, bound, "memory");
        if held > bound {
            world.violated(format!(
                "cost: {} has held {held} bytes, and may hold {bound}",
                node.name
            ));
        }
    }
}

/// Describes a file or an object that remains of a deleted topic or of a replica that has moved.
pub(super) fn remains(world: &World, nodes: &[Rc<Node>]) -> Option<String> {
    let deleted: Vec<String> = world.deleted.borrow().iter().map(ToString::to_string).collect();
    for node in nodes {
        let mut gone = deleted.clone();
        for (key, holders) in &*world.assignment.borrow() {
            if !holders.contains(&node.id()) {
                gone.push(world.keys.borrow()[*key as usize].group());
            }
        }
        if let Some(dir) = gone.iter().find_map(|name| directories(node, name).pop()) {
            return Some(format!("cost: {} remains on {}", dir.display(), node.name));
        }
    }
    // A catalog keeps its copies until it is pruned.
    let mut objects = world.store.objects().into_keys().filter(|name| !name.contains("/catalog/"));
    let object = objects.find(|name| deleted.iter().any(|topic| name.contains(topic)))?;
    Some(format!("cost: the object {object} of a deleted topic remains"))
}
