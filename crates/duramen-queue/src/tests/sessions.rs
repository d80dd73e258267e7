//! Sessions: their locks, the order of their messages, and their states.

use ::bytes::Bytes;

use super::*;
use crate::limits::{
    BLOCKED_MESSAGES_MAX, LOCKED_SESSIONS_MAX, SESSION_NAME_BYTES_MAX, SESSION_STATE_BYTES_MAX,
};

const ON: &str = "sessions=on; lease=10s; retry=none";

pub(super) fn accept(name: Option<&str>, token: u64) -> Call {
    let name = name.map(|it| it.as_bytes().to_vec());
    Call::Session(SessionCall::Accept(Accept { name, token, lease: None, wait: ms(0) }))
}

pub(super) fn held(lock: &SessionLock, action: SessionAction) -> Call {
    Call::Session(SessionCall::Held(lock.clone(), action))
}

fn store(state: &str) -> SessionAction {
    SessionAction::SetState(Some(state.to_owned().into()), 0)
}

#[test]
fn message_without_a_key_circles_between_two_queues_only_a_few_times() {
    let mut queue = Harness::new("sessions=on; dead.letters=out", &["no key"]);
    for lap in 0..20 {
        assert_eq!(queue.lock(None, lap), None);
        queue.advance(100);
        queue.send_all();
        let copies = std::mem::take(&mut queue.out.records);
        queue.append(&copies);
    }
    assert_eq!(queue.summary().dead, 2 + crate::limits::FORWARD_HOPS.unsigned_abs());
}

impl Harness {
    pub(super) fn lock(&mut self, name: Option<&str>, token: u64) -> Option<SessionLock> {
        match reply!(Session, self.call(accept(name, token))) {
            SessionReply::Granted(granted) => granted.map(|it| it.lock),
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    /// Takes messages as a worker that still has the latest deliveries of `open`.
    pub(super) fn take_in(&mut self, lock: &SessionLock, count: usize, open: &[u64]) -> Vec<u64> {
        let open = open.iter().map(|offset| self.held[offset].id).collect();
        self.take_by(held(lock, SessionAction::Take(request("ann", count, 0), open)))
    }

    fn state(&mut self, lock: &SessionLock) -> Option<Bytes> {
        match reply!(Session, self.call(held(lock, SessionAction::GetState))) {
            SessionReply::State(state) => state,
            other => panic!("unexpected reply: {other:?}"),
        }
    }
}

#[test]
fn session_has_one_owner_across_leader_changes() {
    let mut queue = Harness::new(ON, &["key=a", "key=a", "key=b"]);
    queue.submit(accept(Some("a"), 9));
    queue.lose_round();
    let lock = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&lock, 1, &[]), [0]);
    queue.advance(9_000);
    queue.change_leader();
    queue.submit(held(&lock, SessionAction::Release));
    queue.lose_round();
    queue.advance(9_999);
    assert_eq!(queue.call(accept(Some("a"), 9)), Err(QueueError::SessionLocked));
    assert_eq!(queue.lock(None, 2).unwrap().name, b"b");
    assert_eq!(queue.lock(None, 3), None);
    queue.call(held(&lock, SessionAction::Renew)).unwrap();
    queue.advance(9_999);
    queue.settle(&[0], Outcome::DONE);
}

#[test]
fn owner_of_an_expired_lock_changes_nothing() {
    let mut queue = Harness::new(ON, &["key=a"; 2]);
    let old = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&old, 9, &[]), [0, 1]);
    let ids = [queue.held[&0].id, queue.held[&1].id];
    let check = |queue: &mut Harness| {
        assert_eq!(ids.map(|id| queue.answer(id, Outcome::DONE)), [Settled::LeaseLost; 2]);
        let take = SessionAction::Take(request("", 1, 0), Vec::new());
        for action in [take, store("late"), SessionAction::GetState, SessionAction::Renew] {
            assert_eq!(queue.call(held(&old, action)), Err(QueueError::SessionLost));
        }
        queue.call(held(&old, SessionAction::Release)).unwrap();
    };
    queue.advance(10_000);
    check(&mut queue);
    let new = queue.lock(None, 2).unwrap();
    assert_eq!(queue.take_in(&new, 9, &[]), [0, 1]);
    assert_eq!([queue.held[&0].attempt, queue.held[&1].attempt], [2, 1]);
    check(&mut queue);
    assert_eq!(queue.state(&new), None);
    queue.settle(&[1, 0], Outcome::DONE);
}

