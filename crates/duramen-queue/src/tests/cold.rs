//! Records that only the tier has, and a store that fails.

use super::*;
use crate::limits::{COLD_INTERVAL, EXAMINE_GRACE, MESSAGE_BYTES_MAX};

/// Creates a queue whose backlog has left the disk.
fn cold(settings: &str, records: &[&str]) -> Harness {
    let mut queue = Harness::new(settings, &[]);
    queue.log.cold_end = at(records.len() as u64);
    queue.produce(records);
    queue
}

impl Harness {
    /// Also changes the leader, so that no record is cached.
    fn stop_store(&mut self) {
        self.log.is_store_down = true;
        self.change_leader();
    }
}

#[test]
fn backlog_waits_for_the_store() {
    for settings in ["", "order=key", "expired=bury", "dedup.window=10s"] {
        let mut queue = Harness::new(settings, &[]);
        queue.log.cold_end = at(1);
        queue.stop_store();
        queue.produce(&["key=cold", "key=local"]);
        assert_eq!(queue.take(9), NONE, "{settings}");
        assert!(ms(queue.now_ms) <= EXAMINE_GRACE + COLD_INTERVAL, "{settings}");
        let ticket = queue.submit(Call::Take(request("ann", 9, 60_000)));
        queue.advance(1_000);
        queue.log.is_store_down = false;
        let since = queue.now_ms;
        assert_eq!(reply!(Taken, queue.wait(ticket)).deliveries.len(), 2, "{settings}");
        assert!(ms(queue.now_ms - since) <= COLD_INTERVAL, "{settings}");
    }
}

#[test]
fn open_messages_need_no_store() {
    let mut queue = cold("", &["deferred", "dead", "released"]);
    queue.work(1, Outcome::Return(Vec::new(), Fate::Defer));
    queue.work(1, reject(""));
    queue.work(1, Outcome::Release);
    queue.stop_store();
    assert_eq!(queue.summary().oldest, Some(START));
    assert_eq!(queue.take_by(Call::Recall(vec![at(0)], None)), [0]);
    assert_eq!(value(&queue.peek(1).record), "dead");
    assert_eq!(queue.take(9), [2]);
}

#[test]
fn local_trim_copies_open_messages_and_keeps_the_backlog() {
    let mut queue = Harness::new("", &["m"; 3]);
    queue.work(1, Outcome::Release);
    queue.log.cold_end = at(3);
    assert_eq!(queue.call(Call::Carry(queue.log.end())), Ok(Reply::Carried(None)));
    queue.stop_store();
    assert_eq!(queue.take(9), [0]);
    queue.log.is_store_down = false;
    assert_eq!(queue.take(9), [1, 2]);
}

#[test]
fn restored_queue_first_copies_its_open_messages() {
    let mut queue = Harness::new("", &["m"]);
    queue.work(1, Outcome::Release);
    queue.log.cold_end = at(1);
    queue.stop_store();
    assert_eq!(queue.call(Call::Describe), Err(QueueError::Examining(at(1))));
    queue.log.is_store_down = false;
    queue.advance(100);
    queue.stop_store();
    assert_eq!(queue.take(9), [0]);
}

#[test]
fn new_leader_waits_for_a_duplicate_window_in_the_tier() {
    let mut queue = cold("dedup.window=10s", &["message-id=a"]);
    queue.work(1, Outcome::DONE);
    queue.produce(&["message-id=a", "message-id=b"]);
    queue.stop_store();
    assert_eq!(queue.take(9), NONE);
    queue.log.is_store_down = false;
    assert_eq!((queue.take(9), queue.ended(End::Duplicate)), (vec![2], 1));
}

#[test]
fn session_is_granted_when_the_store_returns() {
    let mut queue = Harness::new("sessions=on", &[]);
    queue.log.cold_end = at(1);
    queue.stop_store();
    queue.produce(&["key=a"; 2]);
    assert!(queue.lock(None, 1).is_none());
    queue.log.is_store_down = false;
    let lock = queue.lock(None, 2).unwrap();
    assert_eq!(queue.take_in(&lock, 1, &[]), [0]);
}

#[test]
fn calls_that_need_the_store_can_be_repeated() {
    let calls = [
        Call::Peek(Peek { status: None, filter: String::new(), from: at(0), messages_max: 1 }),
        Call::Explain(Some(at(0))),
        Call::Cancel(at(0)),
        Call::Purge(Some(at(1))),
        Call::Skip(Start::Time(START)),
        Call::Reset { to: Start::Time(START), request: Some(1) },
    ];
    for call in calls {
        let mut queue = cold("", &["m"]);
        queue.stop_store();
        assert!(matches!(queue.call(call.clone()), Err(QueueError::Examining(_))), "{call:?}");
        queue.log.is_store_down = false;
        queue.call(call).unwrap();
    }
}

#[test]
fn queue_that_starts_at_a_time_begins_when_the_store_returns() {
    let mut queue = Harness::new("", &["early"]);
    queue.advance(1_000);
    queue.produce(&["late"]);
    queue.log.cold_end = at(2);
    queue.stop_store();
    queue.define(SECOND, "start=2027-01-15T08:00:01Z");
    queue.ledger = SECOND;
    assert_eq!(queue.call(Call::Describe), Err(QueueError::UnknownLedger));
    queue.log.is_store_down = false;
    queue.advance(100);
    assert_eq!(queue.take(9), [1]);
}

#[test]
fn redrive_of_an_oversized_record_needs_no_store() {
    let mut queue = Harness::new("", &[]);
    queue.log.cold_end = at(1);
    queue.append(&[sized(MESSAGE_BYTES_MAX + 1)]);
    assert_eq!(queue.take(9), NONE);
    queue.stop_store();
    queue.start(job(1, JobAction::Redrive));
    assert_eq!(queue.take(9), NONE);
    assert_eq!(queue.peek(0).cause, Some(DeadCause::TooLarge));
}

#[test]
fn purge_does_not_copy_the_backlog() {
    let mut queue = Harness::new("", &[]);
    queue.log.cold_end = at(500);
    queue.append(&vec![sized(10_000); 500]);
    while let Ok(Reply::Purged { next: Some(_), .. }) = queue.call(Call::Purge(Some(at(500)))) {}
    assert_eq!(queue.ended(End::Canceled), 500);
    let bytes: usize = queue.log.entries.values().map(|(entry, _)| entry.len()).sum();
    assert!(bytes < 200_000, "the ledger has {bytes} bytes");
}
