//! Steps, and sessions in a topic with several partitions.

use ::bytes::Bytes;
use duramen_record::partition_for_key;

use super::sessions::{accept, held};
use super::*;

const ON: &str = "sessions=on; lease=10s; retry=none";

fn step(state: Option<&'static str>, output: &str) -> Answer {
    let outputs = vec![Output { destination: OUT, record: record(output) }];
    Outcome::Step(Box::new(Step { state: state.map(Bytes::from), number: 0, outputs, reply: None }))
}

impl Harness {
    /// Returns the offset and the state of each delivery.
    fn steps(&mut self) -> Vec<(u64, Option<Bytes>)> {
        let call = Call::Session(SessionCall::Steps(request("ann", 9, 0)));
        let SessionReply::Steps(taken, states) = reply!(Session, self.call(call)) else {
            panic!("the reply has no steps")
        };
        let offsets: Vec<_> = taken.deliveries.iter().map(|it| it.id.offset.get()).collect();
        self.held.extend(offsets.iter().copied().zip(taken.deliveries));
        offsets.into_iter().zip(states).collect()
    }

    fn sent(&mut self) -> Vec<String> {
        self.send_all();
        self.out.records.iter().map(|it| value(it).to_owned()).collect()
    }

    fn with_state(&mut self) -> Vec<Vec<u8>> {
        let call = Call::Session(SessionCall::List { since: Some(Timestamp::EPOCH), skip: 0 });
        let SessionReply::Names(names) = reply!(Session, self.call(call)) else {
            panic!("the reply has no names")
        };
        names
    }
}

#[test]
fn step_stores_its_state_and_outputs_with_its_settlement_or_not_at_all() {
    let mut queue = Harness::new(ON, &["key=a", "key=a", "key=b"]);
    assert_eq!(queue.steps(), [(0, None), (2, None)]);
    queue.submit(queue.settlements(&[0], &step(Some("lost"), "lost")));
    queue.lose_round();
    assert_eq!((queue.steps(), queue.with_state()), (vec![], vec![]));
    queue.settle(&[0], step(Some("paid"), "first"));
    assert_eq!(queue.answer(queue.held[&0].id, step(Some("again"), "x")), Settled::AlreadyEnded);
    queue.change_leader();
    assert_eq!(queue.with_state(), [b"a"]);
    assert_eq!(queue.steps(), [(1, Some("paid".into()))]);
    queue.settle(&[1], step(None, "second"));
    assert_eq!(queue.sent(), ["first", "second"]);
    assert_eq!(queue.with_state().len(), 0);
}

#[test]
fn step_lasts_for_its_lease_and_changes_nothing_afterwards() {
    let mut queue = Harness::new(ON, &["key=a"]);
    queue.steps();
    let old = queue.held[&0].id;
    queue.advance(9_000);
    queue.settle(&[0], Outcome::Extend(None));
    queue.advance(9_000);
    assert_eq!(queue.steps(), []);
    queue.advance(1_500);
    assert_eq!(queue.answer(old, step(Some("late"), "late")), Settled::LeaseLost);
    assert_eq!(queue.steps(), [(0, None)]);
    assert_eq!(queue.answer(old, step(Some("late"), "late")), Settled::LeaseLost);
    assert_eq!((queue.sent().len(), queue.with_state().len()), (0, 0));
}

#[test]
fn key_has_either_a_lock_or_a_step() {
    let mut queue = Harness::new(ON, &["key=a", "key=a", "key=b"]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    assert_eq!(queue.steps(), [(2, None)]);
    assert_eq!(queue.call(accept(Some("b"), 2)), Err(QueueError::SessionLocked));
    assert_eq!(queue.take_in(&lock, 1, &[]), [0]);
    queue.settle(&[0], step(Some("by the holder"), "x"));
    assert_eq!(queue.steps(), []);
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    assert_eq!(queue.steps(), [(1, Some("by the holder".into()))]);
}

#[test]
fn late_state_of_the_holder_does_not_replace_that_of_its_step() {
    let mut queue = Harness::new(ON, &["key=a", "key=a"]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    queue.take_in(&lock, 1, &[]);
    let state = Some(Bytes::from("new"));
    let numbered = Step { state: state.clone(), number: 2, outputs: Vec::new(), reply: None };
    queue.settle(&[0], Outcome::Step(Box::new(numbered)));
    queue.call(held(&lock, SessionAction::SetState(Some("old".into()), 1))).unwrap();
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    assert_eq!(queue.steps(), [(1, state)]);
}

#[test]
fn steps_of_a_holder_keep_their_order_and_spare_a_newer_state() {
    let mut queue = Harness::new(ON, &["key=a", "key=a", "key=a"]);
    let lock = queue.lock(Some("a"), 1).unwrap();
    assert_eq!(queue.take_in(&lock, 2, &[]), [0, 1]);
    let numbered = |number: u64| {
        let state = Some(Bytes::from("old"));
        Outcome::Step(Box::new(Step { state, number, outputs: Vec::new(), reply: None }))
    };
    assert_eq!(queue.answer(queue.held[&1].id, numbered(2)), Settled::OutboxFull);
    queue.call(held(&lock, SessionAction::SetState(Some("new".into()), 3))).unwrap();
    queue.settle(&[0], numbered(1));
    queue.settle(&[1], numbered(2));
    queue.call(held(&lock, SessionAction::Release)).unwrap();
    assert_eq!(queue.steps(), [(2, Some("new".into()))]);
}

#[test]
fn record_in_the_wrong_partition_becomes_a_dead_letter() {
    let key_in = |partition: u32| {
        let mut keys = (0..).map(|number: u32| number.to_string());
        keys.find(|key| partition_for_key(key.as_bytes(), 4).get() == partition).unwrap()
    };
    let (own, foreign) = (key_in(3), key_in(1));
    for settings in [ON, "order=key"] {
        let mut queue = Harness::new(settings, &[]);
        queue.log.partition_count = Some(4);
        queue.produce(&[&format!("key={foreign}"), &format!("key={own}")]);
        queue.call(Call::Survey).unwrap();
        queue.define(FIRST, ON);
        assert_eq!(queue.steps(), [(1, None)]);
        assert!(queue.peek(0).error.contains("is in partition 1"), "{:?}", queue.peek(0));
        assert!(matches!(queue.call(accept(Some(&foreign), 1)), Err(QueueError::Invalid { .. })));
    }
}
