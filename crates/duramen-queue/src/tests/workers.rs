//! How workers share the messages.

use super::*;

#[test]
fn waiting_workers_share_a_burst() {
    let mut queue = Harness::new("", &[]);
    let tickets = [("a", 250), ("b", 4), ("c", 250)]
        .map(|(name, count)| queue.submit(Call::Take(request(name, count, 1_000))));
    queue.produce(&["m"; 60]);
    assert_eq!(tickets.map(|it| reply!(Taken, queue.wait(it)).deliveries.len()), [28, 4, 28]);
}

#[test]
fn worker_keeps_its_share_between_two_calls() {
    let mut queue = Harness::new("", &[]);
    for name in ["a", "b", "c"] {
        queue.watch(name, 0, 250);
    }
    queue.produce(&["m"]);
    queue.produce(&["m"; 59]);
    assert_eq!(queue.take(1), NONE);
    assert_eq!(["c", "a"].map(|name| queue.take_by(demand(name, 0, 250, false)).len()), [20, 20]);
    queue.advance(1_000);
    assert_eq!(queue.take(99).len(), 20);
}

#[test]
fn lower_priority_gets_what_the_higher_one_cannot_take() {
    let mut queue = Harness::new("", &[]);
    let low = queue.watch("low", -1, 9);
    queue.watch("high", 5, 2);
    queue.produce(&["m"]);
    assert_eq!(queue.take_by(demand("high", 5, 2, false)), [0]);
    queue.settle(&[0], Outcome::DONE);
    queue.produce(&["m"; 2]);
    assert!(!queue.replies.contains_key(&low));
    queue.produce(&["m"]);
    assert_eq!(queue.replies[&low], Ok(Reply::Available(true)));
    assert_eq!(queue.take_by(demand("low", -1, 9, false)).len(), 1);
}

#[test]
fn active_worker_stays_across_leaders_until_it_leaves_and_its_leases_end() {
    let mut queue = Harness::new("active.workers=one", &["m"; 4]);
    let bob = || request("bob", 1, 0);
    assert_eq!(queue.work(1, Outcome::DONE), [0]);
    queue.change_leader();
    assert_eq!((queue.take_with(bob()), queue.take(1)), (vec![], vec![1]));
    queue.call(Call::Leave("ann".into())).unwrap();
    assert_eq!(queue.take_with(bob()), NONE);
    queue.settle(&[1], Outcome::Release);
    assert_eq!(queue.take_with(bob()), [1]);
    queue.advance(9_000);
    queue.settle(&[1], Outcome::DONE);
    assert_eq!(queue.wait_for(2), 5_000);
}

#[test]
fn extensions_end_at_the_timeout() {
    let mut queue = Harness::new("lease=4s; worker.timeout=5s; retry=none", &["m"]);
    queue.take(1);
    queue.advance(3_000);
    queue.settle(&[0], Outcome::Extend(None));
    assert_eq!(queue.wait_for(0), 2_000);
}

#[test]
fn active_worker_needs_a_name() {
    let reply = Harness::new("active.workers=one", &["m"]).call(Call::Take(request("", 1, 0)));
    assert!(reply.unwrap_err().to_string().contains("needs a name"));
}

#[test]
fn lease_is_not_resumed_after_the_timeout() {
    let mut queue = Harness::new("worker.timeout=5s; retry=none", &["m"]);
    queue.take(1);
    queue.advance(5_000);
    assert_eq!(queue.answer(queue.held[&0].id, Outcome::Resume(ms(5_000))), Settled::LeaseLost);
    assert_eq!((queue.take(1), queue.held[&0].attempt), (vec![0], 2));
}
