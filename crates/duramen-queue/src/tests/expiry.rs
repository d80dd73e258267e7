//! Expiry without a worker, and claims on dead letters.

use super::*;

#[test]
fn expired_messages_are_not_counted() {
    let mut queue = Harness::new("", &["ttl=5", "ttl=5", "ttl=99"]);
    queue.advance(6);
    let summary = queue.summary();
    assert_eq!((summary.backlog + summary.ready, summary.ended.get(End::Expired)), (1, 2));
}

#[test]
fn one_claimant_at_a_time_gets_the_expired_messages_on_time() {
    let mut queue = Harness::new("expired=bury", &["ttl=5", "ttl=5", "ttl=9"]);
    let claim = |queue: &mut Harness, claimant| {
        let page = reply!(Page, queue.call(Call::Claim { claimant, wait: ms(60_000) }));
        (queue.now_ms, page.messages.iter().map(|it| it.record.offset.get()).collect::<Vec<_>>())
    };
    assert_eq!(claim(&mut queue, 1), (6, vec![0, 1]));
    assert_eq!(claim(&mut queue, 2), (20_006, vec![0, 1, 2]));
    queue.call(Call::Discard { claimant: 2, offsets: vec![at(0), at(1)] }).unwrap();
    assert_eq!(claim(&mut queue, 1), (20_006, vec![2]));
}

#[test]
fn immediate_message_needs_a_worker_that_was_idle_before() {
    let mut queue = Harness::new("", &["duramen-immediate="]);
    queue.watch("a", 0, 1);
    queue.produce(&["duramen-immediate="; 2]);
    queue.advance(900);
    assert_eq!(queue.take_by(demand("a", 0, 1, false)), [1]);
    assert_eq!((queue.take(9), queue.ended(End::Expired)), (vec![], 2));
}

#[test]
fn time_to_live_begins_after_a_postponement() {
    let mut queue = Harness::new("ttl=1s", &["duramen-postpone=5000"]);
    assert_eq!(queue.summary().waiting, 1);
    assert_eq!(queue.wait_for(0), 5_001);
}

#[test]
fn rejected_message_is_not_claimed() {
    let mut queue = Harness::new("expired=bury", &["m"]);
    queue.work(1, reject(""));
    assert_eq!(
        queue.call(Call::Claim { claimant: 1, wait: ms(0) }),
        Ok(Reply::Page(Page::default()))
    );
}

#[test]
fn collected_dead_letters_are_passed_on_once_and_can_be_skipped() {
    let mut queue = Harness::new("dead.exchange=x", &["m", "m"]);
    queue.work(2, reject(""));
    let collect = |queue: &mut Harness, after| {
        let page = reply!(Page, queue.call(Call::Collect { claimant: 1, wait: ms(0), after }));
        Vec::from_iter(page.messages.iter().map(|it| (it.time.unwrap(), it.record.offset)))
    };
    let [first, second] = collect(&mut queue, None).try_into().unwrap();
    assert_eq!(collect(&mut queue, Some(first)), [second]);
    for _ in 0..2 {
        let passed = vec![Passed { offset: second.1, outputs: Vec::new(), has_route: true }];
        assert_eq!(queue.call(Call::PassOn(passed)), Ok(Reply::Available(true)));
    }
    assert_eq!((collect(&mut queue, None), queue.ended(End::Moved)), (vec![first], 1));
    let unroutable = vec![Passed { offset: first.1, outputs: Vec::new(), has_route: false }];
    assert_eq!(queue.call(Call::PassOn(unroutable)), Ok(Reply::Available(true)));
    assert_eq!((queue.ended(End::Moved), queue.ended(End::Dropped)), (1, 1));
}

#[test]
fn worker_whose_share_has_expired_gets_the_next_message() {
    let mut queue = Harness::new("expired=bury", &["m", "ttl=5", "m"]);
    queue.work(2, Outcome::Release);
    queue.advance(9);
    let [_, second] = ["a", "b"].map(|name| queue.submit(Call::Take(request(name, 1, 1_000))));
    assert_eq!(
        (reply!(Taken, queue.wait(second)).deliveries[0].id.offset, queue.now_ms),
        (at(2), 9)
    );
}

#[test]
fn suspect_expires_without_a_worker() {
    let mut queue = Harness::new("lease=1s; retry=none; max.deliveries=2; ttl=2s", &["m"]);
    queue.take(1);
    queue.advance(2_001);
    assert_eq!(queue.ended(End::Expired), 1);
}

#[test]
fn message_is_buried_on_time_after_the_older_one_has_left() {
    for settings in ["max.length=1; overflow=drop", "sessions=on"] {
        let mut queue =
            Harness::new(&format!("expired=bury; {settings}"), &["key=a", "key=b ttl=5"]);
        if settings == "sessions=on" {
            let lock = queue.lock(None, 1).unwrap();
            queue.take_in(&lock, 1, &[]);
        }
        queue.advance(6);
        assert_eq!(queue.peek(1).cause, Some(DeadCause::Expired), "{settings}");
    }
}
