//! Prepares a queue for a new log start. Open messages before it are copied into new entries.
//! Records that the queue has not examined are skipped and counted, unless the tier has them.

use duramen_env::planted::{Planted, is_planted};
use duramen_types::Offset;

use super::Queue;
use crate::call::Carry;
use crate::error::ReadError;
use crate::format::{Attachment, AttachmentKind, End, LedgerChange};
use crate::records::Found;
use crate::round::{Phase, Round};

impl Queue {
    /// Copies some of the messages. Returns where to continue.
    pub(super) fn carry(
        &mut self,
        round: &mut Round<'_>,
        carry: Carry,
    ) -> Result<Option<Offset>, ReadError> {
        if carry.start_offset > round.cold_end {
            round.offsets.start =
                round.offsets.start.max(carry.start_offset).min(round.offsets.end);
        }
        self.skip_trimmed(round);
        let offsets = self.ledger.messages.starting_at(carry.from).map(|(offset, _)| offset);
        for offset in offsets.take_while(|offset| *offset < carry.start_offset) {
            if !round.has_budget(Phase::Calls) {
                return Ok(Some(offset));
            }
            round.spend(1);
            let entry = |kind| self.ledger.attachments.entry(offset, kind);
            if entry(AttachmentKind::Record).is_none_or(|entry| entry < carry.start_entry) {
                match self.record(round, offset)? {
                    Found::Record(_) if is_planted(Planted::TrimWithoutCarry) => {}
                    Found::Record(it) => round.attach(self.id, offset, Attachment::Record(it)),
                    // A record that can never be delivered must not stop retention.
                    Found::TooLarge | Found::Trimmed | Found::Skipped => {}
                }
            }
            if entry(AttachmentKind::Error).is_some_and(|entry| entry < carry.start_entry) {
                let text = self.error_text(round, offset)?;
                round.attach(self.id, offset, Attachment::Error(text));
            }
        }
        let is_done = self.carry_states(round, carry.start_entry)?;
        Ok((!is_done).then(|| carry.from.max(carry.start_offset).saturating_add(1)))
    }

    /// Moves the frontier to the log start.
    pub(super) fn skip_trimmed(&mut self, round: &mut Round<'_>) {
        let start = round.offsets.start;
        let skipped = start.distance_from(self.ledger.frontier);
        if skipped > 0 {
            let (queue, (topic, partition)) = (&self.policy.queue, round.partition.name());
            tracing::warn!(
                queue, topic, %partition, records = skipped,
                "records were deleted before their delivery: see retention.hold.bytes"
            );
            self.write(round, LedgerChange::Count(End::Trimmed, skipped));
            self.write(round, LedgerChange::Frontier(start));
        }
    }

    /// Ends the open messages whose records a client has deleted.
    pub(super) fn end_deleted(&mut self, round: &mut Round<'_>) {
        while round.has_budget(Phase::Prepare)
            && let Some(offset) =
                self.ledger.messages.first().filter(|first| *first < self.first_offset)
        {
            self.end(round, offset, End::Trimmed);
        }
    }
}
