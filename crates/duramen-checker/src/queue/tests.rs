//! Changes a correct history in ways that violate one rule, or none.

use super::*;

const SECOND: u64 = 1_000_000;

/// Returns a delivery at this second, with an answer that is accepted a second later.
fn delivery(number: u32, attempt: u32, second: u64, verdict: Verdict) -> Delivery {
    let at = second * SECOND;
    let answer = Answer { verdict, at: at + SECOND, accepted: 1, is_lease_lost: false };
    Delivery { number, attempt, granted: at..at, lease_end: at + 10 * SECOND, answer: Some(answer) }
}

/// Message 0 fails once and is then done. Message 1 is done later, and message 2 is rejected.
fn correct() -> QueueHistory {
    let message = |offset, deliveries| Message {
        offsets: Some((offset, offset)),
        is_read: true,
        deliveries,
        ..Message::default()
    };
    let retried = vec![delivery(1, 1, 1, Verdict::Retry(None)), delivery(2, 2, 7, Verdict::Done)];
    let remains = Some(Remains::Dead(Cause::Rejected));
    let messages = vec![
        message(0, retried),
        Message {
            outputs: vec![1],
            ..message(1, vec![delivery(1, 1, 9, Verdict::DoneWithOutput)])
        },
        Message { remains, ..message(2, vec![delivery(1, 1, 3, Verdict::Reject)]) },
    ];
    let retry_delays = vec![5 * SECOND; 2];
    let settings =
        Settings { lease: 10 * SECOND, retry_delays, retention: None, clock_error: SECOND };
    QueueHistory { settings, messages, done: 2, ..QueueHistory::default() }
}

#[track_caller]
fn expect(rules: &[Rule], change: impl FnOnce(&mut QueueHistory)) {
    let mut history = correct();
    change(&mut history);
    let report = check(&mut history);
    assert!(report.violations.keys().eq(rules), "{report}");
}

fn first_answer(history: &mut QueueHistory, message: usize) -> &mut Answer {
    history.messages[message].deliveries[0].answer.as_mut().unwrap()
}

#[test]
fn unknown_outcomes_and_lost_deliveries_are_allowed() {
    expect(&[], |it| (0..3).for_each(|message| first_answer(it, message).accepted = 0));
    expect(&[], |it| it.messages.push(Message::default()));
    expect(&[], |it| it.messages[0].deliveries[1] = delivery(3, 3, 30, Verdict::Done));
    expect(&[], |it| it.messages[0].deliveries.reverse());
}

#[test]
fn message_needs_exactly_one_end() {
    expect(&[Rule::OneEnd], |it| it.messages[2].remains = None);
    expect(&[Rule::OneEnd], |it| first_answer(it, 1).accepted = 2);
    expect(&[Rule::OneEnd], |it| it.done = 1);
}

#[test]
fn retention_may_only_delete_unexamined_messages() {
    for (rules, seconds) in [(&[][..], 2), (&[Rule::OneEnd], 5)] {
        expect(rules, |it| {
            it.messages[0].deliveries.clear();
            (it.done, it.trimmed, it.settings.retention) = (1, 1, Some(seconds * SECOND));
        });
    }
}

#[test]
fn delivery_numbers_must_rise() {
    expect(&[Rule::RisingDeliveries], |it| it.messages[0].deliveries[1].number = 1);
    expect(&[Rule::RisingDeliveries], |it| it.messages[0].deliveries[1].granted = 0..0);
}

#[test]
fn failures_must_be_counted_exactly() {
    expect(&[Rule::Attempts], |it| it.messages[0].deliveries[1].attempt = 1);
    expect(&[Rule::Attempts], |it| it.messages[0].deliveries[1].attempt = 3);
    expect(&[Rule::Attempts], |it| it.settings.retry_delays.clear());
    expect(&[Rule::Attempts], |it| first_answer(it, 0).verdict = Verdict::Release);
    for (rules, deliveries) in [(&[][..], 3), (&[Rule::Attempts], 2)] {
        expect(rules, |it| {
            it.messages[2].deliveries.clear();
            it.messages[2].remains = Some(Remains::Dead(Cause::Failed { deliveries, failures: 3 }));
        });
    }
}

#[test]
fn dead_letter_is_only_delivered_after_a_redrive() {
    for (rules, second) in [(&[][..], 5), (&[Rule::Attempts], 7)] {
        expect(rules, |it| {
            it.messages[2].deliveries.push(delivery(2, 1, 6, Verdict::Reject));
            it.redrives.push(second * SECOND);
        });
    }
}

#[test]
fn leased_or_done_message_must_not_be_delivered() {
    expect(&[Rule::Exclusive, Rule::Timing], |it| it.messages[0].deliveries[0].answer = None);
    expect(&[Rule::OneEnd, Rule::Exclusive], |it| first_answer(it, 0).verdict = Verdict::Done);
}

#[test]
fn times_must_hold_within_the_error_of_the_clocks() {
    expect(&[], |it| it.messages[1].delay = 10 * SECOND);
    expect(&[Rule::Timing], |it| it.messages[1].delay = 11 * SECOND);
    expect(&[Rule::Timing], |it| it.settings.retry_delays[0] = 7 * SECOND);
    expect(&[], |it| (it.calm_from, it.messages[1].ttl) = (Some(0), Some(8 * SECOND)));
    expect(&[Rule::Timing], |it| (it.calm_from, it.messages[1].ttl) = (Some(0), Some(SECOND)));
}

#[test]
fn messages_of_a_key_must_keep_their_order() {
    expect(&[], |it| (it.messages[0].key, it.messages[1].key) = (Some(1), Some(1)));
    expect(&[Rule::KeyOrder], |it| (it.messages[0].key, it.messages[2].key) = (Some(1), Some(1)));
    expect(&[Rule::KeyOrder], |it| it.messages[2].remains = Some(Remains::Parked));
}

#[test]
fn output_of_the_last_delivery_must_be_stored_once() {
    for outputs in [vec![], vec![1, 1], vec![2]] {
        expect(&[Rule::Outputs], |it| it.messages[1].outputs = outputs);
    }
    expect(&[Rule::Outputs], |it| it.messages[2].outputs.push(1));
}

#[test]
fn due_message_must_be_delivered_soon_after_the_faults() {
    expect(&[Rule::Progress], |it| it.messages[2].remains = Some(Remains::Open));
    for (rules, second) in [(&[][..], 20), (&[Rule::Progress], 10)] {
        expect(rules, |it| {
            it.messages[2].deliveries[0] = delivery(1, 1, 30, Verdict::Reject);
            it.calm_from = Some(second * SECOND);
        });
    }
}

#[test]
fn idle_queue_must_not_always_be_late() {
    expect(&[Rule::Progress], |it| it.messages[0].is_awaited = true);
    expect(&[], |it| {
        it.messages.iter_mut().for_each(|message| message.is_awaited = true);
        it.messages[0].delay = SECOND;
    });
}

#[test]
fn log_must_have_exactly_the_produced_records() {
    expect(&[Rule::SameLog], |it| it.messages[1].is_read = false);
    expect(&[Rule::SameLog], |it| it.messages[1].observe(7));
    expect(&[Rule::SameLog], |it| it.messages[2].offsets = Some((3, 3)));
    expect(&[Rule::SameLog], |it| it.foreign_records = 1);
}
