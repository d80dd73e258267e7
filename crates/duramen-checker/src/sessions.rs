//! Checks the clients of a queue with sessions while they run.
//!
//! Every operation is identified by the tick at which it began. That tick is also the content of a
//! message, a state or an output. A session has one sender, which waits for each answer, and an owner
//! stops after its first failure. An unconfirmed operation may have been applied.

use std::collections::{BTreeMap, BTreeSet};

/// A logical time.
pub type Tick = u64;

/// A receiver that was granted a session.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    session: u64,
    granted: Tick,
}

#[derive(Debug, Default)]
struct Session {
    /// When each owner's last confirmed operation began, by the arrival of its grant.
    owners: BTreeMap<Tick, Tick>,
    writes: BTreeMap<Tick, Owner>,
    /// The states that were confirmed or read, and when that first happened.
    stored: BTreeMap<Tick, Tick>,
}

#[derive(Debug, Default)]
struct Message {
    session: u64,
    is_input: bool,
    is_accepted: bool,
    is_delivered: bool,
    /// The completions that may have been applied.
    attempts: BTreeMap<Tick, Owner>,
    /// The applied completion, and when a client learned of it.
    completed: Option<(Tick, Tick)>,
    /// The sequence number of its output.
    output: Option<i64>,
}

/// The observations of all clients.
#[derive(Debug, Default)]
pub struct SessionHistory {
    /// The violations so far.
    pub findings: Vec<String>,
    now: Tick,
    sessions: BTreeMap<u64, Session>,
    messages: BTreeMap<Tick, Message>,
}

impl SessionHistory {
    /// Returns a tick that is later than all others.
    pub const fn tick(&mut self) -> Tick {
        self.now += 1;
        self.now
    }

    /// Begins a send. An input is completed only by transactions with one output.
    pub fn sending(&mut self, session: u64, is_input: bool) -> Tick {
        let number = self.tick();
        self.messages.insert(number, Message { session, is_input, ..Message::default() });
        number
    }

    /// Records that a send was confirmed.
    pub fn accepted(&mut self, number: Tick) {
        self.messages.entry(number).or_default().is_accepted = true;
    }

    /// Records the arrival of a grant.
    pub fn granted(&mut self, session: u64, began: Tick) -> Owner {
        let owner = Owner { session, granted: self.tick() };
        self.confirmed(owner, began);
        owner
    }

    /// Records an operation that needed the lock. Grants can arrive out of order, so two owners
    /// conflict if each began such an operation after the other's grant had arrived.
    pub fn confirmed(&mut self, owner: Owner, began: Tick) {
        let owners = &mut self.sessions.entry(owner.session).or_default().owners;
        let last = owners.entry(owner.granted).or_default();
        *last = began.max(*last);
        let mut earlier = owners.range(..began);
        if let Some((other, _)) = earlier.find(|it| *it.0 != owner.granted && *it.1 > owner.granted)
        {
            self.findings
                .push(format!("two owners: {owner:?} acted at {began}, after grant {other}"));
        }
    }

    /// Begins a change of the state, and returns the new state.
    pub fn writing(&mut self, owner: Owner) -> Tick {
        let state = self.tick();
        self.sessions.entry(owner.session).or_default().writes.insert(state, owner);
        state
    }

    /// Records that a state was stored.
    pub fn written(&mut self, owner: Owner, state: Tick) {
        let now = self.tick();
        self.sessions.entry(owner.session).or_default().stored.entry(state).or_insert(now);
        self.confirmed(owner, state);
    }

    /// Records the state that an owner has read.
    pub fn read(&mut self, owner: Owner, began: Tick, state: Option<Tick>) {
        self.confirmed(owner, began);
        let session = self.sessions.entry(owner.session).or_default();
        let least = session.stored.iter().rfind(|it| *it.1 < began).map(|it| *it.0);
        let writer = state.and_then(|it| session.writes.get(&it).copied());
        if state < least || state.is_some() != writer.is_some() {
            self.findings.push(format!("{owner:?} read the state {state:?} instead of {least:?}"));
        } else if let Some((writer, state)) = writer.zip(state) {
            self.written(writer, state);
        }
    }

