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

    /// Lets all records leave the disk.
    fn offload(&mut self) {
        let first = std::mem::replace(&mut self.log.cold_end, self.log.offsets.end);
        let carry = self.log.end();
        assert_eq!(self.call(Call::Offload(carry, first)), Ok(Reply::Carried(None)));
        self.log.entries = self.log.entries.split_off(&carry.start_entry);
    }

    fn ledger_bytes(&self) -> usize {
        self.log.entries.values().map(|(entry, _)| entry.len()).sum()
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
fn calls_share_one_grace_while_the_store_is_down() {
    for settings in ["", "max.priority=5", "sessions=on"] {
        let mut queue = cold(settings, &["key=a"]);
        queue.stop_store();
        let since = queue.now_ms;
        for token in 1..=5 {
            if settings == "sessions=on" {
                assert!(queue.lock(None, token).is_none());
            } else {
                assert_eq!(queue.take(9), NONE, "{settings}");
            }
        }
        let waited = ms(queue.now_ms - since);
        assert!((EXAMINE_GRACE..EXAMINE_GRACE * 2).contains(&waited), "{settings}: {waited:?}");
    }
}

#[test]
fn grace_returns_with_the_store() {
    let mut queue = behind_a_slow_store("");
    let loads = queue.log.loads.take();
    queue.stop_store();
    assert_eq!(queue.take(1), NONE);
    queue.log.is_store_down = false;
    queue.log.loads = loads;
    queue.wait_for(0);
    for offset in 1..20 {
        assert_eq!(queue.take(1), [offset]);
    }
}

#[test]
fn messages_that_were_set_aside_on_the_disk_need_no_store() {
    let mut queue = Harness::new("retry=none", &["deferred", "dead", "failed", "backlog"]);
    queue.work(1, Outcome::Return(Vec::new(), Fate::Defer));
    queue.work(1, reject("bad"));
    queue.work(1, retry(""));
    queue.offload();
    // Existing copies are renewed in any case.
    queue.log.lacks_room = true;
    queue.offload();
    queue.stop_store();
    assert_eq!(queue.summary().oldest, Some(START));
    assert_eq!(queue.take_by(Call::Recall(vec![at(0)], None)), [0]);
    assert_eq!(value(&queue.peek(1).record), "dead");
    assert_eq!(queue.peek(1).error, "bad");
    assert_eq!(queue.take(9), [2]);
    queue.log.is_store_down = false;
    assert_eq!(queue.take(9), [3]);
}

#[test]
fn local_trim_copies_no_backlog_and_nothing_without_room() {
    let mut queue = Harness::new("max.priority=5", &["leased", "ready"]);
    assert_eq!(queue.take(1), [0]);
    queue.offload();
    queue.produce(&["delay=5000"]);
    queue.log.lacks_room = true;
    queue.offload();
    assert_eq!(queue.follower.attached_bytes(), 0);
    queue.change_leader();
    queue.advance(6_000);
    assert_eq!(queue.take(9), [1, 2]);
}

/// Creates a queue with 20 large records of two keys, each of which needs a request to the store.
fn behind_a_slow_store(settings: &str) -> Harness {
    let mut queue = Harness::new(settings, &[]);
    queue.log.cold_end = at(20);
    queue.log.loads = Some(Default::default());
    for number in 0..20 {
        let described = record(&format!("key={0} duramen-priority={0}", number % 2));
        queue.append(&[PlainRecord { value: sized(10_000).value, ..described }]);
    }
    queue
}

#[test]
fn backlog_is_delivered_in_order_without_a_copy() {
    for settings in ["", "order=key", "max.priority=5", "max.length=100", "expired=bury"] {
        let mut queue = behind_a_slow_store(settings);
        let mut delivered = Vec::new();
        for _ in 0..20 {
            queue.work(1, Outcome::Release);
            queue.change_leader();
            delivered.extend(queue.work(1, Outcome::DONE));
        }
        let mut expected: Vec<u64> = (0..20).collect();
        expected.sort_by_key(|offset| settings.contains("priority") && offset % 2 == 0);
        assert_eq!(delivered, expected, "{settings}");
        assert!(queue.ledger_bytes() < 10_000, "{settings}: {}", queue.ledger_bytes());
    }
}

#[test]
fn sessions_are_delivered_without_a_copy() {
    let mut queue = behind_a_slow_store("sessions=on");
    for key in 0..2 {
        let lock = queue.lock(None, key + 1).unwrap();
        for offset in (key..20).step_by(2) {
            assert_eq!(queue.take_in(&lock, 1, &[]), [offset]);
            queue.settle(&[offset], Outcome::DONE);
            queue.change_leader();
        }
    }
    assert!(queue.ledger_bytes() < 10_000, "{}", queue.ledger_bytes());
}

#[test]
fn open_message_waits_for_the_store() {
    let mut queue = cold("", &["m"]);
    queue.work(1, Outcome::Release);
    queue.stop_store();
    assert_eq!(queue.summary().ready, 1);
    assert_eq!(queue.explain(0).0.reason, Reason::NoWorker);
    assert_eq!(queue.take(9), NONE);
    queue.log.is_store_down = false;
    assert_eq!(queue.take(9), [0]);
}

#[test]
fn answers_that_need_the_record_can_be_repeated() {
    let answers = [
        Outcome::Done { outputs: Vec::new(), reply: Some(Box::new(record("reply"))) },
        Outcome::Return(vec![("a".into(), Some("b".into()))], Fate::Retry),
    ];
    for answer in answers {
        let mut queue = cold("", &["reply-to=out"]);
        assert_eq!(queue.take(1), [0]);
        queue.stop_store();
        assert_eq!(queue.answer(queue.held[&0].id, answer.clone()), Settled::OutboxFull);
        queue.log.is_store_down = false;
        queue.settle(&[0], answer);
    }
}

#[test]
fn dead_letter_is_passed_on_when_the_store_returns() {
    for settings in ["dead.letters=out", ""] {
        let mut queue = cold(settings, &["dead"]);
        assert_eq!(queue.take(1), [0]);
        queue.stop_store();
        queue.settle(&[0], reject(""));
        if settings.is_empty() {
            queue.start(job(1, JobAction::MoveTo("out".into())));
        }
        queue.produce(&["recent"]);
        assert_eq!(queue.take(9), [1]);
        queue.log.is_store_down = false;
        queue.advance(100);
        queue.send_all();
        assert_eq!(queue.out.values(), ["dead"]);
    }
}

#[test]
fn open_message_expires_and_is_claimed_when_the_store_returns() {
    let mut queue = cold("expired=bury", &["ttl=1000"]);
    queue.stop_store();
    queue.advance(2_000);
    queue.log.is_store_down = false;
    queue.advance(100);
    queue.stop_store();
    let ticket = queue.submit(Call::Claim { claimant: 1, wait: ms(60_000) });
    queue.advance(1_000);
    assert_eq!(queue.summary().dead, 1);
    queue.log.is_store_down = false;
    assert_eq!(value(&reply!(Page, queue.wait(ticket)).messages[0].record), "ttl=1000");
}

#[test]
fn calls_about_open_messages_can_be_repeated() {
    let calls = [
        Call::Recall(vec![at(1)], None),
        Call::Count(Selection { filter: "key == a".into(), ..all_dead() }),
        Call::Peek(Peek { status: None, filter: String::new(), from: at(0), messages_max: 1 }),
        Call::Carry(Carry { start_offset: at(2), ..Carry::default() }),
    ];
    for call in calls {
        let mut queue = cold("", &["dead", "deferred"]);
        queue.work(1, reject(""));
        queue.work(1, Outcome::Return(Vec::new(), Fate::Defer));
        queue.stop_store();
        assert!(matches!(queue.call(call.clone()), Err(QueueError::Examining(_))), "{call:?}");
        queue.log.is_store_down = false;
        queue.call(call).unwrap();
    }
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
fn oversized_record_is_dead_again_after_a_redrive() {
    let mut queue = Harness::new("", &[]);
    queue.log.cold_end = at(1);
    queue.append(&[sized(MESSAGE_BYTES_MAX + 1)]);
    assert_eq!(queue.take(9), NONE);
    queue.stop_store();
    queue.start(job(1, JobAction::Redrive));
    assert_eq!(queue.take(9), NONE);
    queue.log.is_store_down = false;
    assert_eq!(queue.take(9), NONE);
    queue.stop_store();
    assert_eq!(queue.peek(0).cause, Some(DeadCause::TooLarge));
}

#[test]
fn purge_does_not_copy_the_backlog() {
    let mut queue = Harness::new("", &[]);
    queue.log.cold_end = at(500);
    queue.append(&vec![sized(10_000); 500]);
    while let Ok(Reply::Purged { next: Some(_), .. }) = queue.call(Call::Purge(Some(at(500)))) {}
    assert_eq!(queue.ended(End::Canceled), 500);
    let bytes = queue.ledger_bytes();
    assert!(bytes < 200_000, "the ledger has {bytes} bytes");
}

#[test]
fn urgent_message_on_the_disk_passes_a_backlog_that_cannot_be_read() {
    let mut queue = cold("max.priority=5", &["m"]);
    queue.stop_store();
    queue.produce(&["duramen-priority=5"]);
    assert_eq!(queue.take(9), [1]);
}

#[test]
fn older_leaders_find_a_copy_of_each_open_message() {
    let mut queue = Harness::new("", &["local", "cold"]);
    queue.log.level = Some(duramen_types::FeatureLevel::THIRTEEN);
    assert_eq!(queue.take(1), [0]);
    queue.offload();
    queue.log.lacks_room = true;
    assert_eq!(queue.take(1), NONE);
    queue.log.lacks_room = false;
    assert_eq!(queue.take(1), [1]);
    assert_eq!(queue.follower.first_uncopied(at(0)..at(2)), None);
}