#[test]
fn repeated_accept_returns_the_same_lock() {
    let mut queue = Harness::new(ON, &["key=a", "key=b"]);
    let lock = queue.lock(None, 1);
    assert_eq!(queue.lock(None, 1), lock);
    queue.change_leader();
    assert_eq!(queue.lock(None, 1), lock);
    assert_eq!(queue.lock(None, 2).unwrap().name, b"b");
}

#[test]
fn lost_take_leaves_no_gap() {
    let mut queue = Harness::new(ON, &["key=a"; 4]);
    let lock = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&lock, 1, &[]), [0]);
    assert_eq!(queue.take_in(&lock, 2, &[0]), [1, 2]);
    queue.change_leader();
    assert_eq!(queue.take_in(&lock, 9, &[0]), [1, 2, 3]);
    assert_eq!(queue.held[&1].attempt, 1);
    queue.settle(&[0, 1, 2, 3], Outcome::DONE);
}

#[test]
fn retried_message_precedes_the_undelivered_ones() {
    let mut queue = Harness::new("sessions=on; retry=fixed 1s", &["key=a"; 3]);
    let lock = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&lock, 2, &[]), [0, 1]);
    queue.settle(&[0], retry("busy"));
    assert_eq!(queue.take_in(&lock, 9, &[1]), NONE);
    queue.advance(2_000);
    assert_eq!(queue.take_in(&lock, 9, &[1]), [0, 2]);
    queue.settle(&[0, 1, 2], Outcome::DONE);
}

#[test]
fn named_session_is_reached_behind_many_blocked_messages() {
    let (mut queue, others) = (Harness::new(ON, &[]), BLOCKED_MESSAGES_MAX + 1_000);
    queue.append(&vec![record("key=a"); others]);
    queue.produce(&["key=b"]);
    let lock = queue.lock(Some("b"), 1).unwrap();
    assert_eq!(queue.take_in(&lock, 9, &[]), [others as u64]);
}

#[test]
fn state_survives_its_lock_trims_and_a_reset_until_it_is_deleted() {
    let mut queue = Harness::new(ON, &["key=a"]);
    let lock = queue.lock(None, 1).unwrap();
    queue.submit(held(&lock, store("paid")));
    queue.call(Call::Reset { to: Start::Latest, request: Some(1) }).unwrap();
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    queue.trim_and_change_leader();
    queue.trim_and_change_leader();
    let lock = queue.lock(Some("a"), 2).unwrap();
    assert_eq!(queue.state(&lock).unwrap(), "paid");
    queue.call(held(&lock, SessionAction::SetState(None, 0))).unwrap();
    assert_eq!(queue.state(&lock), None);
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    assert_eq!(queue.follower.open_messages(), 0);
    assert_eq!(queue.follower.needed(at(1)).attachment, None);
}

#[test]
fn largest_states_are_carried_and_restored_without_their_locks() {
    let (mut queue, names) = (Harness::new(ON, &[]), ["a", "b", "c", "d", "e", "f"]);
    for (token, name) in (1..).zip(names) {
        let (lock, state) =
            (queue.lock(Some(name), token).unwrap(), name.repeat(SESSION_STATE_BYTES_MAX));
        queue.call(held(&lock, store(&state))).unwrap();
        let larger = queue.call(held(&lock, store(&format!("{state}!"))));
        assert!(matches!(larger, Err(QueueError::Invalid { .. })));
    }
    queue.trim_and_change_leader();
    assert_eq!(queue.back_up_and_restore(), 3);
    for (token, name) in (11..).zip(names) {
        let lock = queue.lock(Some(name), token).unwrap();
        assert!(queue.state(&lock).unwrap() == name.repeat(SESSION_STATE_BYTES_MAX));
    }
}