    /// Records a delivery. It proves that no completion from before its request was applied.
    pub fn delivered(&mut self, owner: Owner, began: Tick, number: Tick) {
        self.confirmed(owner, began);
        let is_due =
            |it: &Message| it.session == owner.session && it.is_accepted && !it.is_delivered;
        if let Some((skipped, _)) = self.messages.range(..number).find(|it| is_due(it.1)) {
            self.findings.push(format!("message {number} has overtaken message {skipped}"));
        }
        let Some(message) = self.messages.get_mut(&number).filter(|it| it.session == owner.session)
        else {
            return self.findings.push(format!("message {number} was not sent to {owner:?}"));
        };
        message.is_delivered = true;
        message.attempts.retain(|attempt, _| *attempt > began);
        if message.completed.is_some_and(|(_, known)| known < began) {
            self.findings.push(format!("message {number} was delivered after its completion"));
        }
    }

    /// Records that a completion or a commit is about to be sent.
    pub fn completing(&mut self, owner: Owner, number: Tick, attempt: Tick) {
        self.messages.entry(number).or_default().attempts.insert(attempt, owner);
    }

    /// Records a refusal that rules out any effect of an attempt.
    pub fn refused(&mut self, number: Tick, attempt: Tick) {
        self.messages.entry(number).or_default().attempts.remove(&attempt);
    }

    /// Records that an attempt was applied.
    pub fn completed(&mut self, number: Tick, attempt: Tick) {
        let now = self.tick();
        let message = self.messages.entry(number).or_default();
        let first = message.completed.get_or_insert((attempt, now)).0;
        match message.attempts.get(&attempt).copied() {
            Some(owner) if first == attempt => self.confirmed(owner, attempt),
            _ => self.findings.push(format!("message {number} outlasted a completion")),
        }
    }

    /// Records the delivery of an attempt's output.
    pub fn output(&mut self, attempt: Tick, sequence: i64) {
        let found = self.messages.iter_mut().find(|it| it.1.attempts.contains_key(&attempt));
        let Some((&number, message)) = found else {
            return self.findings.push(format!("the failed transaction {attempt} has an output"));
        };
        if *message.output.get_or_insert(sequence) != sequence {
            self.findings.push(format!("message {number} has two outputs"));
        }
        self.completed(number, attempt);
    }

    /// Returns the stored messages that lack their completion or their output.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<Tick> {
        let is_open =
            |it: &Message| if it.is_input { it.output.is_none() } else { it.attempts.is_empty() };
        let stored = self.messages.iter().filter(|(_, it)| it.is_accepted || it.is_delivered);
        stored.filter(|it| is_open(it.1)).map(|it| *it.0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_grant_is_allowed_and_overlapping_owners_are_not() {
        let mut history = SessionHistory::default();
        let (one, other) = (history.granted(0, 0), history.granted(0, 0));
        for (owner, findings) in [(one, 0), (other, 1)] {
            let began = history.tick();
            history.confirmed(owner, began);
            assert_eq!(history.findings.len(), findings);
        }
    }

    #[test]
    fn unconfirmed_commit_has_exactly_one_output() {
        let mut history = SessionHistory::default();
        let (number, owner, attempt) =
            (history.sending(0, true), history.granted(0, 0), history.tick());
        history.accepted(number);
        history.completing(owner, number, attempt);
        assert_eq!(history.missing().len(), 1);
        for (sequence, findings) in [(7, 0), (7, 0), (8, 1)] {
            history.output(attempt, sequence);
            assert_eq!((history.missing().len(), history.findings.len()), (0, findings));
        }
    }
}
