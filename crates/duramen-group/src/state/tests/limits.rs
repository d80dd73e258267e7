//! Tests of the limits of groups and shards.

use super::*;
use crate::classic::{Generation, GenerationMember};
use crate::limits::{
    GROUP_MEMBERS_MAX, GROUP_NAMES_MAX, GROUP_OFFSETS_MAX, GROUP_PARTITIONS_MAX, NAME_BYTES_MAX,
    OFFSET_METADATA_BYTES_MAX, PATTERN_BYTES_MAX, RESOLUTION_BYTES_MAX, SUBSCRIBED_NAMES_MAX,
};
use crate::outcome::Text;

#[test]
fn group_limits_are_enforced() {
    let mut log = Log::default();
    let long = |bytes: usize| "x".repeat(bytes);
    let mut wrong = |join: Join| log.refused(Action::Join(join));
    let names: Vec<String> = (0..=SUBSCRIBED_NAMES_MAX).map(|n| n.to_string()).collect();
    let subscription = Subscription::to_names(names.iter().map(String::as_str));
    let too_long = |field| Refusal::TooLong { field };
    assert_eq!(wrong(Join { subscription, ..join("a") }), too_long(Text::Subscription));
    let name_too_long = long(NAME_BYTES_MAX + 1);
    let subscription = Subscription::to_names([name_too_long.as_str()]);
    assert_eq!(wrong(Join { subscription, ..join("a") }), too_long(Text::Subscription));
    let pattern = Some(long(PATTERN_BYTES_MAX + 1).as_str().into());
    let subscription = Subscription { pattern, ..Subscription::default() };
    assert_eq!(wrong(Join { subscription, ..join("a") }), too_long(Text::Subscription));
    assert_eq!(wrong(Join { rack: long(256).into(), ..join("a") }), too_long(Text::Label));
    assert_eq!(wrong(Join { session_ms: 10, ..join("a") }), Refusal::BadTime);
    assert_eq!(wrong(Join { revocation_ms: u32::MAX, ..join("a") }), Refusal::BadTime);
    let mut log = one_reader();
    let metadata = long(OFFSET_METADATA_BYTES_MAX + 1).into();
    let offsets = vec![OffsetCommit { metadata, ..commit_of(at(1, 0), 1) }];
    let epoch = log.epoch("a");
    let committer = Committer::Member { member: id("a"), epoch };
    let refused = vec![(at(1, 0), too_long(Text::OffsetMetadata))];
    let outcome = log.apply(Action::Commit { committer, offsets: offsets.clone() });
    assert_eq!(outcome, Outcome::Committed { refused });
    let reset = Action::Reset { fence: None, offsets };
    assert_eq!(log.refused(reset), too_long(Text::OffsetMetadata));
    for number in 1..GROUP_MEMBERS_MAX {
        log.join(&number.to_string());
    }
    let one_more = Action::Join(join("one more"));
    assert_eq!(log.refused(one_more), Refusal::TooMany { what: Bound::Members });
    assert_eq!(State::decode(&log.state.encode()).as_ref(), Ok(&log.state));
    let partitions = log.resolve(2, 200_000);
    assert_eq!(partitions, Outcome::Refused(Refusal::TooMany { what: Bound::Partitions }));
}

#[test]
fn shard_limits_are_enforced() {
    let mut log = one_reader();
    let true_size = log.state.size;
    log.state.size = LIMIT;
    assert_eq!(log.refused(Action::Join(join("b"))), Refusal::TooMany { what: Bound::ShardText });
    log.state.size = Size { text_bytes: 0, ..LIMIT };
    assert_eq!(
        log.refused(Action::Join(join("b"))),
        Refusal::TooMany { what: Bound::ShardMembers }
    );
    let epoch = log.epoch("a");
    let full = Refusal::TooMany { what: Bound::ShardOffsets };
    assert_eq!(log.commit("a", epoch, 4), [full]);
    log.state.size = true_size;
    assert_eq!(log.commit("a", epoch, 4), []);
    assert_eq!(
        log.state.size,
        Size { members: 1, offsets: 1, text_bytes: 1 + 1 + 2 + 2 + 1, partitions: 1 + 4 + 4 }
    );
}

