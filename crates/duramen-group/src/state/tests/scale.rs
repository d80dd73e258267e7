//! Tests that a large group or an excessive subscription does not hold up other members.

use std::hint::black_box;
use std::time::{Duration, Instant};

use super::*;
use crate::{Excess, Explainer, Reason, Selector, Sessions};

fn numbered(number: u32) -> TopicId {
    TopicId::from_bytes(u128::from(number).to_be_bytes())
}

/// Resolves `count` topics that are named by their numbers. A pattern matches all of them.
fn resolve(log: &mut Log, count: u32, partitions: u32, room: usize) -> Excess {
    let plan = log.group().plan_resolution(MetadataIndex::ZERO, room, |selector| match selector {
        Selector::Name(name) => [(numbered(name.parse().unwrap()), partitions)].into(),
        Selector::Pattern(_) => (0..count).map(|at| (numbered(at), partitions)).collect(),
    });
    assert!(matches!(log.apply(Action::Resolve(plan.resolution)), Outcome::Resolved { .. }));
    plan.excess
}

/// Joins with these names, or with a pattern if there are none.
fn subscribe(log: &mut Log, member: &str, topics: std::ops::Range<u32>) {
    let pattern = topics.is_empty().then(|| ".*".into());
    let subscription =
        Subscription { names: topics.map(|at| at.to_string().into()).collect(), pattern };
    log.apply(Action::Join(Join { subscription, ..join(member) }));
}

fn explainer<'a>(log: &'a Log, sessions: &'a Sessions) -> Explainer<'a> {
    Explainer {
        state: &log.state,
        sessions: Some((sessions, Duration::ZERO)),
        now: Timestamp::EPOCH,
        bounds: &|_| None,
    }
}

/// Returns the shortest time of ten runs, which hardly depends on the load of the machine.
#[expect(clippy::disallowed_methods, reason = "compares costs")]
fn cost<T>(mut run: impl FnMut() -> T) -> Duration {
    let times = (0..10).map(|_| {
        let start = Instant::now();
        black_box(run());
        start.elapsed()
    });
    times.min().unwrap()
}

/// Returns 200 members that read 10 topics of this size, while one more member waits.
fn rebalancing(partitions: u32) -> Log {
    let mut log = Log::default();
    (0..200).for_each(|member| subscribe(&mut log, &format!("m{member}"), 0..10));
    resolve(&mut log, 10, partitions, usize::MAX);
    log.assign();
    subscribe(&mut log, "new", 0..10);
    log.assign();
    log
}

#[test]
fn acknowledgement_does_not_visit_all_partitions() {
    let [small, large] = [200 + 20, 5_000].map(|partitions| {
        let mut log = rebalancing(partitions);
        let mut sessions = Sessions::adopt(&log.state, Duration::ZERO);
        let mut members = log.group().assignments();
        members.retain(|_, it| it.revoked.len() == 1);
        cost(|| {
            let outcome = log.acknowledge(members.pop_first().unwrap().0.as_str());
            assert_eq!(outcome, Outcome::Acknowledged { freed: 1 });
            sessions.observe(&log.state, &log.effects, Duration::ZERO);
        })
    });
    assert!(large < 8 * small, "{large:?} and {small:?}");
}

#[test]
fn explaining_a_partition_does_not_visit_all_subscriptions() {
    let [small, large] = [one_reader(), rebalancing(1)].map(|log| {
        let sessions = Sessions::default();
        cost(|| explainer(&log, &sessions).partition(&name(), at(9, 0)))
    });
    assert!(large < 20 * small, "{large:?} and {small:?}");
}

#[test]
fn targets_and_copies_of_a_large_group_are_slow_changes() {
    let mut log = rebalancing(1_000);
    let is_slow = |log: &Log, action| log.state.is_slow(&Change::Group { group: name(), action });
    assert!(!is_slow(&log, Action::Join(join("x"))));
    let view = log.state.view(&name());
    assert!(is_slow(&log, Action::Join(join("x"))));
    log.join("x");
    assert!(view.group(&name()).unwrap().member(&id("x")).is_none());
    assert!(is_slow(&log, log.state.plan_assign(&name(), &UniformSticky, &Racks::new()).unwrap()));
}

#[test]
fn subscription_over_a_limit_is_left_out_and_explained() {
    for (topics, partitions, room, bound) in [
        (10_001, 1, usize::MAX, Bound::Topics),
        (1_001, 100, usize::MAX, Bound::Partitions),
        (10, 1, 29, Bound::ShardPartitions),
    ] {
        let (mut log, mut sessions) = (Log::default(), Sessions::default());
        subscribe(&mut log, "greedy", 0..0);
        subscribe(&mut log, "modest", 0..1);
        sessions.set_excess(&name(), resolve(&mut log, topics, partitions, room));
        log.assign();
        assert_eq!(log.reads("modest").len(), partitions as usize);
        let reasons = explainer(&log, &sessions.view(&log.state, &name())).group(&name());
        assert_eq!(reasons[0], Reason::OverLimit { member: id("greedy"), bound });
        assert!(!reasons.contains(&Reason::NotResolved));
        assert_eq!(resolve(&mut log, topics - 1, partitions, room), Excess::new());
        assert!(log.group().is_resolved());
    }
}

#[test]
fn pattern_that_outgrows_a_limit_keeps_its_topics() {
    let mut log = Log::default();
    subscribe(&mut log, "old", 0..0);
    resolve(&mut log, 5, 1, usize::MAX);
    subscribe(&mut log, "new", 7..9);
    assert_eq!(resolve(&mut log, 10_001, 1, usize::MAX), [(id("old"), Bound::Topics)].into());
    log.assign();
    assert_eq!((log.reads("old").len(), log.reads("new").len()), (5, 2));
}
