//! Takes a queue and its model through one run, round by round.

use std::collections::BTreeSet;
use std::fmt::Debug;

use duramen_record::Compression;

use super::state::Progress;
use super::*;
use crate::format::{self, Change, LedgerChange};
use crate::ledger::Ledger;

const STEPS: usize = 300;

/// The default of `dead.retention`.
pub(super) const MONTH_MS: u64 = 30 * 24 * 3_600_000;

pub(super) struct Driver {
    queue: Harness,
    model: Model,
    dice: Dice,
    /// The ledger up to the change that the model follows.
    ledger: Ledger,
    receipts: Vec<DeliveryId>,
    next_trim: Carry,
    is_traced: bool,
}

impl Driver {
    pub(super) fn new(seed: u64, is_traced: bool) -> Self {
        let mut queue = Harness::new("", &[]);
        queue.log.message_bytes_max = Some(state::BYTES_MAX);
        Self {
            next_trim: queue.log.end(),
            queue,
            model: Model::default(),
            dice: Dice::new(seed),
            ledger: Ledger::default(),
            receipts: Vec::new(),
            is_traced,
        }
    }

    pub(super) fn run(mut self) -> BTreeSet<reached::Case> {
        for now in [999, 1_000, 1_100] {
            self.set_time(now);
            self.produce();
        }
        self.queue.elect(Ledgers::default());
        self.define(self.dice.rules());
        self.model.create_queue();
        self.rest();
        for _ in 0..STEPS {
            self.step();
            self.rest();
        }
        self.advance(8_000);
        self.change_leader(MONTH_MS);
        self.rest();
        self.inspect();
        while !self.queue.sendings.is_empty() {
            self.queue.send();
            self.rest();
        }
        assert_eq!(self.queue.out.records.len(), self.model.outputs.len());
        let mut new_ids = BTreeSet::new();
        for (found, expected) in self.queue.out.records.iter().zip(&mut self.model.outputs) {
            if expected.header("message-id").is_some_and(|it| it == moves::NEW_ID) {
                let id = found.header("message-id").unwrap();
                assert!(id.len() == 36 && new_ids.insert(id), "{id:?} is no new UUID");
                expected.set_header("message-id", id.clone());
            }
            compare::assert_same(found, expected);
        }
        self.model.reached.take()
    }

    fn step(&mut self) {
        match self.dice.below(100) {
            0..12 => self.produce(),
            12..38 => {
                if let Some(call) = self.dice.receive(&self.model) {
                    self.call(call);
                }
            }
            38..66 => self.call(self.dice.settle(&self.model, &self.receipts)),
            66..80 => {
                self.advance(self.dice.pick(&[1, 100, 100, 300, 500, 500, 1_000, 1_000, 3_000]))
            }
            80..83 => self.call(self.dice.recall(&self.model)),
            83..89 => self.call(self.dice.operator_call(&self.model)),
            89..93 => self.queue.send(),
            93 | 94 => self.change_leader(self.dice.pick(&[0, 500])),
            95 | 96 => self.alter(),
            97 if self.dice.one_in(3) => self.delete_records(),
            97 => self.trim(),
            _ => self.inspect(),
        }
    }

    fn trace(&self, what: &str, details: &dyn Debug) {
        if self.is_traced {
            println!("{:6} {what} {details:?}", self.model.now);
        }
    }

    fn set_time(&mut self, now: u64) {
        self.queue.now_ms = now;
        self.model.now = now;
    }

    fn round(&mut self, call: Option<(Ticket, Call)>) {
        let entry = self.queue.log.end().start_entry;
        self.queue.round();
        let replies = std::mem::take(&mut self.queue.replies);
        self.trace("round", &replies);
        let taken = replies.values().flatten().filter_map(Reply::taken);
        self.receipts.extend(taken.flat_map(|it| &it.deliveries).map(|it| it.id));
        self.model.round = Progress { replies, ..Progress::default() };
        self.model.prolong_turn();
        self.model.expire_locks();
        if let Some((ticket, call)) = &call {
            self.model.round.call = Some(call.clone());
            self.model.begin_call(*ticket, call);
            self.model.prolong_turn();
        }
        let payload = self.queue.log.read_entry(entry).unwrap().unwrap_or_default();
        for change in format::decode(&payload) {
            if let Change::Ledger(_, change) = change.unwrap() {
                self.follow(&change);
            }
        }
        self.model.compare_ledger(&self.queue.follower.ledgers[&FIRST]);
        if let Some((ticket, call)) = &call {
            self.model.end_call(*ticket, call);
        }
        self.model.check_answered();
    }

    fn follow(&mut self, change: &LedgerChange) {
        self.trace("  change", change);
        let (run, after) = match change {
            LedgerChange::Set(run, message) => (run, Ok(*message)),
            LedgerChange::End(run, end) => (run, Err(*end)),
            LedgerChange::Active(worker) => return self.model.elect(*worker),
            _ => return self.ledger.apply(change),
        };
        for offset in run.offsets() {
            self.model.follow(offset.get(), self.ledger.messages.get(offset).copied(), after);
        }
        self.ledger.apply(change);
    }