#[test]
fn changes_without_room_in_the_shard_are_not_proposed() {
    let mut log = one_reader();
    let resolve = |count: u32| {
        let topics = (0..count).map(|number| {
            let mut id = [1; 16];
            id[..4].copy_from_slice(&number.to_le_bytes());
            (TopicId::from_bytes(id), 1)
        });
        let partitions = topics.collect();
        let action = Action::Resolve(Resolution { partitions, ..Resolution::default() });
        Change::Group { group: name(), action }
    };
    let assign = |partitions: u32| {
        let target = BTreeMap::from([(id("a"), (0..partitions).map(|n| at(1, n)).collect())]);
        Change::Group { group: name(), action: Action::Assign { epoch: log.group().epoch, target } }
    };
    let (same, more) = (assign(4), assign(5));
    let full = Err(Refusal::TooMany { what: Bound::ShardPartitions });
    let topics_max = u32::try_from(GROUP_TOPICS_MAX).unwrap();
    assert_eq!(log.state.check_room(&resolve(topics_max)), Ok(()));
    let topics = Err(Refusal::TooMany { what: Bound::Topics });
    assert_eq!(log.state.check_room(&resolve(topics_max + 1)), topics);
    assert_eq!(log.state.size.partitions, 1 + 4 + 4, "a topic, four targets, four holdings");
    log.state.size.partitions = SHARD_PARTITIONS_MAX - 1;
    assert_eq!(log.state.check_room(&resolve(1)), Ok(()));
    assert_eq!(log.state.check_room(&resolve(2)), full);
    assert_eq!(log.state.check_room(&same), Ok(()), "the group already has these partitions");
    assert_eq!(log.state.check_room(&more), full);
}

#[test]
fn topic_names_of_a_group_are_limited() {
    let mut log = Log::default();
    let names: Vec<String> = (0..SUBSCRIBED_NAMES_MAX).map(|name| name.to_string()).collect();
    let subscription = Subscription::to_names(names.iter().map(String::as_str));
    let wide = |member: &str| Join { subscription: subscription.clone(), ..join(member) };
    let change = |action| Change::Group { group: name(), action };
    for member in 0..GROUP_NAMES_MAX / SUBSCRIBED_NAMES_MAX {
        let instance = InstanceId::new(&member.to_string());
        let action = Action::Join(Join { instance, ..wide(&member.to_string()) });
        assert_eq!(log.state.check_room(&change(action.clone())), Ok(()));
        log.apply(action);
    }
    let full = Err(Refusal::TooMany { what: Bound::Names });
    let check = |action| log.state.check_room(&change(action));
    assert_eq!(check(Action::Join(join("one more"))), full);
    let (member, epoch) = (id("0"), log.epoch("0"));
    let subscription = subscription.clone();
    assert_eq!(check(Action::Subscribe { member, epoch, subscription }), Ok(()));
    let instance = InstanceId::new("0");
    assert_eq!(check(Action::Join(Join { instance, ..wide("restarted") })), Ok(()));
    assert_eq!(State::decode(&log.state.encode()), Ok(log.state));
}

#[test]
fn topic_names_of_moved_members_are_limited() {
    let topics = (0..SUBSCRIBED_NAMES_MAX).map(|name| name.to_string().into()).collect();
    let wide = GenerationMember { topics, ..GenerationMember::default() };
    let generation = |count: usize| {
        let members = (0..count).map(|member| (id(&member.to_string()), wide.clone())).collect();
        Arc::new(Generation { members, ..Generation::default() })
    };
    let check = |action| State::default().check_room(&Change::Group { group: name(), action });
    let most = GROUP_NAMES_MAX / SUBSCRIBED_NAMES_MAX;
    let full = Err(Refusal::TooMany { what: Bound::Names });
    assert_eq!(check(Action::MoveMembers(generation(most))), Ok(()));
    assert_eq!(check(Action::MoveMembers(generation(most + 1))), full);
    assert_eq!(check(Action::SetGeneration(generation(most + 1))), Ok(()));
}

