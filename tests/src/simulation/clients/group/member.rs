//! A member that is restarted every few seconds, with another subscription and other options.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{
    ClientError, CommitMode, GroupConsumer, GroupEvent, GroupOptions, GroupRecord,
    GroupSubscription, NamedPartition,
};

use super::{GROUP, LATE_TOPICS, PATTERN, audit, saw_topic};
use crate::simulation::clients::{CALL_TIMEOUT, RETRY, connect};
use crate::simulation::rng::Rng;
use crate::simulation::world::{Phase, World};
use crate::workload::value_of;

/// How long it waits for a record before it checks its partitions and the state of the run.
const POLL: Duration = Duration::from_millis(100);

/// One process of a member.
struct Process<'a> {
    world: &'a World,
    number: u32,
    consumer: GroupConsumer,
    has_pattern: bool,
    /// The last record of each partition. It tells whether its grant is still valid.
    last: BTreeMap<NamedPartition, GroupRecord>,
}

/// Runs a member. Member 0 is always static, and member 1 always has a pattern.
pub(super) async fn run(world: &World, number: u32) {
    let rng = Rng::new(world.plan.seed, 510 + u64::from(number));
    let is_static = number == 0 || rng.percent(25);
    let session = Duration::from_millis(rng.of(1_500..=5_000));
    let Some(client) = connect(world, 510 + u64::from(number)).await else { return };
    while !world.group.is_finished.get() {
        let options = GroupOptions {
            session,
            instance_id: is_static.then(|| format!("instance-{number}")),
            commit_mode: rng.pick(&[CommitMode::Auto, CommitMode::Manual]),
            ..GroupOptions::default()
        };
        let has_pattern = number == 1 || rng.percent(60);
        let topics = if has_pattern {
            GroupSubscription::pattern(PATTERN)
        } else {
            GroupSubscription::topics([world.plan.topics[0].name.as_str(), LATE_TOPICS[0]])
        };
        let ended = async {
            let consumer = client.group_consumer(GROUP, topics, options).await?;
            world.count(if has_pattern { "pattern_joins" } else { "name_joins" });
            // A new member gets its partitions only after the next assignment is computed.
            if is_static && !consumer.assignment().is_empty() {
                world.count("static_joins_with_partitions");
            }
            let mut process =
                Process { world, number, consumer, has_pattern, last: BTreeMap::new() };
            process.read(&rng).await;
            process.stop(&rng, is_static).await
        };
        let ended = ended.await;
        world.note(format_args!("member {number} ended: {ended:?}"));
        tokio::time::sleep(RETRY).await;
    }
}

impl Process<'_> {
    /// Reads until the process should stop. There are no restarts after the faults, because they
    /// would hide a member that is stuck.
    async fn read(&mut self, rng: &Rng) {
        let (world, number) = (self.world, self.number);
        let until = world.now() + Duration::from_millis(rng.of(1_000..=16_000));
        let mut commit_at = world.now();
        while !world.group.is_finished.get()
            && (world.now() < until || world.is_at_least(Phase::Healing))
        {
            let next = tokio::time::timeout(POLL, self.consumer.next()).await;
            self.note_events();
            self.check_grants();
            match next {
                Ok(Some(Ok(record))) => self.take(record),
                Ok(Some(Err(
                    error @ (ClientError::UnknownTopic { .. } | ClientError::TopicRecreated { .. }),
                ))) => {
                    world.note(format_args!("member {number} stops reading a topic: {error}"));
                }
                Ok(Some(Err(error))) => {
                    return world.violated(format!("member {number} failed: {error}"));
                }
                Ok(None) => return world.violated(format!("member {number} has ended by itself")),
                Err(_elapsed) => {}
            }
            if world.now() >= commit_at {
                self.commit().await;
                commit_at = world.now() + Duration::from_millis(rng.of(100..=1_500));
            }
        }
    }

    async fn stop(self, rng: &Rng, is_static: bool) -> Result<(), ClientError> {
        let world = self.world;
        if world.group.is_finished.get() {
            Ok(())
        } else if rng.percent(35) {
            world.count("members_crashed");
            self.consumer.abort();
            Ok(())
        } else if is_static && rng.percent(80) {
            world.count("static_restarts");
            self.consumer.close_for_restart().await
        } else {
            world.count("members_closed");
            self.consumer.close().await
        }
    }

    fn note_events(&self) {
        while let Some(event) = self.consumer.events().try_next() {
            self.world.note(format_args!("member {}: {event:?}", self.number));
            match event {
                GroupEvent::Reset(_) => self.world.count("resets_while_reading"),
                GroupEvent::Lost(_) => self.world.count("grants_lost"),
                _ => {}
            }
        }
    }

    fn check_grants(&self) {
        for name in self.consumer.assignment() {
            if self.last.get(&name).is_some_and(GroupRecord::is_current) {
                audit(self.world, (name.topic_id, name.partition), |audit| {
                    audit.check_owner(self.number)
                });
            }
        }
    }

    fn take(&mut self, record: GroupRecord) {
        let (world, number, offset) = (self.world, self.number, record.offset.get());
        let mut granted = self.consumer.assignment().into_iter();
        let name =
            granted.find(|name| name.topic == record.topic && name.partition == record.partition);
        let (Some(name), Some(value)) = (name, record.value.as_deref().and_then(value_of)) else {
            return world.violated(format!("member {number} must not receive {:?}", *record));
        };
        world.note(format_args!("member {number} receives {name}/{offset}"));
        audit(world, (name.topic_id, name.partition), |audit| {
            audit.delivered(number, offset, value)
        });
        world.count("records");
        world.advance("reads of a changing group");
        if LATE_TOPICS.contains(&&*name.topic) {
            if saw_topic(world, &name.topic, name.topic_id) {
                world.count("records_of_recreated_topics");
            }
            if self.has_pattern {
                world.count("records_of_later_topics_by_pattern");
            }
        }
        world.may_commit(GROUP, &record.topic, record.partition, offset + 1);
        record.done();
        self.last.insert(name, record);
    }

    async fn commit(&self) {
        let (world, number) = (self.world, self.number);
        let marks: BTreeMap<_, _> = world
            .group
            .audits
            .borrow_mut()
            .iter_mut()
            .map(|(key, audit)| (*key, audit.mark()))
            .collect();
        // A member that waited for long would neither read nor be checked while it is cut off.
        // Beside a slow node, however, no commit may be that fast.
        let patience = if world.sick_for().is_some() { CALL_TIMEOUT } else { 3 * POLL };
        let Ok(Ok(outcomes)) = tokio::time::timeout(patience, self.consumer.commit()).await else {
            return;
        };
        for outcome in outcomes.into_iter().filter(|outcome| outcome.result.is_ok()) {
            let (name, offset) = (outcome.partition, outcome.offset.get());
            world.note(format_args!("member {number} committed {name}/{offset}"));
            world.count("commits");
            world.advance("commits of a changing group");
            let key = (name.topic_id, name.partition);
            let asked = marks.get(&key).copied().unwrap_or_default();
            audit(world, key, |audit| audit.committed(asked, offset));
        }
    }
}
