//! A consumer group in which everything changes: members with patterns and instance ids come and
//! go, offsets are reset, and topics are created, deleted and created again.

mod member;
mod operator;

use std::rc::Rc;
use std::time::Duration;

use duramen_checker::{Fate, GroupViolation, PartitionAudit, Placed};
use duramen_client::{Client, PartitionId};
use duramen_types::TopicId;

use super::super::SimError;
use super::super::world::{Phase, World};
use super::{RETRY, connect};

const GROUP: &str = "changing";

/// The topics that are created and deleted during the faults.
const LATE_TOPICS: [&str; 2] = ["topic-a", "topic-b"];

/// Matches them and the topic of the plan.
const PATTERN: &str = "topic-.";

/// Maximum time after the load until the group has committed all records.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(30);

/// Runs the clients of one host.
pub(super) async fn run(world: Rc<World>, host: usize) {
    world.reached(Phase::Faults).await;
    if host == 0 {
        futures::join!(member::run(&world, 0), member::run(&world, 2));
    } else {
        futures::join!(member::run(&world, 1), operate(&world));
    }
}

async fn operate(world: &World) {
    let Some(client) = connect(world, 500).await else { return };
    futures::join!(
        operator::change_topics(world, &client),
        operator::reset_offsets(world, &client)
    );
    while world.producing.get() > 0 && !world.is_violated() {
        tokio::time::sleep(RETRY).await;
    }
    for sent in world.recorder.with(|history| history.sent().collect::<Vec<_>>()) {
        if let Fate::Acknowledged(Placed { offset: Some(offset), .. }) = sent.fate
            && sent.key < world.first_key(1)
        {
            let key = world.keys.borrow()[sent.key as usize].clone();
            audit(world, (key.id, key.partition), |audit| audit.stored(offset, sent.value));
        }
    }
    let deadline = world.now() + CATCH_UP_WITHIN;
    while let Err(reason) = check_end(world, &client).await {
        if world.now() > deadline {
            return world.violated(format!("the group did not catch up: {reason}"));
        }
        tokio::time::sleep(RETRY).await;
    }
    world.group.is_finished.set(true);
    world.consuming.set(world.consuming.get() - 1);
}

/// Checks that no record of an existing topic was lost. Fails until the group has caught up.
async fn check_end(world: &World, client: &Client) -> Result<(), SimError> {
    let topics = client.admin().list_topics().await?;
    let group = client.groups().describe(GROUP).await?;
    let mut ends = Vec::new();
    for topic in topics.iter().filter(|topic| topic.name.starts_with("topic-")) {
        for key in topic.partitions.iter().map(|partition| (topic.id, partition.id)) {
            let mut all = group.partitions.iter();
            let found = all.find(|one| (one.partition.topic_id, one.partition.partition) == key);
            let end = found.and_then(|found| {
                let committed = found.committed.as_ref()?.offset;
                found.high_watermark.filter(|end| *end == committed)
            });
            ends.push((key, end.ok_or_else(|| format!("{} has {found:?}", topic.name))?));
        }
    }
    let held = group.partitions.iter().filter(|partition| partition.holder.is_some()).count();
    if held != ends.len() {
        return Err(format!("it holds {held} partitions instead of {}", ends.len()).into());
    }
    for (key, end) in ends {
        audit(world, key, |audit| audit.check_end(end.get()));
    }
    Ok(())
}

/// Reports an event to the audit of a partition. A violation ends the run.
fn audit(
    world: &World,
    key: (TopicId, PartitionId),
    report: impl FnOnce(&mut PartitionAudit) -> Result<(), GroupViolation>,
) {
    if let Err(violation) = report(world.group.audits.borrow_mut().entry(key).or_default()) {
        world.violated(format!("the group broke a rule in {}-{}: {violation:?}", key.0, key.1));
    }
}

/// Records the id of a topic that was created during the run. Returns whether an earlier topic had
/// the same name.
fn saw_topic(world: &World, name: &str, id: TopicId) -> bool {
    let mut ids = world.group.ids.borrow_mut();
    let ids = ids.entry(name.to_owned()).or_default();
    if !ids.contains(&id) {
        world.count(if ids.is_empty() { "topics_created" } else { "topics_recreated" });
        ids.push(id);
    }
    ids.first() != Some(&id)
}
