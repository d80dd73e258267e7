//! Summaries, pages, explanations and histories.

use super::*;

/// Runs a script of single words.
fn play(queue: &mut Harness, script: &str) {
    for word in script.split_whitespace() {
        match word {
            "take" => drop(queue.take(1)),
            "done" => drop(queue.work(1, Outcome::DONE)),
            "retry" => drop(queue.work(1, retry("busy"))),
            "reject" => drop(queue.work(1, reject("bad"))),
            "release" => drop(queue.work(1, Outcome::Release)),
            "extend" => queue.settle(&[0], Outcome::Extend(None)),
            "cancel" => drop(queue.call(Call::Cancel(at(0)))),
            "purge" => drop(queue.call(Call::Reset { to: Start::Latest, request: Some(1) })),
            "redrive" => queue.start(job(1, JobAction::Redrive)),
            "move" => queue.start(job(2, JobAction::MoveTo("out".into()))),
            "trim" => queue.trim_and_change_leader(),
            "forget" => queue.log.entries.clear(),
            "wait" => queue.advance(60_000),
            _ => panic!("unknown step {word}"),
        }
    }
}

/// The tests of limits cover `ledger-full`.
#[test]
fn explanation_names_the_reason_of_a_message() {
    for (settings, record, script, offset, reason, detail) in [
        ("", "a", "", 0, "no-worker", "start one"),
        ("", "a", "release", 0, "no-worker", "start one"),
        ("", "a", "release wait", 0, "no-worker", "start one"),
        ("", "a", "take", 1, "no-credit", "add workers"),
        ("", "a", "take", 0, "leased", "ann holds attempt 1 of 5 until 2027-01-15T08:00:30"),
        ("", "a", "retry", 0, "retrying", "last error: busy"),
        ("", "delay=5000", "", 0, "scheduled", "08:00:05"),
        ("", "delay=5000", "take trim", 0, "scheduled", "08:00:05"),
        ("", "a", "reject", 0, "dead", "(rejected)"),
        ("order=key", "key=a", "take", 2, "key-busy", "offset 0"),
        ("order=key", "key=a", "done reject take", 2, "key-parked", "offset 1"),
        ("max.in.flight=1", "a", "take", 1, "in-flight-full", "max.in.flight"),
        ("", "a", "take", 2, "not-reached", ": 1"),
        ("", "a", "purge", 2, "before-start", "offset 3"),
        ("", "a", "", 3, "not-produced", "offset is 3"),
        ("", "a", "done", 0, "done", "finished"),
        ("", "a", "done forget", 0, "ended", "no longer open"),
        ("filter=key == b", "a", "", 0, "filtered", "filter"),
        ("filter=key == b", "a", "take", 1, "filtered", "filter"),
        ("dedup.window=1s", "message-id=1", "take take", 1, "duplicate", "message-id"),
        ("ttl=1s", "a", "wait", 0, "expired", "time to live"),
        ("", "a", "trim", 0, "trimmed", "deleted"),
        ("dead.letters=drop", "a", "reject", 0, "dropped", "dead letter"),
        ("", "a", "cancel", 0, "canceled", "canceled"),
        ("", "a", "reject move", 0, "moved", "another topic"),
    ] {
        let mut queue = Harness::new(settings, &[record; 3]);
        play(&mut queue, script);
        let (found, _) = queue.explain(offset);
        assert_eq!((found.reason.name(), found.offset), (reason, Some(at(offset))), "{script}");
        assert!(found.text.contains(detail), "{}", found.text);
    }
}

#[test]
fn explanation_of_a_queue_chooses_the_next_message() {
    for (script, reason, offset) in [
        ("", Reason::NoWorker, Some(0)),
        ("take take", Reason::Leased, Some(0)),
        ("reject take", Reason::KeyParked, Some(1)),
        ("done reject", Reason::Dead, Some(1)),
        ("done done", Reason::Empty, None),
    ] {
        let mut queue = Harness::new("order=key", &["key=a"; 2]);
        play(&mut queue, script);
        let found = reply!(Explanation, queue.call(Call::Explain(None)));
        assert_eq!((found.reason, found.offset), (reason, offset.map(at)), "{script}");
    }
}

#[test]
fn history_lists_every_delivery() {
    let mut queue = Harness::new("retry=none", &["delay=5"]);
    play(&mut queue, "take wait release retry take extend wait reject redrive done");
    let expected = [
        "scheduled for 2027-01-15T08:00:00.005Z",
        "attempt 1: leased to worker \"ann\"",
        "released",
        "attempt 1: leased to worker \"ann\"",
        "failed",
        "error: busy",
        "attempt 2: leased to worker \"ann\"",
        "the lease expired",
        "attempt 3: leased to worker \"ann\"",
        "dead: rejected",
        "error: bad",
        "redriven",
        "attempt 1: leased to worker \"ann\"",
        "done",
    ];
    assert_eq!(queue.explain(0).1, expected);
}

#[test]
fn peek_and_summary_show_every_status_and_write_nothing() {
    let records = ["key=a", "key=a", "b", "c", "d", "key=a", "delay=5", "e"];
    let mut queue = Harness::new("order=key", &records);
    play(&mut queue, "reject retry take release");
    let end = queue.log.end();
    let offsets =
        |page: &Page| Vec::from_iter(page.messages.iter().map(|it| it.record.offset.get()));
    for (status, expected) in [
        (Status::Dead, &[0][..]),
        (Status::Parked, &[1, 5]),
        (Status::Waiting, &[2, 6]),
        (Status::Leased, &[3]),
        (Status::Ready, &[4, 7]),
    ] {
        assert_eq!(offsets(&queue.page(Some(status), 0, 9)), expected);
    }
    let peek = Peek { status: None, filter: "key == a".into(), from: at(1), messages_max: 2 };
    let page = reply!(Page, queue.call(Call::Peek(peek)));
    assert_eq!((offsets(&page), page.next), (vec![1, 5], Some(at(6))));
    assert_eq!(queue.page(None, u64::MAX, 0), Page::default());
    let it = queue.summary();
    assert_eq!(
        [it.dead, it.parked, it.waiting, it.leased, it.ready, it.backlog],
        [1, 1, 1, 1, 1, 3]
    );
    assert_eq!((it.first_offset, it.oldest, it.workers), (at(1), Some(START), vec!["ann".into()]));
    assert_eq!(queue.log.end(), end);
}

#[test]
fn survey_counts_delays_and_duplicates() {
    let mut queue =
        Harness::new("dedup.window=5min", &["message-id=a", "message-id=a", "delay=9000"]);
    let summary = reply!(Summary, queue.call(Call::Survey));
    assert_eq!((summary.backlog, summary.ready, summary.waiting), (0, 1, 1));
}

#[test]
fn survey_opens_few_messages_unless_they_expire() {
    for (settings, backlog) in [("", 500), ("ttl=1h", 0)] {
        assert_eq!(
            reply!(Summary, Harness::new(settings, &["a"; 1_500]).call(Call::Survey)).backlog,
            backlog
        );
    }
}
