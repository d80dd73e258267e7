//! Tests of rebalances. Times are in milliseconds.

use super::*;
use crate::limits::{GROUP_MEMBERS_MAX, GROUP_NAMES_MAX};
use crate::name::{InstanceId, MemberId};
use crate::state::tests::at;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const SESSION: u64 = 10_000;
const PATIENCE: u64 = 60_000;

fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
}

fn id(text: &str) -> MemberId {
    MemberId::new(text).unwrap()
}

/// A group with a clock. Effects are kept by call.
struct World {
    group: Rebalance,
    now: u64,
    answers: BTreeMap<u64, Answer>,
    stores: Vec<(u64, Generation)>,
    calls: u64,
}

impl World {
    fn new(initial_delay: u64) -> Self {
        let timing = Timing { initial_delay: ms(initial_delay) };
        Self::of(Rebalance::adopt(&Generation::default(), timing, ms(0)))
    }

    fn of(group: Rebalance) -> Self {
        Self { group, now: 0, answers: BTreeMap::new(), stores: Vec::new(), calls: 0 }
    }

    fn take(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Answer(call, answer) => {
                    assert!(self.answers.insert(call, answer).is_none(), "two answers to {call}");
                }
                Effect::Store(store, generation) | Effect::Move(store, generation) => {
                    self.stores.push((store, generation))
                }
            }
        }
    }

    fn pass(&mut self, time: u64) {
        self.now += time;
        let effects = self.group.settle(ms(self.now));
        self.take(effects);
    }

    fn call(&mut self, member: Option<&str>) -> JoinCall {
        self.calls += 1;
        JoinCall {
            call: self.calls,
            member: member.map(id),
            new_id: id(&format!("new-{}", self.calls)),
            instance: None,
            client: "c".into(),
            host: "h".into(),
            session: ms(SESSION),
            rebalance: ms(PATIENCE),
            protocol_type: "consumer".into(),
            protocols: vec![protocol("range", "m")],
            keeps: BTreeSet::new(),
            confirms_id: false,
            can_skip_assignment: false,
        }
    }

    fn join_with(&mut self, join: JoinCall) -> u64 {
        let call = join.call;
        let effects = self.group.join(ms(self.now), join);
        self.take(effects);
        call
    }

    fn join(&mut self, member: Option<&str>) -> u64 {
        let call = self.call(member);
        self.join_with(call)
    }

    fn joined(&self, call: u64) -> &Joined {
        match &self.answers[&call] {
            Answer::Join(Ok(joined)) => joined,
            other => panic!("{other:?}"),
        }
    }

    fn join_error(&self, call: u64) -> &ClassicError {
        match &self.answers[&call] {
            Answer::Join(Err(error)) => error,
            other => panic!("{other:?}"),
        }
    }

    fn sync(&mut self, member: &str, generation: i32, assigned: &[(&str, &str)]) -> u64 {
        self.calls += 1;
        let assigned = assigned.iter().map(|(member, text)| {
            let assignment = Arc::from(text.as_bytes());
            (id(member), Assigned { assignment, partitions: vec![] })
        });
        let sync = SyncCall {
            call: self.calls,
            member: id(member),
            instance: None,
            generation,
            protocol_type: Some("consumer".into()),
            protocol: None,
            assignments: assigned.collect(),
        };
        let effects = self.group.sync(ms(self.now), sync);
        self.take(effects);
        self.calls
    }

    fn stored(&mut self, is_stored: bool) {
        let (store, _) = self.stores.pop().expect("something is stored");
        let effects = self.group.stored(ms(self.now), store, is_stored);
        self.take(effects);
    }

    fn synced(&self, call: u64) -> Result<&[u8], &ClassicError> {
        match &self.answers[&call] {
            Answer::Sync(synced) => synced.as_ref().map(|synced| &*synced.assignment),
            other => panic!("{other:?}"),
        }
    }

    /// A stable group of members `new-1` (the leader) and `new-2`, in generation 1.
    fn stable() -> Self {
        let mut world = Self::new(100);
        world.join(None);
        world.join(None);
        world.pass(100);
        world.pass(100);
        world.sync("new-2", 1, &[]);
        world.sync("new-1", 1, &[("new-1", "a"), ("new-2", "b")]);
        world.stored(true);
        assert_eq!(world.group.phase(), ClassicPhase::Stable);
        world
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> Result<(), ClassicError> {
        self.group.heartbeat(ms(self.now), (&id(member), None), generation)
    }
}

