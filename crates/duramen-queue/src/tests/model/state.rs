//! What the model knows, and which messages are next. Times are milliseconds since [`START`].

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::*;

/// The size of the largest deliverable message in these runs.
pub(super) const BYTES_MAX: usize = 4_000;

#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) record: PlainRecord,
    pub(super) at: u64,
}

impl Stored {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.record.header(name).map(|bytes| str::from_utf8(bytes).unwrap())
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.header(name)?.parse().ok().filter(|number| *number > 0)
    }

    pub(super) fn is_too_large(&self) -> bool {
        value(&self.record).len() > BYTES_MAX
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum State {
    Ready,
    /// Until a time that the queue chooses from this range.
    Waiting(RangeInclusive<u64>),
    Leased(Lease),
    Deferred,
    Dead {
        cause: DeadCause,
        at: u64,
        needs_copy: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Lease {
    pub(super) since: u64,
    pub(super) length: u64,
    pub(super) end: u64,
    /// Empty if the leader does not know it.
    pub(super) worker: String,
    /// Whether the worker has finished it before an earlier message of its series.
    pub(super) is_done: bool,
    pub(super) is_shortened: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) stored: Stored,
    pub(super) key: Option<u8>,
    pub(super) state: State,
    pub(super) deliveries: u32,
    pub(super) failures: u16,
    pub(super) redrives: u8,
    /// Whether a lease has expired since a worker last judged it. A release is no judgment.
    pub(super) is_unanswered: bool,
    pub(super) is_deferred: bool,
    /// Whether it does not wait for the leased messages of its key while it is ready.
    pub(super) passes: bool,
    /// The call that last took it as part of a series.
    pub(super) series: Option<Ticket>,
    pub(super) error: String,
}

impl Message {
    pub(super) fn new(stored: Stored, key: Option<u8>, state: State) -> Self {
        Self {
            stored,
            key,
            state,
            deliveries: 0,
            failures: 0,
            redrives: 0,
            is_unanswered: false,
            is_deferred: false,
            passes: false,
            series: None,
            error: String::new(),
        }
    }

    pub(super) fn lease(&self) -> Option<&Lease> {
        if let State::Leased(lease) = &self.state { Some(lease) } else { None }
    }

    pub(super) fn is_leased(&self) -> bool {
        self.lease().is_some()
    }

    pub(super) fn is_dead(&self) -> bool {
        matches!(self.state, State::Dead { .. })
    }
}

/// What has happened in the current round.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) call: Option<Call>,
    pub(super) replies: BTreeMap<Ticket, Response>,
    /// The dead letters that the call has selected, and that the queue has not handled yet.
    pub(super) selected: BTreeSet<u64>,
    pub(super) canceled: u64,
    pub(super) resent: u64,
    pub(super) has_changes: bool,
    /// Whether the queue has removed a message by itself, which can uncover others.
    pub(super) has_removed: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) rules: Rules,
    pub(super) now: u64,
    /// All records, including those before `log_start`.
    pub(super) log: Vec<Stored>,
    pub(super) log_start: u64,
    pub(super) origin: u64,
    pub(super) forward_from: Option<u64>,
    pub(super) frontier: u64,
    pub(super) resets: u32,
    pub(super) open: BTreeMap<u64, Message>,
    pub(super) ended: [u64; End::ALL.len()],
    pub(super) outputs: Vec<PlainRecord>,
    pub(super) waiters: BTreeMap<Ticket, workers::Waiter>,
    pub(super) active: workers::Active,
    pub(super) sessions: sessions::Sessions,
    pub(super) round: Progress,
    pub(super) reached: RefCell<BTreeSet<reached::Case>>,
}

impl Model {
    pub(super) fn log_end(&self) -> u64 {
        self.log.len() as u64
    }

    pub(super) fn stored(&self, offset: u64) -> &Stored {
        &self.log[usize::try_from(offset).unwrap()]
    }

    pub(super) fn message(&mut self, offset: u64) -> &mut Message {
        self.open.get_mut(&offset).unwrap()
    }

    pub(super) fn find(&self, test: impl Fn(&Message) -> bool) -> Vec<u64> {
        self.open.iter().filter(|(_, it)| test(it)).map(|(offset, _)| *offset).collect()
    }

    pub(super) fn end(&mut self, offset: u64, end: End) {
        self.open.remove(&offset);
        self.ended[end as usize] += 1;
        self.reach_variant("end", &end);
    }

    pub(super) fn bury(&mut self, offset: u64, cause: DeadCause) {
        if self.rules.is("dead.letters", "drop") {
            self.effect("dead.letters");
            return self.end(offset, End::Dropped);
        }
        self.reach_variant("cause", &cause);
        let needs_copy = !self.rules.is("dead.letters", "keep");
        self.message(offset).passes = false;
        self.message(offset).state = State::Dead { cause, at: self.now, needs_copy };
        self.message(offset).is_deferred = false;
    }

