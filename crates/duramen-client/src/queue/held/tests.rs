//! Tests of a worker's decisions, with explicit times.

use std::ops::Range;

use duramen_proto::v1;

use super::*;
use crate::ProducerRecord;

/// A worker whose leases last 3 s. A receipt is the message's offset.
struct Rig {
    held: Held,
    zero: Instant,
}

impl Rig {
    fn new(options: WorkOptions) -> Self {
        Self { held: Held::new(options), zero: Instant::now() }
    }

    fn at(&self, ms: u64) -> Instant {
        self.zero + Duration::from_millis(ms)
    }

    fn receive(&mut self, partition: u32, offsets: Range<u8>) {
        let message = |offset: u8| v1::Message {
            record: Some(v1::Record { offset: offset.into(), ..Default::default() }),
            receipt: vec![offset].into(),
            ..Default::default()
        };
        let messages = offsets.map(message).collect();
        let response =
            v1::ReceiveResponse { messages, partition, lease_ms: 3_000, ..Default::default() };
        self.held.received(Message::from_response(response, self.zero, self.zero).unwrap());
    }

    fn start(&mut self, ms: u64) -> Run {
        self.held.next_run(self.at(ms)).unwrap()
    }

    fn handle(&mut self, ms: Range<u64>, settled: Settled) {
        let run = self.start(ms.start);
        self.held.handled(run.id, Ok(vec![settled]), self.at(ms.end));
    }

    fn wanted(&self) -> usize {
        self.held.next_receive().map_or(0, |options| options.max_messages)
    }

    #[track_caller]
    fn expect_call(&mut self, outcome: Outcome, offsets: &[u8]) -> LaneId {
        let (lane, sent) = self.held.unsent.next_call().unwrap();
        let sent: Vec<_> = sent.iter().map(|it| (it.outcome(), it.receipt[0])).collect();
        assert_eq!(sent, offsets.iter().map(|offset| (outcome, *offset)).collect::<Vec<_>>());
        lane
    }

    fn answer(&mut self, lane: &LaneId, started_ms: u64, results: &[SettleResult]) {
        let started = self.at(started_ms);
        self.held.settled(lane, Answer { value: results.to_vec(), started, is_repeat: false });
    }
}

fn single() -> WorkOptions {
    WorkOptions::default().batch_messages(1)
}

fn output(topic: &str, bytes: usize) -> Settled {
    Settled::done().send(topic, ProducerRecord::new(vec![0; bytes]))
}

#[test]
fn prefetch_follows_the_speed_of_the_handlers() {
    for (handler_ms, prefetch) in [(0, limits::PREFETCH_MESSAGES), (10, 20), (500, 0)] {
        let mut rig = Rig::new(single().concurrency(4));
        assert_eq!(rig.wanted(), 4);
        rig.receive(0, 0..1);
        rig.handle(0..handler_ms, Settled::done());
        assert_eq!(rig.wanted(), 4 + prefetch);
    }
}

#[test]
fn prefetch_respects_the_limits_of_messages_and_bytes() {
    let options = single().prefetch(100);
    for (options, wanted) in
        [(options.clone().max_messages(7), 2), (options.prefetch_bytes(500), 0)]
    {
        let mut rig = Rig::new(options);
        rig.receive(0, 0..5);
        rig.start(0);
        assert_eq!(rig.wanted(), wanted);
    }
}

#[test]
fn messages_behind_a_stuck_handler_are_released() {
    let mut rig = Rig::new(single());
    rig.receive(0, 0..4);
    rig.handle(0..0, Settled::done());
    let lane = rig.expect_call(Outcome::Done, &[0]);
    rig.answer(&lane, 0, &[SettleResult::Accepted]);
    rig.start(0);
    rig.held.tick(rig.at(1_000));
    rig.expect_call(Outcome::Extend, &[1]);
    rig.expect_call(Outcome::Release, &[2, 3]);
    assert_eq!(rig.wanted(), 0);
}

#[test]
fn only_messages_with_a_certain_lease_reach_a_handler() {
    let mut rig = Rig::new(single().prefetch(3).concurrency(3));
    rig.receive(0, 0..3);
    assert_eq!(rig.held.due(), Some(rig.at(1_000)));
    rig.held.tick(rig.at(1_000));
    let lane = rig.expect_call(Outcome::Extend, &[0, 1, 2]);
    let results = [SettleResult::LeaseLost, SettleResult::Accepted, SettleResult::Accepted];
    rig.answer(&lane, 1_000, &results);
    let message = rig.start(1_500).messages.remove(0);
    assert_eq!((message.offset.get(), message.lease_end), (1, rig.at(4_000)));
    assert!(rig.held.next_run(rig.at(4_000)).is_none());
    assert_eq!(rig.held.counts.leases_lost, 2);
}

#[test]
fn outcomes_wait_only_for_the_call_of_their_own_partition() {
    let mut rig = Rig::new(single());
    rig.receive(0, 0..3);
    rig.receive(1, 3..4);
    rig.handle(0..0, Settled::done());
    let lane = rig.expect_call(Outcome::Done, &[0]);
    (0..3).for_each(|_| rig.handle(0..0, Settled::done()));
    rig.expect_call(Outcome::Done, &[3]);
    rig.answer(&lane, 0, &[SettleResult::Accepted]);
    rig.expect_call(Outcome::Done, &[1, 2]);
}

