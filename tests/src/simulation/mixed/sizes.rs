//! Measures the files of compacted topics after the load has ended.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use duramen_env::{Disk as _, SimDisk};
use tokio::time::{Instant, sleep};

use super::check::follows_live_keys;
use super::history::{BALANCES, EVENTS, Fate, JOBS, Settings, Size, Source, Topic};
use super::operator::Operator;
use super::stage::Failure;
use crate::simulation::node::DATA;

const COMPACTED: [Topic; 3] = [BALANCES, EVENTS, JOBS];

/// Time for sealing and compacting the last segments, and for two periods of tombstones.
const SHRINK_WITHIN: Duration = Duration::from_secs(20);

/// Compacts the topics, waits until they are small, and adds their sizes to the history.
pub(super) async fn measure(operator: &Operator<'_>) -> Result<(), Failure> {
    let topics: Vec<Topic> = COMPACTED.into_iter().filter(|it| !operator.is_tiered(it)).collect();
    for &topic in &topics {
        operator.change(topic, Settings::COMPACT).await?;
    }
    let deadline = Instant::now() + SHRINK_WITHIN;
    let sizes = loop {
        sleep(Duration::from_secs(1)).await;
        let sizes: Vec<Size> = topics.iter().map(|&topic| size(operator, topic)).collect();
        operator.stage.world.note(format_args!("{sizes:?}"));
        if sizes.iter().all(follows_live_keys) || Instant::now() >= deadline {
            break sizes;
        }
    };
    operator.stage.history.borrow_mut().sizes.extend(sizes);
    operator.survey(Source::Finished, &topics).await
}

fn size(operator: &Operator<'_>, topic: Topic) -> Size {
    let (history, group) = (operator.stage.history.borrow(), operator.group(topic));
    let writes = history.writes.iter().filter(|it| it.topic == topic && it.fate != Fate::Aborted);
    let mut writes: Vec<_> = writes.collect();
    writes.sort_by_key(|write| write.offset);
    let last: BTreeMap<_, _> = writes.into_iter().map(|write| (&write.key, write)).collect();
    let live = last.values().filter(|it| it.value.is_some() || it.fate == Fate::Unknown);
    let nodes = operator.stage.nodes.iter();
    let file_bytes = nodes.map(|node| file_bytes(&node.disk, &group)).max().unwrap_or(0);
    Size { topic, file_bytes, live_keys: live.count() as u64 }
}

/// Returns the bytes of a partition's files on a disk, without the zeros that preallocate them.
fn file_bytes(disk: &SimDisk, group: &str) -> u64 {
    let (partitions, mut bytes) = (Path::new(DATA).join("partitions"), 0);
    let replicas = disk.list(&partitions).unwrap_or_default();
    for replica in replicas.iter().filter(|entry| entry.name.starts_with(group)) {
        let dir = partitions.join(&replica.name);
        for file in disk.list(&dir).unwrap_or_default() {
            let content = disk.durable(&dir.join(&file.name)).unwrap_or_default();
            bytes += content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
        }
    }
    bytes
}
