//! Each limit, at its value and under a new leader.

use std::num::NonZeroU64;
use std::sync::Arc;

use duramen_record::Compression;
use duramen_types::{PartitionId, ProducerId, Sequence, TopicPartition};

use super::bytes::encode;
use super::*;
use crate::format::{
    AttachmentKind, Change, LedgerChange, Message, Origin, Place, RouteChange, Run, State,
};
use crate::ledger::Ledger;
use crate::limits::*;

/// Builds a ledger whose first messages are scheduled for a distant time.
fn ledger(open: usize, frontier: Offset) -> Arc<Ledger> {
    let due = Timestamp::from_millis(i64::MAX);
    let message = Message { state: State::Waiting { due }, ..Message::default() };
    let messages = (0..open as u64).map(|offset| (at(offset), message)).collect();
    Arc::new(Ledger { frontier, messages, ..Ledger::default() })
}

/// Appends thousands of equal records.
fn fill(queue: &mut Harness, text: &str, count: u64) {
    let batch = batch(&vec![record(text); 1_000], Compression::None);
    (0..count / 1_000).for_each(|_| queue.log.append(&batch, START));
}

fn is_invalid(reply: &Result<Reply, QueueError>) -> bool {
    matches!(reply, Err(QueueError::Invalid { .. }))
}

#[test]
fn full_ledgers_examine_no_records_until_a_message_ends() {
    let (mut queue, next) = (Harness::new("", &[]), OPEN_MESSAGES_MAX as u64);
    queue.define(SECOND, "");
    fill(&mut queue, "a", next + 1_000);
    let first = ledger(OPEN_MESSAGES_MAX - 1, at(next));
    let second = ledger(PARTITION_OPEN_MESSAGES_MAX - OPEN_MESSAGES_MAX - 2, at(next));
    queue.elect(Ledgers::of([(FIRST, first), (SECOND, second)].into(), SECOND));
    assert_eq!(queue.take(9), [next]);
    assert_eq!(queue.explain(next + 1).0.reason, Reason::LedgerFull);
    assert_eq!(queue.call(Call::Cancel(at(next + 1))), Err(QueueError::LedgerFull(at(next + 1))));
    queue.ledger = SECOND;
    assert_eq!(queue.take(9), [next, next + 1]);
    let ticket = queue.submit(Call::Take(request("", 9, 20_000)));
    queue.run();
    queue.ledger = FIRST;
    queue.call(Call::Cancel(at(0))).unwrap();
    let taken = reply!(Taken, queue.wait(ticket));
    assert_eq!(taken.deliveries.len(), 1);
    assert!(taken.waited <= ms(1_000), "the other queue made room {:?} ago", taken.waited);
    queue.ledger = LedgerId::new(3);
    queue.define(queue.ledger, "start=earliest");
    assert_eq!(queue.take(999).len(), OPEN_MESSAGES_RESERVED);
}

/// The number of queues that the metadata allows.
const QUEUES: usize = 20_000;

#[test]
fn replica_accepts_as_many_messages_as_leaders_open() {
    let shared = ledger(PARTITION_OPEN_MESSAGES_MAX / QUEUES + OPEN_MESSAGES_RESERVED, at(999));
    let all = (1..=QUEUES as u64).map(|id| (LedgerId::new(id), Arc::clone(&shared)));
    let mut ledgers = Ledgers::of(all.collect(), LedgerId::new(QUEUES as u64));
    for (offset, result) in [(0, Ok(())), (998, Err(DecodeError::TooManyMessages))] {
        let set = LedgerChange::Set(Run::one(at(offset)), Message::default());
        assert_eq!(ledgers.apply(LedgerEntry::ZERO, &encode([Change::Ledger(FIRST, set)])), result);
    }
}

