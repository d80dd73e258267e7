//! Which records are delivered, and when: start, delay, expiry, filter, duplicates, reset, cancel.

use super::*;

#[test]
fn queue_begins_at_its_start() {
    for (start, first) in [("earliest", 0), ("2027-01-15T08:00:01Z", 1), ("latest", 3)] {
        let mut queue = Harness::new("", &[]);
        for _ in 0..3 {
            queue.produce(&["a"]);
            queue.advance(1_000);
        }
        queue.ledger = SECOND;
        queue.define(SECOND, &format!("start={start}"));
        queue.produce(&["b"]);
        queue.change_leader();
        assert_eq!(queue.take(1), [first]);
    }
}

#[test]
fn delayed_message_is_delivered_when_it_is_due() {
    let both = "delay=10 deliver-at=1800000002000";
    let never = "delay=9223372036854775807";
    let records = ["delay=50000", both, never, "delay=-5", "delay=soon", "deliver-at=1"];
    let mut queue = Harness::new("", &records);
    queue.advance(1_000);
    assert_eq!(queue.work(9, Outcome::DONE), [3, 4, 5]);
    for (offset, time) in [(1, 2_001), (0, 50_001)] {
        queue.change_leader();
        queue.wait_for(offset);
        assert_eq!(queue.now_ms, time);
        queue.settle(&[offset], Outcome::DONE);
    }
}

#[test]
fn nothing_becomes_due_or_expires_while_the_clocks_disagree() {
    let mut queue = Harness::new("", &["delay=100", "ttl=100"]);
    queue.clocks_agree = false;
    queue.advance(1_000);
    assert_eq!(queue.take(9), [1]);
    let ticket = queue.submit(Call::Take(request("", 1, 20_000)));
    queue.advance(5_000);
    queue.clocks_agree = true;
    assert_eq!(reply!(Taken, queue.wait(ticket)).waited, ms(5_100));
}

#[test]
fn shorter_time_to_live_applies_to_every_delivery() {
    let mut queue = Harness::new("ttl=2s", &["ttl=999", "ttl=1000", "ttl=9000", "a", "delay=2000"]);
    queue.advance(1_000);
    assert_eq!(queue.take(9), [1, 2, 3]);
    queue.advance(1_001);
    queue.settle(&[1], Outcome::DONE);
    queue.settle(&[2, 3], Outcome::Release);
    assert_eq!((queue.take(9), queue.ended(End::Expired)), (vec![], 4));
}

#[test]
fn expired_dead_letter_parks_nothing_and_can_be_redriven() {
    let mut queue = Harness::new("expired=bury; order=key", &["key=a ttl=1", "key=a"]);
    queue.advance(2);
    assert_eq!(queue.work(9, Outcome::DONE), [1]);
    assert_eq!(queue.peek(0).cause, Some(DeadCause::Expired));
    queue.start(job(1, JobAction::Redrive));
    assert_eq!(queue.take(9), [0]);
}

#[test]
fn call_without_a_wait_finds_a_message_behind_many_filtered_records() {
    let mut queue = Harness::new("filter=key == a", &vec!["b"; 40_000]);
    queue.produce(&["key=a"]);
    assert_eq!((queue.take(9), queue.ended(End::Filtered)), (vec![40_000], 40_000));
}

#[test]
fn every_leader_finds_the_same_duplicates() {
    let steps = [
        (0, "message-id=a", true),
        (0, "message-id=b key=filtered", false),
        (0, "message-id=b", true),
        (0, "message-id=", true),
        (0, "message-id=", true),
        (10_000, "message-id=a", false),
        (1, "message-id=b", true),
        (9_999, "message-id=a", false),
        (10_001, "message-id=a", true),
    ];
    for changes_leader in [false, true] {
        let mut queue = Harness::new("dedup.window=10s; filter=!exists key", &[]);
        for (wait, text, is_delivered) in steps {
            queue.advance(wait);
            queue.produce(&[text]);
            if changes_leader {
                queue.change_leader();
            }
            assert_eq!(queue.work(9, Outcome::DONE).len(), usize::from(is_delivered), "{text}");
        }
        assert_eq!(queue.ended(End::Duplicate), 2);
        queue.call(Call::Reset { to: Start::Offset(at(5)), request: Some(1) }).unwrap();
        assert_eq!(queue.take(9), [5, 6, 8]);
    }
}

#[test]
fn reset_happens_once_and_fences_earlier_deliveries() {
    let mut queue = Harness::new("", &["a"; 4]);
    queue.work(1, Outcome::DONE);
    queue.take(1);
    let (stale, before) = (queue.held[&1].id, queue.follower.clone());
    let purge = |request| Call::Reset { to: Start::Latest, request };
    let purged = Ok(Reply::Reset { offset: at(4), removed: 3 });
    assert_eq!(queue.call(purge(None)), purged);
    assert_eq!(queue.follower, before);
    assert_eq!(queue.call(purge(Some(0))), purged);
    queue.produce(&["b"]);
    queue.change_leader();
    assert_eq!(queue.call(purge(Some(0))), purged);
    assert_eq!(queue.take(9), [4]);
    queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
    assert_eq!(queue.take(9), [0, 1, 2, 3, 4]);
    assert_eq!(queue.answer(stale, Outcome::DONE), Settled::LeaseLost);
}

#[test]
fn reset_discards_an_error_text_of_the_same_round() {
    let mut queue = Harness::new("", &["a"]);
    queue.take(1);
    queue.submit(queue.settlements(&[0], &retry("stale")));
    queue.submit(Call::Reset { to: Start::Earliest, request: Some(1) });
    assert_eq!(queue.take(1), [0]);
    assert_eq!(queue.peek(0).error, "");
}

#[test]
fn cancel_ends_a_message_in_any_state() {
    let mut queue = Harness::new("", &["dead", "delay=5", "leased", "kept", "not examined"]);
    queue.work(1, reject(""));
    queue.take(1);
    for (offset, was_open) in [(0, true), (1, true), (2, true), (4, true), (4, false), (5, false)] {
        assert_eq!(queue.call(Call::Cancel(at(offset))), Ok(Reply::Removed(was_open)));
    }
    queue.advance(60_000);
    assert_eq!((queue.take(9), queue.ended(End::Canceled)), (vec![3], 4));
}

#[test]
fn cancel_of_a_distant_record_succeeds_when_it_is_repeated() {
    let (mut queue, last) = (Harness::new("", &vec!["a"; 40_000]), at(39_999));
    assert_eq!(queue.call(Call::Cancel(last)), Err(QueueError::Examining(last)));
    assert_eq!(queue.call(Call::Cancel(last)), Ok(Reply::Removed(true)));
}

#[test]
fn long_run_of_removed_records_is_passed_at_once() {
    let mut queue = Harness::new("", &[]);
    queue.log.remove(at(0)..at(2_000_000));
    let entries = queue.log.entries.len();
    queue.produce(&["a"]);
    assert_eq!((queue.take(1), queue.ended(End::Filtered)), (vec![2_000_000], 2_000_000));
    assert!(queue.log.entries.len() - entries < 5, "{}", queue.log.entries.len());
}

#[test]
fn removed_record_is_filtered_although_an_earlier_one_of_its_run_is_cached() {
    let mut queue = Harness::new("", &["a"]);
    queue.produce(&["b"]);
    assert_eq!(queue.work(2, Outcome::DONE), [0, 1]);
    queue.log.remove(at(0)..at(5));
    queue.produce(&["c"]);
    assert_eq!((queue.take(1), queue.ended(End::Filtered)), (vec![5], 3));
}
