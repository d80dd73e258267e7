//! Measures a group at its limits: 2,000 members, 10,000 topics and 100,000 partitions.
//!
//! `cargo run --release -p duramen-group --example scale -- pattern|names|mixed`
//!
//! Each step makes the calls that the coordinator makes. `locked` is the part for which the
//! coordinator holds a lock of the shard, so that heartbeats of other groups may wait.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a measurement"
)]

use std::hint::black_box;
use std::time::{Duration, Instant};

use duramen_group::{
    Action, Change, Command, Committer, Explainer, Group, GroupName, Join, MemberId, OffsetCommit,
    Outcome, Racks, Resolution, Sessions, State, Subscription, UniformSticky,
};
use duramen_types::{Offset, PartitionId, Timestamp, TopicId, TopicPartition};
use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

const MEMBERS: u32 = 2_000;
const TOPICS: u32 = 10_000;
const PARTITIONS_PER_TOPIC: u32 = 10;
const NOW: Duration = Duration::ZERO;

fn main() {
    let shape = std::env::args().nth(1).unwrap_or_else(|| "pattern".into());
    let (mut shard, last) = (Shard::filled(&shape), id(MEMBERS - 1));
    shard.measure("join", |shard| shard.apply(join(&shape, MEMBERS - 1)));
    let target = shard.measure("compute the target", Shard::plan);
    shard.measure("apply the target", |shard| shard.apply(target));
    let mut revoked = shard.group().assignments();
    revoked.retain(|_, assignment| !assignment.revoked.is_empty());
    shard.measure(&format!("{} acknowledgements", revoked.len()), |shard| {
        for (member, assignment) in revoked {
            shard.apply(Action::Acknowledge { member: member.clone(), epoch: assignment.epoch });
            shard.locked(|shard| [&member, &last].map(|id| shard.group().assignment(id)));
        }
    });
    let own = shard.group().assignment(&last).unwrap();
    let epoch = own.epoch;
    shard.measure("heartbeat", |shard| {
        shard
            .locked(|it| it.sessions.renew_lease(&it.state, (&it.name, &last), epoch, NOW).unwrap())
    });
    let committer = Committer::Member { member: last.clone(), epoch };
    let offsets = own.granted.into_keys().map(offset).collect();
    shard.measure("commit", |shard| shard.apply(Action::Commit { committer, offsets }));
    shard.measure("describe", |shard| shard.describe(0..TOPICS));
    shard.measure("explain", |shard| shard.read(|explainer, name| explainer.group(name)));
    shard.measure("describe 1,000 unread", |shard| shard.describe(TOPICS..TOPICS + 100));
    let mut loads: Vec<_> =
        shard.group().assignments().values().map(|it| it.granted.len()).collect();
    loads.sort_unstable();
    shard.measure("leave", |shard| {
        shard.apply(Action::Leave { member: last, epoch, returns: false })
    });
    println!("{} to {} partitions per member", loads.first().unwrap(), loads.last().unwrap());
    println!("{} MiB at the peak", MEMORY.peak_usage() >> 20);
}

struct Shard {
    name: GroupName,
    state: State,
    sessions: Sessions,
    /// The longest hold of the lock in the current step.
    longest: Duration,
}

impl Shard {
    /// Creates a stable group with all offsets and all members but one.
    fn filled(shape: &str) -> Self {
        let name = GroupName::new("large").unwrap();
        let mut shard = Self {
            name,
            state: State::default(),
            sessions: Sessions::default(),
            longest: Duration::ZERO,
        };
        let offsets = (0..TOPICS).flat_map(partitions).map(offset).collect();
        shard.apply(Action::Reset { fence: None, offsets });
        (0..MEMBERS - 1).for_each(|number| shard.apply(join(shape, number)));
        shard.apply(Action::Resolve(Resolution {
            names: (0..TOPICS).map(|at| (format!("topic-{at}").into(), Some(topic(at)))).collect(),
            patterns: [(".*".into(), (0..TOPICS).map(topic).collect())].into(),
            partitions: (0..TOPICS).map(|at| (topic(at), PARTITIONS_PER_TOPIC)).collect(),
            ..Resolution::default()
        }));
        let target = shard.measure("compute the first target", Self::plan);
        shard.apply(target);
        shard
    }

