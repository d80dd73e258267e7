//! Moves the frontier: decides for each new record whether and when it is delivered.

use duramen_types::{Offset, Timestamp};

use super::CallError;
use super::duplicates::Duplicates;
use super::messages::Messages;
use super::ready::Facts;
use crate::error::{QueueError, ReadError};
use crate::format::{Attachment, DeadCause, End, LedgerChange, Message, State, StoredRecord};
use crate::partition::{Now, first_appended_since};
use crate::policy::Start;
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::routes::Selected;
use crate::{headers, limits};

impl Messages {
    /// Examines records while `is_needed` holds, as far as the limits allow.
    pub(super) fn examine(
        &mut self,
        round: &mut Round<'_>,
        is_needed: impl Fn(&Self, Offset) -> bool,
    ) -> Result<(), ReadError> {
        let mut next = self.ledger.frontier;
        if next >= round.offsets.end || !is_needed(self, next) || !round.load_or_wait(next) {
            return Ok(());
        }
        if next < round.cold_end && round.must_copy_cold() && !round.partition.has_room_for_copies()
        {
            round.awaits_tier = true;
            return Ok(());
        }
        // If this does not finish, the round has no budget left for the loop, or awaits the tier.
        self.read_duplicate_window(round)?;
        while next < round.offsets.end
            && round.has_budget(Phase::Prepare)
            && self.has_room(round)
            && is_needed(self, next)
            && !self.pause_for_rules(round)
            && !round.awaits_tier
            && round.load_or_wait(next)
        {
            self.examine_one(round, next)?;
            next = self.pass_removed(round, next);
        }
        if next > self.ledger.frontier {
            self.write(round, LedgerChange::Frontier(next));
            self.advance_duplicate_window(round);
        }
        Ok(())
    }

    /// Examines the start of the backlog, so that a summary counts it exactly.
    pub(super) fn survey(&mut self, round: &mut Round<'_>) -> Result<(), CallError> {
        let most = if self.policy.ttl_ms.is_some() {
            limits::SURVEYED_EXPIRING_MESSAGES
        } else {
            limits::SURVEYED_MESSAGES
        };
        self.examine(round, |it, _| it.index.in_line() < most)?;
        self.find_keys(round)?;
        Ok(())
    }

    /// Returns the offset to examine after another one. A long run of removed records is passed at once,
    /// because an old compacted topic has billions of them.
    fn pass_removed(&mut self, round: &mut Round<'_>, examined: Offset) -> Offset {
        let next = examined.next();
        let end =
            round.records.empty_until(examined).map_or(next, |end| end.min(round.offsets.end));
        let count = end.distance_from(next);
        if count <= u8::MAX.into() {
            return next;
        }
        self.write(round, LedgerChange::Count(End::Filtered, count));
        end
    }

    /// Whether the queue may open another message.
    pub(super) fn has_room(&self, round: &Round<'_>) -> bool {
        let open = self.ledger.messages.len();
        // The holder of a session needs its messages, however many of other sessions come first.
        let has_room_for_keys = if self.policy.has_sessions {
            round.open_messages < limits::ROOM_FOR_SESSION_MESSAGES
        } else {
            self.index.keys.blocked < limits::BLOCKED_MESSAGES_MAX
        };
        (open < limits::OPEN_MESSAGES_RESERVED && round.open_messages < limits::ROOM_FOR_RULES)
            || (open < limits::OPEN_MESSAGES_MAX
                && round.open_messages < limits::PARTITION_OPEN_MESSAGES_MAX
                && has_room_for_keys)
    }

    fn examine_one(&mut self, round: &mut Round<'_>, offset: Offset) -> Result<(), ReadError> {
        match round.records.record(round.partition, offset, self.owner())? {
            Found::Trimmed => self.end(round, offset, End::Trimmed),
            Found::Skipped => self.end(round, offset, End::Filtered),
            Found::TooLarge => {
                self.dead_letter(round, offset, Message::default(), DeadCause::TooLarge)
            }
            Found::Record(stored) if !round.passes(&self.policy.filter, &stored) => {
                self.end(round, offset, End::Filtered);
            }
            Found::Record(stored) => self.open(round, stored),
        }
        Ok(())
    }

    /// Opens the message of a record that matches the filter, unless it ends at once.
    fn open(&mut self, round: &mut Round<'_>, stored: StoredRecord) {
        let offset = stored.record.offset;
        if self.index.duplicates.as_mut().is_some_and(|ids| ids.insert(&stored)) {
            return self.end(round, offset, End::Duplicate);
        }
        let message = self.new_message(round, &stored);
        let (stored, key) = match self.select(round, &stored) {
            Selected::Nothing => return self.end(round, offset, End::Filtered),
            Selected::Failed(error) => {
                return self.reject(round, offset, message, error.to_owned());
            }
            Selected::Unchanged => (stored, message.key),
            Selected::Copies(first, further)
                if further.is_empty() && self.leaves_its_home(round, &stored.record, &first) =>
            {
                let error = "a rule that sets the session id needs a topic with one partition";
                return self.reject(round, offset, message, error.to_owned());
            }
            Selected::Copies(first, further) => self.adopt_early(round, stored, first, further),
        };
        let message = Message { key, ..message };
        if self.policy.looks_ahead() {
            self.index.ready.learn(offset, Facts::of(&stored.record, &self.policy));
        }
        if message.state == State::Ready && self.is_expired(&stored, &message, round.now) {
            self.expire(round, offset, message);
        } else {
            self.set(round, offset, message);
        }
        if offset < round.cold_end && round.must_copy_cold() && self.message(offset).is_some() {
            round.attach(self.id, offset, Attachment::Record(stored));
        }
    }