#[test]
fn record_without_a_key_or_with_a_long_one_is_a_dead_letter() {
    let name = "n".repeat(SESSION_NAME_BYTES_MAX);
    let mut queue = Harness::new(ON, &["none", &format!("key={name}n"), &format!("key={name}")]);
    let lock = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&lock, 9, &[]), [2]);
    assert_eq!(queue.summary().dead, 2);
    assert!(queue.peek(0).error.contains("needs a key"));
    let longer = queue.call(accept(Some(&format!("{name}n")), 2));
    assert!(matches!(longer, Err(QueueError::Invalid { .. })));
}

#[test]
fn sessions_can_be_turned_on_and_then_refuse_plain_takes() {
    let mut queue = Harness::new("", &["key=a", "key=b", "key=a"]);
    queue.work(3, Outcome::Release);
    assert!(matches!(queue.call(accept(None, 1)), Err(QueueError::Invalid { .. })));
    let (off, on) = (policy("").unwrap(), policy(ON).unwrap());
    assert!(off.check_change(&on).is_ok() && on.check_change(&off).is_err());
    queue.define(FIRST, ON);
    assert!(matches!(queue.call(Call::Take(request("", 1, 0))), Err(QueueError::Invalid { .. })));
    let lock = queue.lock(None, 1).unwrap();
    assert_eq!(queue.take_in(&lock, 9, &[]), [0, 2]);
}

#[test]
fn long_key_from_before_sessions_is_not_locked() {
    let long = format!("key={}", "n".repeat(SESSION_NAME_BYTES_MAX + 1));
    let mut queue = Harness::new("order=key", &[&long, "key=a"]);
    queue.work(2, Outcome::Release);
    queue.define(FIRST, ON);
    assert_eq!(queue.lock(None, 1).unwrap().name, b"a");
}

#[test]
fn queue_has_a_limited_number_of_locks() {
    let mut queue = Harness::new(ON, &[]);
    let locks: Vec<_> = (1..=LOCKED_SESSIONS_MAX as u64)
        .map(|it| queue.lock(Some(&it.to_string()), it).unwrap())
        .collect();
    queue.change_leader();
    assert_eq!(queue.call(accept(Some("a"), 0)), Err(QueueError::TooManySessions));
    queue.call(held(&locks[0], SessionAction::Release)).unwrap();
    assert!(queue.lock(Some("a"), 0).is_some());
}

#[test]
fn late_calls_revive_neither_an_old_state_nor_an_old_owner() {
    let mut queue = Harness::new(ON, &["key=a"]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    let store = |text: &'static str, number| {
        held(&lock, SessionAction::SetState(Some(text.into()), number))
    };
    queue.call(store("new", 2)).unwrap();
    queue.change_leader();
    queue.call(store("old", 1)).unwrap();
    assert_eq!(queue.state(&lock).unwrap(), "new");
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    queue.lock(Some("a"), 1).unwrap();
    assert_eq!(queue.call(store("late", 3)), Err(QueueError::SessionLost));
}

#[test]
fn export_reads_an_entry_with_several_states_once() {
    let mut queue = Harness::new(ON, &[]);
    let (one, other) = (queue.lock(Some("a"), 1).unwrap(), queue.lock(Some("b"), 2).unwrap());
    queue.submit(held(&one, store("paid")));
    queue.call(held(&other, store("sent"))).unwrap();
    let reads = std::cell::Cell::new(0);
    let exported = queue.follower.export_ledger(FIRST, &[], &|entry| {
        reads.set(reads.get() + 1);
        queue.log.read_entry(entry)
    });
    assert!(exported.unwrap().cursor.is_empty());
    assert_eq!(reads.get(), 1);
}