fn protocol(name: &str, metadata: &str) -> Protocol {
    let metadata = Arc::from(metadata.as_bytes());
    Protocol { name: name.into(), metadata, topics: ["t".into()].into() }
}

#[test]
fn first_rebalance_waits_until_no_more_members_come() {
    let mut world = World::new(100);
    let first = world.join(None);
    world.pass(60);
    let second = world.join(None);
    world.pass(40);
    assert!(world.answers.is_empty(), "a member came during the delay, which is extended");
    world.pass(100);
    let (first, second) = (world.joined(first), world.joined(second));
    assert_eq!((first.generation, second.generation), (1, 1));
    assert_eq!(first.leader, Some(id("new-1")));
    let members: Vec<&MemberId> = first.members.iter().map(|member| &member.id).collect();
    assert_eq!(members, [&id("new-1"), &id("new-2")]);
    assert!(second.members.is_empty(), "only the leader learns of the others");
}

#[test]
fn first_rebalance_without_a_delay_ends_at_once() {
    let mut world = World::new(0);
    let call = world.join(None);
    assert_eq!(world.joined(call).generation, 1);
}

#[test]
fn followers_get_their_assignment_once_it_is_stored() {
    let mut world = World::new(0);
    world.join(None);
    let second = world.join(None);
    let first = world.join(Some("new-1"));
    assert_eq!((world.joined(first).generation, world.joined(second).generation), (2, 2));
    let follower = world.sync("new-2", 2, &[]);
    assert!(!world.answers.contains_key(&follower), "the leader has not assigned anything yet");
    let leader = world.sync("new-1", 2, &[("new-1", "a"), ("new-2", "b")]);
    assert!(!world.answers.contains_key(&leader), "a lost coordinator would forget it");
    let (_, stored) = world.stores.last().unwrap();
    assert_eq!((stored.number, stored.members.len()), (2, 2));
    world.stored(true);
    assert_eq!((world.synced(follower), world.synced(leader)), (Ok(&b"b"[..]), Ok(&b"a"[..])));
    let again = world.sync("new-2", 2, &[]);
    assert_eq!(world.synced(again), Ok(&b"b"[..]), "the first response may be lost");
}

#[test]
fn members_rejoin_if_the_assignment_cannot_be_stored() {
    let mut world = World::new(0);
    world.join(None);
    let call = world.sync("new-1", 1, &[]);
    world.stored(false);
    assert_eq!(world.synced(call), Err(&ClassicError::NotStored));
    assert_eq!(world.heartbeat("new-1", 1), Err(ClassicError::Rebalancing));
}

#[test]
fn new_member_starts_a_rebalance_that_waits_for_all() {
    let mut world = World::stable();
    let third = world.join(None);
    assert_eq!(world.heartbeat("new-1", 1), Err(ClassicError::Rebalancing));
    let call = world.sync("new-2", 1, &[]);
    assert_eq!(world.synced(call), Err(&ClassicError::Rebalancing));
    let first = world.join(Some("new-1"));
    assert!(!world.answers.contains_key(&third), "new-2 has not joined");
    world.join(Some("new-2"));
    assert_eq!(world.joined(third).generation, 2);
    assert_eq!(world.joined(first).members.len(), 3);
}

#[test]
fn rebalance_ends_without_members_that_take_too_long() {
    let mut world = World::stable();
    let third = world.join(None);
    let first = world.join(Some("new-1"));
    for _ in 0..PATIENCE / 1_000 {
        assert!(!world.answers.contains_key(&third));
        let silent = world.heartbeat("new-2", 1);
        assert_eq!(silent, Err(ClassicError::Rebalancing));
        world.pass(1_000);
    }
    assert_eq!(world.joined(first).members.len(), 2);
    assert_eq!(world.heartbeat("new-2", 1), Err(ClassicError::UnknownMember));
}

