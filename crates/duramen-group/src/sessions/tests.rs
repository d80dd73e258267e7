//! Tests of session timeouts.

use super::*;
use crate::command::{Action, ExpiryCause};
use crate::outcome::{Outcome, Removal};
use crate::state::tests::{Log, id, join, name, one_reader};

const SECOND: Duration = Duration::from_secs(1);

fn expiry(proposals: &[Proposal]) -> Vec<(&str, ExpiryCause)> {
    let one = |proposal| match proposal {
        &Proposal { action: Action::Expire { ref member, cause, .. }, .. } => {
            (member.as_str(), cause)
        }
        other => panic!("{other:?}"),
    };
    proposals.iter().map(one).collect()
}

/// Passes the effects of the last command to the sessions.
fn observe(sessions: &mut Sessions, log: &Log, now: Duration) {
    sessions.observe(&log.state, &log.effects, now);
}

#[test]
fn member_with_heartbeats_stays() {
    let mut log = Log::default();
    let mut sessions = Sessions::default();
    log.join("a");
    observe(&mut sessions, &log, SECOND);
    let (name, a) = (name(), id("a"));
    assert_eq!(sessions.next_due(), Some(SECOND * 11));
    let epoch = log.epoch("a");
    let heard = sessions.heartbeat(&log.state, (&name, &a), epoch, SECOND * 9);
    assert_eq!(heard, Ok(epoch));
    assert_eq!(sessions.due(&log.state, SECOND * 11, 10), []);
    assert_eq!(sessions.next_due(), Some(SECOND * 19));
    assert_eq!(sessions.session(&name, &a), Some((SECOND * 9, SECOND * 19)));
    let due = sessions.due(&log.state, SECOND * 19, 10);
    assert_eq!(expiry(&due), [("a", ExpiryCause::Session)]);
    // The proposal is repeated only after a while, because the first one may still be in flight.
    assert_eq!(sessions.due(&log.state, SECOND * 19, 10), []);
    assert_eq!(sessions.due(&log.state, SECOND * 20, 10).len(), 1);
    assert_eq!(log.apply(due[0].action.clone()), Outcome::Expired);
    observe(&mut sessions, &log, SECOND * 20);
    assert_eq!(sessions.next_due(), None);
    let gone = sessions.heartbeat(&log.state, (&name, &a), epoch, SECOND * 21);
    assert_eq!(gone, Err(Refusal::UnknownMember));
    assert_eq!(sessions.last_fenced(&name), Some((&a, SECOND * 21)));
}

#[test]
fn expiry_is_rejected_if_the_member_was_active_in_the_meantime() {
    let mut log = one_reader();
    let mut sessions = Sessions::adopt(&log.state, SECOND);
    let due = sessions.due(&log.state, SECOND * 11, 10);
    log.join("b");
    log.assign();
    assert_eq!(
        log.apply(due[0].action.clone()),
        Outcome::Refused(Refusal::WrongEpoch { current: log.epoch("a") })
    );
}

#[test]
fn new_coordinator_gives_every_member_a_full_session() {
    let mut log = one_reader();
    log.join("b");
    log.assign();
    let mut sessions = Sessions::adopt(&log.state, SECOND * 100);
    assert_eq!(sessions.due(&log.state, SECOND * 109, 10), []);
    assert_eq!(sessions.revocation_end(&name(), &id("a")), Some(SECOND * 160));
    assert_eq!(sessions.revocation_end(&name(), &id("b")), None);
    assert_eq!(sessions.due(&log.state, SECOND * 110, 0), [], "a limit of zero returns nothing");
    let due = sessions.due(&log.state, SECOND * 110, 1);
    assert_eq!(expiry(&due), [("a", ExpiryCause::Session)], "the limit is respected");
    assert_eq!(sessions.due(&log.state, SECOND * 110, 10).len(), 1);
}

