//! Makes, counts and expires dead letters.

use duramen_types::{Offset, Timestamp};

use super::CallError;
use super::messages::Messages;
use crate::error::{QueueError, ReadError};
use crate::filter::Filter;
use crate::format::{DeadCause, End, Job, JobState, LedgerChange, Message, Selection, State};
use crate::limits;
use crate::records::Found;
use crate::report::Counted;
use crate::round::{Phase, Round};

impl Messages {
    /// Makes a message a dead letter.
    pub(super) fn dead_letter(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
        cause: DeadCause,
    ) {
        if self.policy.drops_dead_letters {
            return self.end(round, offset, End::Dropped);
        }
        let needs_copy = self.policy.dead_letter_topic.is_some();
        // Expired messages keep their order if the time is corrected.
        let last = self.index.dead.last().filter(|_| cause == DeadCause::Expired);
        let at = last.map_or(round.now.time, |(at, _)| round.now.time.max(*at));
        let state = State::Dead { cause, at, needs_copy };
        self.set(round, offset, Message { state, ..message });
    }

    pub(super) fn expire_dead_letters(&mut self, round: &mut Round<'_>) {
        while round.has_budget(Phase::Prepare)
            && let Some((time, offset)) = self.next_expiry()
            && time < round.now.reached
        {
            self.end(round, offset, End::Dropped);
        }
    }

    /// Returns the time at which `dead.retention` ends for the oldest dead letter, unless it needs a copy first.
    pub(super) fn next_expiry(&self) -> Option<(Timestamp, Offset)> {
        let (at, offset) = self.index.dead.first()?;
        let time = at.saturating_add_millis(self.policy.dead_retention_ms?);
        (!self.index.uncopied.contains(offset)).then_some((time, *offset))
    }

    pub(super) fn count(
        &self,
        round: &mut Round<'_>,
        mut selection: Selection,
    ) -> Result<Counted, CallError> {
        let filter = Filter::parse(&selection.filter)?;
        let mut counted = Counted::default();
        let start = selection.offsets.start;
        while let Some((offset, message)) = self.next_dead_letter(&selection) {
            if !round.has_budget(Phase::Prepare) {
                return Ok(Counted { next: Some(offset), ..counted });
            }
            if !filter.matches_all() && !self.can_read(round, offset) {
                if offset == start {
                    return Err(QueueError::Examining(round.cold_end).into());
                }
                return Ok(Counted { next: Some(offset), ..counted });
            }
            if self.matches(round, offset, &filter)? {
                let is_selected = is_selected(&selection, &message);
                counted.selected += u64::from(is_selected);
                counted.need_force += u64::from(!is_selected);
            }
            selection.offsets.start = offset.next();
        }
        Ok(counted)
    }

    pub(super) fn stop_job(&mut self, round: &mut Round<'_>) {
        if let Some(job) = self.running_job() {
            let stopped = Job { state: JobState::Stopped, ..job.clone() };
            self.write(round, LedgerChange::Job(Box::new(stopped)));
        }
    }

    pub(super) fn running_job(&self) -> Option<&Job> {
        self.ledger.job.as_deref().filter(|job| job.state == JobState::Running)
    }

    pub(super) fn next_dead_letter(&self, selection: &Selection) -> Option<(Offset, Message)> {
        let messages = self.ledger.messages.starting_at(selection.offsets.start);
        let mut messages = messages.take_while(|(offset, _)| *offset < selection.offsets.end);
        let found = messages.find(|(_, message)| matches!(message.state, State::Dead { .. }));
        found.map(|(offset, message)| (offset, *message))
    }

    /// Whether the record of a message matches a filter.
    pub(super) fn matches(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        filter: &Filter,
    ) -> Result<bool, ReadError> {
        round.spend(1);
        if filter.matches_all() {
            return Ok(true);
        }
        let found = self.record(round, offset)?;
        Ok(matches!(found, Found::Record(stored) if round.matches(filter, &stored.record)))
    }
}

pub(super) const fn is_selected(selection: &Selection, message: &Message) -> bool {
    selection.force || message.redrives < limits::REDRIVES_MAX
}
