//! Outputs and replies.

use duramen_types::NodeId;

use super::*;

#[test]
fn outputs_arrive_once_wherever_the_leader_changes() {
    // Each step has no fault, loses its entry, or loses the leader after the commit.
    for faults in 0..3_u32.pow(6) {
        let mut queue = Harness::new("", &["a"; 6]);
        let mut expected = Vec::new();
        for offset in queue.take(6) {
            let texts = [format!("{offset}a"), format!("{offset}b")];
            queue.submit(
                queue.settlements(&[offset], &done_with(texts.iter().map(|it| record(it)))),
            );
            queue.send();
            let fault = faults / 3_u32.pow(offset.try_into().unwrap()) % 3;
            if fault == 1 {
                queue.lose_round();
                continue;
            }
            queue.round();
            expected.extend(texts);
            if fault == 2 {
                queue.change_leader();
            }
        }
        queue.send_all();
        assert_eq!(queue.out.values(), expected, "faults {faults}");
        assert_eq!(queue.ended(End::Done) * 2, expected.len() as u64);
    }
}

#[test]
fn unsent_outputs_outlive_their_queue_and_hold_their_entry() {
    let mut queue = Harness::new("", &["a"]);
    queue.take(1);
    let entry = queue.log.end().start_entry;
    queue.settle(&[0], done_with([record("x")]));
    assert_eq!(queue.answer(queue.held[&0].id, done_with([record("x")])), Settled::AlreadyEnded);
    queue.definitions.policies.clear();
    queue.change_leader();
    assert!(!queue.follower.is_empty());
    assert_eq!(queue.follower.needed(at(0)), Needed { output: Some(entry), ..Needed::default() });
    queue.send_all();
    assert_eq!(queue.out.values(), ["x"]);
    assert!(queue.follower.is_empty());
}

#[test]
fn request_is_repeated_unless_its_topic_was_deleted() {
    for (outcome, expected) in [
        (Some(SendOutcome::Failed), &["x", "y"][..]),
        (Some(SendOutcome::Deleted), &["x"]),
        (None, &["x", "y"]),
    ] {
        let mut queue = Harness::new("", &["a"; 2]);
        queue.work(1, done_with([record("x")]));
        queue.send_all();
        queue.work(1, done_with([record("y")]));
        let lost = queue.sendings.remove(0);
        let new_producer = queue.out.store(&Sending { batches: None, ..lost });
        queue.leader.sent(OUT, outcome.unwrap_or(new_producer));
        queue.send_all();
        assert_eq!(queue.out.values(), expected);
    }
}

#[test]
fn outputs_with_extreme_timestamps_are_sent() {
    let times = [i64::MIN, i64::MAX, -1, 0, i64::MIN].map(Timestamp::from_millis);
    let mut queue = Harness::new("", &["a"]);
    queue.work(1, done_with(times.map(|timestamp| PlainRecord { timestamp, ..record("x") })));
    queue.send_all();
    assert_eq!(Vec::from_iter(queue.out.records.iter().map(|it| it.timestamp)), times);
}

#[test]
fn reply_goes_to_the_address_in_the_request() {
    let node = NodeId::new(2);
    let to_node = format!("correlation-id=1 reply-to={}", headers::reply_address(node, 77));
    let records = [&to_node, "correlation-id=2 reply-to=out", "reply-to=node:x:1", "no address"];
    let mut queue = Harness::new("", &records);
    let offsets = queue.take(9);
    queue.trim_and_change_leader();
    queue.settle(&offsets, Outcome::Done { outputs: vec![], reply: Some(record("pong").into()) });
    queue.send_all();
    let pong = |headers| PlainRecord { value: Some("pong".into()), ..record(headers) };
    assert_eq!(
        queue.responses,
        [WorkerReply { node, request: 77, record: pong("correlation-id=1") }]
    );
    assert_eq!(queue.out.records, [pong("correlation-id=2")]);
}

#[test]
fn refused_reply_makes_a_dead_letter_and_sends_no_outputs() {
    let mut queue = Harness::new("", &["reply-to=secret"]);
    let offsets = queue.take(1);
    let outputs = vec![Output { destination: OUT, record: record("x") }];
    let done = Outcome::Done { outputs, reply: Some(record("pong").into()) };
    let settled = queue.call(queue.settlements(&offsets, &done));
    assert_eq!(settled, Ok(Reply::Settled(vec![Settled::LeaseLost])));
    queue.send_all();
    assert!(queue.out.records.is_empty());
    let peeked = queue.peek(0);
    assert_eq!((peeked.status, &*peeked.error), (Status::Dead, "reply not sent: denied"));
}
