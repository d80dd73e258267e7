//! Leases, delivery counts, retries and waiting calls.

use super::*;

#[test]
fn each_queue_delivers_each_message_once_and_then_is_idle() {
    let mut queue = Harness::new("", &["a", "b", "c"]);
    queue.define(SECOND, "start=earliest");
    for ledger in [FIRST, SECOND] {
        queue.ledger = ledger;
        assert_eq!(queue.take(2), [0, 1]);
        assert_eq!(queue.take(2), [2]);
        assert_eq!(value(&queue.held[&1].record), "b");
        queue.settle(&[2, 0, 1], Outcome::DONE);
        queue.advance(60_000);
        assert_eq!((queue.take(9), queue.ended(End::Done)), (vec![], 3));
        assert_eq!(queue.wake_ms(), None);
    }
}

#[test]
fn only_committed_deliveries_count_after_a_leader_change() {
    let mut queue = Harness::new("max.deliveries=3; retry=none", &["a"]);
    for attempt in 1..=3 {
        queue.submit(Call::Take(request("ann", 1, 0)));
        queue.lose_round();
        assert_eq!(queue.take(1), [0]);
        assert_eq!((queue.held[&0].attempt, queue.held[&0].id.number), (attempt, attempt.into()));
        queue.submit(queue.settlements(&[0], &retry("")));
        queue.lose_round();
        queue.settle(&[0, 0], retry(""));
    }
    assert_eq!(queue.take(1), NONE);
    assert_eq!((queue.peek(0).failures, queue.peek(0).cause), (3, Some(DeadCause::Failed)));
}

#[test]
fn release_is_not_a_failure() {
    let mut queue = Harness::new("max.deliveries=1", &["a"]);
    for number in 1..=3 {
        assert_eq!(queue.take(1), [0]);
        assert_eq!((queue.held[&0].attempt, queue.held[&0].id.number), (1, number));
        queue.settle(&[0, 0], Outcome::Release);
    }
}

#[test]
fn stale_and_invented_receipts_change_nothing() {
    let mut queue = Harness::new("", &["a", "b"]);
    queue.work(1, Outcome::Release);
    queue.take(1);
    let (id, before) = (queue.held[&0].id, queue.follower.clone());
    let others = [DeliveryId { resets: 1, ..id }, DeliveryId { offset: at(u64::MAX), ..id }];
    for id in [0, 1, 3].map(|number| DeliveryId { number, ..id }).into_iter().chain(others) {
        let done = done_with([record("x")]);
        for outcome in [done, retry("e"), reject("e"), Outcome::Release, Outcome::Extend(None)] {
            assert_eq!(queue.answer(id, outcome), Settled::LeaseLost, "{id:?}");
        }
    }
    assert_eq!(queue.follower, before);
}

#[test]
fn only_done_is_accepted_after_the_lease_has_expired() {
    for settings in ["retry=none", "retry=fixed 1h", "max.deliveries=1"] {
        let mut queue = Harness::new(settings, &["a"]);
        queue.take(1);
        queue.advance(30_000);
        queue.change_leader();
        let id = queue.held[&0].id;
        for outcome in [retry(""), reject(""), Outcome::Release, Outcome::Extend(None)] {
            assert_eq!(queue.answer(id, outcome), Settled::LeaseLost);
        }
        assert_eq!(queue.answer(id, Outcome::DONE), Settled::Accepted);
        assert_eq!(queue.answer(id, Outcome::DONE), Settled::AlreadyEnded);
        assert_eq!((queue.take(1), queue.ended(End::Done)), (vec![], 1));
    }
}

#[test]
fn extension_by_zero_expires_the_lease() {
    let mut queue = Harness::new("retry=none", &["a", "b"]);
    queue.take(2);
    queue.settle(&[0, 1], Outcome::Extend(Some(ms(0))));
    assert_eq!(queue.answer(queue.held[&0].id, Outcome::DONE), Settled::Accepted);
    assert_eq!(queue.take(2), [1]);
}

#[test]
fn extension_and_leader_change_restart_a_lease() {
    let mut queue = Harness::new("retry=none; lease=10s", &["a"]);
    queue.take_with(Take { lease: Some(ms(2_000)), ..request("bob", 1, 0) });
    queue.advance(1_999);
    queue.settle(&[0], Outcome::Extend(None));
    assert_eq!(queue.peek(0).worker, "bob");
    assert_eq!(queue.wait_for(0), 2_000);
    queue.settle(&[0], Outcome::Extend(Some(ms(60_000))));
    queue.advance(59_000);
    queue.change_leader();
    assert_eq!(queue.wait_for(0), 60_000);
    queue.settle(&[0], Outcome::Extend(Some(ms(1_000))));
    assert_eq!(queue.wait_for(0), 1_000);
}

