//! The order of the messages of a key.

use super::*;

#[test]
fn key_stays_busy_during_a_lease_and_a_back_off() {
    for (setting, a, b) in [("order=key", "key=a", "key=b"), ("order=header:to", "to=a", "to=b")] {
        let mut queue = Harness::new(setting, &[a, a, b, b, "no key", "no key"]);
        assert_eq!(queue.take(9), [0, 2, 4, 5]);
        queue.settle(&[0], retry(""));
        queue.change_leader();
        assert_eq!(queue.take(9), NONE);
        queue.settle(&[2], Outcome::DONE);
        assert_eq!(queue.take(9), [3]);
        queue.wait_for(0);
        queue.settle(&[0], Outcome::DONE);
        assert_eq!(queue.take(9), [1]);
    }
}

#[test]
fn parked_messages_continue_in_order_after_a_redrive_or_drop() {
    for (action, rest) in [(JobAction::Redrive, &[0, 1, 3][..]), (JobAction::Drop, &[1, 3])] {
        let mut queue = Harness::new("order=key", &["key=a", "key=a", "key=b", "key=a"]);
        queue.work(1, reject(""));
        assert_eq!(queue.work(9, Outcome::DONE), [2]);
        queue.trim_and_change_leader();
        assert_eq!((queue.take(9), queue.summary().parked), (vec![], 2));
        queue.start(job(1, action));
        for offset in rest {
            assert_eq!(queue.work(9, Outcome::DONE), [*offset]);
        }
    }
}

#[test]
fn skipped_dead_letter_waits_for_the_leased_message_after_its_redrive() {
    let mut queue = Harness::new("order=key", &["key=a"; 3]);
    queue.work(9, reject(""));
    queue.define(FIRST, "order=key; poison=skip");
    assert_eq!(queue.take(9), [1]);
    queue.start(job(1, JobAction::Redrive));
    assert_eq!(queue.take(9), NONE);
    queue.settle(&[1], Outcome::DONE);
    assert_eq!(queue.take(9), [0]);
}

#[test]
fn delayed_message_takes_its_place_behind_a_started_one() {
    let mut queue = Harness::new("order=key", &["key=a delay=10", "key=a", "key=a"]);
    assert_eq!(queue.work(9, Outcome::Release), [1]);
    queue.advance(11);
    for offset in [1, 0, 2] {
        assert_eq!(queue.work(9, Outcome::DONE), [offset]);
    }
}

#[test]
fn deliveries_are_sorted_when_an_expiry_unblocks_an_earlier_message() {
    let mut queue = Harness::new("order=key", &["key=a delay=10", "key=b", "key=a ttl=10"]);
    assert_eq!(queue.work(9, Outcome::Release), [1, 2]);
    queue.advance(11);
    assert_eq!(queue.take(9), [0, 1]);
}
