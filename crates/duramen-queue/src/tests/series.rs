//! Several messages of one key in one delivery.

use std::collections::BTreeMap;

use duramen_env::{Random as _, SeededRandom};

use super::*;
use crate::{Extras, Series};

fn demand_with(count: usize, extras: Extras) -> Call {
    Call::DemandWith(
        Demand { take: request("ann", count, 0), standing: Standing::default(), is_watch: false },
        extras,
    )
}

impl Harness {
    fn series(&mut self, count: usize) -> Vec<u64> {
        self.take_by(demand_with(count, Series::ByAge.into()))
    }

    fn report(&mut self, offset: u64, outcome: Answer) -> Settled {
        self.answer(self.held[&offset].id, outcome)
    }
}

fn three_leased(settings: &str) -> Harness {
    let mut queue = Harness::new(&format!("order=key; retry=none{settings}"), &["key=a"; 4]);
    assert_eq!(queue.series(3), [0, 1, 2]);
    queue
}

#[test]
fn reply_is_filled_by_age_or_by_key() {
    for (series, expected) in
        [(Series::Off, &[0, 1][..]), (Series::ByAge, &[0, 1, 2]), (Series::ByKey, &[0, 2, 4])]
    {
        let mut queue = Harness::new("order=key", &["key=a", "key=b", "key=a", "key=b", "key=a"]);
        assert_eq!(queue.take_by(demand_with(3, series.into())), expected);
    }
    assert_eq!(Harness::new("order=key; max.in.flight=2", &["key=a"; 3]).series(9), [0, 1]);
    assert_eq!(Harness::new("order=key", &["key=a"; 1_000]).series(1_000).len(), 1_000);
}

#[test]
fn key_is_busy_until_its_whole_series_has_ended() {
    let mut queue = three_leased("");
    queue.settle(&[0, 2], Outcome::DONE);
    queue.change_leader();
    assert_eq!(queue.series(9), NONE);
    queue.settle(&[1], Outcome::DONE);
    assert_eq!(queue.series(9), [3]);
}

#[test]
fn later_messages_return_in_order_after_a_failure() {
    for failure in [retry(""), Outcome::Release] {
        let mut queue = three_leased("");
        queue.change_leader();
        queue.settle(&[0], Outcome::DONE);
        queue.settle(&[1], failure);
        assert_eq!(queue.report(2, Outcome::DONE), Settled::LeaseLost);
        assert_eq!((queue.series(9), queue.held[&2].attempt), (vec![1, 2, 3], 1));
    }
}

#[test]
fn dead_letter_breaks_a_series_only_if_it_parks_its_key() {
    for (settings, expected) in [("", Settled::LeaseLost), ("; poison=skip", Settled::Accepted)] {
        let mut queue = three_leased(settings);
        queue.settle(&[0], reject(""));
        assert_eq!(queue.report(1, Outcome::DONE), expected);
    }
}

#[test]
fn expired_series_costs_only_its_first_message_an_attempt() {
    let mut queue = three_leased("; poison=skip; max.deliveries=1");
    queue.advance(31_000);
    assert_eq!((queue.summary().dead, queue.series(9)), (1, vec![1]));
}

#[test]
fn early_acknowledgement_counts_only_if_the_earlier_messages_succeed() {
    let expiry = Outcome::Extend(Some(ms(0)));
    for (first, rest) in
        [(Outcome::DoneInTurn, &[3][..]), (retry(""), &[0, 1, 2, 3]), (expiry, &[0, 1, 2, 3])]
    {
        let mut queue = three_leased("");
        assert_eq!([2, 1].map(|it| queue.report(it, Outcome::DoneInTurn)), [Settled::Early; 2]);
        queue.settle(&[1], Outcome::Extend(None));
        queue.settle(&[0], first);
        assert_eq!(queue.series(9), rest);
    }
}

#[test]
fn outputs_wait_for_the_earlier_messages_of_their_series() {
    let mut queue = three_leased("");
    assert_eq!(queue.report(1, done_with([record("x")])), Settled::OutboxFull);
    queue.settle(&[0, 1], done_with([record("x")]));
}

#[test]
fn series_ends_before_a_message_that_would_be_sorted_ahead() {
    let mut queue =
        Harness::new("order=key; max.priority=5", &["key=a", "key=a duramen-priority=5"]);
    assert_eq!(queue.series(9), [0]);
    let mut queue = Harness::new("order=key", &["key=a delay=10", "key=a"]);
    queue.work(9, Outcome::Release);
    queue.advance(11);
    assert_eq!(queue.series(9), [1]);
}

#[test]
fn expired_lease_is_resumed_unless_another_worker_has_the_key() {
    let mut queue = three_leased("");
    queue.advance(31_000);
    queue.settle(&[1, 0, 2], Outcome::Resume(ms(5_000)));
    assert_eq!(queue.series(9), NONE);
    queue.advance(6_000);
    assert_eq!((queue.take(9), queue.held[&0].attempt), (vec![0], 2));
    assert_eq!(queue.report(1, Outcome::Resume(ms(5_000))), Settled::LeaseLost);
}

