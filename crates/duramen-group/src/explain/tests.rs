//! Tests each reason.

use std::collections::BTreeMap;

use duramen_types::MetadataIndex;

use super::*;
use crate::command::Action;
use crate::epoch::MemberEpoch;
use crate::name::InstanceId;
use crate::state::tests::{Log, at, id, join, name, one_reader};
use crate::subscription::Resolution;

/// The reasons for a group and for its partition 0, which contains the offsets 10 to 20.
struct Said {
    group: Vec<Reason>,
    partition: Reason,
}

fn ask(log: &Log, sessions: Option<(&Sessions, Duration)>) -> Said {
    let bounds = |_| {
        let (log_start, high_watermark) = (Offset::new(10), Offset::new(20));
        Some(PartitionBounds { log_start, high_watermark, appended_at: None })
    };
    let now = Timestamp::from_millis(1_000);
    let explainer = Explainer { state: &log.state, sessions, now, bounds: &bounds };
    let said =
        Said { group: explainer.group(&name()), partition: explainer.partition(&name(), at(1, 0)) };
    for reason in said.group.iter().chain([&said.partition]) {
        assert!(!reason.to_string().is_empty());
    }
    said
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn reasons_for_a_group_without_members() {
    let mut log = Log::default();
    assert_eq!(ask(&log, None).partition, Reason::UnknownGroup);
    log.join("a");
    let epoch = log.epoch("a");
    log.now = 500;
    log.apply(Action::Leave { member: id("a"), epoch, returns: false });
    let said = ask(&log, None);
    let reason = Reason::NoMembers { for_ms: 500 };
    assert_eq!((said.group, said.partition), (vec![reason.clone()], reason));
}

#[test]
fn reasons_before_the_partitions_are_assigned() {
    let mut log = Log::default();
    log.join("a");
    let said = ask(&log, None);
    assert_eq!((said.group, said.partition), (vec![Reason::NotResolved], Reason::NotResolved));
    let names = BTreeMap::from([("t1".into(), None)]);
    let index = MetadataIndex::new(1);
    log.apply(Action::Resolve(Resolution { index, names, ..Resolution::default() }));
    let said = ask(&log, None);
    assert_eq!(said.group, [Reason::NothingMatches]);
    assert_eq!(said.partition, Reason::NotSubscribed { topic: at(1, 0).topic });
    log.resolve(2, 2);
    let said = ask(&log, None);
    assert_eq!((said.group, said.partition), (vec![Reason::TargetDue], Reason::TargetDue));
    let bounds = |_| None;
    let now = Timestamp::EPOCH;
    let explainer = Explainer { state: &log.state, sessions: None, now, bounds: &bounds };
    assert_eq!(explainer.partition(&name(), at(1, 2)), Reason::UnknownPartition { count: 2 });
}

#[test]
fn reason_for_a_partition_that_is_not_released_yet() {
    let mut log = one_reader();
    log.join("b");
    log.assign();
    let sessions = Sessions::adopt(&log.state, seconds(0));
    let explainer = Explainer {
        state: &log.state,
        sessions: Some((&sessions, seconds(1))),
        now: Timestamp::EPOCH,
        bounds: &|_| None,
    };
    let reason = explainer.partition(&name(), at(1, 3));
    let expected = Reason::WaitsForRevocation {
        partition: at(1, 3),
        holder: id("a"),
        next: Some(id("b")),
        waiting_ms: Some(1_000),
        removed_in_ms: Some(9_000),
    };
    assert_eq!(reason, expected);
    let text = reason.to_string();
    let says = "waits for a to release it, for 1 s now, then b gets it; a is removed in 9 s";
    assert!(text.contains(says), "{text}");
    assert!(explainer.group(&name()).contains(&expected));
    assert_eq!(explainer.partitions(&name()).len(), 4);
}

#[test]
fn reasons_for_silent_absent_fenced_and_idle_members() {
    let mut log = Log::default();
    let instance = InstanceId::new("i");
    log.apply(Action::Join(crate::Join { instance, ..join("a") }));
    log.join("b");
    log.resolve(1, 1);
    log.assign();
    let mut sessions = Sessions::adopt(&log.state, seconds(0));
    let silent = |member, silent_ms, expires_in_ms| Reason::Silent {
        member: id(member),
        silent_ms,
        expires_in_ms,
    };
    let said = ask(&log, Some((&sessions, seconds(6))));
    let idle = Reason::Idle { members: 1 };
    assert_eq!(said.group, [silent("a", 6_000, 4_000), silent("b", 6_000, 4_000), idle]);
    assert_eq!(said.partition, silent("a", 6_000, 4_000));
    let b = (&name(), &id("b"));
    let now = seconds(6);
    sessions.heartbeat(&log.state, b, log.epoch("b"), now).unwrap();
    sessions.heartbeat(&log.state, (&name(), &id("x")), MemberEpoch::ZERO, now).unwrap_err();
    let epoch = log.epoch("a");
    log.apply(Action::Leave { member: id("a"), epoch, returns: true });
    let said = ask(&log, Some((&sessions, seconds(7))));
    let away = Reason::Away { member: id("a"), expires_in_ms: Some(3_000) };
    let fenced = Reason::Fenced { member: id("x"), ago_ms: 1_000 };
    assert_eq!(said.group, [fenced, away.clone(), Reason::Idle { members: 1 }]);
    assert_eq!(said.partition, away);
}

#[test]
fn reasons_for_offsets_outside_of_the_log() {
    let mut log = one_reader();
    let partition = at(1, 0);
    let holder = id("a");
    assert_eq!(ask(&log, None).partition, Reason::NeverCommitted { partition, holder });
    let epoch = log.epoch("a");
    let mut commit = |offset| {
        assert_eq!(log.commit("a", epoch, offset), []);
        (ask(&log, None).partition, Offset::new(offset))
    };
    let (said, committed) = commit(5);
    let log_start = Offset::new(10);
    assert_eq!(said, Reason::BelowLogStart { partition, committed, log_start });
    let holder = id("a");
    let reading = Reason::Reading { partition, holder, lag: Some(8), committed_ago_ms: 1_000 };
    assert_eq!(commit(12).0, reading);
    let (said, committed) = commit(20);
    assert_eq!(said, Reason::AtEnd { partition, committed });
    let (said, committed) = commit(21);
    let high_watermark = Offset::new(20);
    assert_eq!(said, Reason::PastEnd { partition, committed, high_watermark });
    let group = ask(&log, None).group;
    assert_eq!(group.first(), Some(&said));
}

#[test]
fn reasons_contain_the_names_of_topics() {
    let partition = at(1, 3);
    let topic = partition.topic;
    // A member's id may look like the id of a topic.
    let holder = id(&topic.to_string());
    let reason = Reason::NeverCommitted { partition, holder };
    let names = BTreeMap::from([(topic, "rings".to_owned())]);
    let said = format!("{topic} reads rings-3 but has never committed");
    assert_eq!(reason.named(&names).to_string(), said);
    let said = format!("{topic} reads {topic}-3 but has never committed");
    assert_eq!(reason.to_string(), said);
}

#[test]
fn member_with_lag_and_without_commits_is_named() {
    let mut log = one_reader();
    let explain = |log: &Log, end, appended_ms| {
        let appended_at = Some(Timestamp::from_millis(appended_ms));
        let bounds = |_| {
            Some(PartitionBounds {
                log_start: Offset::ZERO,
                high_watermark: Offset::new(end),
                appended_at,
            })
        };
        let now = Timestamp::from_millis(60_000);
        let explainer = Explainer { state: &log.state, sessions: None, now, bounds: &bounds };
        let stalled =
            explainer.group(&name()).into_iter().find(|it| matches!(it, Reason::Stalled { .. }));
        stalled.map(|it| it.named(&[(at(1, 0).topic, "t".to_owned())].into()).to_string())
    };
    log.commit("a", log.epoch("a"), 12);
    assert_eq!(
        explain(&log, 20, 30_000).unwrap(),
        "a holds t-0, which has stayed at 12 for 30 s, 8 records behind"
    );
    assert_eq!(explain(&log, 12, 0), None, "no lag");
    assert_eq!(explain(&log, 20, 30_001), None, "a new record after an idle time");
    log.now = 30_001;
    log.commit("a", log.epoch("a"), 13);
    assert_eq!(explain(&log, 20, 0), None, "progress in old records");
}