#[test]
fn outcome_that_finds_the_outbox_full_is_extended_and_repeated() {
    let mut rig = Rig::new(single());
    rig.receive(0, 0..1);
    rig.handle(0..0, output("out", 1));
    let lane = rig.expect_call(Outcome::Done, &[0]);
    rig.answer(&lane, 0, &[SettleResult::OutboxFull]);
    assert_eq!(rig.expect_call(Outcome::Done, &[0]).0, Kind::Deferred);
    rig.held.tick(rig.at(1_000));
    rig.expect_call(Outcome::Extend, &[0]);
    assert_eq!(rig.held.counts, WorkCounts::default());
}

#[test]
fn invalid_and_oversized_outputs_fail_only_their_own_messages() {
    let mut rig = Rig::new(single());
    rig.receive(0, 0..20);
    for offset in 0..20 {
        let topic = if offset % 10 == 3 { "missing" } else { "out" };
        rig.handle(0..0, output(topic, if offset == 7 { 4 << 20 } else { 512 << 10 }));
    }
    let mut retried = Vec::new();
    while let Some((lane, sent)) = rig.held.unsent.next_call() {
        let mut outputs = sent.iter().flat_map(|it| &it.outputs);
        assert!(outputs.clone().count() < 8);
        if outputs.any(|output| output.topic == "missing") {
            rig.held.refused(&lane, &ClientError::UnknownTopic { topic: "missing".into() });
            continue;
        }
        let retries = sent.iter().filter(|it| it.outcome() == Outcome::Retry);
        retried.extend(retries.map(|it| (it.receipt[0], it.error.contains("missing"))));
        rig.answer(&lane, 0, &vec![SettleResult::Accepted; sent.len()]);
    }
    assert_eq!(retried, [(3, true), (7, false), (13, true)]);
    assert_eq!(rig.held.counts, WorkCounts { done: 17, retried: 3, ..WorkCounts::default() });
}

#[test]
fn stop_releases_prefetched_messages_and_cancels_handlers_after_the_grace() {
    let mut rig = Rig::new(single());
    rig.receive(0, 0..2);
    let mut run = rig.start(0);
    rig.held.stop(rig.at(500));
    rig.receive(0, 2..3);
    let lane = rig.expect_call(Outcome::Release, &[1, 2]);
    rig.answer(&lane, 0, &[SettleResult::Accepted; 2]);
    rig.held.tick(rig.at(499));
    assert!(!rig.held.is_drained());
    rig.held.tick(rig.at(500));
    assert_eq!(run.canceled.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    rig.expect_call(Outcome::Retry, &[0]);
    assert!(rig.held.is_drained());
}

#[test]
fn batch_is_retried_after_a_timeout_or_a_wrong_number_of_outcomes() {
    let mut rig = Rig::new(WorkOptions::default().handler_timeout(Duration::from_millis(100)));
    rig.receive(0, 0..2);
    rig.receive(1, 2..4);
    rig.handle(0..0, Settled::done());
    rig.expect_call(Outcome::Retry, &[0, 1]);
    rig.start(0);
    rig.held.tick(rig.at(100));
    rig.expect_call(Outcome::Retry, &[2, 3]);
}

impl Rig {
    fn receive_one(&mut self, response: v1::ReceiveResponse) {
        let messages =
            vec![v1::Message { record: Some(v1::Record::default()), ..Default::default() }];
        let response = v1::ReceiveResponse { messages, lease_ms: 30_000, ..response };
        self.held.received(Message::from_response(response, self.zero, self.zero).unwrap());
    }
}

#[test]
fn worker_receives_nothing_until_a_suspect_is_settled() {
    let mut rig = Rig::new(WorkOptions::default().concurrency(4).prefetch(0).batch_messages(1));
    rig.receive_one(v1::ReceiveResponse { is_suspect: true, ..Default::default() });
    let run = rig.start(0);
    assert_eq!(rig.wanted(), 0);
    rig.held.handled(run.id, Ok(vec![Settled::done()]), rig.at(1));
    let (lane, _) = rig.held.unsent.next_call().unwrap();
    assert_eq!(rig.wanted(), 0);
    let answer =
        Answer { value: vec![SettleResult::Accepted], started: rig.at(1), is_repeat: false };
    rig.held.settled(&lane, answer);
    assert_eq!(rig.wanted(), 4);
}

#[test]
fn message_behind_a_slow_handler_is_released_long_before_its_lease_is_extended() {
    let mut rig = Rig::new(WorkOptions::default());
    (0..2).for_each(|_| rig.receive_one(v1::ReceiveResponse::default()));
    let _running = rig.start(0);
    assert_eq!(rig.held.due(), Some(rig.at(1_000)));
    rig.held.tick(rig.at(1_000));
    assert_eq!(rig.held.unsent.next_call().unwrap().1[0].outcome(), Outcome::Release);
}
