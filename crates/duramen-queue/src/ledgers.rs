//! The replicated state of all queues in one partition. It depends only on the ledger entries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::{LedgerEntry, LedgerId, MetadataIndex, Offset};

use crate::error::DecodeError;
use crate::format::{
    self, AttachmentKind, Change, Encoder, LedgerChange, Message, Place, RouteChange,
};
use crate::ledger::Ledger;
use crate::limits;
use crate::outbox::Outbox;

/// The ledgers and the outbox of a partition. Clones share each ledger until it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledgers {
    pub(crate) ledgers: BTreeMap<LedgerId, Arc<Ledger>>,
    pub(crate) outbox: Outbox,
    newest: LedgerId,
    open_messages: usize,
}

/// The part of the log that the queues of a partition still need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needed {
    /// The first record that is open or not examined.
    pub record: Option<Offset>,
    /// The first record that is open.
    pub open_record: Option<Offset>,
    /// The first record that is not examined.
    pub backlog: Option<Offset>,
    /// The first entry with a copy or an error text of an open message.
    pub attachment: Option<LedgerEntry>,
    /// Size of all such copies and texts.
    pub attachment_bytes: u64,
    /// The attachments before this entry are only states of sessions, which no worker will ever end.
    pub states_until: LedgerEntry,
    /// The first entry with unsent outputs. It cannot be carried forward.
    pub output: Option<LedgerEntry>,
}

impl Ledgers {
    /// Builds a state without entries.
    #[cfg(test)]
    pub(crate) fn of(ledgers: BTreeMap<LedgerId, Arc<Ledger>>, newest: LedgerId) -> Self {
        let open_messages = ledgers.values().map(|ledger| ledger.load()).sum();
        Self { ledgers, outbox: Outbox::default(), newest, open_messages }
    }

    /// Builds a state that only counts open messages.
    #[cfg(test)]
    pub(crate) fn with_open_messages(open_messages: usize) -> Self {
        Self { open_messages, ..Self::default() }
    }

    /// Applies the next ledger entry of the log.
    ///
    /// # Errors
    /// [`DecodeError`] for bytes that no leader writes. The state is unusable afterwards.
    pub fn apply(&mut self, entry: LedgerEntry, payload: &[u8]) -> Result<(), DecodeError> {
        for change in format::decode(payload) {
            match to_reference(change?, entry) {
                Change::Ledger(id, change) => {
                    let ledger = Arc::make_mut(self.ledgers.entry(id).or_default());
                    self.open_messages -= ledger.load();
                    ledger.apply(&change);
                    self.open_messages += ledger.load();
                    self.newest = self.newest.max(id);
                }
                Change::Delete(id) => {
                    let removed = self.ledgers.remove(&id);
                    self.open_messages -= removed.map_or(0, |ledger| ledger.load());
                    self.newest = self.newest.max(id);
                }
                Change::Metadata(index) => {
                    self.newest = self.newest.max(LedgerId::new(index.get()))
                }
                Change::Route(destination, change) => self.outbox.apply(destination, &change),
            }
            if self.open_messages > limits::DECODED_MESSAGES_MAX {
                return Err(DecodeError::TooManyMessages);
            }
        }
        Ok(())
    }

