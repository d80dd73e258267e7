//! The replicated state of one queue in one partition.
//!
//! `origin ≤ offset of an open message < frontier`. Every other message in that range has ended.

use std::collections::BTreeMap;

use bytes::Bytes;
use duramen_types::{LedgerEntry, Offset};
use serde::{Deserialize, Serialize};

use crate::duplicate_marks::DuplicateMarks;
use crate::format::{
    AttachmentKind, DeadCause, End, Job, JobAction, LedgerChange, Message, Origin, Place, Routing,
    Run, State, WorkerId,
};
use crate::limits::SESSION_WEIGHT;
use crate::offset_map::OffsetMap;
use crate::sessions::Sessions;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub(crate) origin: Origin,
    /// The first offset that the queue has not examined.
    pub(crate) frontier: Offset,
    pub(crate) messages: OffsetMap<Message>,
    pub(crate) attachments: Attachments,
    pub(crate) totals: Totals,
    /// The latest job, even if it has ended.
    pub(crate) job: Option<Box<Job>>,
    /// The user who has started the latest job that writes to a topic.
    pub(crate) sponsor: Bytes,
    /// The last active worker, if the queue has only one at a time.
    pub(crate) active: Option<WorkerId>,
    /// The deferred messages, also while they are leased.
    pub(crate) deferred: OffsetMap<()>,
    pub(crate) sessions: Sessions,
    pub(crate) marks: DuplicateMarks,
    pub(crate) routing: Routing,
    /// The size of the routing in open messages.
    pub(crate) rules_load: usize,
}

impl Ledger {
    /// The ledger's size in open messages.
    pub(crate) fn load(&self) -> usize {
        self.messages.len()
            + SESSION_WEIGHT * self.sessions.all.len()
            + self.marks.blocks().len()
            + self.rules_load
    }

    /// Applies a change. An `Attach` must be converted to `Attached` first, because only the caller
    /// knows its entry.
    pub(crate) fn apply(&mut self, change: &LedgerChange) {
        match change {
            LedgerChange::Begin(origin) => {
                let (origin, totals) = (*origin, self.totals);
                let routing = std::mem::take(&mut self.routing).after_reset();
                *self = Self {
                    rules_load: routing.load(),
                    routing,
                    origin,
                    frontier: origin.offset,
                    totals,
                    active: self.active,
                    // This job depends on no offset.
                    job: self.job.take().filter(|it| matches!(it.action, JobAction::Resend(_))),

                    sponsor: std::mem::take(&mut self.sponsor),
                    sessions: std::mem::take(&mut self.sessions),
                    ..Self::default()
                };
            }
            LedgerChange::Frontier(frontier) => self.frontier = *frontier,
            LedgerChange::Set(run, message) => {
                for offset in run.offsets() {
                    self.messages.insert(offset, *message);
                    match message.state {
                        State::Deferred => self.deferred.insert(offset, ()),
                        State::Leased { .. } => {}
                        _ => drop(self.deferred.remove(offset)),
                    }
                }
            }
            LedgerChange::End(run, end) => {
                for offset in run.offsets() {
                    self.messages.remove(offset);
                    self.deferred.remove(offset);
                    self.attachments.remove(offset, AttachmentKind::Record);
                    self.attachments.remove(offset, AttachmentKind::Error);
                    self.totals.add(*end, 1);
                }
            }
            LedgerChange::Count(end, count) => self.totals.add(*end, *count),
            LedgerChange::Active(worker) => self.active = Some(*worker),
            LedgerChange::Mark(block) => self.marks.add(*block),
            LedgerChange::Unmark(offset) => self.marks.remove_blocks_before(*offset),
            LedgerChange::Job(job) => self.job = Some(job.clone()),
            LedgerChange::Routing(routing) => {
                self.routing = Routing::clone(routing);
                self.rules_load = routing.load();
            }
            LedgerChange::Reroute(change) => {
                self.routing.apply(change);
                self.rules_load = self.routing.load();
            }
            LedgerChange::Sponsor(user) => self.sponsor = user.clone(),
            LedgerChange::Session(key, session) => self.sessions.replace(*key, session),
            LedgerChange::Attached(slot, AttachmentKind::State, place) => {
                self.sessions.attach(*slot, *place)
            }
            LedgerChange::Attached(offset, kind, place) => {
                if self.messages.get(*offset).is_some() {
                    self.attachments.insert(*offset, *kind, *place);
                }
            }
            LedgerChange::Worker(_) | LedgerChange::Attach(..) => {}
        }
        self.assert_invariants();
    }

    /// These hold after any changes, even those that no leader writes.
    fn assert_invariants(&self) {
        debug_assert!(
            self.deferred.len() <= self.messages.len(),
            "a deferred message must be open"
        );
        debug_assert!(
            self.attachments.places.len() <= 2 * self.messages.len(),
            "a copy and an error text must end with their message"
        );
        debug_assert!(
            self.sessions.states.places.len() <= self.sessions.all.len(),
            "a state must end with its session"
        );
    }

