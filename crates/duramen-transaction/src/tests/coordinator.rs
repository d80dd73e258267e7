//! Sequences of commands at a coordinator.

use super::*;

/// A coordinator whose id has the producer 1 with epoch 0.
struct Story(Coordinator);

impl Story {
    fn new() -> Self {
        let mut story = Self(Coordinator::default());
        assert_eq!(story.run(init(1, None)), continues(1, 0));
        story
    }

    fn run(&mut self, action: Action) -> Result<Reply, TransactionError> {
        let before = self.0.clone();
        let reply = self.0.apply(&id(), &action, Timestamp::EPOCH);
        assert!(reply.is_ok() || self.0 == before, "a rejected command has changed the state");
        assert_eq!(format::decode(&format::encode(&self.0)).as_ref(), Some(&self.0));
        reply
    }

    fn open(&mut self, producer: Producer) -> u64 {
        match self.run(add(producer, 0..1)) {
            Ok(Reply::Open(transaction)) => transaction.number,
            other => panic!("{other:?}"),
        }
    }

    /// The verdict of the ongoing transaction.
    fn verdict(&self) -> Option<Verdict> {
        self.0.ongoing().next().unwrap().1.verdict
    }
}

fn continues(id: u64, epoch: u16) -> Result<Reply, TransactionError> {
    Ok(Reply::Producer(producer(id, epoch)))
}

#[test]
fn new_producer_fences_the_old_one_and_aborts_its_transaction() {
    let (mut story, old) = (Story::new(), producer(1, 0));
    let number = story.open(old);
    assert_eq!(story.run(init(2, None)), continues(1, 1));
    assert_eq!(story.verdict(), Some(Abort));
    for action in
        [add(old, 0..1), end(old, Commit, false), end(old, Abort, true), init(3, Some(old))]
    {
        assert_eq!(story.run(action), Err(Fenced));
    }
    assert_eq!(story.run(add(producer(1, 1), 0..1)), Err(Busy));
    story.run(Action::Finish(number)).unwrap();
    assert_eq!(story.open(producer(1, 1)), number + 1);
    assert_eq!(story.run(add(producer(8, 1), 0..1)), Err(UnknownId));
}

#[test]
fn verdict_never_changes() {
    for renews in [false, true] {
        let (mut story, first) = (Story::new(), producer(1, 0));
        let number = story.open(first);
        let reply = story.run(end(first, Commit, renews));
        assert_eq!(reply, continues(1, renews.into()));
        for is_finished in [false, true] {
            assert_eq!(story.run(end(first, Commit, renews)), reply, "finished: {is_finished}");
            assert!(story.run(end(first, Abort, renews)).is_err());
            assert_eq!(story.run(Action::Abort(number)), Err(NotOpen));
            assert_eq!(story.run(Action::Inquire(first, number)), Ok(Reply::Decided(Commit)));
            story.run(Action::Finish(number)).unwrap();
        }
    }
}

#[test]
fn late_calls_do_not_affect_the_next_transaction() {
    let (mut story, first, next) = (Story::new(), producer(1, 0), producer(1, 1));
    let number = story.open(first);
    story.run(end(first, Commit, true)).unwrap();
    story.run(Action::Finish(number)).unwrap();
    assert_eq!(story.run(add(first, 0..1)), Err(Fenced));
    story.open(next);
    assert_eq!(story.run(end(first, Commit, true)), Err(Fenced));
    assert_eq!(story.run(Action::Abort(number)), Err(NotOpen));
    assert_eq!(story.verdict(), None);
    story.run(end(next, Abort, true)).unwrap();
    story.run(Action::Finish(number)).unwrap();
    assert_eq!(story.verdict(), Some(Abort));
}

#[test]
fn producer_continues_after_a_timeout_but_cannot_commit() {
    let (mut story, first) = (Story::new(), producer(1, 0));
    let number = story.open(first);
    let is_expired = |ms| story.0.session(&id()).unwrap().is_expired(Timestamp::from_millis(ms));
    assert_eq!([1_000, 1_001, -1_001].map(is_expired), [false, true, true]);
    story.run(Action::Abort(number)).unwrap();
    assert_eq!(story.run(end(first, Commit, false)), Err(Fenced));
    assert_eq!(story.run(end(first, Abort, true)), continues(1, 1));
    assert_eq!(story.run(init(2, Some(first))), continues(1, 1));
}

#[test]
fn exhausted_epochs_continue_with_a_new_producer_id() {
    let mut story = Story::new();
    for _ in 0..32_766 {
        story.0.apply(&id(), &init(2, None), Timestamp::EPOCH).unwrap();
    }
    let last = producer(1, 32_766);
    let number = story.open(last);
    let mut timed_out = Story(story.0.clone());
    assert_eq!(story.run(end(last, Commit, true)), Err(Busy));
    for spare in [5, 6].map(ProducerId::new).map(Some) {
        let action = Action::End { producer: last, verdict: Commit, renews: true, spare };
        assert_eq!(story.run(action), continues(5, 0));
    }
    timed_out.run(Action::Abort(number)).unwrap();
    assert_eq!(timed_out.run(add(producer(1, 32_767), 0..1)), Err(Fenced));
    assert_eq!(timed_out.run(init(7, Some(last))), continues(7, 0));
}

