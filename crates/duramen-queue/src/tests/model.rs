//! Compares a queue with a simple model under random calls, trims and leader changes.
//! `DURAMEN_MODEL_SEEDS` sets the number of runs.

use std::collections::BTreeMap;

use duramen_env::{Random as _, SeededRandom};

use super::*;

const LEASE_MS: u64 = 1_000;
const FAILURES: u16 = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    /// Deliverable from this time.
    Due(u64),
    /// Leased until this time.
    Leased(u64),
    Dead,
}

#[derive(Debug)]
struct Message {
    text: String,
    key: Option<u64>,
    state: State,
    deliveries: u32,
    failures: u16,
    has_lease_expired: bool,
    error: String,
}

impl Message {
    fn fail(&mut self, due: u64) {
        self.failures += 1;
        self.state = if self.failures == FAILURES { State::Dead } else { State::Due(due) };
    }
}

struct Model {
    queue: Harness,
    random: SeededRandom,
    parks: bool,
    open: BTreeMap<u64, Message>,
    /// Deliveries that were not answered yet. Some are stale.
    receipts: Vec<DeliveryId>,
    outputs: Vec<String>,
    next_trim: Carry,
}

impl Model {
    fn deliverable(&self) -> Vec<u64> {
        let is_due = |it: &Message| matches!(it.state, State::Due(due) if due <= self.queue.now_ms);
        let rank = |it: &Message| match it.state {
            State::Leased(_) => Some(0),
            State::Dead => self.parks.then_some(1),
            State::Due(_) if it.deliveries > 0 => Some(1),
            State::Due(_) => is_due(it).then_some(2),
        };
        let first_of = |key| {
            let same = self.open.iter().filter(|(_, it)| it.key == Some(key));
            same.filter_map(|(offset, it)| Some((rank(it)?, *offset))).min().unwrap().1
        };
        let due = self.open.iter().filter(|(_, it)| is_due(it));
        let first = due.filter(|(offset, it)| it.key.is_none_or(|key| first_of(key) == **offset));
        first.map(|(offset, _)| *offset).collect()
    }

    fn produce(&mut self) {
        let offset = self.queue.log.offsets.end.get();
        let key = self.random.below(4).checked_sub(1);
        let delay = self.random.below(30).saturating_sub(20) * 100;
        let key_text = key.map(|key| format!("key={key}")).unwrap_or_default();
        let text = format!("{offset} delay={delay} {key_text}");
        self.queue.produce(&[&text]);
        let state = State::Due(self.queue.now_ms + delay + delay.min(1));
        let (error, has_lease_expired) = (String::new(), false);
        let new =
            Message { text, key, state, deliveries: 0, failures: 0, has_lease_expired, error };
        self.open.insert(offset, new);
    }

    fn take(&mut self, count: usize) {
        let deliverable = self.deliverable();
        let is_suspect = |it: &&u64| self.open[it].has_lease_expired && self.open[it].failures >= 2;
        let expected = match deliverable.iter().find(is_suspect) {
            Some(suspect) => vec![*suspect],
            None => deliverable.into_iter().take(count).collect(),
        };
        assert_eq!(self.queue.take_with(request("", count, 0)), expected);
        for offset in expected {
            let (message, found) = (self.open.get_mut(&offset).unwrap(), &self.queue.held[&offset]);
            message.deliveries += 1;
            message.state = State::Leased(self.queue.now_ms + LEASE_MS);
            assert_eq!(
                (found.id.number, found.attempt),
                (message.deliveries, message.failures + 1)
            );
            assert_eq!(value(&found.record), message.text);
            self.receipts.push(found.id);
        }
    }

    fn settle(&mut self) {
        let age = usize::try_from(self.random.below(3)).unwrap();
        let Some(last) = self.receipts.len().checked_sub(1) else { return };
        let id = self.receipts.remove(last.saturating_sub(age));
        let (text, now) = (format!("{id:?}"), self.queue.now_ms);
        let outcome = match self.random.below(8) {
            0 | 1 => Outcome::Retry { delay: Some(ms(300)), error: text.clone() },
            2 => reject(&text),
            3 => Outcome::Release,
            4 => Outcome::Extend(None),
            _ => done_with([record(&text)]),
        };
        let result = self.queue.answer(id, outcome.clone());
        let Some(it) = self.open.get_mut(&id.offset.get()) else {
            return assert_eq!(result, Settled::AlreadyEnded);
        };
        let is_late_done = it.has_lease_expired && matches!(outcome, Outcome::Done { .. });
        if it.deliveries != id.number || !(is_late_done || matches!(it.state, State::Leased(_))) {
            // After a redrive, a late retry or release looks like a repeated one.
            let is_redriven = it.deliveries == id.number && it.failures == 0;
            let may_repeat = matches!(outcome, Outcome::Retry { .. } | Outcome::Release);
            return assert!(result == Settled::LeaseLost || (is_redriven && may_repeat));
        }
        assert_eq!(result, Settled::Accepted);
        match outcome {
            Outcome::Done { .. } => {
                self.open.remove(&id.offset.get());
                self.outputs.push(text);
            }
            Outcome::Retry { .. } => {
                it.fail(now + 301);
                (it.error, it.has_lease_expired) = (text, false);
            }
            Outcome::Reject { .. } => {
                it.failures += 1;
                (it.error, it.has_lease_expired, it.state) = (text, false, State::Dead);
            }
            Outcome::Resume(_) | Outcome::DoneInTurn | Outcome::Return(..) => unreachable!(),
            Outcome::Release => it.state = State::Due(0),
            Outcome::Extend(_) => {
                it.state = State::Leased(now + LEASE_MS);
                self.receipts.push(id);
            }
        }
    }

