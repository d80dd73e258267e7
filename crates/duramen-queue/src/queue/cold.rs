//! Keeps a queue independent of the tier: each open message has its record on disk, in its original
//! entry or as a copy. Only the backlog waits for the tier, and never within a round.

use duramen_types::Offset;

use super::{CallError, Queue};
use crate::call::Call;
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, AttachmentKind, DeadCause, State};
use crate::records::Found;
use crate::round::{Phase, Round};

impl Queue {
    /// Returns the call in a form that needs no request, or rejects it until the tier has responded.
    pub(super) fn prepare_cold(
        &mut self,
        round: &mut Round<'_>,
        call: Call,
    ) -> Result<Call, CallError> {
        let mut is_ready = self.copy_inherited(round)?;
        if let Call::Explain(Some(offset)) = &call
            && *offset >= self.ledger.frontier
        {
            is_ready &= round.is_loaded(*offset);
        }
        Ok(match call {
            _ if !is_ready => return Err(QueueError::Examining(round.cold_end).into()),
            Call::Skip(to) => Call::Skip(round.locate_cold(to)?),
            Call::Reset { to, request } => Call::Reset { to: round.locate_cold(to)?, request },
            other => other,
        })
    }

    /// Copies the records of open messages that only the tier has, as after a restore. Returns whether
    /// all are copied.
    pub(super) fn copy_inherited(&mut self, round: &mut Round<'_>) -> Result<bool, ReadError> {
        while let Some(from) = self.uncopied {
            let next = self.ledger.messages.starting_at(from.max(round.offsets.start)).next();
            let next = next.map(|(offset, _)| offset).filter(|it| *it < round.cold_end);
            if let Some(offset) = next
                && self.ledger.attachments.entry(offset, AttachmentKind::Record).is_none()
                && !self.is_too_large(offset)
            {
                if !round.has_budget(Phase::Prepare) || !round.is_loaded(offset) {
                    return Ok(false);
                }
                if let Found::Record(stored) = self.record(round, offset)? {
                    round.attach(self.id, offset, Attachment::Record(stored));
                }
            }
            self.uncopied = next.map(Offset::next);
        }
        Ok(true)
    }

    /// Whether a message is a dead letter whose record cannot be copied.
    pub(super) fn is_too_large(&self, offset: Offset) -> bool {
        self.message(offset)
            .is_some_and(|it| matches!(it.state, State::Dead { cause: DeadCause::TooLarge, .. }))
    }
}