    /// Encodes the state. The result is empty if the partition never had a queue.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let open: usize = self.ledgers.values().map(|ledger| ledger.load()).sum();
        assert_eq!(open, self.open_messages, "a checkpoint must have all open messages");
        let mut encoder = Encoder::default();
        if self.newest != LedgerId::ZERO && !self.ledgers.contains_key(&self.newest) {
            encoder.push(Change::Metadata(self.metadata_index()));
        }
        for (id, ledger) in &self.ledgers {
            ledger.snapshot().for_each(|change| encoder.push(Change::Ledger(*id, change)));
        }
        self.outbox.snapshot().for_each(|change| encoder.push(change));
        encoder.finish()
    }

    /// Decodes the result of [`Self::encode`].
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut ledgers = Self::default();
        ledgers.apply(LedgerEntry::ZERO, bytes)?;
        if is_planted(Planted::CheckpointWithoutLedger) {
            for ledger in ledgers.ledgers.values_mut().map(Arc::make_mut) {
                ledger.messages = Default::default();
                ledger.deferred = Default::default();
                ledger.attachments = Default::default();
            }
            ledgers.open_messages = ledgers.ledgers.values().map(|it| it.load()).sum();
        }
        Ok(ledgers)
    }

    /// The metadata that a leader must have before it uses the ledgers. Zero if there never was one.
    #[must_use]
    pub const fn metadata_index(&self) -> MetadataIndex {
        MetadataIndex::new(self.newest.get())
    }

    /// Metadata from before this index can only create ledgers with a higher id.
    pub(crate) const fn newest(&self) -> LedgerId {
        self.newest
    }

    /// Number of open messages in all ledgers.
    #[must_use]
    pub const fn open_messages(&self) -> usize {
        self.open_messages
    }

    /// What a trim may have to copy, in messages. States count by their size. Messages before
    /// `tier_end` count only if they have attachments.
    #[must_use]
    pub fn copied_messages(&self, tier_end: Offset) -> usize {
        let of = |it: &Arc<Ledger>| {
            it.messages.starting_at(tier_end).count()
                + it.attachments.count_before(tier_end)
                + usize::try_from(it.sessions.states.bytes).unwrap_or(usize::MAX)
                    / limits::SESSION_STATE_BYTES_MAX
        };
        self.ledgers.values().map(of).sum()
    }

    /// Whether there is no ledger and no unsent output.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ledgers.is_empty() && self.outbox.bytes == 0
    }

    /// Returns what retention must keep or carry forward, if the log starts at this offset.
    #[must_use]
    pub fn needed(&self, log_start: Offset) -> Needed {
        let ledgers = || self.ledgers.values();
        let first_open =
            |ledger: &Arc<Ledger>| Some(ledger.messages.starting_at(log_start).next()?.0);
        let attached = || ledgers().flat_map(|it| [&it.attachments, &it.sessions.states]);
        let of_messages = ledgers().filter_map(|it| it.attachments.oldest_entry()).min();
        let has_states = ledgers().any(|it| it.sessions.states.bytes > 0);
        let open_record = ledgers().filter_map(first_open).min();
        Needed {
            record: ledgers().map(|ledger| ledger.frontier).chain(open_record).min(),
            open_record,
            backlog: self.frontier(),
            attachment: attached().filter_map(|it| it.oldest_entry()).min(),
            attachment_bytes: attached().map(|it| it.bytes).sum(),
            states_until: if has_states {
                of_messages.unwrap_or(LedgerEntry::new(u64::MAX))
            } else {
                LedgerEntry::ZERO
            },
            output: self.outbox.oldest_entry(),
        }
    }

    /// Whether the rules of a queue could ever make several messages of one record.
    #[must_use]
    pub fn may_have_private_records(&self, id: LedgerId) -> bool {
        self.ledgers.get(&id).is_some_and(|it| it.routing.seal.is_some())
    }

    /// Whether a queue was ever reset.
    #[must_use]
    pub fn was_reset(&self, id: LedgerId) -> bool {
        self.ledgers.get(&id).is_some_and(|it| it.origin.resets > 0)
    }

    /// The first record that some queue has not examined.
    #[must_use]
    pub fn frontier(&self) -> Option<Offset> {
        self.ledgers.values().map(|it| it.frontier).min()
    }

    /// The first open message among some offsets that needs its record and has no copy of it.
    #[must_use]
    pub fn first_uncopied(&self, offsets: Range<Offset>) -> Option<Offset> {
        self.find_uncopied(&offsets, |_| true)
    }

    /// The first of these that is delayed, deferred or dead, or has failed.
    #[must_use]
    pub fn first_set_aside(&self, offsets: Range<Offset>) -> Option<Offset> {
        self.find_uncopied(&offsets, Message::is_set_aside)
    }

    /// The first of the others, which only wait for their turn or for their first worker.
    #[must_use]
    pub fn first_in_line(&self, offsets: Range<Offset>) -> Option<Offset> {
        self.find_uncopied(&offsets, |message| !message.is_set_aside())
    }

    /// Size of the copies and error texts of all open messages.
    #[must_use]
    pub fn attached_bytes(&self) -> u64 {
        self.ledgers.values().map(|it| it.attachments.bytes).sum()
    }

    fn find_uncopied(&self, offsets: &Range<Offset>, test: fn(&Message) -> bool) -> Option<Offset> {
        let firsts = self.ledgers.values().filter_map(|ledger| {
            let open = ledger.messages.starting_at(offsets.start);
            let open = open.take_while(|(offset, _)| *offset < offsets.end);
            open.filter(|(_, message)| test(message) && !message.is_too_large())
                .map(|(offset, _)| offset)
                .find(|it| ledger.attachments.entry(*it, AttachmentKind::Record).is_none())
        });
        firsts.min()
    }
}

/// Replaces the attachment or output in a change with a reference to the entry that contains it.
pub(crate) fn to_reference(change: Change, entry: LedgerEntry) -> Change {
    match change {
        Change::Ledger(id, LedgerChange::Attach(offset, attachment)) => {
            let place = Place::new(entry, attachment.bytes());
            Change::Ledger(id, LedgerChange::Attached(offset, attachment.kind(), place))
        }
        Change::Route(
            destination,
            RouteChange::Output(record) | RouteChange::PrivateOutput(record),
        ) => {
            let place = Place::new(entry, record.memory_bytes());
            Change::Route(destination, RouteChange::Unsent(place))
        }
        other => other,
    }
}