#[test]
fn largest_ledgers_fit_into_a_log_start() {
    // Offsets and log indexes reach this value after 17 years of a million a second.
    let large = (1 << 49) - 1;
    let size = |change| encode([Change::Ledger(LedgerId::new(large), change)]).len();
    let place = |bytes| Place::new(LedgerEntry::new(large), bytes);
    let attached = |kind, bytes| size(LedgerChange::Attached(at(large), kind, place(bytes)));
    let state = State::Dead { cause: DeadCause::Failed, at: Timestamp::MIN, needs_copy: true };
    let (deliveries, failures, key) = (u32::MAX, u16::MAX, Some(NonZeroU64::MAX));
    let message = Message { state, deliveries, failures, key, ..Message::default() };
    let message = size(LedgerChange::Set(Run::one(at(large)), message))
        + attached(AttachmentKind::Record, MESSAGE_BYTES_MAX)
        + attached(AttachmentKind::Error, 2 * ERROR_TEXT_BYTES_MAX);

    let origin = Origin { offset: at(large), resets: u32::MAX, request: u64::MAX, removed: large };
    let mut job = job(u64::MAX, JobAction::MoveTo("t".repeat(TOPIC_NAME_BYTES_MAX)));
    (job.selection.filter, job.selection.offsets.start) =
        ("f".repeat(SETTING_BYTES_MAX), at(large));
    (job.interval_us, job.processed, job.started_at) = (u64::MAX, large, Timestamp::MIN);
    let queue = size(LedgerChange::Begin(origin))
        + size(LedgerChange::Frontier(at(large)))
        + size(LedgerChange::Count(End::Done, large)) * End::ALL.len()
        + size(LedgerChange::Job(job.into()))
// A name of 256 bytes, a proof and an address.
+ size(LedgerChange::Sponsor(vec![0; 300].into()))
        + size(LedgerChange::Active(format::WorkerId::of("ann")));

    // Each of the smallest outputs has its own destination.
    let smallest = PlainRecord::default().memory_bytes();
    let outputs = (usize::try_from(OUTBOX_BYTES_MAX).unwrap() + SETTLE_BYTES_MAX) / smallest;
    let to = TopicPartition { partition: PartitionId::new(u32::MAX), ..OUT };
    let producer = RouteChange::Producer(ProducerId::new(u64::MAX), Sequence::new(u32::MAX));
    let route = [RouteChange::Unsent(place(smallest)), producer, RouteChange::Send(1)];
    let route = encode(route.map(|change| Change::Route(to, change))).len();

    let total =
        message * DECODED_MESSAGES_MAX + queue * QUEUES + route * (outputs + IDLE_ROUTES_MAX);
    // A log start has 512 MiB, of which producers take less than 8.
    assert!(total <= 504 << 20, "{total} bytes, {message} for each message");
}

#[test]
fn leader_looks_past_a_limited_number_of_blocked_messages_but_all_parked_ones() {
    let (mut queue, blocked) = (Harness::new("order=key", &[]), BLOCKED_MESSAGES_MAX as u64);
    fill(&mut queue, "key=a", blocked);
    queue.produce(&["key=b", "key=a", "key=c"]);
    assert_eq!([queue.take(1), queue.take(9)], [[0], [blocked]]);
    queue.change_leader();
    assert_eq!(queue.take(9), NONE);
    queue.settle(&[0], reject(""));
    assert_eq!(queue.take(9), [blocked + 2]);
}

#[test]
fn duplicate_window_reaches_back_a_limited_number_of_records() {
    let mut queue = Harness::new("dedup.window=1h", &["message-id=a", "message-id=b"]);
    fill(&mut queue, "", DUPLICATE_RECORDS_MAX - 1_000);
    queue.produce(&[""; 998]);
    queue.produce(&["message-id=a", "", "message-id=b"]);
    let next = DUPLICATE_RECORDS_MAX;
    queue.elect(Ledgers::of([(FIRST, ledger(0, at(next)))].into(), FIRST));
    assert_eq!(queue.take(9), [next + 1, next + 2]);
}

#[test]
fn call_handles_a_limited_number_of_messages() {
    let mut queue = Harness::new("max.in.flight=100000", &vec!["a"; CALL_MESSAGES_MAX + 1]);
    assert_eq!(queue.page(None, 0, usize::MAX).messages.len(), CALL_MESSAGES_MAX);
    let mut offsets = queue.take(usize::MAX);
    assert_eq!(offsets.len(), CALL_MESSAGES_MAX);
    offsets.extend(queue.take(0));
    queue.change_leader();
    assert!(is_invalid(&queue.call(queue.settlements(&offsets, &Outcome::DONE))));
    queue.settle(&offsets[1..], Outcome::DONE);
}

#[test]
fn reply_has_a_limited_size_unless_its_only_message_is_larger() {
    let (mut queue, half) = (Harness::new("", &[]), REPLY_BYTES_MAX / 2);
    queue.append(&[half, half, half, half + 1, REPLY_BYTES_MAX + 1, 200, 200].map(sized));
    for expected in [&[0, 1][..], &[2], &[3], &[4]] {
        assert_eq!(queue.page(Some(Status::Ready), 0, 9).messages.len(), expected.len());
        assert_eq!(queue.take(9), expected);
        queue.change_leader();
    }
    assert_eq!(queue.take_with(Take { bytes_max: 0, ..request("", 9, 0) }), [5]);
}

