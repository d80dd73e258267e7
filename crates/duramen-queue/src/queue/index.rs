//! Finds open messages by their state. A new leader builds this index from the ledger alone, and so
//! does a queue after a new policy or a reset.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{Offset, Timestamp};

use super::duplicates::Duplicates;
use super::expiry::Lifetime;
use super::keys::{Head, Keys, Rank, Role};
use super::ready::Ready;
use crate::format::{DeadCause, Message, State};
use crate::ledger::Ledger;
use crate::offset_map::OffsetMap;
use crate::policy::Policy;

#[derive(Debug, Default)]
pub(super) struct Index {
    /// The deliverable messages, except suspects.
    pub(super) ready: Ready,
    /// The first open message whose priority and size are still unknown.
    pub(super) unread: Option<Offset>,
    /// The deliverable messages that may crash their worker.
    pub(super) suspects: OffsetMap<()>,
    pub(super) leases: OffsetMap<Lease>,
    /// The ready messages from here on are `outgoing`. `None` unless the queue can forward them.
    pub(super) forward_from: Option<Offset>,
    /// The messages to forward. No worker gets them, and no key holds them back.
    pub(super) outgoing: OffsetMap<()>,
    /// If rules can make several copies: the ready messages for which this leader has not tried that yet.
    pub(super) unmultiplied: Option<OffsetMap<()>>,
    /// The workers that hold a suspect.
    pub(super) suspect_holders: BTreeSet<Arc<str>>,
    /// When to look for expired leases.
    pub(super) lease_check: Option<Duration>,
    /// The waiting messages by their due time.
    pub(super) waiting: BTreeSet<(Timestamp, Offset)>,
    /// The dead letters by the time of their death.
    pub(super) dead: BTreeSet<(Timestamp, Offset)>,
    /// Those that have expired or overflowed, which a listener can claim.
    pub(super) claimable: BTreeSet<(Timestamp, Offset)>,
    /// The dead letters that the dead-letter topic still needs.
    pub(super) uncopied: BTreeSet<Offset>,
    pub(super) keys: Keys,
    /// The number of deferred messages that are not leased.
    pub(super) deferred: usize,
    /// In a queue with sessions: the living messages whose key is unknown or unusable.
    pub(super) keyless: OffsetMap<()>,
    /// The message that expires next, as far as the queue has read it.
    pub(super) front: Option<(Offset, Lifetime)>,
    /// Since when a priority queue has unread records.
    pub(super) behind_since: Option<Duration>,
    /// The recent message ids, once the queue has examined a record.
    pub(super) duplicates: Option<Duplicates>,
}

#[derive(Clone, Debug)]
pub(super) struct Lease {
    /// The start of the delivery on the monotonic clock.
    pub(super) since: Duration,
    /// The end on the monotonic clock.
    pub(super) end: Duration,
    /// `None` if the worker has no name, or an earlier leader granted the lease.
    pub(super) worker: Option<Arc<str>>,
    /// Whether the worker has finished the message before an earlier one of its series.
    pub(super) is_done: bool,
    /// Whether the worker has shortened it, to have the message delivered again sooner.
    pub(super) is_shortened: bool,
}

impl Index {
    pub(super) fn of(ledger: &Ledger, policy: &Policy, now: Duration) -> Self {
        let unread = ledger.messages.first().filter(|_| policy.looks_ahead());
        let mut index = Self {
            unread,
            unmultiplied: ledger.routing.multiplies().then(OffsetMap::default),
            forward_from: ledger.routing.forward_from,
            ..Self::default()
        };
        for (offset, message) in ledger.messages.iter() {
            index.insert(offset, message, policy, now);
        }
        index
    }

    /// Decides which ready messages are forwarded.
    pub(super) fn forward(&mut self, ledger: &Ledger, policy: &Policy, from: Option<Offset>) {
        if std::mem::replace(&mut self.forward_from, from) == from {
            return;
        }
        for (offset, message) in ledger.messages.iter().filter(|(_, it)| it.state == State::Ready) {
            self.remove(offset, message, policy);
            self.insert(offset, message, policy, Duration::ZERO);
        }
    }

    pub(super) fn forwards(&self, offset: Offset) -> bool {
        self.forward_from.is_some_and(|from| offset >= from)
    }

    /// The number of messages that only wait for their turn.
    pub(super) const fn in_line(&self) -> usize {
        self.ready.len() + self.keys.blocked + self.outgoing.len()
    }