#[test]
fn time_of_the_first_delivery_stays() {
    let mut queue = Harness::new("retry=none", &["a"]);
    for _ in 0..2 {
        let reply =
            queue.call(demand_with(1, Extras { series: Series::Off, wants_first_times: true }));
        assert!(matches!(reply, Ok(Reply::TakenWithTimes(_, times)) if times == [START]));
        queue.advance(31_000);
    }
}

/// Two workers answer in any order, late or never. A key must end in order, and never have two workers.
#[test]
fn key_ends_in_order_whatever_its_workers_do() {
    for seed in 0..40 {
        let random = SeededRandom::new(seed);
        let below = |count: usize| usize::try_from(random.below(count as u64)).unwrap();
        let mut queue = Harness::new(
            "order=key; retry=none; lease=1s; max.deliveries=unlimited",
            &["key=a"; 30],
        );
        let mut receipts = Vec::new();
        let mut series_of = BTreeMap::new();
        for step in 0..600 {
            match below(20) {
                0..4 => {
                    for offset in queue.series(1 + below(5)) {
                        receipts.push(queue.held[&offset].id);
                        series_of.insert(at(offset), step);
                    }
                }
                4 | 5 => queue.advance(600),
                6 => queue.change_leader(),
                kind if !receipts.is_empty() => {
                    let outcome = match kind {
                        7 => retry(""),
                        8 => Outcome::Release,
                        9..12 => Outcome::Resume(ms(1_000)),
                        _ => Outcome::DoneInTurn,
                    };
                    queue.answer(
                        receipts[receipts.len() - 1 - below(receipts.len().min(7))],
                        outcome,
                    );
                }
                _ => {}
            }
            let open = queue.page(None, 0, 99).messages;
            assert!(
                open.iter().map(|it| it.record.offset.get()).eq(30 - open.len() as u64..30),
                "seed {seed}"
            );
            let holders = open
                .iter()
                .filter(|it| it.status == Status::Leased)
                .map(|it| series_of[&it.record.offset]);
            assert_eq!(holders.clone().min(), holders.max(), "seed {seed}");
        }
        assert!(queue.ended(End::Done) > 5);
    }
}

#[test]
fn late_answer_does_not_overtake_an_expired_message() {
    let mut queue = three_leased("");
    queue.settle(&[2], Outcome::Extend(Some(ms(90_000))));
    queue.advance(31_000);
    assert_eq!(queue.report(1, Outcome::DONE), Settled::LeaseLost);
    assert_eq!(queue.report(2, done_with([record("x")])), Settled::LeaseLost);
    assert_eq!(queue.series(9), [0, 1, 2, 3]);
}

#[test]
fn early_acknowledgement_counts_when_a_user_removes_the_earlier_message() {
    for call in [Some(Call::Cancel(at(0))), Some(Call::Skip(Start::Offset(at(1)))), None] {
        let mut queue = three_leased("");
        assert_eq!([1, 2].map(|it| queue.report(it, Outcome::DoneInTurn)), [Settled::Early; 2]);
        if let Some(call) = call {
            queue.call(call).unwrap();
        } else {
            queue.definitions.first_offset = at(1);
            queue.redefine();
        }
        assert_eq!((queue.ended(End::Done), queue.series(9)), (2, vec![3]));
    }
}

#[test]
fn first_message_with_a_shortened_lease_returns_alone() {
    for length in [0, 2_000] {
        let mut queue = three_leased("");
        queue.settle(&[0], Outcome::Resume(ms(length)));
        queue.advance(length + 500);
        assert_eq!(queue.series(9), [0]);
        queue.settle(&[0, 1], Outcome::DONE);
        assert_eq!(queue.series(9), NONE);
        queue.settle(&[2], Outcome::DONE);
        assert_eq!(queue.series(9), [3]);
    }
}

#[test]
fn shortened_lease_passes_no_earlier_message() {
    for first in [Outcome::Extend(None), Outcome::Extend(Some(ms(0)))] {
        let mut queue = three_leased("");
        queue.settle(&[0], first);
        queue.settle(&[1], Outcome::Resume(ms(0)));
        assert_eq!(queue.series(9), NONE);
    }
}

#[test]
fn missed_heartbeat_does_not_give_a_key_a_second_worker() {
    let mut queue = three_leased("");
    queue.settle(&[0], Outcome::Resume(ms(40_000)));
    queue.settle(&[1], Outcome::Resume(ms(90_000)));
    queue.advance(41_000);
    assert_eq!(queue.series(9), NONE);
}

#[test]
fn second_worker_of_a_key_does_not_end_the_leases_of_the_first() {
    for failure in [retry(""), Outcome::Release] {
        let mut queue = three_leased("");
        queue.settle(&[0], Outcome::Resume(ms(0)));
        assert_eq!(queue.take(9), [0]);
        queue.settle(&[0], failure);
        assert_eq!(queue.series(9), [0]);
        queue.settle(&[0, 1, 2], Outcome::DONE);
    }
}
