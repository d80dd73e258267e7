//! A leader and a follower of one partition. A round runs only when the dispatcher asks for it, so
//! a lost wake-up delays a reply, and a busy loop fails the test.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_record::Compression;
use duramen_types::TopicPartition;

use super::*;

pub(super) type Answer = Outcome<TopicPartition>;

pub(super) const FIRST: LedgerId = LedgerId::new(1);
pub(super) const SECOND: LedgerId = LedgerId::new(2);
pub(super) const NONE: [u64; 0] = [];

/// The time at which each test starts: 2027-01-15T08:00:00Z.
pub(super) const START: Timestamp = Timestamp::from_millis(1_800_000_000_000);

pub(super) struct Harness {
    pub(super) log: Log,
    pub(super) leader: Dispatcher,
    pub(super) follower: Ledgers,
    pub(super) definitions: Definitions,
    /// The queue that calls address.
    pub(super) ledger: LedgerId,
    pub(super) now_ms: u64,
    pub(super) clocks_agree: bool,
    pub(super) cache: Arc<CacheMemory>,
    pub(super) replies: BTreeMap<Ticket, Result<Reply, QueueError>>,
    pub(super) responses: Vec<WorkerReply>,
    pub(super) sendings: Vec<Sending>,
    pub(super) out: Destinations,
    /// The latest delivery of each offset.
    pub(super) held: BTreeMap<u64, Delivery>,
    tickets: Ticket,
}

/// Returns the content of a reply, which must have this variant.
macro_rules! reply {
    ($variant:ident, $reply:expr) => {
        match $reply {
            Ok(Reply::$variant(content)) => content,
            other => panic!("unexpected reply: {other:?}"),
        }
    };
}
pub(super) use reply;

impl Harness {
    /// Creates a queue, and then produces the records.
    pub(super) fn new(settings: &str, records: &[&str]) -> Self {
        let cache = Arc::new(CacheMemory::new(160 << 20));
        let (follower, definitions) = (Ledgers::default(), Definitions::default());
        let mut harness = Self {
            log: Log::default(),
            leader: Dispatcher::new(follower.clone(), definitions.clone(), Arc::clone(&cache)),
            follower,
            definitions,
            ledger: FIRST,
            now_ms: 0,
            clocks_agree: true,
            cache,
            replies: BTreeMap::new(),
            responses: Vec::new(),
            sendings: Vec::new(),
            out: Destinations::default(),
            held: BTreeMap::new(),
            tickets: 0,
        };
        harness.define(FIRST, settings);
        harness.produce(records);
        harness
    }

    /// Creates or changes a queue.
    pub(super) fn define(&mut self, ledger: LedgerId, settings: &str) {
        self.definitions.policies.insert(ledger, Arc::new(policy(settings).unwrap()));
        self.redefine();
    }

    pub(super) fn redefine(&mut self) {
        self.leader.define(self.definitions.clone());
        self.run();
    }

    pub(super) fn time(&self) -> Timestamp {
        START.saturating_add_millis(self.now_ms.cast_signed())
    }

    pub(super) fn produce(&mut self, records: &[&str]) {
        self.append(&records.iter().copied().map(record).collect::<Vec<_>>());
    }

    pub(super) fn append(&mut self, records: &[PlainRecord]) {
        for records in records.chunks(500) {
            self.log.append(&batch(records, Compression::None), self.time());
        }
        self.run();
    }

    /// Runs one round without committing its entry.
    pub(super) fn decide(&mut self) -> Decisions {
        self.log.loads.iter().for_each(|loads| loads.borrow_mut().finish());
        let time = self.time();
        let reached = if self.clocks_agree { time } else { Timestamp::MIN };
        self.leader.round(Now { monotonic: ms(self.now_ms), time, reached }, &self.log).unwrap()
    }

