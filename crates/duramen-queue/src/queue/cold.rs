//! Messages whose records are only in the tier. No round waits for the store: work that misses a
//! record starts to load it, and is repeated in a later round.

use duramen_types::Offset;

use super::{CallError, Queue};
use crate::call::Call;
use crate::error::QueueError;
use crate::format::AttachmentKind;
use crate::round::Round;

impl Queue {
    /// Returns the call in a form that needs no request, or rejects it until the tier has responded.
    pub(super) fn prepare_cold(
        &self,
        round: &mut Round<'_>,
        call: Call,
    ) -> Result<Call, CallError> {
        if let Call::Explain(Some(offset)) = &call
            && *offset >= self.ledger.frontier
            && !round.load_or_wait(*offset)
        {
            return Err(QueueError::Examining(round.cold_end).into());
        }
        Ok(match call {
            Call::Skip(to) => Call::Skip(round.locate_cold(to)?),
            Call::Reset { to, request } => Call::Reset { to: round.locate_cold(to)?, request },
            other => other,
        })
    }

    /// Whether the record of a message can be read next. Otherwise, starts to load it.
    pub(super) fn can_read(&self, round: &Round<'_>, offset: Offset) -> bool {
        offset >= round.cold_end
            || self.has_copy(round, offset)
            || self.is_too_large(offset)
            || round.can_read(offset)
    }

    /// Like [`Self::can_read`]. After a miss, the queue awaits the tier.
    pub(super) fn load_or_wait(&self, round: &mut Round<'_>, offset: Offset) -> bool {
        let is_loaded = self.can_read(round, offset);
        round.awaits_tier |= !is_loaded;
        is_loaded
    }

    /// Whether the ledger or this round's entry has a copy of a message's record.
    pub(super) fn has_copy(&self, round: &Round<'_>, offset: Offset) -> bool {
        let kind = AttachmentKind::Record;
        self.ledger.attachments.entry(offset, kind).is_some()
            || round.draft.contents.attachments.contains_key(&(self.id, offset, kind))
    }

    pub(super) fn is_too_large(&self, offset: Offset) -> bool {
        self.message(offset).is_some_and(|it| it.is_too_large())
    }
}
