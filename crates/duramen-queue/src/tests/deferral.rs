//! Deferred messages, changed headers, cancelled schedules and strict leases.

use super::*;

const DEFER: Answer = Outcome::Return(Vec::new(), Fate::Defer);

fn recall(offsets: &[u64]) -> Call {
    Call::Recall(offsets.iter().copied().map(at).collect(), None)
}

#[test]
fn deferred_message_lets_its_key_pass_and_waits_for_a_recall() {
    let mut queue = Harness::new("order=key", &["key=a"; 2]);
    assert_eq!(queue.work(9, DEFER), [0]);
    queue.settle(&[0], DEFER);
    assert_eq!(queue.work(9, Outcome::DONE), [1]);
    queue.advance(3_600_000);
    assert_eq!(queue.take(9), NONE);
    assert_eq!(queue.explain(0).0.reason, Reason::Deferred);
    assert_eq!(reply!(Counted, queue.call(Call::CountDeferred)).selected, 1);
    assert_eq!(queue.take_by(recall(&[0])), [0]);
    assert_eq!(queue.held[&0].attempt, 1);
    queue.settle(&[0], Outcome::DONE);
    assert_eq!(queue.follower.open_messages(), 0);
}

#[test]
fn recall_leases_all_messages_or_none() {
    let mut queue = Harness::new("", &["a"; 3]);
    queue.work(2, DEFER);
    assert_eq!(queue.call(recall(&[0, 1, 2])), Err(QueueError::NotDeferred(at(2))));
    assert_eq!(queue.take_by(recall(&[1, 0, 1])), [0, 1]);
    assert_eq!(queue.call(recall(&[0])), Err(QueueError::NotDeferred(at(0))));
}

#[test]
fn recall_in_a_session_needs_its_lock() {
    let mut queue = Harness::new("sessions=on", &["key=a"]);
    let (own, other) = (queue.lock(None, 1).unwrap(), queue.lock(Some("b"), 2));
    queue.take_in(&own, 1, &[]);
    queue.settle(&[0], DEFER);
    assert!(matches!(queue.call(recall(&[0])), Err(QueueError::Invalid { .. })));
    assert_eq!(queue.call(Call::Recall(vec![at(0)], other)), Err(QueueError::NotDeferred(at(0))));
    assert_eq!(queue.take_by(Call::Recall(vec![at(0)], Some(own))), [0]);
}

#[test]
fn recalled_message_is_deferred_again_after_its_lease_or_a_restore() {
    let mut queue = Harness::new("lease=1s; retry=none", &["a"]);
    queue.work(1, DEFER);
    queue.take_by(recall(&[0]));
    queue.change_leader();
    queue.advance(2_000);
    assert_eq!(queue.take(9), NONE);
    assert_eq!(queue.take_by(recall(&[0])), [0]);
    assert_eq!(queue.held[&0].attempt, 2);
    queue.back_up_and_restore();
    assert!(queue.peek(0).is_deferred());
}

#[test]
fn changed_headers_survive_a_trim_and_reach_the_dead_letter_topic() {
    let mut queue = Harness::new("retry=none; dead.letters=out", &["a=1 b=2 c=3"]);
    let texts = |it: &PlainRecord| {
        ["a", "b", "c"].map(|name| headers::text(it, name).unwrap_or("-")).concat()
    };
    let changes = vec![("a".into(), Some("7".into())), ("b".into(), None)];
    queue.work(1, Outcome::Return(changes, Fate::Retry));
    queue.trim_and_change_leader();
    let changes = vec![("c".into(), Some("8".into()))];
    queue.work(1, Outcome::Return(changes, Fate::Reject("bad".into())));
    assert_eq!(texts(&queue.held[&0].record), "7-3");
    queue.send_all();
    assert_eq!(texts(&queue.out.records[0]), "7-8");
}

#[test]
fn unschedule_removes_only_a_message_before_its_first_due_time() {
    let mut queue = Harness::new("", &["retrying", "ready", "delay=100", "delay=200"]);
    queue.work(1, retry(""));
    queue.advance(101);
    let removed =
        [0, 1, 2, 3, 3, 9].map(|it| reply!(Removed, queue.call(Call::Unschedule(at(it)))));
    assert_eq!(removed, [false, false, false, true, false, false]);
}

#[test]
fn strict_queue_settles_nothing_after_the_lease() {
    for (leases, expected) in [("lenient", Settled::Accepted), ("strict", Settled::LeaseLost)] {
        let mut queue = Harness::new(&format!("lease=1s; leases={leases}"), &["a"]);
        queue.take(1);
        queue.advance(1_100);
        assert_eq!(queue.answer(queue.held[&0].id, Outcome::DONE), expected);
    }
}

#[test]
fn strict_queue_delivers_no_message_alone() {
    let mut queue = Harness::new("lease=1s; leases=strict; retry=none", &["a"; 2]);
    for _ in 0..5 {
        assert_eq!(queue.take(9), [0, 1]);
        queue.advance(1_100);
    }
    assert_eq!(queue.summary().dead, 2);
}

#[test]
fn holder_of_a_session_can_repeat_a_recall() {
    let mut queue = Harness::new("sessions=on", &["key=a"]);
    let lock = queue.lock(None, 1).unwrap();
    queue.take_in(&lock, 1, &[]);
    queue.settle(&[0], DEFER);
    for _ in 0..2 {
        assert_eq!(queue.take_by(Call::Recall(vec![at(0)], Some(lock.clone()))), [0]);
    }
}

#[test]
fn dead_letter_moves_only_if_its_topic_exists() {
    for (topic, moved) in [("out", 1), ("missing", 0)] {
        let mut queue =
            Harness::new(&format!("dead.letters={topic}; dead.retention=until-copied"), &["a"]);
        queue.work(1, reject("bad"));
        assert_eq!((queue.ended(End::Moved), queue.summary().dead), (moved, 1 - moved));
    }
}

#[test]
fn returned_message_has_its_new_priority() {
    let mut queue = Harness::new("max.priority=5; retry=none", &["a", "duramen-priority=5"]);
    let changes = vec![(headers::PRIORITY.into(), None)];
    assert_eq!(queue.work(1, Outcome::Return(changes, Fate::Retry)), [1]);
    assert_eq!(queue.take(9), [0, 1]);
}

#[test]
fn returned_message_has_its_new_time_to_live() {
    let mut queue = Harness::new("retry=none", &["ttl=100"]);
    queue.work(1, Outcome::Return(vec![(headers::TTL.into(), None)], Fate::Retry));
    queue.advance(200);
    assert_eq!(queue.take(9), [0]);
}