/// Resolves all subscriptions of the group. None of the topics exists.
fn resolve_all(log: &Log) -> Resolution {
    let (names, _) = log.group().subscriptions();
    let names = names.into_iter().map(|name| (name, None)).collect();
    Resolution { index: MetadataIndex::new(1), names, ..Resolution::default() }
}

#[test]
fn large_resolutions_are_proposed_in_parts() {
    let mut log = Log::default();
    let members = 140;
    for member in 0..members {
        let names: Vec<String> = (0..SUBSCRIBED_NAMES_MAX)
            .map(|number| format!("{member:03}-{number:0width$}", width = NAME_BYTES_MAX - 4))
            .collect();
        let subscription = Subscription::to_names(names.iter().map(String::as_str));
        let joined = Join { subscription, ..join(&member.to_string()) };
        log.apply(Action::Join(joined));
    }
    let whole = Action::Resolve(resolve_all(&log));
    let change = |action| Change::Group { group: name(), action };
    let whole = Command { at: Timestamp::EPOCH, change: change(whole) }.encode().len();
    assert!(whole > 32 << 20, "larger than a message between nodes");
    let mut parts = 0;
    while !log.group().is_resolved() {
        let (part, is_whole) = resolve_all(&log).unknown_part(log.group().resolution());
        let command = Command { at: Timestamp::EPOCH, change: change(Action::Resolve(part)) };
        assert!(command.encode().len() <= RESOLUTION_BYTES_MAX + 100);
        assert!(matches!(log.change(command.change), Outcome::Resolved { .. }));
        assert_eq!(is_whole, log.group().is_resolved());
        parts += 1;
    }
    assert!(parts <= 12, "{parts} parts of {whole} bytes");
    assert_eq!(log.group().resolution().names.len(), members * SUBSCRIBED_NAMES_MAX);
    let (rest, is_whole) = resolve_all(&log).unknown_part(log.group().resolution());
    assert!(rest.is_empty() && is_whole);
}

#[test]
fn part_of_a_resolution_contains_the_changes_and_their_partitions() {
    let partitions = |count| BTreeMap::from([(topic(1), count), (topic(2), 2)]);
    let known = Resolution {
        index: MetadataIndex::new(1),
        names: BTreeMap::from([("t1".into(), Some(topic(1))), ("t2".into(), Some(topic(2)))]),
        patterns: BTreeMap::from([("t.".into(), [topic(1), topic(2)].into())]),
        partitions: partitions(1),
    };
    let grown = Resolution { partitions: partitions(3), ..known.clone() };
    let (part, is_whole) = grown.unknown_part(&known);
    assert!(is_whole && part.is_whole());
    assert_eq!(part.names.keys().map(|name| &**name).collect::<Vec<_>>(), ["t1"]);
    assert_eq!((part.patterns, part.partitions), (grown.patterns, grown.partitions));
}

#[test]
fn largest_target_fits_into_an_entry() {
    // Neighboring partitions have different topics, so that every topic id is written.
    let topics = u32::try_from(GROUP_TOPICS_MAX).unwrap();
    let members = u32::try_from(GROUP_MEMBERS_MAX).unwrap();
    let mut target = BTreeMap::<MemberId, Vec<TopicPartition>>::new();
    for number in 0..u32::try_from(GROUP_PARTITIONS_MAX).unwrap() {
        let mut topic = [7; 16];
        topic[..4].copy_from_slice(&(number % topics).to_le_bytes());
        let partition = PartitionId::new(number / topics);
        let member = format!("{:0width$}", number % members, width = NAME_BYTES_MAX);
        let partition = TopicPartition { topic: TopicId::from_bytes(topic), partition };
        target.entry(id(&member)).or_default().push(partition);
    }
    let action = Action::Assign { epoch: GroupEpoch::new(1), target };
    let change = Change::Group { group: name(), action };
    let bytes = Command { at: Timestamp::EPOCH, change }.encode().len();
    assert!(bytes < 4 << 20, "{bytes}");
}