    pub(super) fn insert(
        &mut self,
        offset: Offset,
        message: &Message,
        policy: &Policy,
        now: Duration,
    ) {
        if message.state == State::Ready && self.forwards(offset) {
            return self.outgoing.insert(offset, ());
        }
        if policy.has_sessions
            && message.key.is_none()
            && !matches!(message.state, State::Dead { .. })
        {
            self.keyless.insert(offset, ());
        }
        if let Some(all) = &mut self.unmultiplied
            && message.state == State::Ready
            && message.deliveries == 0
        {
            all.insert(offset, ());
        }
        let role = match message.state {
            State::Deferred => {
                self.deferred += 1;
                Role::Busy
            }
            State::Ready if policy.is_suspect(message) => Role::Suspect,
            State::Ready => Role::Ready,
            State::Leased { lease_ms } => {
                let end = now + Duration::from_millis(lease_ms.into());
                let lease =
                    Lease { since: now, end, worker: None, is_done: false, is_shortened: false };
                self.leases.insert(offset, lease);
                self.lease_check = Some(self.lease_check.map_or(end, |check| check.min(end)));
                Role::Busy
            }
            State::Waiting { due } => {
                self.waiting.insert((due, offset));
                Role::Busy
            }
            State::Dead { at, needs_copy, cause } => {
                if matches!(cause, DeadCause::Expired | DeadCause::Overflow) {
                    self.claimable.insert((at, offset));
                }
                self.dead.insert((at, offset));
                self.uncopied.extend(needs_copy.then_some(offset));
                Role::Dead
            }
        };
        let heads = match message.key.filter(|_| policy.is_ordered(message)) {
            Some(key) => self.keys.set(key, (rank(message), offset), Some(role)),
            None => [None, Some(Head { offset, role })],
        };
        self.replace_head(heads);
    }

    pub(super) fn remove(&mut self, offset: Offset, message: &Message, policy: &Policy) {
        if self.outgoing.remove(offset).is_some() {
            return;
        }
        self.keyless.remove(offset);
        if let Some(all) = &mut self.unmultiplied {
            all.remove(offset);
        }
        match message.state {
            State::Deferred => self.deferred -= 1,
            State::Ready => {
                self.ready.remove(offset);
                self.suspects.remove(offset);
            }
            State::Leased { .. } => {
                let worker = self.leases.remove(offset).and_then(|lease| lease.worker);
                if let Some(worker) = worker.filter(|_| policy.is_suspect(message)) {
                    self.suspect_holders.remove(&worker);
                }
            }
            State::Waiting { due } => {
                self.waiting.remove(&(due, offset));
            }
            State::Dead { at, .. } => {
                self.dead.remove(&(at, offset));
                self.claimable.remove(&(at, offset));
                self.uncopied.remove(&offset);
            }
        }
        if let Some(key) = message.key.filter(|_| policy.is_ordered(message)) {
            let heads = self.keys.set(key, (rank(message), offset), None);
            self.replace_head(heads);
        }
    }

    /// The number of messages in all states.
    pub(super) fn len(&self) -> usize {
        let ready = self.ready.len() + self.suspects.len() + self.keys.blocked + self.keys.parked;
        ready
            + self.leases.len()
            + self.waiting.len()
            + self.deferred
            + self.dead.len()
            + self.outgoing.len()
    }

    /// The deliverable message with the lowest offset, which may be a suspect.
    pub(super) fn oldest(&self) -> Option<Offset> {
        self.ready.oldest().into_iter().chain(self.suspects.first()).min()
    }

    /// Returns the earlier message of its key for which a ready message waits.
    pub(super) fn blocker(&self, offset: Offset, message: &Message) -> Option<Head> {
        if self.outgoing.get(offset).is_some() {
            return None;
        }
        self.keys.head(message.key?).filter(|head| head.offset != offset)
    }

    /// Makes a ready message deliverable although later ones of its key are leased.
    pub(super) fn let_pass(&mut self, key: NonZeroU64, offset: Offset) {
        let heads = self.keys.let_pass(key, offset);
        self.replace_head(heads);
    }

    fn replace_head(&mut self, [old, new]: [Option<Head>; 2]) {
        if old == new {
            return;
        }
        match old {
            Some(Head { offset, role: Role::Ready }) => drop(self.ready.remove(offset)),
            Some(Head { offset, role: Role::Suspect }) => drop(self.suspects.remove(offset)),
            _ => {}
        }
        match new {
            Some(Head { offset, role: Role::Ready }) => self.ready.insert(offset),
            Some(Head { offset, role: Role::Suspect }) => self.suspects.insert(offset, ()),
            _ => {}
        }
    }
}

const fn rank(message: &Message) -> Rank {
    match message.state {
        State::Leased { .. } => Rank::Leased,
        _ if message.deliveries > 0 => Rank::Started,
        _ => Rank::New,
    }
}
