//! A member of a consumer group that reads its partitions, commits offsets, leaves or crashes, and
//! joins again.

use std::rc::Rc;
use std::time::Duration;

use duramen_checker::{Commit, CommitAnswer, GroupEvent};
use duramen_client::{
    Client, ClientError, CommitOutcome, GroupConsumer, GroupOptions, GroupRecord, GroupSubscription,
};

use super::super::plan::MemberPlan;
use super::super::rng::Rng;
use super::super::world::{Phase, World};
use super::{RETRY, connect};
use crate::workload::value_of;

const GROUP: &str = "group";

/// The group's number in the history.
const NUMBER: u32 = 1;

/// How long it waits for a record before it checks the state of the run.
const POLL: Duration = Duration::from_millis(500);

/// After the load has ended, it stops after two sessions and this long without a record. A crashed
/// member gets a second session when the group returns to its preferred coordinator.
const IDLE: Duration = Duration::from_secs(6);

/// It also commits after this time, so that few records do not look like stalled commits.
const COMMIT_WITHIN: Duration = Duration::from_secs(3);

struct Reader {
    world: Rc<World>,
    plan: MemberPlan,
    rng: Rng,
    number: u32,
}

/// Runs one member of the plan.
pub(super) async fn run(world: Rc<World>, at: usize) {
    let number = u64::try_from(at).unwrap_or(0);
    world.reached(Phase::Faults).await;
    let reader = Reader {
        plan: world.plan.members[at],
        rng: Rng::new(world.plan.seed, 400 + number),
        number: u32::try_from(at).unwrap_or(0),
        world,
    };
    while !reader.world.is_at_least(Phase::Reading) && !reader.world.is_violated() {
        let Some(client) = connect(&reader.world, 400 + number).await else { break };
        let options = GroupOptions { session: reader.plan.session, ..GroupOptions::default() };
        let topics = GroupSubscription::topics([reader.world.plan.topics[0].name.as_str()]);
        let joined = client.group_consumer(GROUP, topics, options.manual_commits()).await;
        let done = match joined {
            Ok(consumer) => reader.read(consumer).await,
            Err(error) => Err(error),
        };
        match done {
            Ok(true) => break,
            Ok(false) => {}
            Err(error) => {
                reader.world.note(format_args!("member {at} failed: {error}"));
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    reader.world.consuming.set(reader.world.consuming.get() - 1);
}

impl Reader {
    /// Reads until this consumer leaves or crashes. Returns whether the whole run is over.
    async fn read(&self, mut consumer: GroupConsumer) -> Result<bool, ClientError> {
        let (mut read, mut idle) = (0, Duration::ZERO);
        let mut commit_at = self.world.now() + COMMIT_WITHIN;
        while read < self.plan.lives || self.world.is_at_least(Phase::Draining) {
            if self.world.is_violated() {
                return Ok(true);
            }
            let next = tokio::time::timeout(POLL, consumer.next()).await;
            let Ok(next) = next else {
                self.commit(&consumer).await;
                let is_ending = self.world.is_at_least(Phase::Draining);
                idle = if is_ending { idle + POLL } else { Duration::ZERO };
                if idle >= 2 * self.plan.session + IDLE {
                    consumer.close().await?;
                    return Ok(true);
                }
                continue;
            };
            let Some(record) = next else { return Ok(false) };
            let record = record?;
            idle = Duration::ZERO;
            read += 1;
            self.take(&record);
            self.world.advance("reads of a group");
            if read % self.plan.commit_every == 0 || self.world.now() >= commit_at {
                self.commit(&consumer).await;
                commit_at = self.world.now() + COMMIT_WITHIN;
            }
        }
        if self.rng.percent(50) {
            consumer.close().await?;
        } else {
            consumer.abort();
        }
        Ok(false)
    }

    fn take(&self, record: &GroupRecord) {
        let Some(key) = self.world.key(0, record.partition) else { return };
        if record.value.as_ref().and_then(|value| value_of(value)).is_none() {
            let (partition, offset) = (record.partition, record.offset);
            self.world
                .violated(format!("a member received a changed record at {partition}/{offset}"));
        }
        let offset = record.offset.get();
        let offsets = offset..offset + 1;
        let delivered = GroupEvent::Delivered { member: self.number, key, offsets };
        self.world.recorder.with(|history| history.group(NUMBER, delivered));
        self.world.may_commit(GROUP, &record.topic, record.partition, offset + 1);
        record.done();
    }

    async fn commit(&self, consumer: &GroupConsumer) {
        let asked = self.world.recorder.with(|history| history.mark());
        let outcomes = match consumer.commit().await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                self.world.note(format_args!("member {} failed to commit: {error}", self.number));
                return;
            }
        };
        for CommitOutcome { partition, offset, result } in outcomes {
            let Some(key) = self.world.key(0, partition.partition) else { continue };
            if result.is_ok() {
                self.world.advance("commits of a group");
                self.world.committed(GROUP, &partition.topic, partition.partition, offset.get());
            }
            let answer = match result {
                Ok(()) => CommitAnswer::Accepted,
                Err(_) => CommitAnswer::Refused,
            };
            // All commits use the same generation, because offsets must never decrease, whichever
            // member commits.
            let (member, offset) = (self.number, offset.get());
            let commit = Commit { asked, member, generation: 1, key, offset, answer };
            let committed = GroupEvent::Committed(commit);
            self.world.recorder.with(|history| history.group(NUMBER, committed));
        }
    }
}

/// Checks at the end that no committed offset was lost and that the group has reached the end of
/// every partition. Returns whether the coordinator responded.
pub(super) async fn check_offsets(world: &World, client: &Client) -> bool {
    let asked = world.recorder.with(|history| history.mark());
    let described = match client.groups().describe(GROUP).await {
        Ok(described) => described,
        Err(error) => {
            world.note(format_args!("could not describe the group: {error}"));
            return false;
        }
    };
    for found in &described.partitions {
        let Some(key) = world.key(0, found.partition.partition) else { continue };
        let offset = found.committed.as_ref().map(|committed| committed.offset.get());
        let fetched = GroupEvent::Fetched { asked, key, offset };
        world.recorder.with(|history| history.group(NUMBER, fetched));
        match found.lag_records {
            Some(0) => {}
            None => return false,
            Some(lag) => world.violated(format!(
                "the group is {lag} records behind in {}: {:?}",
                found.partition.partition, found.reason
            )),
        }
    }
    true
}