#[test]
fn silent_member_is_removed_after_its_session() {
    let mut world = World::stable();
    world.pass(SESSION - 1);
    world.heartbeat("new-1", 1).unwrap();
    assert!(world.group.next_due() == Some(ms(world.now + 1)));
    world.pass(1);
    assert_eq!(world.heartbeat("new-2", 1), Err(ClassicError::UnknownMember));
    let first = world.join(Some("new-1"));
    assert_eq!(world.joined(first).members.len(), 1);
}

#[test]
fn member_that_never_syncs_is_removed() {
    let mut world = World::new(100);
    world.join(None);
    world.join(None);
    world.pass(100);
    world.pass(100);
    world.sync("new-1", 1, &[]);
    world.stores.clear();
    for _ in 0..=PATIENCE / 1_000 {
        drop(world.heartbeat("new-2", 1));
        world.pass(1_000);
    }
    assert_eq!(world.heartbeat("new-2", 1), Err(ClassicError::UnknownMember));
}

#[test]
fn last_member_to_leave_empties_the_group() {
    let mut world = World::stable();
    for member in ["new-1", "new-2"] {
        world.group.leave(ms(world.now), (Some(&id(member)), None)).unwrap();
        world.pass(0);
    }
    assert_eq!(world.group.phase(), ClassicPhase::Empty);
    assert!(world.stores.last().unwrap().1.members.is_empty());
    let known = world.group.leave(ms(world.now), (Some(&id("new-1")), None));
    assert_eq!(known, Err(ClassicError::UnknownMember));
    assert_eq!(world.group.check_commit(ms(world.now), (None, None), -1), Ok(None));
}

#[test]
fn member_confirms_its_id_before_it_is_added() {
    let mut world = World::new(0);
    let call = JoinCall { confirms_id: true, ..world.call(None) };
    let call = world.join_with(call);
    assert_eq!(*world.join_error(call), ClassicError::IdRequired(id("new-1")));
    assert_eq!(world.group.phase(), ClassicPhase::Empty);
    let call = JoinCall { confirms_id: true, ..world.call(Some("new-1")) };
    let call = world.join_with(call);
    assert_eq!(world.joined(call).member, id("new-1"));
    let unknown = JoinCall { confirms_id: true, ..world.call(Some("other")) };
    let unknown = world.join_with(unknown);
    assert_eq!(*world.join_error(unknown), ClassicError::UnknownMember);
}

#[test]
fn restarted_static_member_keeps_its_assignment_without_a_rebalance() {
    let instance = InstanceId::new("i");
    let mut world = World::new(0);
    let call = JoinCall { instance: instance.clone(), ..world.call(None) };
    world.join_with(call);
    world.sync("new-1", 1, &[("new-1", "a")]);
    world.stored(true);
    let call = JoinCall { instance: instance.clone(), ..world.call(None) };
    let new = call.new_id.clone();
    let call = world.join_with(call);
    assert!(!world.answers.contains_key(&call), "the new id is stored first");
    world.stored(true);
    let joined = world.joined(call);
    assert_eq!((joined.generation, &joined.member), (1, &new));
    assert_eq!(joined.leader, Some(id("new-1")), "so that it computes no assignment");
    let synced = world.sync(new.as_str(), 1, &[]);
    assert_eq!(world.synced(synced), Ok(&b"a"[..]));
    let old = (&id("new-1"), instance.as_ref());
    assert_eq!(world.group.heartbeat(ms(0), old, 1), Err(ClassicError::Fenced));
    let skipping = JoinCall { instance, can_skip_assignment: true, ..world.call(None) };
    let call = world.join_with(skipping);
    world.stored(true);
    let joined = world.joined(call);
    assert!(joined.skips_assignment && joined.leader.as_ref() == Some(&joined.member));
}