#[test]
fn retry_waits_for_its_back_off_across_leader_changes() {
    for (setting, delays) in [
        ("retry=exponential 1s 5s", [1_000, 2_000, 4_000, 5_000]),
        ("retry=list 3s,0,1min", [3_000, 0, 60_000, 60_000]),
        ("retry=fixed 250ms", [250; 4]),
    ] {
        let mut queue = Harness::new(setting, &["a"]);
        queue.take(1);
        for delay in delays {
            queue.settle(&[0], retry(""));
            queue.advance(delay / 2);
            queue.change_leader();
            let waited = delay / 2 + queue.wait_for(0);
            assert!((delay..=delay + delay / 5 + 1).contains(&waited), "{setting}: {waited}");
        }
    }
}

#[test]
fn retries_spread_out_unless_the_worker_chooses_the_delay() {
    let mut queue = Harness::new("retry=fixed 10s", &["a"; 201]);
    queue.work(100, retry(""));
    queue.work(100, Outcome::Retry { delay: Some(ms(500)), error: String::new() });
    queue.work(1, Outcome::Retry { delay: Some(Duration::MAX), error: String::new() });
    queue.advance(501);
    assert_eq!(queue.take(999), Vec::from_iter(100..200));
    queue.advance(10_500);
    assert!((30..70).contains(&queue.take(999).len()));
    assert_eq!(queue.explain(200).0.reason, Reason::Retrying);
}

#[test]
fn lower_delivery_limit_applies_to_open_messages() {
    let mut queue = Harness::new("retry=none", &["a", "b"]);
    queue.work(1, retry(""));
    queue.define(FIRST, "max.deliveries=1");
    assert_eq!((queue.take(9), queue.summary().dead), (vec![1], 1));
}

/// Creates a queue whose messages are suspects before their last attempt.
fn suspects(count: usize) -> Harness {
    let mut queue = Harness::new("retry=none; max.deliveries=3", &vec!["a"; count]);
    for _ in 0..2 {
        assert_eq!(queue.take(count).len(), count);
        queue.advance(30_000);
    }
    queue.change_leader();
    queue
}

#[test]
fn suspect_is_delivered_alone_and_a_worker_holds_only_one() {
    let mut queue = suspects(3);
    queue.produce(&["b"]);
    assert_eq!(queue.take(9), [0]);
    queue.settle(&[0], Outcome::Extend(None));
    assert_eq!(queue.take(9), [3]);
    assert_eq!(queue.take_with(request("bob", 9, 0)), [1]);
    queue.settle(&[0], Outcome::DONE);
    assert_eq!(queue.take(9), [2]);
    queue.advance(30_000);
    assert_eq!(queue.peek(1).cause, Some(DeadCause::LeaseExpired));
}

#[test]
fn next_watcher_is_notified_if_the_first_one_takes_nothing() {
    for mut queue in [Harness::new("", &["a"]), suspects(1)] {
        let start = queue.now_ms;
        let [first, second] = [(); 2].map(|()| queue.submit(Call::Watch(ms(20_000))));
        assert_eq!((queue.wait(first), queue.now_ms), (Ok(Reply::Available(true)), start));
        assert_eq!((queue.wait(second), queue.now_ms), (Ok(Reply::Available(true)), start + 10));
    }
}

#[test]
fn waiting_calls_are_served_in_order_or_time_out() {
    let mut queue = Harness::new("", &[]);
    let [first, second] = [(); 2].map(|()| queue.submit(Call::Take(request("", 5, 7_000))));
    queue.advance(300);
    queue.produce(&["a"]);
    let taken = reply!(Taken, queue.wait(first));
    assert_eq!((taken.deliveries.len(), taken.waited, taken.lease), (1, ms(300), ms(30_000)));
    assert_eq!((reply!(Taken, queue.wait(second)), queue.now_ms), (Taken::default(), 7_000));
    assert_eq!(queue.leader.awaited_offset(), None);
}

#[test]
fn withdrawn_call_leases_nothing() {
    let mut queue = Harness::new("", &[]);
    let ticket = queue.submit(Call::Take(request("bob", 1, 7_000)));
    queue.run();
    assert!(queue.leader.withdraw(ticket, FIRST));
    queue.produce(&["a"]);
    assert_eq!(queue.take(1), [0]);
}

