//! Messages whose records are only in the tier. No round waits for the store: work that misses a
//! record starts to load it, and is repeated in a later round.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::Offset;

use super::CallError;
use super::messages::Messages;
use crate::call::Call;
use crate::error::QueueError;
use crate::format::AttachmentKind;
use crate::limits;
use crate::round::Round;

/// The records for which calls have recently waited.
#[derive(Debug, Default)]
pub(super) struct TierWaits(BTreeMap<Offset, TierWait>);

#[derive(Debug)]
struct TierWait {
    total: Duration,
    missed_at: Duration,
}

impl TierWaits {
    /// Notes that a record is still missing. Returns how long calls have waited for it.
    fn note(&mut self, offset: Offset, now: Duration) -> Duration {
        self.0.retain(|_, it| now < it.missed_at + limits::TIER_WAIT_KEPT);
        let wait =
            self.0.entry(offset).or_insert(TierWait { total: Duration::ZERO, missed_at: now });
        wait.total += now.saturating_sub(wait.missed_at).min(limits::TIER_WAIT_STEP_MAX);
        wait.missed_at = now;
        wait.total
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Messages {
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
        if !is_loaded {
            round.miss(offset);
        }
        is_loaded
    }

    /// Whether calls should wait for the tier beyond their deadlines. All calls share one grace for each
    /// record, so that a broken store does not keep workers from other partitions.
    pub(super) fn grants_tier_grace(&mut self, round: &Round<'_>) -> bool {
        if !round.awaits_tier {
            return false;
        }
        let offset = round.missed.or(self.index.unread).unwrap_or(self.ledger.frontier);
        self.tier_waits.note(offset, round.now.monotonic) < limits::EXAMINE_GRACE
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