    fn group(&self) -> &Group {
        self.state.group(&self.name).unwrap()
    }

    fn measure<T>(&mut self, what: &str, step: impl FnOnce(&mut Self) -> T) -> T {
        self.longest = Duration::ZERO;
        let start = Instant::now();
        let result = black_box(step(self));
        println!("{what:<26}{:>10.1?}, locked {:>8.1?}", start.elapsed(), self.longest);
        result
    }

    fn locked<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let start = Instant::now();
        let result = black_box(work(self));
        self.longest = self.longest.max(start.elapsed());
        result
    }

    fn apply(&mut self, action: Action) {
        let change = Change::Group { group: self.name.clone(), action };
        self.locked(|shard| shard.state.check_room(&change)).unwrap();
        let command = Command { at: Timestamp::EPOCH, change };
        let applied = if self.locked(|shard| shard.state.is_slow(&command.change)) {
            let mut next = self.state.clone();
            let applied = next.apply(&command);
            self.locked(|shard| std::mem::replace(&mut shard.state, next));
            applied
        } else {
            self.locked(|shard| shard.state.apply(&command))
        };
        assert!(!matches!(applied.outcome, Outcome::Refused(_)), "{:?}", applied.outcome);
        self.locked(|shard| shard.sessions.observe(&shard.state, &applied.effects, NOW));
    }

    fn read<T>(&mut self, read: impl FnOnce(&Explainer<'_>, &GroupName) -> T) -> T {
        let (state, sessions) =
            self.locked(|it| (it.state.view(&it.name), it.sessions.view(&it.state, &it.name)));
        read(&explainer(&state, &sessions), &self.name)
    }

    fn plan(&mut self) -> Action {
        self.read(|view, name| view.state.plan_assign(name, &UniformSticky, &Racks::new())).unwrap()
    }

    /// Describes all members, and the partitions of these topics.
    fn describe(&mut self, topics: std::ops::Range<u32>) {
        self.read(|explainer, name| {
            let group = explainer.state.group(name).unwrap();
            black_box((
                group.assignments(),
                group.members().map(|(_, it)| it.clone()).collect::<Vec<_>>(),
            ));
            for at in topics.flat_map(partitions) {
                black_box((
                    explainer.partition(name, at),
                    group.holding(at),
                    group.target(at),
                    group.committed(at),
                ));
            }
        });
    }
}

fn explainer<'a>(state: &'a State, sessions: &'a Sessions) -> Explainer<'a> {
    Explainer { state, sessions: Some((sessions, NOW)), now: Timestamp::EPOCH, bounds: &|_| None }
}

/// A member reads all topics by a pattern, or 100 of them by name. `mixed` has 1 in 20 of the latter.
fn join(shape: &str, number: u32) -> Action {
    let subscription = if shape == "names" || (shape == "mixed" && number.is_multiple_of(20)) {
        let name = |at| format!("topic-{}", (number * 5 + at * (1 + number % 97)) % TOPICS).into();
        Subscription { names: (0..100).map(name).collect(), pattern: None }
    } else {
        Subscription { pattern: Some(".*".into()), ..Subscription::default() }
    };
    Action::Join(Join {
        member: id(number),
        instance: None,
        client: "".into(),
        rack: "".into(),
        subscription,
        session_ms: 10_000,
        revocation_ms: 60_000,
    })
}

fn id(number: u32) -> MemberId {
    MemberId::new(&format!("member-{number:04}")).unwrap()
}

fn topic(number: u32) -> TopicId {
    TopicId::from_bytes(u128::from(number + 1).to_le_bytes())
}

fn partitions(number: u32) -> impl Iterator<Item = TopicPartition> {
    (0..PARTITIONS_PER_TOPIC)
        .map(move |at| TopicPartition { topic: topic(number), partition: PartitionId::new(at) })
}

fn offset(partition: TopicPartition) -> OffsetCommit {
    OffsetCommit { partition, offset: Offset::ZERO, leader_epoch: None, metadata: "".into() }
}
