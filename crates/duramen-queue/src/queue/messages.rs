//! The open messages of a queue: keeps the ledger and its index consistent. The other parts of a queue
//! depend on this one.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::{LedgerId, Offset, Timestamp};

use super::cold::TierWaits;
use super::index::Index;
use super::roster::Roster;
use crate::call::{DeliveryId, Reply};
use crate::error::ReadError;
use crate::format::{
    Attachment, AttachmentKind, Change, End, LedgerChange, Message, Origin, Run, State,
};
use crate::ledger::Ledger;
use crate::offset_map::OffsetMap;
use crate::partition::Now;
use crate::policy::{Policy, Start};
use crate::private::Owner;
use crate::records::Found;
use crate::round::Round;

#[derive(Debug)]
pub(crate) struct Messages {
    pub(super) id: LedgerId,
    pub(crate) ledger: Ledger,
    pub(super) policy: Arc<Policy>,
    /// A client has deleted the records before this offset.
    pub(super) first_offset: Offset,
    pub(super) index: Index,
    /// The workers' credit, which spares messages from expiry and overflow.
    pub(super) roster: Roster,
    pub(super) tier_waits: TierWaits,
    /// When this leader first delivered the open messages to a worker that asks for that time.
    pub(super) first_times: OffsetMap<Timestamp>,
    /// For the messages that this leader last delivered in a series: the first delivery of that reply.
    pub(super) series: OffsetMap<DeliveryId>,
    /// A purge is about to remove the ready messages before this offset.
    pub(super) purged_before: Offset,
    /// The work of the rules that their owner has not paid for yet.
    pub(super) unpaid_work: Cell<usize>,
    /// When that owner is within its quota again.
    pub(super) rules_due: Cell<Duration>,
}

impl Messages {
    pub(super) fn new(id: LedgerId, mut ledger: Ledger, policy: &Arc<Policy>, now: Now) -> Self {
        plant_takeover_bugs(&mut ledger);
        Self {
            id,
            index: Index::of(&ledger, policy, now.monotonic),
            ledger,
            policy: Arc::clone(policy),
            first_offset: Offset::ZERO,
            roster: Roster::default(),
            tier_waits: TierWaits::default(),
            first_times: OffsetMap::default(),
            series: OffsetMap::default(),
            purged_before: Offset::ZERO,
            unpaid_work: Cell::default(),
            rules_due: Cell::default(),
        }
    }

    /// Applies new metadata. Returns whether it differs. A new policy restarts the leases.
    pub(crate) fn define(&mut self, policy: Arc<Policy>, first_offset: Offset, now: Now) -> bool {
        let is_new_policy = self.policy != policy;
        if is_new_policy {
            self.index = Index::of(&self.ledger, &policy, now.monotonic);
        }
        self.policy = policy;
        std::mem::replace(&mut self.first_offset, first_offset) != first_offset || is_new_policy
    }

    pub(super) fn reset(
        &mut self,
        round: &mut Round<'_>,
        to: Start,
        request: Option<u64>,
    ) -> Result<Reply, ReadError> {
        let last = self.ledger.origin;
        if last.resets > 0 && request == Some(last.request) {
            return Ok(Reply::Reset { offset: last.offset, removed: last.removed });
        }
        let offset = round.resolve(to)?;
        let open =
            self.ledger.messages.iter().take_while(|(open, _)| *open < offset).count() as u64;
        let removed = open + offset.distance_from(self.ledger.frontier);
        if let Some(request) = request {
            let resets = last.resets.wrapping_add(1);
            self.write(round, LedgerChange::Begin(Origin { offset, resets, request, removed }));
            self.index = Index::of(&self.ledger, &self.policy, round.now.monotonic);
            self.first_times = OffsetMap::default();
            self.series = OffsetMap::default();
            round
                .draft
                .contents
                .attachments
                .retain(|(id, _, kind), _| *id != self.id || *kind == AttachmentKind::State);
        }
        Ok(Reply::Reset { offset, removed })
    }