    pub(super) fn is_outgoing(&self, offset: u64) -> bool {
        self.open[&offset].state == State::Ready
            && self.forward_from.is_some_and(|from| offset >= from)
    }

    pub(super) fn outgoing(&self) -> Vec<u64> {
        self.open.keys().copied().filter(|it| self.is_outgoing(*it)).collect()
    }

    /// Whether a message holds back the later ones of its key.
    pub(super) fn is_in_line(&self, message: &Message) -> bool {
        match message.state {
            State::Ready | State::Leased(_) => true,
            State::Waiting(_) => message.deliveries > 0,
            State::Deferred | State::Dead { cause: DeadCause::Expired, .. } => false,
            State::Dead { .. } => self.rules.is("poison", "park"),
        }
    }

    /// Returns the messages of a key in their order. A delayed one joins behind those that began.
    pub(super) fn line(&self, key: Option<u8>) -> Vec<u64> {
        let mut line = self.find(|it| key.is_some() && it.key == key && self.is_in_line(it));
        line.retain(|it| !self.is_outgoing(*it));
        line.sort_by_cached_key(|it| (!self.open[it].is_leased(), self.open[it].deliveries == 0));
        line.sort_by_key(|it| !(self.open[it].passes && self.open[it].state == State::Ready));
        line
    }

    /// Returns the first message of a key that is not leased, if it is ready.
    pub(super) fn next_of(&self, key: Option<u8>) -> Option<u64> {
        let next = self.line(key).into_iter().find(|it| !self.open[it].is_leased());
        next.filter(|it| self.open[it].state == State::Ready && !self.is_suspect(*it))
    }

    /// Returns the ready messages that no other one holds back, oldest first.
    pub(super) fn deliverable(&self) -> Vec<u64> {
        let mut firsts = BTreeMap::new();
        let mut ready = self.find(|it| it.state == State::Ready);
        ready.retain(|it| !self.is_outgoing(*it));
        ready.retain(|offset| {
            let key = self.open[offset].key;
            key.is_none() || firsts.entry(key).or_insert_with(|| self.line(key)[0]) == offset
        });
        ready
    }

    /// Returns those that are no suspects, in the order of their delivery.
    pub(super) fn upcoming(&self) -> Vec<u64> {
        let mut upcoming = self.deliverable();
        upcoming.retain(|offset| !self.is_suspect(*offset));
        upcoming.sort_by_cached_key(|offset| self.place(*offset));
        upcoming
    }

    pub(super) fn place(&self, offset: u64) -> (Reverse<u64>, u64) {
        let given = self.open[&offset].stored.number("duramen-priority");
        (Reverse(given.map_or(0, |it| it.min(self.rules.most("max.priority") as u64))), offset)
    }

    pub(super) fn is_suspect(&self, offset: u64) -> bool {
        let message = &self.open[&offset];
        let failures = usize::from(message.failures);
        message.is_unanswered
            && !self.rules.is_strict()
            && (failures >= 2 || failures + 1 >= self.rules.most("max.deliveries"))
    }

    pub(super) fn lease_room(&self) -> usize {
        self.rules.most("max.in.flight").saturating_sub(self.find(Message::is_leased).len())
    }

    pub(super) fn is_due(&self, message: &Message) -> bool {
        matches!(&message.state, State::Waiting(due) if *due.end() < self.now)
    }

    pub(super) fn is_expired(&self, offset: u64) -> bool {
        let Message { stored, redrives, .. } = &self.open[&offset];
        let start = stored.at + stored.number("duramen-postpone").unwrap_or(0);
        let lifetimes = [stored.number("ttl"), self.rules.millis("ttl")];
        *redrives == 0 && lifetimes.into_iter().flatten().any(|ttl| start + ttl < self.now)
    }

    pub(super) fn is_immediate(&self, offset: u64) -> bool {
        let message = &self.open[&offset];
        message.redrives == 0 && message.stored.header("duramen-immediate").is_some()
    }

    pub(super) fn is_exhausted(&self, offset: u64) -> bool {
        usize::from(self.open[&offset].failures) >= self.rules.most("max.deliveries")
    }

    pub(super) fn bytes(&self, offsets: &[u64]) -> usize {
        let stored = offsets.iter().map(|offset| &self.open[offset].stored);
        stored.filter(|it| !it.is_too_large()).map(|it| value(&it.record).len()).sum()
    }

    /// Returns the setting for which these ready messages are too many.
    pub(super) fn exceeded(&self, offsets: &[u64]) -> Option<&'static str> {
        let sizes = [("max.length", offsets.len()), ("max.length.bytes", self.bytes(offsets))];
        sizes.into_iter().find(|(name, size)| *size > self.rules.most(name)).map(|(name, _)| name)
    }
}