#[test]
fn only_a_changed_subscription_or_the_leader_causes_a_rebalance() {
    let mut world = World::stable();
    let call = world.join(Some("new-2"));
    assert_eq!(world.joined(call).generation, 1);
    world.heartbeat("new-1", 1).unwrap();
    let changed = JoinCall { protocols: vec![protocol("range", "x")], ..world.call(Some("new-2")) };
    world.join_with(changed);
    assert_eq!(world.heartbeat("new-1", 1), Err(ClassicError::Rebalancing));
    let mut world = World::stable();
    world.join(Some("new-1"));
    assert_eq!(world.heartbeat("new-2", 1), Err(ClassicError::Rebalancing));
}

#[test]
fn assignor_is_the_preferred_one_of_those_that_all_support() {
    let mut world = World::new(100);
    let protocols = |names: &[&str]| names.iter().map(|name| protocol(name, "m")).collect();
    for names in [&["x", "range", "sticky"][..], &["sticky", "range"], &["range", "sticky"]] {
        let call = JoinCall { protocols: protocols(names), ..world.call(None) };
        world.join_with(call);
    }
    world.pass(100);
    world.pass(100);
    assert_eq!(world.group.protocol(), "range");
    let call = JoinCall { protocols: protocols(&["x"]), ..world.call(None) };
    let call = world.join_with(call);
    assert_eq!(*world.join_error(call), ClassicError::InconsistentProtocol);
    let call = JoinCall { protocol_type: "connect".into(), ..world.call(None) };
    let call = world.join_with(call);
    assert_eq!(*world.join_error(call), ClassicError::InconsistentProtocol);
}

#[test]
fn commits_need_the_current_generation_and_an_assignment() {
    let mut world = World::stable();
    let commit = |world: &mut World, member: Option<&str>, generation| {
        let member = member.map(id);
        world.group.check_commit(ms(world.now), (member.as_ref(), None), generation)
    };
    assert_eq!(commit(&mut world, Some("new-1"), 1), Ok(Some(1)));
    assert_eq!(commit(&mut world, Some("new-1"), 0), Err(ClassicError::IllegalGeneration));
    assert_eq!(commit(&mut world, None, -1), Err(ClassicError::UnknownMember));
    world.join(Some("new-1"));
    // Consumers commit when they learn that partitions are revoked.
    assert_eq!(commit(&mut world, Some("new-2"), 1), Ok(Some(1)));
    world.join(Some("new-2"));
    assert_eq!(commit(&mut world, Some("new-2"), 2), Err(ClassicError::Rebalancing));
}

#[test]
fn next_coordinator_continues_with_the_stored_generation() {
    let mut world = World::new(0);
    world.join(None);
    world.sync("new-1", 1, &[("new-1", "a")]);
    let (_, stored) = world.stores.pop().unwrap();
    let timing = Timing { initial_delay: ms(3_000) };
    let mut next = World::of(Rebalance::adopt(&stored, timing, ms(0)));
    next.heartbeat("new-1", 1).unwrap();
    let call = next.sync("new-1", 1, &[]);
    assert_eq!(next.synced(call), Ok(&b"a"[..]));
    next.pass(SESSION);
    assert_eq!(next.heartbeat("new-1", 1), Err(ClassicError::UnknownMember));
}

#[test]
fn full_group_takes_no_more_members() {
    let mut world = World::new(100);
    for _ in 0..GROUP_MEMBERS_MAX {
        world.join(None);
    }
    let call = world.join(None);
    assert_eq!(*world.join_error(call), ClassicError::Full);
}

#[test]
fn members_leave_the_protocol_when_all_have_joined() {
    let mut world = World::stable();
    let effects = world.group.move_members(ms(world.now));
    world.take(effects);
    let ids: Vec<String> = world.group.members().map(|(id, _)| id.as_str().to_owned()).collect();
    assert_eq!(world.heartbeat(&ids[0], 1), Err(ClassicError::Rebalancing));
    let calls: Vec<u64> = ids.iter().map(|id| world.join(Some(id))).collect();
    let [(_, stored)] = &world.stores[..] else { panic!("{:?}", world.stores) };
    assert!(stored.members.is_empty());
    assert!(!world.answers.contains_key(&calls[0]), "others can join only when it is stored");
    world.stored(true);
    for call in calls {
        assert_eq!(*world.join_error(call), ClassicError::Moved { was_member: true });
    }
    assert!(world.group.is_idle());
}