    /// Applies a change to the ledger and adds it to the round's entry.
    pub(super) fn write(&mut self, round: &mut Round<'_>, change: LedgerChange) {
        debug_assert!(
            !matches!(change, LedgerChange::Frontier(new) if new <= self.ledger.frontier),
            "only a reset may move the frontier back"
        );
        round.open_messages -= self.ledger.load();
        self.ledger.apply(&change);
        round.open_messages += self.ledger.load();
        round.write(Change::Ledger(self.id, change));
    }

    pub(super) const fn owner(&self) -> Owner {
        Owner::of(&self.ledger)
    }

    pub(super) fn message(&self, offset: Offset) -> Option<Message> {
        self.ledger.messages.get(offset).copied()
    }

    /// Opens or changes a message.
    pub(super) fn set(&mut self, round: &mut Round<'_>, offset: Offset, mut message: Message) {
        if matches!(message.state, State::Ready | State::Waiting { .. })
            && self.ledger.deferred.get(offset).is_some()
        {
            message.state = State::Deferred;
        }
        if let Some(old) = self.message(offset) {
            // A damaged ledger can have messages beyond its frontier, which are opened again.
            debug_assert!(
                message.deliveries >= old.deliveries || offset >= self.ledger.frontier,
                "the number of a delivery must not be used twice"
            );
            self.index.remove(offset, &old, &self.policy);
        }
        self.index.insert(offset, &message, &self.policy, round.now.monotonic);
        self.write(round, LedgerChange::Set(Run::one(offset), message));
    }

    pub(super) fn end(&mut self, round: &mut Round<'_>, offset: Offset, end: End) {
        if let Some(old) = self.message(offset) {
            self.index.remove(offset, &old, &self.policy);
        }
        self.index.ready.forget(offset);
        self.first_times.remove(offset);
        self.series.remove(offset);
        round.draft.contents.attachments.remove(&(self.id, offset, AttachmentKind::Record));
        self.write(round, LedgerChange::End(Run::one(offset), end));
    }

    /// Reads the record of a message from its copy, or from its place in the log. The caller has
    /// checked [`Self::can_read`].
    pub(super) fn record(&self, round: &mut Round<'_>, offset: Offset) -> Result<Found, ReadError> {
        match self.attachment(round, offset, AttachmentKind::Record)? {
            Some(Attachment::Record(stored)) => Ok(Found::Record(stored)),
            _ if offset < round.cold_end && self.is_too_large(offset) => Ok(Found::TooLarge),
            _ => round.records.record(round.partition, offset, self.owner()),
        }
    }

    /// Reads the last error of a message; empty if there is none.
    pub(super) fn error_text(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<String, ReadError> {
        match self.attachment(round, offset, AttachmentKind::Error)? {
            Some(Attachment::Error(text)) => Ok(text),
            _ => Ok(String::new()),
        }
    }

    pub(super) fn attachment(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        kind: AttachmentKind,
    ) -> Result<Option<Attachment>, ReadError> {
        let key = (self.id, offset, kind);
        if let Some(new) = round.draft.contents.attachments.get(&key) {
            return Ok(Some(new.clone()));
        }
        let places = match kind {
            AttachmentKind::State => &self.ledger.sessions.states,
            _ => &self.ledger.attachments,
        };
        let Some(entry) = places.entry(offset, kind) else { return Ok(None) };
        Ok(round.records.entry(round.partition, entry)?.attachments.get(&key).cloned())
    }
}

/// Damages the ledger of a new leader if the process has one of these deliberate bugs.
fn plant_takeover_bugs(ledger: &mut Ledger) {
    let bugs = [Planted::ForgetDeliveries, Planted::ExpireAtTakeover, Planted::ForgetDue];
    let Some(bug) = bugs.into_iter().find(|bug| is_planted(*bug)) else { return };
    for (offset, &(mut message)) in ledger.messages.clone().iter() {
        match (bug, &mut message.state) {
            (Planted::ForgetDeliveries, _) => message.failures = 0,
            (Planted::ExpireAtTakeover, State::Leased { lease_ms }) => *lease_ms = 0,
            (Planted::ForgetDue, State::Waiting { .. }) => message.state = State::Ready,
            _ => {}
        }
        ledger.messages.insert(offset, message);
    }
}
