//! The replicated state of a queue's sessions: their locks, and the places of their states.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use duramen_types::{LedgerEntry, Offset};

use crate::format::{AttachmentKind, LedgerChange, Place, Session};
use crate::ledger::Attachments;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    pub(crate) all: BTreeMap<NonZeroU64, Session>,
    pub(crate) states: Attachments,
}

/// Returns the offset under which the state of a session is attached.
pub(crate) const fn slot(key: NonZeroU64) -> Offset {
    Offset::new(key.get())
}

impl Sessions {
    pub(crate) fn replace(&mut self, key: NonZeroU64, session: &Session) {
        if session.state_at.is_none() {
            self.states.remove(slot(key), AttachmentKind::State);
        }
        if session.state_at.is_none() && session.lock.is_none() {
            self.all.remove(&key);
        } else {
            self.all.insert(key, session.clone());
        }
    }

    pub(crate) fn attach(&mut self, slot: Offset, place: Place) {
        let session = NonZeroU64::new(slot.get()).and_then(|key| self.all.get(&key));
        if session.is_some_and(|it| it.state_at.is_some()) {
            self.states.insert(slot, AttachmentKind::State, place);
        }
    }

    /// Returns the entry with the state of a session.
    pub(crate) fn entry(&self, key: NonZeroU64) -> Option<LedgerEntry> {
        self.states.entry(slot(key), AttachmentKind::State)
    }

    pub(crate) fn snapshot(&self) -> impl Iterator<Item = LedgerChange> {
        let all =
            self.all.iter().map(|(key, it)| LedgerChange::Session(*key, Box::new(it.clone())));
        all.chain(self.states.snapshot())
    }
}