#[test]
fn call_waits_while_too_many_messages_are_in_flight() {
    let mut queue = Harness::new("max.in.flight=2", &["a"; 5]);
    assert_eq!(queue.take(9), [0, 1]);
    queue.change_leader();
    let ticket = queue.submit(Call::Take(request("", 9, 7_000)));
    queue.advance(100);
    queue.settle(&[1], Outcome::DONE);
    let taken = reply!(Taken, queue.wait(ticket));
    assert_eq!((taken.deliveries.len(), taken.waited), (1, ms(100)));
}

#[test]
fn expensive_calls_do_not_starve_deliveries() {
    let mut queue = Harness::new("", &vec!["a"; 40_000]);
    let ticket = queue.submit(Call::Take(request("", 1, 0)));
    for _ in 0..3 {
        let status = Some(Status::Waiting);
        let peek = Peek { status, filter: String::new(), from: at(0), messages_max: 1 };
        queue.submit(Call::Peek(peek));
        queue.round();
    }
    assert!(queue.replies.contains_key(&ticket));
}

#[test]
fn deleted_queue_rejects_its_calls_and_is_not_created_again() {
    let mut queue = Harness::new("", &["a"]);
    queue.take(1);
    let ticket = queue.submit(Call::Watch(ms(7_000)));
    queue.run();
    queue.definitions.policies.clear();
    queue.redefine();
    assert_eq!(queue.wait(ticket), Err(QueueError::UnknownLedger));
    queue.change_leader();
    queue.define(FIRST, "");
    assert_eq!(queue.call(Call::Describe), Err(QueueError::UnknownLedger));
    assert!(queue.follower.is_empty());
}

#[test]
fn queue_whose_deletion_a_recovery_has_lost_begins_again() {
    for (start, delivered) in [("latest", &[1][..]), ("earliest", &[0, 1])] {
        let settings = format!("start={start}");
        let mut queue = Harness::new(&settings, &["a"]);
        queue.definitions.policies.clear();
        queue.definitions.index = duramen_types::MetadataIndex::new(9);
        queue.redefine();
        assert!(queue.follower.is_empty());
        queue.definitions.index = duramen_types::MetadataIndex::new(1 << 32);
        queue.definitions.policies.insert(FIRST, policy(&settings).unwrap().into());
        queue.change_leader();
        queue.produce(&["b"]);
        assert_eq!(queue.take(9), delivered);
        queue.redefine();
        queue.trim_and_change_leader();
        queue.settle(delivered, Outcome::DONE);
        assert_eq!(queue.ended(End::Done), delivered.len() as u64);
    }
}

#[test]
fn skipping_replays_nothing() {
    for (to, rest) in [(0, &[0, 2, 3][..]), (1, &[2, 3]), (3, &[3])] {
        let mut queue = Harness::new("", &["a"; 4]);
        queue.take(2);
        queue.settle(&[0], Outcome::Release);
        queue.settle(&[1], Outcome::DONE);
        queue.call(Call::Skip(Start::Offset(at(to)))).unwrap();
        assert_eq!(queue.take(9), rest);
    }
}

#[test]
fn revoked_deliveries_return_and_their_receipts_are_void() {
    let mut queue = Harness::new("", &["a"; 4]);
    queue.take(3);
    queue.settle(&[0, 1], Outcome::Extend(Some(ms(90_000))));
    queue.advance(30_100);
    assert_eq!(queue.call(Call::Revoke(at(1))), Ok(Reply::Purged { removed: 0, next: None }));
    let results = [0, 1, 2].map(|it| queue.answer(queue.held[&it].id, Outcome::DONE));
    assert_eq!(results, [Settled::Accepted, Settled::LeaseLost, Settled::LeaseLost]);
    assert_eq!(queue.take(1), [1]);
    assert_eq!(queue.held[&1].attempt, 1);
}

#[test]
fn many_deliveries_are_revoked_in_steps() {
    let count = 3 * crate::limits::PHASE_WORK;
    let mut queue = Harness::new("max.in.flight=100000", &vec!["a"; count]);
    let take_all = |queue: &mut Harness| {
        std::iter::repeat_with(|| queue.take(10_000).len()).take_while(|it| *it > 0).sum::<usize>()
    };
    assert_eq!(take_all(&mut queue), count);
    let mut steps = vec![at(0)];
    while let Ok(Reply::Purged { next: Some(next), .. }) =
        queue.call(Call::Revoke(steps[steps.len() - 1]))
    {
        steps.push(next);
    }
    assert_eq!((steps.len(), take_all(&mut queue)), (2, count));
}
