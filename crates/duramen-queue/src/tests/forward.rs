//! The setting `forward`.

use super::*;

#[test]
fn forwarding_follows_filter_duplicates_and_schedule_across_leaders() {
    let settings = "forward=out; dedup.window=1h; filter=!exists header.spam";
    let records =
        ["delay=900", "message-id=1", "spam=1", "message-id=1", "delay=500 ttl=100", "delay=700"];
    let mut queue = Harness::new(settings, &records);
    assert_eq!(queue.call(Call::Unschedule(at(5))), Ok(Reply::Removed(true)));
    for _ in 0..10 {
        queue.send();
        queue.lose_round();
        queue.advance(100);
    }
    queue.send_all();
    assert_eq!(queue.out.values(), ["message-id=1", "delay=900"]);
    assert_eq!(queue.out.records[1].headers, record("duramen-hops=1").headers);
}

#[test]
fn forwards_and_dead_letters_of_a_conversation_name_their_originals() {
    let records = [
        "alone",
        "duramen-conversation=7 duramen-cause=earlier",
        "duramen-conversation=7 duramen-hops=4",
    ];
    let mut queue = Harness::new("forward=out; dead.letters=out", &records);
    queue.advance(100);
    queue.send_all();
    let causes = queue.out.records.iter().map(|it| headers::text(it, "duramen-cause"));
    let places: Vec<_> = causes.map(|it| Some(it?.split_once('/')?.1)).collect();
    assert_eq!(places, [None, Some("3/1"), Some("3/2")]);
}

#[test]
fn earlier_messages_stay_for_workers_until_a_reset() {
    let mut queue = Harness::new("order=key", &["key=a old"]);
    queue.define(FIRST, "order=key; forward=out");
    queue.change_leader();
    queue.produce(&["key=a new"]);
    assert_eq!(queue.take(9), [0]);
    queue.call(Call::Reset { to: Start::Earliest, request: Some(1) }).unwrap();
    queue.send_all();
    assert_eq!(queue.out.values(), ["key=a new", "key=a old", "key=a new"]);
}

#[test]
fn backlog_is_moved_in_its_order_if_the_queue_says_so() {
    let mut queue = Harness::new("", &["done", "leased", "a", "b"]);
    assert_eq!(queue.work(1, Outcome::DONE), [0]);
    assert_eq!(queue.take(1), [1]);
    queue.define(FIRST, "forward=out; forward.backlog=move");
    queue.change_leader();
    queue.produce(&["new"]);
    assert_eq!(queue.take(9), NONE);
    queue.send_all();
    assert_eq!(queue.out.values(), ["a", "b", "new"]);
    for _ in 0..10 {
        queue.advance(60_000);
        queue.send_all();
    }
    assert_eq!(queue.out.values(), ["a", "b", "new", "leased"]);
}

#[test]
fn workers_get_messages_during_a_refusal_but_not_during_a_delay() {
    let mut queue = Harness::new("forward=out", &[]);
    queue.log.copies_left.set(Some(0));
    queue.produce(&["a", "b"]);
    assert_eq!(queue.take(9), NONE);
    queue.log.denies_copies = true;
    assert_eq!(queue.work(1, Outcome::DONE), [0]);
    assert_eq!(queue.explain(1).0.text, "the queue cannot forward: denied");
    queue.log.denies_copies = false;
    queue.log.copies_left.set(None);
    queue.advance(1_000);
    queue.send_all();
    assert_eq!(queue.out.values(), ["b"]);
}

#[test]
fn message_dies_after_four_hops_or_if_it_is_too_large() {
    let mut queue = Harness::new("forward=out", &["duramen-hops=3", "duramen-hops=4"]);
    queue.append(&[sized(2 << 20)]);
    assert_eq!(queue.peek(1).error, "it was already forwarded 4 times");
    assert!(queue.peek(2).error.contains("max.message.bytes"));
    queue.start(job(1, JobAction::Redrive));
    queue.send_all();
    assert_eq!(queue.out.values(), ["duramen-hops=3", "duramen-hops=4"]);
}

#[test]
fn dead_letter_in_a_cycle_is_not_copied_again() {
    let mut queue = Harness::new(
        "forward=out; dead.letters=out",
        &["duramen-hops=4", "duramen-hops=4 dead-source=x"],
    );
    queue.advance(100);
    queue.send_all();
    assert_eq!(queue.out.values(), ["duramen-hops=4"]);
    assert_eq!(queue.summary().dead, 2);
}

#[test]
fn failing_destinations_delay_only_their_own_queues() {
    let mut queue = Harness::new("forward=out", &[]);
    for number in 2..42 {
        queue.define(LedgerId::new(number), &format!("forward={number}"));
    }
    queue.append(&vec![sized(100 << 10); 30]);
    // Each fails once, and then does not answer.
    let mut failed = std::collections::BTreeSet::new();
    for _ in 0..200 {
        for sending in std::mem::take(&mut queue.sendings) {
            if sending.destination == OUT {
                queue.leader.sent(OUT, queue.out.store(&sending));
            } else if failed.insert(sending.destination) {
                queue.leader.sent(sending.destination, SendOutcome::Failed);
            }
        }
        queue.advance(20);
    }
    assert_eq!(queue.out.records.len(), 30);
    assert!(queue.follower.outbox.bytes < 40 << 20);
}