    /// Runs one round and commits its entry.
    pub(super) fn round(&mut self) {
        let Decisions { entry, replies, responses, sendings } = self.decide();
        if let Some(payload) = entry {
            assert!(
                payload.len() < crate::limits::MESSAGE_BYTES_MAX + (4 << 20),
                "an entry has {} bytes",
                payload.len()
            );
            let entry = self.log.append_entry(payload.clone(), self.time());
            self.follower.apply(entry, &payload).unwrap();
            self.leader.committed(entry);
        }
        if self.follower.open_messages() + self.follower.outbox.routes.len() < 200 {
            assert_eq!(self.leader.ledgers(), self.follower);
            self.leader.assert_indexes_match_ledgers();
        }
        for (ticket, reply) in replies {
            assert_eq!(self.replies.insert(ticket, reply), None, "a call has two replies");
        }
        self.responses.extend(responses);
        self.sendings.extend(sendings);
    }

    /// Returns the time at which the dispatcher wants its next round.
    pub(super) fn wake_ms(&self) -> Option<u64> {
        if self.leader.awaited_offset().is_some_and(|offset| offset < self.log.offsets.end) {
            return Some(self.now_ms);
        }
        let millis = self.leader.wake_at()?.as_micros().div_ceil(1_000);
        Some(u64::try_from(millis).unwrap_or(u64::MAX).max(self.now_ms))
    }

    /// Runs the rounds that are due now.
    pub(super) fn run(&mut self) {
        for _ in 0..200 {
            if self.wake_ms() != Some(self.now_ms) {
                return;
            }
            self.round();
        }
        panic!("the dispatcher is in a busy loop");
    }

    pub(super) fn advance(&mut self, millis: u64) {
        let end = self.now_ms + millis;
        while let Some(next) = self.wake_ms().filter(|next| *next <= end) {
            self.now_ms = next;
            self.run();
        }
        self.now_ms = end;
    }

    /// Replaces the leader with one that has these ledgers. It has not run a round yet.
    pub(super) fn elect(&mut self, ledgers: Ledgers) {
        let cache = Arc::clone(&self.cache);
        self.leader = Dispatcher::new(ledgers.clone(), self.definitions.clone(), cache);
        self.follower = ledgers;
        self.sendings.clear();
    }

    /// Replaces the leader with one that starts from the follower's snapshot.
    pub(super) fn change_leader(&mut self) {
        let restored = Ledgers::decode(&self.follower.encode()).unwrap();
        assert!(restored == self.follower, "the snapshot differs");
        self.elect(restored);
        self.run();
    }

    /// Changes the leader after a round whose entry is not committed.
    pub(super) fn lose_round(&mut self) {
        self.decide();
        self.change_leader();
    }

    pub(super) fn submit(&mut self, call: Call) -> Ticket {
        self.tickets += 1;
        self.leader.submit(self.tickets, self.ledger, call);
        self.tickets
    }

    /// Advances the time until a call has its reply.
    pub(super) fn wait(&mut self, ticket: Ticket) -> Result<Reply, QueueError> {
        for _ in 0..10_000 {
            self.run();
            if let Some(reply) = self.replies.remove(&ticket) {
                return reply;
            }
            self.now_ms = self.wake_ms().expect("the call has no reply");
        }
        panic!("the call has no reply");
    }

    pub(super) fn call(&mut self, call: Call) -> Result<Reply, QueueError> {
        let ticket = self.submit(call);
        self.wait(ticket)
    }

    /// Returns the offsets of the deliveries.
    pub(super) fn take_with(&mut self, take: Take) -> Vec<u64> {
        self.take_by(Call::Take(take))
    }

    /// Lets a worker wait for its share.
    pub(super) fn watch(&mut self, worker: &str, priority: i32, credit: usize) -> Ticket {
        let ticket = self.submit(demand(worker, priority, credit, true));
        self.run();
        ticket
    }

    pub(super) fn take_by(&mut self, call: Call) -> Vec<u64> {
        let deliveries = reply!(Taken, self.call(call)).deliveries;
        assert!(deliveries.iter().all(|it| it.id.offset == it.record.offset));
        let offsets: Vec<_> = deliveries.iter().map(|it| it.id.offset.get()).collect();
        self.held.extend(offsets.iter().copied().zip(deliveries));
        offsets
    }

