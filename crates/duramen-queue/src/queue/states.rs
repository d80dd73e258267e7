//! Stores the states of sessions in the log, and lists sessions.

use std::num::NonZeroU64;

use bytes::Bytes;
use duramen_types::{LedgerEntry, Timestamp};

use super::CallError;
use super::messages::Messages;
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, AttachmentKind, LedgerChange};
use crate::limits;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::sessions::slot;

impl Messages {
    pub(super) fn state(
        &self,
        round: &mut Round<'_>,
        key: NonZeroU64,
    ) -> Result<Option<Bytes>, ReadError> {
        let Some(Attachment::State(state)) =
            self.attachment(round, slot(key), AttachmentKind::State)?
        else {
            return Ok(None);
        };
        Ok(Some(state))
    }

    pub(super) fn set_state(
        &mut self,
        round: &mut Round<'_>,
        key: NonZeroU64,
        state: Option<Bytes>,
        number: u64,
    ) -> Result<(), QueueError> {
        let mut session = self.session(key);
        if let Some(lock) = session.lock.as_mut().filter(|_| number > 0)
            && std::mem::replace(&mut lock.written, number) >= number
        {
            return Ok(());
        }
        if state.is_some()
            && session.state_at.is_none()
            && round.open_messages - self.ledger.messages.len() >= limits::ROOM_FOR_STATES
        {
            return Err(QueueError::TooManySessions);
        }
        let (state, states) = (state.map(Attachment::State), &self.ledger.sessions.states);
        if states.bytes >= limits::STATES_BYTES
            && state
                .as_ref()
                .is_some_and(|it| it.bytes() > states.bytes_of(slot(key), AttachmentKind::State))
        {
            return Err(QueueError::TooManySessions);
        }
        session.state_at = state.is_some().then_some(round.now.time);
        self.write(round, LedgerChange::Session(key, Box::new(session)));
        match state {
            Some(state) => round.attach(self.id, slot(key), state),
            None => drop(round.draft.contents.attachments.remove(&(
                self.id,
                slot(key),
                AttachmentKind::State,
            ))),
        }
        Ok(())
    }

    /// Copies some of the states that are before a new log start. Returns whether none remains.
    pub(super) fn carry_states(
        &self,
        round: &mut Round<'_>,
        start: LedgerEntry,
    ) -> Result<bool, ReadError> {
        let sessions = &self.ledger.sessions;
        for key in sessions
            .all
            .keys()
            .filter(|key| sessions.entry(**key).is_some_and(|entry| entry < start))
        {
            if !round.has_budget(Phase::Calls) {
                return Ok(false);
            }
            if let Some(state) = self.state(round, *key)? {
                round.attach(self.id, slot(*key), Attachment::State(state));
            }
        }
        Ok(true)
    }

    pub(super) fn session_names(
        &mut self,
        round: &mut Round<'_>,
        since: Option<Timestamp>,
        skip: usize,
    ) -> Result<Vec<Vec<u8>>, CallError> {
        if since.is_some() {
            let changed = self.ledger.sessions.all.values().filter(|it| it.state_at >= since);
            return Ok(changed
                .skip(skip)
                .take(limits::LISTED_SESSIONS)
                .map(|it| it.name.clone())
                .collect());
        }
        self.promote_due(round);
        self.examine(round, |_, _| true)?;
        self.find_keys(round)?;
        if !round.has_budget(Phase::Prepare) || round.awaits_tier {
            return Err(QueueError::Examining(round.offsets.end).into());
        }
        let mut names = Vec::new();
        for head in self.index.keys.heads().skip(skip).take(limits::LISTED_SESSIONS) {
            if !round.has_budget(Phase::Deliver) {
                break;
            }
            if !self.can_read(round, head.offset) {
                if names.is_empty() {
                    return Err(QueueError::Examining(round.cold_end).into());
                }
                break;
            }
            if let Found::Record(stored) = self.record(round, head.offset)? {
                names.extend(stored.record.key.map(|key| key.to_vec()));
            }
        }
        Ok(names)
    }
}