    /// Returns the first state of a record's message.
    pub(super) fn new_message(&self, round: &Round<'_>, stored: &StoredRecord) -> Message {
        let millis = |name| headers::millis(&stored.record, name).filter(|millis| *millis > 0);
        let scheduled = millis(headers::DELIVER_AT).map(Timestamp::from_millis);
        let delay = millis(headers::DELAY).max(headers::postponement(&stored.record));
        let delayed = delay.map(|ms| stored.append_time.saturating_add_millis(ms));
        let due = scheduled.max(delayed).filter(|due| *due >= round.now.reached);
        let state = due.map_or(State::Ready, |due| State::Waiting { due });
        Message { state, key: self.key_of(round, &stored.record), ..Message::default() }
    }

    /// Reads the priorities and sizes of the open messages, which an earlier leader had in memory.
    pub(super) fn read_facts(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        while round.has_budget(Phase::Prepare)
            && let Some(from) = self.index.unread
        {
            let next = self.ledger.messages.starting_at(from).next().map(|(offset, _)| offset);
            if next.is_some_and(|offset| !self.can_read(round, offset)) {
                break;
            }
            if let Some(offset) = next
                && let Found::Record(stored) = self.record(round, offset)?
            {
                self.index.ready.learn(offset, Facts::of(&stored.record, &self.policy));
            }
            self.index.unread = next.map(Offset::next);
            round.spend(1);
        }
        Ok(())
    }

    /// Whether the queue can examine another record.
    pub(super) fn has_backlog(&self, round: &Round<'_>) -> bool {
        self.ledger.frontier < round.offsets.end && self.has_room(round) && !round.awaits_tier
    }

    /// Whether deliveries must wait, because an unread record may come first.
    pub(super) fn is_reading_ahead(&self, now: Now) -> bool {
        self.index.behind_since.is_some_and(|since| now.monotonic < since + limits::READ_AHEAD_TIME)
    }

    /// Examines all records, as far as the round allows.
    pub(super) fn read_ahead(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        self.examine(round, |_, _| true)?;
        // Facts that wait for the tier must not keep the queue from examining new records.
        round.awaits_tier |= self.index.unread.is_some_and(|offset| offset < round.cold_end);
        let is_behind = self.policy.priority_max > 0
            && (self.index.unread.is_some() || self.has_backlog(round) || round.awaits_tier);
        self.index.behind_since =
            is_behind.then(|| self.index.behind_since.unwrap_or(round.now.monotonic));
        Ok(())
    }

    /// Reads the message ids before the frontier that an earlier leader had in memory.
    fn read_duplicate_window(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        let Some(window_ms) = self.policy.duplicate_window_ms else { return Ok(()) };
        let frontier = self.ledger.frontier;
        let first = frontier.saturating_sub(limits::DUPLICATE_RECORDS_MAX);
        let first = first.max(self.ledger.origin.offset).max(round.offsets.start);
        let owner = self.owner();
        let duplicates = match &mut self.index.duplicates {
            Some(duplicates) => duplicates,
            None => {
                let time = round.partition.append_time(frontier)?.unwrap_or(round.now.time);
                let since = time.saturating_add_millis(-window_ms);
                let start = Start::Time(since);
                let is_cold = first < round.cold_end.min(frontier);
                let located = if is_cold { round.locate_cold(start) } else { Ok(start) };
                let next = match located {
                    Ok(Start::Offset(offset)) => offset.min(frontier),
                    Ok(_) => first_appended_since(round.partition, first..frontier, since)?,
                    Err(_) => return Ok(()),
                };
                self.index.duplicates.insert(Duplicates::new(window_ms, &self.policy, next))
            }
        };
        duplicates.next = duplicates.next.max(first);
        while duplicates.next < frontier
            && round.has_budget(Phase::Prepare)
            && round.load_or_wait(duplicates.next)
        {
            if let Found::Record(stored) =
                round.records.record(round.partition, duplicates.next, owner)?
                && round.passes(&self.policy.filter, &stored)
            {
                duplicates.insert_examined(&stored, &self.ledger.marks);
            }
            duplicates.next = duplicates.next.next();
            round.spend(1);
        }
        Ok(())
    }

    /// Ends a message at a user's request. Returns whether it was open.
    pub(super) fn cancel(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<bool, CallError> {
        self.cancel_if(round, offset, |_| true)
    }

    /// Like [`Self::cancel`], for a message that its producer has delayed until later.
    pub(super) fn unschedule(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<bool, CallError> {
        let now = round.now.reached;
        self.cancel_if(round, offset, |it| {
            it.deliveries == 0 && matches!(it.state, State::Waiting { due } if due >= now)
        })
    }

    fn cancel_if(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        is_meant: impl Fn(Message) -> bool,
    ) -> Result<bool, CallError> {
        if offset >= round.offsets.end {
            return Ok(false);
        }
        self.examine(round, |_, next| next <= offset)?;
        if offset >= self.ledger.frontier {
            let has_room = self.has_room(round);
            let error = if has_room { QueueError::Examining } else { QueueError::LedgerFull };
            return Err(error(offset).into());
        }
        let is_open = self.message(offset).is_some_and(is_meant);
        if is_open {
            self.remove(round, offset, End::Canceled);
        }
        Ok(is_open)
    }
}