#[test]
fn largest_message_is_carried_and_copied_and_a_larger_one_is_dead() {
    let mut queue = Harness::new("dead.letters=out", &[]);
    queue.append(&[MESSAGE_BYTES_MAX + 1, MESSAGE_BYTES_MAX].map(sized));
    assert_eq!(queue.take(9), [1]);
    assert_eq!(queue.peek(0).cause, Some(DeadCause::TooLarge));
    queue.trim_and_change_leader();
    queue.settle(&[1], reject(""));
    queue.send_all();
    assert!(queue.out.records[0].value == sized(MESSAGE_BYTES_MAX).value);
}

#[test]
fn names_error_texts_and_leases_are_limited() {
    let mut queue = Harness::new("", &["a"; 2]);
    let worker = "w".repeat(WORKER_NAME_BYTES_MAX);
    assert!(is_invalid(&queue.call(Call::Take(request(&format!("{worker}w"), 1, 0)))));
    queue.take_with(Take { lease: Some(LEASE_MAX), ..request(&worker, 2, 0) });
    for lease in [LEASE_MIN - ms(1), LEASE_MAX + ms(1)].map(Some) {
        assert!(is_invalid(&queue.call(Call::Take(Take { lease, ..request("", 1, 0) }))));
        assert!(is_invalid(&queue.call(queue.settlements(&[0], &Outcome::Extend(lease)))));
    }
    let text = "é".repeat(ERROR_TEXT_BYTES_MAX / 2);
    queue.settle(&[0], reject(&text));
    queue.settle(&[1], reject(&format!("e{text}")));
    assert!(queue.explain(0).1[0].contains(&worker));
    queue.trim_and_change_leader();
    assert_eq!((queue.peek(0).error, queue.peek(1).error.len()), (text, ERROR_TEXT_BYTES_MAX - 1));
    queue.start(job(2, JobAction::MoveTo("t".repeat(TOPIC_NAME_BYTES_MAX))));
    queue.change_leader();
    let long_topic = job(1, JobAction::MoveTo("t".repeat(TOPIC_NAME_BYTES_MAX + 1)));
    assert!(is_invalid(&queue.call(Call::StartJob(long_topic.into()))));
}

#[test]
fn full_outbox_rejects_outputs_and_delays_copies() {
    let mut queue = Harness::new("dead.letters=out; dead.retention=1s", &["a"; 99]);
    let calls = OUTBOX_BYTES_MAX / SETTLE_BYTES_MAX as u64;
    queue.take(99);
    let too_large = done_with([sized(SETTLE_BYTES_MAX + 1)]);
    assert!(is_invalid(&queue.call(queue.settlements(&[0], &too_large))));
    for offset in 0..calls {
        queue.submit(queue.settlements(&[offset], &done_with([sized(SETTLE_BYTES_MAX)])));
    }
    queue.run();
    queue.change_leader();
    assert_eq!(queue.answer(queue.held[&90].id, done_with([record("x")])), Settled::OutboxFull);
    queue.settle(&[91], Outcome::DONE);
    queue.settle(&[92], reject(""));
    queue.advance(2_000);
    assert_eq!((queue.summary().outbox_bytes, queue.summary().dead), (OUTBOX_BYTES_MAX, 1));
    queue.send_all();
    queue.advance(100);
    queue.settle(&[90], done_with([record("x")]));
    queue.send_all();
    assert_eq!(queue.out.values()[usize::try_from(calls).unwrap()..], ["a", "x"]);
}

#[test]
fn partition_keeps_a_limited_number_of_idle_destinations() {
    let mut queue = Harness::new("", &["a"]);
    let destinations = (0..).map(|it| TopicPartition { partition: PartitionId::new(it), ..OUT });
    let outputs = destinations.map(|destination| Output { destination, record: record("x") });
    queue.work(
        1,
        Outcome::Done { outputs: outputs.take(IDLE_ROUTES_MAX + 5).collect(), reply: None },
    );
    queue.change_leader();
    assert_eq!(queue.sendings.len(), SENDS_IN_FLIGHT);
    queue.send_all();
    queue.change_leader();
    assert_eq!(queue.out.records.len(), IDLE_ROUTES_MAX + 5);
    assert_eq!(queue.follower.outbox.routes.len(), IDLE_ROUTES_MAX);
}