    pub(super) fn take(&mut self, count: usize) -> Vec<u64> {
        self.take_with(request("ann", count, 0))
    }

    /// Waits for a delivery, which must have this offset. Returns the milliseconds of the wait.
    pub(super) fn wait_for(&mut self, offset: u64) -> u64 {
        let start = self.now_ms;
        assert_eq!(self.take_with(request("ann", 1, 3_600_000)), [offset]);
        self.now_ms - start
    }

    pub(super) fn answer(&mut self, id: DeliveryId, outcome: Answer) -> Settled {
        reply!(Settled, self.call(Call::Settle(vec![Settlement { id, outcome }])))[0]
    }

    /// Builds a call that settles the latest deliveries of these offsets.
    pub(super) fn settlements(&self, offsets: &[u64], outcome: &Answer) -> Call {
        let one = |offset| Settlement { id: self.held[offset].id, outcome: outcome.clone() };
        Call::Settle(offsets.iter().map(one).collect())
    }

    /// Settles the latest deliveries of these offsets, which must be accepted.
    #[track_caller]
    pub(super) fn settle(&mut self, offsets: &[u64], outcome: Answer) {
        let results = reply!(Settled, self.call(self.settlements(offsets, &outcome)));
        assert_eq!(results, vec![Settled::Accepted; offsets.len()]);
    }

    /// Takes messages and settles them. Returns their offsets.
    pub(super) fn work(&mut self, count: usize, outcome: Answer) -> Vec<u64> {
        let offsets = self.take(count);
        self.settle(&offsets, outcome);
        offsets
    }

    pub(super) fn summary(&mut self) -> Summary {
        *reply!(Summary, self.call(Call::Describe))
    }

    pub(super) fn ended(&mut self, end: End) -> u64 {
        self.summary().ended.get(end)
    }

    pub(super) fn page(&mut self, status: Option<Status>, from: u64, messages_max: usize) -> Page {
        let peek = Peek { status, filter: String::new(), from: at(from), messages_max };
        reply!(Page, self.call(Call::Peek(peek)))
    }

    pub(super) fn peek(&mut self, offset: u64) -> Peeked {
        let peeked = self.page(None, offset, 1).messages.remove(0);
        assert_eq!(peeked.record.offset, at(offset));
        peeked
    }

    /// Returns the explanation and the history of a message.
    pub(super) fn explain(&mut self, offset: u64) -> (Explanation, Vec<String>) {
        let mut explanation = *reply!(Explanation, self.call(Call::Explain(Some(at(offset)))));
        let mut history = History::new(self.ledger, at(offset));
        self.log.entries.values().for_each(|(entry, time)| history.read(entry, *time).unwrap());
        let events = history.finish(&mut explanation);
        (explanation, events.into_iter().map(|event| event.text).collect())
    }

    pub(super) fn start(&mut self, job: Job) {
        reply!(Summary, self.call(Call::StartJob(Box::new(job))));
    }

    /// Carries the open messages forward, and trims the log.
    pub(super) fn trim_to(&mut self, mut carry: Carry) {
        while let Some(from) = reply!(Carried, self.call(Call::Carry(carry))) {
            assert!(from > carry.from);
            carry.from = from;
        }
        self.log.trim(carry);
    }

    /// Trims the whole log. The next leader has no cached records.
    pub(super) fn trim_and_change_leader(&mut self) {
        self.trim_to(self.log.end());
        self.change_leader();
    }

    /// Passes the requests in flight to their destinations, and the outcomes to the leader.
    pub(super) fn send(&mut self) {
        for sending in std::mem::take(&mut self.sendings) {
            self.leader.sent(sending.destination, self.out.store(&sending));
        }
    }

    pub(super) fn send_all(&mut self) {
        self.run();
        while !self.sendings.is_empty() {
            self.send();
            self.run();
        }
        assert_eq!(self.follower.outbox.bytes, 0);
    }
}