/// A stable group in which `new-1` reads partition 0, and `new-2` reads partition 1.
fn cooperative() -> World {
    let mut world = World::stable();
    for (partition, member) in (0..).zip(world.group.members.values_mut()) {
        member.partitions = vec![at(1, partition)];
    }
    world
}

fn join_keeping(world: &mut World, claims: [&[u32]; 2]) {
    for (member, claimed) in ["new-1", "new-2"].into_iter().zip(claims) {
        let keeps = claimed.iter().map(|partition| at(1, *partition)).collect();
        let call = JoinCall { keeps, ..world.call(Some(member)) };
        world.join_with(call);
    }
}

/// Moves both members. Returns the partitions with which they are transferred.
fn move_keeping(world: &mut World, claims: [&[u32]; 2]) -> Vec<Vec<u32>> {
    let effects = world.group.move_members(ms(world.now));
    world.take(effects);
    join_keeping(world, claims);
    let members = world.stores.last().unwrap().1.members.values();
    members.map(|member| member.partitions.iter().map(|it| it.partition.get()).collect()).collect()
}

#[test]
fn moved_member_keeps_only_partitions_that_were_assigned_to_it() {
    assert_eq!(move_keeping(&mut cooperative(), [&[0], &[0, 1, 7]]), [[0], [1]]);
}

#[test]
fn moved_member_keeps_partitions_whose_revocation_it_has_missed() {
    let mut world = cooperative();
    join_keeping(&mut world, [&[0], &[1]]);
    // The leader revokes all partitions, but new-2 does not request its assignment in time.
    world.sync("new-1", 2, &[]);
    world.stored(true);
    assert_eq!(move_keeping(&mut world, [&[], &[1]]), [[1]]);
}

#[test]
fn group_with_too_many_topic_names_cannot_move() {
    let mut world = World::stable();
    assert!(world.group.can_move());
    let topics = (0..GROUP_NAMES_MAX).map(|name| name.to_string().into()).collect();
    let protocols = vec![Protocol { topics, ..protocol("range", "m") }];
    let call = JoinCall { protocols, ..world.call(None) };
    world.join_with(call);
    assert!(!world.group.can_move());
}

#[test]
fn abandoned_group_answers_all_calls() {
    let mut world = World::new(100);
    let call = world.join(None);
    let group = world.group.clone();
    world.take(group.abandon());
    assert_eq!(*world.join_error(call), ClassicError::Moved { was_member: true });
}

#[test]
fn commit_during_overlapping_rebalances_names_the_stored_generation() {
    let mut world = World::stable();
    world.join(Some("new-1"));
    world.join(Some("new-2"));
    // Generation 2 ends before its assignment is stored.
    world.join(None);
    assert_eq!(world.group.check_commit(ms(world.now), (Some(&id("new-2")), None), 2), Ok(Some(1)));
}

#[test]
fn follower_outlives_a_leader_that_dies_before_it_assigns() {
    let mut world = World::stable();
    world.join(Some("new-1"));
    world.join(Some("new-2"));
    let call = world.sync("new-2", 2, &[]);
    world.pass(SESSION);
    assert_eq!(world.synced(call), Err(&ClassicError::Rebalancing));
    world.pass(1);
    let call = world.join(Some("new-2"));
    assert_eq!(world.joined(call).generation, 3);
}

#[test]
fn partitions_that_a_member_claims_count_towards_its_memory() {
    let plain = World::new(0).call(None);
    let bytes = plain.bytes();
    let keeps = (0..1_000).map(|partition| at(1, partition)).collect();
    assert!(JoinCall { keeps, ..plain }.bytes() >= bytes + 20_000);
}

#[test]
fn nothing_is_overdue_while_an_assignment_takes_long_to_store() {
    let mut world = World::new(0);
    world.join(None);
    let sync = world.sync("new-1", 1, &[("new-1", "all")]);
    world.pass(PATIENCE + 1);
    assert_eq!(world.group.next_due(), None);
    world.stored(true);
    assert_eq!(world.synced(sync), Ok(&b"all"[..]));
}
