//! Transactions within one queue.

use ::bytes::Bytes;

use super::sessions::held;
use super::*;

const SESSIONS: &str = "sessions=on; lease=10s; retry=none";

impl Harness {
    /// Returns a commit with some outcomes and one output.
    fn prepare(&self, outcomes: &[(u64, Answer)], state: Option<NewState>) -> Call {
        let settlements = outcomes
            .iter()
            .map(|(offset, it)| Settlement { id: self.held[offset].id, outcome: it.clone() })
            .collect();
        let outputs = vec![Output { destination: OUT, record: record("output") }];
        Call::Commit(Box::new(Commit { settlements, state, outputs }))
    }

    fn commit(&mut self, call: &Call) -> Settled {
        reply!(Settled, self.call(call.clone()))[0]
    }

    fn count_outputs(&mut self) -> usize {
        self.send_all();
        self.out.records.len()
    }

    fn state_of(&mut self, lock: &SessionLock) -> SessionReply {
        reply!(Session, self.call(held(lock, SessionAction::GetState)))
    }
}

fn new_state(lock: &SessionLock, state: &'static str, number: u64) -> Option<NewState> {
    Some(NewState { lock: lock.clone(), state: Some(state.into()), number })
}

fn annotated(fate: Fate) -> Answer {
    Outcome::Return(vec![("note".to_owned(), Some(Bytes::from("seen")))], fate)
}

#[test]
fn commit_applies_all_its_parts_once() {
    let mut queue = Harness::new(SESSIONS, &["key=a"; 4]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    queue.take_in(&lock, 4, &[]);
    let outcomes = [
        (3, Outcome::DONE),
        (1, annotated(Fate::Defer)),
        (2, annotated(Fate::Reject("bad".to_owned()))),
        (0, Outcome::DONE),
    ];
    let call = queue.prepare(&outcomes, new_state(&lock, "paid", 1));
    queue.submit(call.clone());
    queue.lose_round();
    assert_eq!((queue.state_of(&lock), queue.count_outputs()), (SessionReply::State(None), 0));
    assert_eq!(queue.commit(&call), Settled::Accepted);
    queue.change_leader();
    assert_eq!(queue.commit(&call), Settled::LeaseLost);
    assert_eq!(queue.state_of(&lock), SessionReply::State(Some("paid".into())));
    assert_eq!((queue.ended(End::Done), queue.count_outputs()), (2, 1));
    assert!(queue.peek(1).is_deferred());
    assert_eq!(queue.peek(2).status, Status::Dead);
    assert_eq!(queue.peek(2).record.header("note").unwrap(), "seen");
}

#[test]
fn commit_with_one_lost_lease_changes_nothing() {
    let mut queue = Harness::new("lease=10s; retry=none", &["a", "b"]);
    queue.take(2);
    let call = queue.prepare(&[(0, Outcome::DONE), (1, Outcome::DONE)], None);
    queue.settle(&[1], Outcome::Release);
    assert_eq!(queue.commit(&call), Settled::LeaseLost);
    assert_eq!(queue.take(1), [1]);
    assert_eq!(queue.commit(&call), Settled::LeaseLost);
    assert_eq!((queue.ended(End::Done), queue.count_outputs()), (0, 0));
}

#[test]
fn commit_with_the_state_of_a_lost_session_changes_nothing() {
    let mut queue = Harness::new(SESSIONS, &["key=a", "key=b"]);
    let (lock, lost) = (queue.lock(Some("a"), 1).unwrap(), queue.lock(Some("b"), 2).unwrap());
    queue.take_in(&lock, 1, &[]);
    queue.call(held(&lost, SessionAction::Release)).unwrap();
    let call = queue.prepare(&[(0, Outcome::DONE)], new_state(&lost, "late", 1));
    assert_eq!(queue.call(call), Err(QueueError::SessionLost));
    assert_eq!((queue.ended(End::Done), queue.count_outputs()), (0, 0));
}

#[test]
fn repeated_commit_without_settlements_sends_once() {
    let mut queue = Harness::new(SESSIONS, &["key=a"]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    let call = queue.prepare(&[], new_state(&lock, "paid", 1));
    assert_eq!(queue.commit(&call), Settled::Accepted);
    queue.change_leader();
    assert_eq!(queue.commit(&call), Settled::AlreadyEnded);
    assert_eq!(queue.count_outputs(), 1);
}

#[test]
fn commit_is_limited_to_what_one_round_can_apply() {
    let mut queue = Harness::new("", &["a"; 101]);
    queue.append(&[sized(3 << 20), sized(3 << 20)]);
    while queue.held.len() < 103 {
        queue.take(103);
    }
    let invalid = [
        (0..101).map(|it| (it, Outcome::DONE)).collect(),
        vec![(101, annotated(Fate::Retry)), (102, annotated(Fate::Retry))],
        vec![(0, Outcome::DONE), (0, Outcome::Release)],
        vec![(0, Outcome::Extend(None))],
        vec![],
    ];
    for outcomes in invalid {
        let result = queue.call(queue.prepare(&outcomes, None));
        assert!(matches!(result, Err(QueueError::Invalid { .. })), "{result:?}");
    }
    let most: Vec<_> = (0..100).map(|it| (it, Outcome::DONE)).collect();
    assert_eq!(queue.commit(&queue.prepare(&most, None)), Settled::Accepted);
    assert_eq!((queue.ended(End::Done), queue.count_outputs()), (100, 1));
}
