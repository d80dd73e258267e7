//! Stores the states of sessions in the log, and lists sessions.

use std::num::NonZeroU64;

use bytes::Bytes;
use duramen_types::{LedgerEntry, Timestamp};

use super::CallError;
use super::messages::Messages;
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, AttachmentKind, LedgerChange, Session};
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
        self.check_room_for_state(round, key, state.as_ref())?;
        self.store_state(round, key, session, state);
        Ok(())
    }

    pub(super) fn check_room_for_state(
        &self,
        round: &Round<'_>,
        key: NonZeroU64,
        state: Option<&Bytes>,
    ) -> Result<(), QueueError> {
        let Some(state) = state else { return Ok(()) };
        let sessions = &self.ledger.sessions;
        let is_new = sessions.all.get(&key).is_none_or(|it| it.state_at.is_none());
        if is_new && round.open_messages - self.ledger.messages.len() >= limits::ROOM_FOR_STATES {
            return Err(QueueError::TooManySessions);
        }
        let old_bytes = sessions.states.bytes_of(slot(key), AttachmentKind::State);
        let grows = Attachment::State(state.clone()).bytes() > old_bytes;
        if grows && sessions.states.bytes >= limits::STATES_BYTES {
            return Err(QueueError::TooManySessions);
        }
        Ok(())
    }

    /// Writes a session with its new state. The caller has checked the room.
    pub(super) fn store_state(
        &mut self,
        round: &mut Round<'_>,
        key: NonZeroU64,
        mut session: Session,
        state: Option<Bytes>,
    ) {
        session.state_at = state.is_some().then_some(round.now.time);
        self.write(round, LedgerChange::Session(key, Box::new(session)));
        match state {
            Some(state) => round.attach(self.id, slot(key), Attachment::State(state)),
            None => {
                let place = (self.id, slot(key), AttachmentKind::State);
                round.draft.contents.attachments.remove(&place);
            }
        }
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

    /// Counts the sessions that [`Self::session_names`] lists.
    pub(super) fn count_sessions(
        &mut self,
        round: &mut Round<'_>,
        since: Option<Timestamp>,
    ) -> Result<usize, CallError> {
        if since.is_some() {
            return Ok(self.ledger.sessions.all.values().filter(|it| it.state_at >= since).count());
        }
        self.find_all_keys(round)?;
        Ok(self.index.keys.heads().count())
    }

    fn find_all_keys(&mut self, round: &mut Round<'_>) -> Result<(), CallError> {
        self.promote_due(round);
        self.examine(round, |_, _| true)?;
        self.find_keys(round)?;
        if !round.has_budget(Phase::Prepare) || round.awaits_tier {
            return Err(QueueError::Examining(round.offsets.end).into());
        }
        Ok(())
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
        self.find_all_keys(round)?;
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