    /// Lets time pass. A watcher must be notified exactly if a message becomes deliverable.
    fn advance(&mut self) {
        let ticket = self.queue.submit(Call::Watch(Duration::MAX));
        self.queue.advance(self.random.below(12) * 100);
        for message in self.open.values_mut() {
            if matches!(message.state, State::Leased(end) if end <= self.queue.now_ms) {
                message.has_lease_expired = true;
                message.fail(0);
            }
        }
        assert_eq!(self.queue.replies.remove(&ticket).is_none(), self.deliverable().is_empty());
        self.queue.leader.withdraw(ticket, FIRST);
    }

    fn change_leader(&mut self) {
        let lost = |id: &DeliveryId| Settlement { id: *id, outcome: done_with([record("lost")]) };
        self.queue.submit(Call::Settle(self.receipts.iter().map(lost).collect()));
        self.queue.submit(Call::Take(request("", 9, 0)));
        self.queue.lose_round();
        for message in self.open.values_mut() {
            if let State::Leased(end) = &mut message.state {
                *end = self.queue.now_ms + LEASE_MS;
            }
        }
    }

    fn redrive(&mut self, id: u64) {
        let selection = Selection { force: true, ..all_dead() };
        self.queue.start(Job { selection, total: 3, ..job(id, JobAction::Redrive) });
        for it in self.open.values_mut().filter(|it| it.state == State::Dead).take(3) {
            (it.state, it.failures, it.has_lease_expired) = (State::Due(0), 0, false);
        }
    }

    fn cancel(&mut self) {
        let offset = self.queue.log.offsets.end.saturating_sub(self.random.below(10));
        let was_open = self.open.remove(&offset.get()).is_some();
        assert_eq!(self.queue.call(Call::Cancel(offset)), Ok(Reply::Removed(was_open)));
    }

    fn trim(&mut self) {
        let (carry, follower) = (self.next_trim, &self.queue.follower);
        if follower.needed(at(0)).output.is_none_or(|entry| entry >= carry.start_entry) {
            let not_examined = follower.ledgers[&FIRST].frontier..carry.start_offset;
            self.open.retain(|offset, _| !not_examined.contains(&at(*offset)));
            self.queue.trim_to(carry);
            self.next_trim = self.queue.log.end();
        }
    }

    fn compare(&mut self) {
        let found = self.queue.page(None, 0, usize::MAX).messages;
        assert_eq!(found.len(), self.open.len());
        for (found, it) in found.iter().zip(self.open.values()) {
            assert_eq!((value(&found.record), &found.error), (it.text.as_str(), &it.error));
            assert_eq!((found.deliveries, found.failures), (it.deliveries, it.failures));
            assert_eq!(found.status == Status::Dead, it.state == State::Dead);
        }
        let ended: u64 = self.queue.summary().ended.iter().map(|(_, count)| count).sum();
        assert_eq!(ended + found.len() as u64, self.queue.log.offsets.end.get());
    }
}

#[test]
fn queue_behaves_like_its_model() {
    for seed in 0..std::env::var("DURAMEN_MODEL_SEEDS").map_or(30, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        let poison = if seed % 2 == 0 { "park" } else { "skip" };
        let limits = format!("lease={LEASE_MS}; max.deliveries={FAILURES}");
        let queue = Harness::new(&format!("{limits}; retry=none; order=key; poison={poison}"), &[]);
        let mut model = Model {
            next_trim: queue.log.end(),
            queue,
            random: SeededRandom::new(seed),
            parks: poison == "park",
            open: BTreeMap::new(),
            receipts: Vec::new(),
            outputs: Vec::new(),
        };
        for step in 0..600 {
            match model.random.below(26) {
                0..4 => model.produce(),
                4..6 => model.take(1),
                6..9 => model.take(4),
                9..16 => model.settle(),
                16..19 => model.advance(),
                19..21 => model.queue.send(),
                21 => model.change_leader(),
                22 => model.redrive(step),
                23 => model.cancel(),
                24 => model.trim(),
                _ => model.compare(),
            }
        }
        model.compare();
        model.queue.send_all();
        assert_eq!(model.queue.out.values(), model.outputs);
        assert!(!model.outputs.is_empty());
    }
}
