//! Prepares a queue for a new log start.
//!
//! Before records are deleted, their open messages are copied into new entries, and those that the
//! queue has not examined are skipped and counted. If the tier keeps the records, only messages that
//! are set aside get a copy, and only while there is room. They then need neither the store nor old
//! objects.

use std::cell::LazyCell;

use duramen_env::planted::{Planted, is_planted};
use duramen_types::Offset;

use super::CallError;
use super::messages::Messages;
use crate::call::Carry;
use crate::error::QueueError;
use crate::format::{Attachment, AttachmentKind, End, LedgerChange, Message};
use crate::records::Found;
use crate::round::{Phase, Round};

/// A queue cannot tell these apart: a tier that was switched off looks as if there had been none.
const TRIM_CAUSES: &str = "by delete-records, with a tier that was switched off or lost objects, \
                           or beyond retention.hold.bytes in a topic without a tier";

impl Messages {
    /// Copies some of the messages whose records will be deleted. Returns where to continue.
    pub(super) fn carry(
        &mut self,
        round: &mut Round<'_>,
        carry: Carry,
    ) -> Result<Option<Offset>, CallError> {
        round.offsets.start = round.offsets.start.max(carry.start_offset).min(round.offsets.end);
        self.skip_trimmed(round);
        // A trim keeps the objects of uncopied messages. The tier makes its own call to drop them.
        let drops_objects = carry.start_offset <= round.cold_end;
        self.copy_forward(round, carry, |round, offset, message| {
            // Only switching the tier off drops the objects of a backlog.
            let is_backlog = message.deliveries == 0 && !message.is_set_aside();
            if offset < round.cold_end && (is_backlog || !drops_objects) {
                return Ok(false);
            }
            if !self.can_read(round, offset) {
                return Err(QueueError::Examining(round.cold_end));
            }
            Ok(true)
        })
    }

    /// Like [`Self::carry`], for records that stay in the tier. Makes no new copy before `first`, and
    /// none after a record that is not loaded.
    pub(super) fn offload(
        &self,
        round: &mut Round<'_>,
        carry: Carry,
        first: Offset,
    ) -> Result<Option<Offset>, CallError> {
        let partition = round.partition;
        let has_room = LazyCell::new(|| partition.has_room_for_copies());
        let must_copy = round.must_copy_cold();
        self.copy_forward(round, carry, |round, offset, message| {
            let is_wanted = offset >= first && (must_copy || (message.is_set_aside() && *has_room));
            Ok(is_wanted && !round.awaits_tier && self.load_or_wait(round, offset))
        })
    }

    /// Renews the attachments before the new start. `wants_copy` decides for messages without a copy.
    fn copy_forward(
        &self,
        round: &mut Round<'_>,
        carry: Carry,
        wants_copy: impl Fn(&mut Round<'_>, Offset, &Message) -> Result<bool, QueueError>,
    ) -> Result<Option<Offset>, CallError> {
        let open = self.ledger.messages.starting_at(carry.from);
        for (offset, message) in open.take_while(|(offset, _)| *offset < carry.start_offset) {
            if !round.has_budget(Phase::Calls) {
                return Ok(Some(offset));
            }
            round.spend(1);
            let entry = |kind| self.ledger.attachments.entry(offset, kind);
            let is_copied = match entry(AttachmentKind::Record) {
                // A worker may have changed the headers, so the tier cannot replace a copy.
                Some(entry) => entry < carry.start_entry,
                None => wants_copy(round, offset, message)?,
            };
            if is_copied {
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
                "records were deleted before their delivery: {TRIM_CAUSES}"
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
            self.remove(round, offset, End::Trimmed);
        }
    }
}