#[test]
fn member_that_never_releases_its_partitions_is_removed() {
    let mut log = one_reader();
    let mut sessions = Sessions::adopt(&log.state, Duration::ZERO);
    log.join("b");
    observe(&mut sessions, &log, SECOND);
    log.assign();
    observe(&mut sessions, &log, SECOND);
    for second in 1..=60 {
        for member in ["a", "b"] {
            let at = (&name(), &id(member));
            sessions.heartbeat(&log.state, at, log.epoch(member), SECOND * second).unwrap();
        }
        assert_eq!(sessions.due(&log.state, SECOND * second, 10), []);
    }
    let due = sessions.due(&log.state, SECOND * 61, 10);
    assert_eq!(expiry(&due), [("a", ExpiryCause::Revocation)]);
    // If the member had released the partitions in time, the timer would have stopped.
    log.acknowledge("a");
    observe(&mut sessions, &log, SECOND * 61);
    assert_eq!(sessions.revocation_end(&name(), &id("a")), None);
}

#[test]
fn static_member_can_return_within_its_session_timeout() {
    let mut log = Log::default();
    let mut sessions = Sessions::default();
    let with = |member: &str| crate::Join { instance: crate::InstanceId::new("i"), ..join(member) };
    log.apply(Action::Join(with("a")));
    observe(&mut sessions, &log, Duration::ZERO);
    let epoch = log.epoch("a");
    log.apply(Action::Leave { member: id("a"), epoch, returns: true });
    observe(&mut sessions, &log, SECOND * 5);
    let late = sessions.heartbeat(&log.state, (&name(), &id("a")), epoch, SECOND * 6);
    assert_eq!(late, Err(Refusal::UnknownMember), "a heartbeat that was sent before it left");
    log.apply(Action::Join(with("b")));
    observe(&mut sessions, &log, SECOND * 7);
    let taken_over = |effect: &Effect| {
        matches!(effect, Effect::MemberRemoved { reason: Removal::TakenOver, .. })
    };
    assert!(log.effects.iter().any(taken_over));
    assert_eq!(sessions.session(&name(), &id("a")), None);
    assert_eq!(sessions.next_due(), Some(SECOND * 17));
}

#[test]
fn lease_is_not_renewed_while_a_removal_is_in_flight() {
    let mut log = one_reader();
    let mut sessions = Sessions::adopt(&log.state, Duration::ZERO);
    let (at, epoch) = ((&name(), &id("a")), log.epoch("a"));
    assert_eq!(sessions.due(&log.state, SECOND * 10, 10).len(), 1);
    assert_eq!(sessions.renew_lease(&log.state, at, epoch, SECOND * 10), Ok((epoch, SECOND * 10)));
    assert_eq!(sessions.due(&log.state, SECOND * 11, 10).len(), 1, "a lost proposal is repeated");
    // The member's new epoch invalidates the proposals.
    log.join("b");
    log.assign();
    let renewed = sessions.renew_lease(&log.state, at, epoch, SECOND * 11);
    assert_eq!(renewed, Ok((log.epoch("a"), Duration::ZERO)));
}

#[test]
fn restart_keeps_only_the_removals_that_can_still_be_applied() {
    let mut log = one_reader();
    let mut before = Sessions::adopt(&log.state, Duration::ZERO);
    let (at, epoch, now) = ((&name(), &id("a")), log.epoch("a"), SECOND * 10);
    assert_eq!(before.due(&log.state, now, 10).len(), 1);
    let mut sessions = before.restarted(&log.state, now);
    let (_, withheld) = sessions.renew_lease(&log.state, at, epoch, now).unwrap();
    assert_eq!(withheld, SECOND * 10);
    assert_eq!(expiry(&sessions.due(&log.state, now + SECOND, 10)), [("a", ExpiryCause::Session)]);

    log.join("b");
    log.assign();
    assert_eq!(before.restarted(&log.state, now).next_due(), Some(SECOND * 20));
}

#[test]
fn lease_ends_at_the_revocation_deadline() {
    let mut log = one_reader();
    log.join("b");
    log.assign();
    let mut sessions = Sessions::adopt(&log.state, Duration::ZERO);
    let (at, epoch) = ((&name(), &id("a")), log.epoch("a"));
    for (now, withheld) in [(50, 0), (57, 7)] {
        let renewed = sessions.renew_lease(&log.state, at, epoch, SECOND * now);
        assert_eq!(renewed, Ok((epoch, SECOND * withheld)));
    }
}
