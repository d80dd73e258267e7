//! The maximum length, and purges.

use super::*;

#[test]
fn oldest_ready_messages_overflow() {
    for limit in ["max.length=2", "max.length.bytes=7"] {
        for (overflow, dead, dropped) in [("drop", 0, 2), ("bury", 2, 0)] {
            let mut queue = Harness::new(&format!("{limit}; overflow={overflow}"), &["abc"; 2]);
            assert_eq!(queue.take(1), [0]);
            queue.change_leader();
            queue.produce(&["abc"; 3]);
            assert_eq!(queue.take(9), [3, 4]);
            assert_eq!((queue.summary().dead, queue.ended(End::Dropped)), (dead, dropped));
        }
    }
}

#[test]
fn messages_for_an_idle_worker_do_not_count() {
    let mut queue = Harness::new("max.length=1; overflow=drop", &[]);
    queue.watch("a", 0, 2);
    queue.produce(&["m"; 9]);
    assert_eq!(queue.take_by(demand("a", 0, 2, false)), [0, 1]);
    assert_eq!(queue.take(9), [8]);
}

#[test]
fn full_queue_rejects_producers_and_keeps_what_was_stored() {
    let mut queue = Harness::new("max.length=2; max.length.bytes=100", &["abc"]);
    assert_eq!(queue.call(Call::Room), Ok(Reply::Room(Length { messages: 1, bytes: 97 })));
    queue.produce(&["m"; 2]);
    assert!(queue.leader.is_full());
    assert_eq!(queue.take(9), [0, 1, 2]);
    assert!(!queue.leader.is_full());
}

#[test]
fn repeated_purge_spares_leased_and_later_messages() {
    let mut queue = Harness::new("", &["m"; 4]);
    queue.take(2);
    queue.settle(&[1], Outcome::Release);
    assert_eq!(queue.call(Call::Purge(None)), Ok(Reply::Purged { removed: 0, next: Some(at(4)) }));
    queue.produce(&["later"]);
    for removed in [3, 0] {
        assert_eq!(queue.call(Call::Purge(Some(at(4)))), Ok(Reply::Purged { removed, next: None }));
    }
    queue.settle(&[0], Outcome::Release);
    assert_eq!(queue.take(9), [0, 4]);
}

#[test]
fn purge_spares_a_delayed_message_behind_a_ready_one() {
    let mut queue = Harness::new("", &["m", "delay=50"]);
    assert_eq!(queue.call(Call::Purge(Some(at(2)))), Ok(Reply::Purged { removed: 1, next: None }));
    queue.wait_for(1);
}