    /// Runs the rounds that the dispatcher asks for now.
    fn rest(&mut self) {
        for _ in 0..200 {
            if self.queue.wake_ms() != Some(self.model.now) {
                self.model.check_duties();
                return self.model.compare_fullness(self.queue.leader.is_full());
            }
            self.round(None);
        }
        panic!("the dispatcher is in a busy loop");
    }

    fn call(&mut self, call: Call) {
        self.trace("call", &call);
        let ticket = self.queue.submit(call.clone());
        self.round(Some((ticket, call)));
    }

    fn advance(&mut self, millis: u64) {
        let end = self.model.now + millis;
        while let Some(next) = self.queue.wake_ms().filter(|next| *next <= end) {
            self.set_time(next - 1);
            self.model.prolong_turn();
            self.model.check_duties();
            self.set_time(next);
            self.rest();
        }
        self.set_time(end);
        self.model.prolong_turn();
    }

    fn produce(&mut self) {
        let mut records = Vec::new();
        for _ in 0..self.dice.pick(&[1, 1, 2, 4]) {
            let record = self.dice.record(&self.model);
            self.trace("produce", &(self.model.log_end(), &record.key, &record.headers));
            self.model.log.push(Stored { record: record.clone(), at: self.model.now });
            records.push(record);
        }
        self.queue.log.append(&batch(&records, Compression::None), self.queue.time());
    }

    fn define(&mut self, rules: Rules) {
        self.trace("settings", &rules.explicit());
        let policy = Policy::parse("billing", &rules.explicit()).unwrap();
        let old = self.queue.definitions.policies.insert(FIRST, policy.clone().into());
        self.queue.leader.define(self.queue.definitions.clone());
        let from = self.model.forward_from.unwrap_or(self.model.log_end());
        self.model.forward_from = rules.is("forward", "out").then_some(from);
        self.model.rules = rules;
        if self.model.forward_from.is_some() && self.model.rules.is("forward.backlog", "move") {
            self.model.forward_from = Some(0);
            if self.model.outgoing().first().is_some_and(|offset| *offset < from) {
                self.model.effect("forward.backlog");
            }
        }
        // It is no change to set what sessions imply.
        if old.as_deref() != Some(&policy) {
            self.model.restart_leases();
        }
    }

    fn alter(&mut self) {
        let Setting { name, default, .. } = self.dice.pick(&DELIVERY_SETTINGS);
        let value = self.dice.pick(&[rules::values(name), &[default]].concat());
        let new = self.model.rules.with(name, value);
        let old = &self.queue.definitions.policies[&FIRST];
        let checked =
            Policy::parse("billing", &new.explicit()).and_then(|it| old.check_change(&it));
        assert_eq!(checked.is_ok(), new.is_valid() && self.model.rules.can_become(&new));
        if checked.is_err() {
            return;
        }
        // The workers must stop before sessions are turned on.
        while name == "sessions"
            && (!self.model.waiters.is_empty() || self.model.open.values().any(Message::is_leased))
        {
            self.advance(1_000);
        }
        self.define(new);
    }

    /// Loses a round, and elects a leader that starts from a snapshot after an outage.
    fn change_leader(&mut self, outage_ms: u64) {
        self.trace("new leader after", &outage_ms);
        self.queue.submit(self.dice.settle(&self.model, &self.receipts));
        self.queue.submit(Call::Take(request("ann", 9, 0)));
        self.queue.decide();
        let restored = Ledgers::decode(&self.queue.follower.encode()).unwrap();
        assert_eq!(restored, self.queue.follower);
        self.queue.elect(restored);
        self.set_time(self.model.now + outage_ms);
        self.model.change_leader();
    }

    fn trim(&mut self) {
        let carry = self.next_trim;
        if self.queue.follower.needed(at(0)).output.is_none_or(|it| it >= carry.start_entry) {
            self.call(Call::Carry(carry));
            self.queue.log.trim(carry);
            self.next_trim = self.queue.log.end();
        }
    }

    fn delete_records(&mut self) {
        let start = self.dice.offset(&self.model).max(self.queue.definitions.first_offset);
        self.trace("delete before", &start);
        self.queue.definitions.first_offset = start;
        self.queue.leader.define(self.queue.definitions.clone());
        self.model.delete_records(start.get());
    }

    fn inspect(&mut self) {
        let all =
            Peek { status: None, filter: String::new(), from: at(0), messages_max: usize::MAX };
        for call in [Call::Peek(all), Call::Room, self.dice.pick(&[Call::Describe, Call::Survey])] {
            self.call(call);
            self.rest();
        }
    }
}
