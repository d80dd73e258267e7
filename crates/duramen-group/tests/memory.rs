//! Measures the memory usage of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use duramen_group::{
    Action, AssignInput, Assignor as _, Change, Command, Committer, GroupName, Join, MemberId,
    MemberInput, OffsetCommit, Outcome, Racks, Resolution, State, Subscription, UniformSticky,
};
use duramen_types::{MetadataIndex, Offset, PartitionId, Timestamp, TopicId, TopicPartition};
use peak_alloc::PeakAlloc;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// The tests run one at a time, because the allocator counts all threads.
static TURN: Mutex<()> = Mutex::new(());

const MIB: usize = 1 << 20;

fn apply(state: &mut State, group: &GroupName, action: Action) {
    let change = Change::Group { group: group.clone(), action };
    // Encode and decode it, as the log does.
    let bytes = Command { at: Timestamp::from_millis(1), change }.encode();
    let command = Command::decode(&bytes).expect("own bytes");
    let outcome = state.apply(&command).outcome;
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

fn offsets(topic: u8, count: u32) -> Vec<OffsetCommit> {
    let topic = TopicId::from_bytes([topic; 16]);
    let offset = |partition| OffsetCommit {
        partition: TopicPartition { topic, partition: PartitionId::new(partition) },
        offset: Offset::new(1_000_000),
        leader_epoch: None,
        metadata: "".into(),
    };
    (0..count).map(offset).collect()
}

#[test]
fn ten_thousand_groups_use_at_most_thirty_mebibytes() {
    let _turn = TURN.lock();
    let idle = measure("10,000 groups without members, 10 offsets each", |state| {
        for number in 0..10_000 {
            let group = GroupName::new(&format!("group-{number:06}")).expect("a name");
            let committer = Committer::Standalone { fence: None };
            apply(state, &group, Action::Commit { committer, offsets: offsets(1, 10) });
        }
    });
    assert!(idle <= 30 * MIB, "{idle} bytes");
    let active =
        measure("10,000 groups with a member that reads and commits 10 partitions", |state| {
            for number in 0..10_000 {
                let group = GroupName::new(&format!("group-{number:06}")).expect("a name");
                active(state, &group, number);
            }
        });
    assert!(active <= 60 * MIB, "{active} bytes");
}

#[test]
fn target_for_a_million_subscribed_topics_needs_little_memory() {
    let _turn = TURN.lock();
    let topics: BTreeSet<_> =
        (0..1_000_u128).map(|at| TopicId::from_bytes(at.to_be_bytes())).collect();
    let ids: Vec<_> = (0..2_000).map(|at| MemberId::new(&format!("{at}")).unwrap()).collect();
    // Half of the members read one topic each, so no two topics have the same subscribers.
    let mut single = topics.iter().copied();
    let members = ids.iter().map(|id| {
        let named = BTreeSet::from_iter(single.next());
        let pattern = named.is_empty().then_some((".*", &topics));
        (id, MemberInput { instance: None, rack: "", named, pattern })
    });
    let partitions = topics.iter().map(|topic| (*topic, 4)).collect();
    let input = AssignInput {
        members: members.collect(),
        partitions: &partitions,
        current: &BTreeMap::new(),
    };
    MEMORY.reset_peak_usage();
    let target = UniformSticky.assign(&input, &Racks::new());
    assert!(MEMORY.peak_usage() < 10 * MIB, "{} bytes", MEMORY.peak_usage());
    assert!(target.values().all(|partitions| (1..=3).contains(&partitions.len())));
    assert_eq!(target.values().flatten().collect::<BTreeSet<_>>().len(), 4_000);
}

fn active(state: &mut State, group: &GroupName, number: u32) {
    let member = MemberId::new(&format!("consumer-{number:032}")).expect("an id");
    let join = Join {
        member: member.clone(),
        instance: None,
        client: "consumer".into(),
        rack: "a".into(),
        subscription: Subscription::to_names(["orders"]),
        session_ms: 10_000,
        revocation_ms: 60_000,
    };
    apply(state, group, Action::Join(join));
    let topic = TopicId::from_bytes([1; 16]);
    let resolution = Resolution {
        index: MetadataIndex::new(1),
        names: BTreeMap::from([("orders".into(), Some(topic))]),
        patterns: BTreeMap::new(),
        partitions: BTreeMap::from([(topic, 10)]),
    };
    apply(state, group, Action::Resolve(resolution));
    let target = state.plan_assign(group, &UniformSticky, &Racks::new());
    apply(state, group, target.expect("a target is due"));
    let epoch = state.group(group).and_then(|group| group.member(&member)).expect("a member").epoch;
    let committer = Committer::Member { member, epoch };
    apply(state, group, Action::Commit { committer, offsets: offsets(1, 10) });
}

/// Prints and returns the memory usage of a state, and prints the size of its snapshot.
#[expect(clippy::print_stdout, reason = "what a test measured")]
fn measure(what: &str, fill: impl FnOnce(&mut State)) -> usize {
    let before = MEMORY.current_usage();
    let mut state = State::default();
    fill(&mut state);
    let taken = MEMORY.current_usage() - before;
    let bytes = state.encode();
    println!("{what}: {taken} bytes, {} in a snapshot", bytes.len());
    let restored = State::decode(&bytes).expect("own bytes");
    assert_eq!(restored, state);
    drop((state, bytes));
    let restored_takes = MEMORY.current_usage() - before;
    println!("{what}, restored: {restored_takes} bytes");
    taken.max(restored_takes)
}