#[test]
fn copy_of_the_state_is_unaffected_by_later_commands() {
    let mut log = one_reader();
    let epoch = log.epoch("a");
    assert_eq!(log.commit("a", epoch, 4), []);
    let copy = log.state.clone();
    let before = copy.encode();
    assert_eq!(log.commit("a", epoch, 5), []);
    log.change(Change::ForgetTopics { index: MetadataIndex::new(9), topics: vec![topic(1)] });
    assert_eq!(copy.encode(), before);
    assert_eq!(State::decode(&before), Ok(copy));
}

#[test]
fn full_shard_rejects_new_groups_and_survives_a_snapshot() {
    let mut log = one_reader();
    let group = Arc::clone(&log.state.groups[&name()]);
    let numbered = |number: usize| GroupName::new(&format!("g{number}")).unwrap();
    log.state.groups.extend((1..GROUPS_MAX).map(|number| (numbered(number), Arc::clone(&group))));
    let committer = Committer::Standalone { fence: None };
    let commit = |group: GroupName| {
        let offsets = vec![commit_of(at(1, 0), 1)];
        let action = Action::Commit { committer: committer.clone(), offsets };
        Change::Group { group, action }
    };
    let full = Outcome::Refused(Refusal::TooMany { what: Bound::Groups });
    assert_eq!(log.change(commit(numbered(GROUPS_MAX))), full);
    let restored = State::decode(&log.state.encode()).unwrap();
    assert_eq!(restored.groups, log.state.groups);
}

#[test]
fn full_group_rejects_offsets_of_new_partitions_and_survives_a_snapshot() {
    let mut log = Log::default();
    let offsets_max = u32::try_from(GROUP_OFFSETS_MAX).unwrap();
    let mut commit = |partitions: std::ops::Range<u32>| {
        let committer = Committer::Standalone { fence: None };
        let offsets = partitions.map(|partition| commit_of(at(1, partition), 7)).collect();
        log.apply(Action::Commit { committer, offsets })
    };
    assert_eq!(commit(0..offsets_max), Outcome::Committed { refused: vec![] });
    let full = Refusal::TooMany { what: Bound::Offsets };
    let refused = vec![(at(1, offsets_max), full)];
    assert_eq!(commit(offsets_max..offsets_max + 1), Outcome::Committed { refused });
    assert_eq!(
        commit(0..1),
        Outcome::Committed { refused: vec![] },
        "known partitions are still accepted"
    );
    assert_eq!(State::decode(&log.state.encode()), Ok(log.state));
}

/// Fills a shard with copies of its group, and returns the size of the shard after a snapshot.
fn restored_size(mut log: Log, copies: usize) -> Size {
    let group = Arc::clone(&log.state.groups[&name()]);
    let numbered = |number: usize| GroupName::new(&format!("g{number}")).unwrap();
    log.state.groups.extend((1..copies).map(|number| (numbered(number), Arc::clone(&group))));
    let restored = State::decode(&log.state.encode()).unwrap();
    assert!(restored.groups == log.state.groups);
    restored.size
}

#[test]
#[ignore = "long"]
fn shards_at_their_limits_survive_a_snapshot() {
    let mut members = Log::default();
    (0..100).for_each(|number| members.join(&number.to_string()));
    assert_eq!(restored_size(members, SHARD_MEMBERS_MAX / 100).members, SHARD_MEMBERS_MAX);

    let mut log = Log::default();
    let metadata = "m".repeat(SHARD_TEXT_BYTES_MAX / SHARD_OFFSETS_MAX);
    let commit = |partition| OffsetCommit {
        metadata: metadata.as_str().into(),
        ..commit_of(at(1, partition), 7)
    };
    log.apply(Action::Reset { fence: None, offsets: (0..100).map(commit).collect() });
    let size = restored_size(log, SHARD_OFFSETS_MAX / 100);
    assert_eq!(size.offsets, SHARD_OFFSETS_MAX);
    assert!(size.text_bytes > SHARD_TEXT_BYTES_MAX - (1 << 20));

    let mut assigned = Log::default();
    assigned.join("a");
    assigned.resolve(1, 62);
    assigned.assign();
    let copies = SHARD_PARTITIONS_MAX / assigned.state.size.partitions;
    assert_eq!(restored_size(assigned, copies).partitions, SHARD_PARTITIONS_MAX);
}
