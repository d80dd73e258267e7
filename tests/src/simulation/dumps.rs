//! Collects the logs of all replicas after a run, so that the checker can compare them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use duramen_checker::{Entry, ReplicaDump};
use duramen_env::Disk;
use duramen_log::{FrameHeader, JournalContent, VerifyReport};

use super::node::{DATA, Node};
use super::plan::{BALANCES, TRANSFERS};
use super::world::World;

/// Key for the metadata group, which is not a partition.
const METADATA_KEY: u32 = u32::MAX - 1;

/// Adds the logs of all partitions and of the metadata to the history. No process may have them
/// open.
pub(super) fn take(world: &World, nodes: &[Rc<Node>]) {
    for (key, replicas) in directories(world, nodes) {
        take_key(world, key, &replicas);
    }
}

/// Describes a partition with transactions whose replicas have different payloads, or cannot be read.
pub(super) fn different_payloads(world: &World, nodes: &[Rc<Node>]) -> Option<String> {
    let payloads = |(node, dir): &(&Rc<Node>, PathBuf)| {
        let (disk, mut all): (Arc<dyn Disk>, _) = (Arc::new(node.disk.clone()), Vec::new());
        let journal = JournalContent::read(&node.disk, Path::new(DATA)).ok()?;
        let report = journal.verify(&disk, dir, &mut |sight| {
            let has_batches = sight.header.is_data() && !sight.header.is_gap();
            all.extend(has_batches.then(|| sight.payload.to_vec()));
        });
        report.is_ok().then_some(all)
    };
    for (key, replicas) in directories(world, nodes) {
        let topic = world.keys.borrow().get(key as usize).map(|it| &world.plan.topics[it.topic]);
        let Some(topic) = topic.filter(|it| [BALANCES, TRANSFERS].contains(&it.name.as_str()))
        else {
            continue;
        };
        let Some(found) = replicas.iter().map(payloads).collect::<Option<Vec<_>>>() else {
            return Some(format!("could not read a replica of key {key}"));
        };
        let Some(longest) = found.iter().max_by_key(|it| it.len()) else { continue };
        // The replicas of a tiered topic delete their oldest segments at different times.
        if !found.iter().all(|it| it == longest || (topic.is_tiered() && longest.ends_with(it))) {
            return Some(format!("the replicas of key {key} have different payloads"));
        }
    }
    None
}

/// Returns the replicas of each key.
fn directories<'a>(
    world: &World,
    nodes: &'a [Rc<Node>],
) -> BTreeMap<u32, Vec<(&'a Rc<Node>, PathBuf)>> {
    let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let data = Path::new(DATA);
    for node in nodes {
        wanted.entry(METADATA_KEY).or_default().push((node, data.join("metadata")));
    }
    let witness = world.witness.borrow();
    for (key, holders) in &*world.assignment.borrow() {
        let group = world.keys.borrow()[*key as usize].group();
        for (holder, (replica, _)) in witness.replicas(&group) {
            let node = nodes.iter().find(|node| node.id() == holder);
            if let Some(node) = node.filter(|_| holders.contains(&holder)) {
                let dir = format!("partitions/{group}-{:016x}", replica.get());
                wanted.entry(*key).or_default().push((node, data.join(dir)));
            }
        }
    }
    wanted
}

fn take_key(world: &World, key: u32, replicas: &[(&Rc<Node>, PathBuf)]) {
    let mut dumps = Vec::new();
    for (node, dir) in replicas {
        let disk: Arc<dyn Disk> = Arc::new(node.disk.clone());
        match dump(&disk, dir, key, node.number) {
            Ok(dump) => dumps.push(dump),
            Err(error) => {
                let dir = dir.display();
                world.violated(format!("could not read {dir} of {}: {error}", node.name));
            }
        }
    }
    // All activity has ended, so all entries that every replica has are committed.
    let committed_end = dumps.iter().map(|dump| dump.committed_end).min().unwrap_or(0);
    for dump in dumps {
        world.recorder.with(|history| history.dump(ReplicaDump { committed_end, ..dump }));
    }
}

fn dump(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    key: u32,
    replica: u64,
) -> Result<ReplicaDump, Box<dyn std::error::Error>> {
    let mut entries = Vec::new();
    let journal = JournalContent::read(disk.as_ref(), Path::new(DATA))?;
    let report = journal.verify(disk, dir, &mut |sight| entries.push(entry(sight.header)))?;
    if let Some(problem) = report.problems.first() {
        return Err(format!("{problem:?}").into());
    }
    entries.retain(|it| it.removed_end.unwrap_or(it.index + 1) > report.start_index.get());
    let VerifyReport { start_offset, end_index, .. } = report;
    Ok(ReplicaDump {
        key,
        replica,
        log_start: start_offset.get(),
        committed_end: end_index.get(),
        entries,
    })
}

fn entry(header: &FrameHeader) -> Entry {
    Entry {
        index: header.index.get(),
        term: header.term.get(),
        base_offset: header.base_offset.get(),
        records: header.records,
        chain: header.chain,
        payload_crc: header.payload_crc,
        removed_end: header.is_gap().then(|| header.end_index().get()),
    }
}