#[test]
fn recovery_aborts_open_transactions_and_replaces_producer_ids() {
    let mut story = Story::new();
    story.open(producer(1, 0));
    story.0.fence_all();
    assert_eq!(story.verdict(), Some(Abort));
    assert_eq!(story.run(end(producer(1, 0), Commit, false)), Err(Fenced));
    assert_eq!(story.run(Action::Inquire(producer(1, 3), 9)), Ok(Reply::Decided(Abort)));
    assert_eq!(story.run(init(2, None)), continues(2, 0));
}

#[test]
fn timeouts_and_participants_are_limited() {
    let (mut story, first) = (Story::new(), producer(1, 0));
    let most = u32::try_from(limits::PARTICIPANTS_MAX).unwrap();
    story.run(add(first, 0..most)).unwrap();
    assert_eq!(story.run(add(first, most - 1..most + 1)), Err(TooLarge));
    assert_eq!(story.0.verify(&id(), first, &[partition(most)]), Err(NotOpen));
    let with = |timeout_ms| Action::Init { timeout_ms, expected: None, spare: ProducerId::ZERO };
    assert_eq!(story.run(with(0)), Err(BadTimeout));
    assert_eq!(story.run(with(limits::TIMEOUT_MS_MAX + 1)), Err(BadTimeout));
    story.run(with(limits::TIMEOUT_MS_MAX)).unwrap();

    let all = limits::SHARD_PARTICIPANTS_MAX / limits::PARTICIPANTS_MAX;
    for number in 1..=all {
        let other = TransactionalId::new(&number.to_string()).unwrap();
        story.0.apply(&other, &init(2, None), Timestamp::EPOCH).unwrap();
        let added = story.0.apply(&other, &add(producer(2, 0), 0..most), Timestamp::EPOCH);
        assert_eq!(added.err(), (number == all).then_some(Full));
    }
}

#[test]
fn unused_ids_are_forgotten() {
    let mut story = Story::new();
    story.open(producer(1, 0));
    let mut create = |number: usize, ms: u64| {
        let (id, now) = (TransactionalId::new(&number.to_string()).unwrap(), ms.cast_signed());
        let reply = story.0.apply(&id, &init(2, None), Timestamp::from_millis(now));
        reply.map(|_| story.0.sessions().len())
    };
    (1..limits::IDS_MAX).for_each(|number| assert_eq!(create(number, 0), Ok(number + 1)));
    let hour = u64::from(limits::TIMEOUT_MS_MAX);
    assert_eq!(create(0, hour - 1), Err(Full));
    assert_eq!(create(0, hour), Ok(limits::IDS_MAX));
    assert_eq!(create(usize::MAX, limits::ID_KEPT_MS), Ok(limits::IDS_MAX - 1));
    assert_eq!(story.verdict(), None, "an id with a transaction is kept");
    let is_valid = |bytes| TransactionalId::new(&"x".repeat(bytes)).is_some();
    assert_eq!(
        [0, limits::ID_BYTES_MAX, limits::ID_BYTES_MAX + 1].map(is_valid),
        [false, true, false]
    );
}

#[test]
fn each_opened_transaction_has_its_own_epoch() {
    let open = |spare: Option<u64>, count| Action::Open {
        timeout_ms: 1_000,
        spare: spare.map(ProducerId::new),
        participants: (0..count).map(partition).collect(),
    };
    let opened = |producer, number| Ok(Reply::Open(Transaction { id: id(), producer, number }));
    let mut story = Story(Coordinator::default());
    assert_eq!(story.run(open(None, 1)), Err(Busy));
    assert_eq!(story.run(open(Some(1), 10_001)), Err(TooLarge));
    assert_eq!(story.run(open(Some(1), 1)), opened(producer(1, 1), 1));
    for action in [end(producer(1, 1), Commit, false), Action::Finish(1)] {
        assert_eq!(story.run(open(Some(2), 1)), Err(Busy));
        story.run(action).unwrap();
    }
    assert!(!story.0.needs_spare(&id()));
    assert_eq!(story.run(open(None, 2)), opened(producer(1, 2), 2));

    story.0.fence_all();
    story.run(Action::Finish(2)).unwrap();
    assert!(story.0.needs_spare(&id()));
    assert_eq!(story.run(open(None, 1)), Err(Busy));
    assert_eq!(story.run(open(Some(2), 1)), opened(producer(2, 0), 3));
}

#[test]
fn ids_of_groups_are_reserved_and_share_the_coordinator_of_their_group() {
    let reserved = TransactionalId::of_group("a/b", partition(3));
    assert_eq!((reserved.group(), reserved.shard_key()), (Some("a/b"), "a/b"));
    assert_eq!(TransactionalId::new(reserved.as_str()), None);
    assert_eq!((id().group(), id().shard_key()), (None, "t"));
}