    /// Returns the routing, unless it is empty, as it is below feature level 14.
    pub(crate) fn stored_routing(&self) -> Option<Box<Routing>> {
        (self.routing != Routing::default()).then(|| Box::new(self.routing.clone()))
    }

    /// Returns the changes that rebuild this ledger.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = LedgerChange> {
        let totals = self.totals.iter().filter(|(_, count)| *count > 0);
        let is_recalled =
            |at: &Offset| self.messages.get(*at).is_some_and(|it| it.state != State::Deferred);
        let recalled = self.deferred.iter().map(|(at, ())| at).filter(is_recalled);
        let deferred = Message { state: State::Deferred, ..Message::default() };
        let messages = self.messages.iter();
        [LedgerChange::Begin(self.origin), LedgerChange::Frontier(self.frontier)]
            .into_iter()
            .chain(totals.map(|(end, count)| LedgerChange::Count(end, count)))
            .chain(self.job.clone().map(LedgerChange::Job))
            .chain((!self.sponsor.is_empty()).then(|| LedgerChange::Sponsor(self.sponsor.clone())))
            .chain(self.stored_routing().map(LedgerChange::Routing))
            .chain(self.active.map(LedgerChange::Active))
            .chain(recalled.map(move |at| LedgerChange::Set(Run::one(at), deferred)))
            .chain(messages.map(|(at, message)| LedgerChange::Set(Run::one(at), *message)))
            .chain(self.attachments.snapshot())
            .chain(self.sessions.snapshot())
            .chain(self.marks.blocks().map(LedgerChange::Mark))
    }
}

impl Message {
    /// Whether the message may stay open long after its neighbors, so that a copy is worthwhile.
    pub(crate) const fn is_set_aside(&self) -> bool {
        self.failures > 0 || !matches!(self.state, State::Ready | State::Leased { .. })
    }

    /// Whether the message is a dead letter whose record cannot be copied.
    pub(crate) const fn is_too_large(&self) -> bool {
        matches!(self.state, State::Dead { cause: DeadCause::TooLarge, .. })
    }
}

/// The places of the attachments of open messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attachments {
    places: BTreeMap<(Offset, AttachmentKind), Place>,
    /// Number of attachments in each entry.
    entries: BTreeMap<LedgerEntry, usize>,
    pub(crate) bytes: u64,
}

impl Attachments {
    pub(crate) fn entry(&self, offset: Offset, kind: AttachmentKind) -> Option<LedgerEntry> {
        self.places.get(&(offset, kind)).map(|place| place.entry)
    }

    pub(crate) fn bytes_of(&self, offset: Offset, kind: AttachmentKind) -> usize {
        self.places.get(&(offset, kind)).map_or(0, |place| place.bytes as usize)
    }

    pub(crate) fn count_before(&self, end: Offset) -> usize {
        self.places.keys().take_while(|(offset, _)| *offset < end).count()
    }

    pub(crate) fn oldest_entry(&self) -> Option<LedgerEntry> {
        self.entries.keys().next().copied()
    }

    pub(crate) fn snapshot(&self) -> impl Iterator<Item = LedgerChange> {
        self.places.iter().map(|((at, kind), place)| LedgerChange::Attached(*at, *kind, *place))
    }

    pub(crate) fn insert(&mut self, offset: Offset, kind: AttachmentKind, place: Place) {
        self.remove(offset, kind);
        self.places.insert((offset, kind), place);
        *self.entries.entry(place.entry).or_default() += 1;
        self.bytes += u64::from(place.bytes);
    }

    pub(crate) fn remove(&mut self, offset: Offset, kind: AttachmentKind) {
        let Some(place) = self.places.remove(&(offset, kind)) else { return };
        self.bytes -= u64::from(place.bytes);
        match self.entries.get_mut(&place.entry) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.entries.remove(&place.entry)),
        }
        debug_assert!(
            !self.places.is_empty() || (self.entries.is_empty() && self.bytes == 0),
            "removed attachments must not hold retention back"
        );
    }
}

/// How many messages have ended in each way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals([u64; End::ALL.len()]);

impl Totals {
    /// Returns the number of messages with this end.
    #[must_use]
    pub const fn get(&self, end: End) -> u64 {
        self.0[end as usize]
    }

    /// Returns each end with its number of messages.
    pub fn iter(&self) -> impl Iterator<Item = (End, u64)> {
        End::ALL.into_iter().zip(self.0)
    }

    const fn add(&mut self, end: End, count: u64) {
        self.0[end as usize] = self.get(end).saturating_add(count);
    }
}
