//! Applies the rules of a queue to the records that it reads.
//!
//! The result of an action replaces the record in the ledger, usually just before its first delivery. An
//! offset has only one message, so further results become [private records](crate::private) when the
//! message is due.

use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use duramen_record::PlainRecord;
use duramen_types::Offset;

use super::messages::Messages;
use super::mover::JOB_STEP;
use crate::error::ReadError;
use crate::format::{Attachment, DeadCause, LedgerChange, Message, Rule, StoredRecord};
use crate::partition::{Admission, Sponsor};
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::routes::{Candidate, Selected};
use crate::{headers, limits, private};

impl Messages {
    /// Applies the rules and the policy's forwarding to the records from an offset on.
    pub(crate) fn define_routing(
        &mut self,
        round: &mut Round<'_>,
        rules: Option<&[Rule]>,
        from: Offset,
    ) {
        let mut routing = self.ledger.routing.clone();
        routing.define(rules, self.policy.forwarded(), from);
        let has_actions = routing.has_actions();
        routing.rules.retain(|(_, offsets)| self.needs_rules(offsets, has_actions));
        while let Some(end) = routing.first_end()
            && (routing.load() > limits::RULES_LOAD
                || round.open_messages >= limits::ROOM_FOR_RULES)
        {
            tracing::warn!(queue = self.policy.queue, before = %end, "too many rules have changed: older messages pass without rules");
            routing.rules.retain(|(_, offsets)| offsets.end > end);
            routing.rules_from = routing.rules_from.max(Some(end));
        }
        if routing.multiplies() {
            routing.seal.get_or_insert_with(|| private::new_seal(self.id, round.now.time));
            self.index.unmultiplied.get_or_insert_default();
        }
        self.index.forward(&self.ledger, &self.policy, routing.forward_from);
        round.spend(routing.rules.len());
        let change = self.ledger.routing.change_to(routing);
        self.write(round, LedgerChange::Reroute(Box::new(change)));
    }

    fn needs_rules(&self, offsets: &Range<Offset>, has_actions: bool) -> bool {
        let first_open = self.ledger.messages.starting_at(offsets.start).next();
        offsets.start.max(self.ledger.frontier) < offsets.end
            || (has_actions && first_open.is_some_and(|(offset, _)| offset < offsets.end))
    }

    /// Examines records without a worker, so that copies appear and old rules can be forgotten.
    pub(super) fn follow_rules(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        if self.ledger.rules_load > limits::RULES_LOAD / 2
            && self.ledger.routing.first_end().is_some()
        {
            let ends = self.ledger.routing.rules.iter().map(|it| it.1.end);
            let last = ends.filter(|end| *end <= round.offsets.end).max();
            self.examine(round, |_, next| Some(next) < last)?;
        }
        if self.index.unmultiplied.is_none() {
            return Ok(());
        }
        self.promote_due(round);
        if self.may_copy_now(round) {
            self.examine(round, |it, _| it.awaits_copies())?;
        }
        while round.has_budget(Phase::Prepare)
            && let Some(offset) = self.first_unmultiplied()
            && let Some(message) = self.message(offset)
            && self.can_read(round, offset)
            && self.may_copy_now(round)
        {
            round.spend(1);
            if let Found::Record(stored) = self.record(round, offset)?
                && !self.is_expired(&stored, &message, round.now)
                && let Selected::Copies(first, further) =
                    self.select_again(round, &stored, &message)
                && !further.is_empty()
            {
                let stored = self.adopt(round, stored, first, further);
                self.follow_key(round, &stored, message);
            }
            if let Some(all) = &mut self.index.unmultiplied {
                all.remove(offset);
            }
        }
        Ok(())
    }

    fn first_unmultiplied(&self) -> Option<Offset> {
        self.index.unmultiplied.as_ref()?.first()
    }

    fn admit_copy(&self, round: &Round<'_>) -> Admission {
        let (topic, _) = round.partition.name();
        round.partition.admit_copy(Sponsor::Rules(&self.policy.queue), topic)
    }

    fn may_copy_now(&self, round: &Round<'_>) -> bool {
        round.has_outbox_room()
            && round.now.monotonic >= self.rules_due.get()
            && self.admit_copy(round) == Admission::Now
    }

    /// Whether the outbox or the quota allows no further copies. A full disk is no reason, because it
    /// may take workers or a purge to free it.
    fn is_copying_too_fast(&self, round: &Round<'_>) -> bool {
        let is_within_quota =
            matches!(self.admit_copy(round), Admission::Now | Admission::DiskFull);
        !round.has_outbox_room() || !is_within_quota
    }

    /// Returns the time at which the further copies need the next round.
    pub(super) fn copies_due(&self, round: &Round<'_>) -> Option<Duration> {
        let is_done = self.index.unmultiplied.as_ref()?.is_empty();
        let has_backlog = self.awaits_copies() && self.ledger.frontier < round.offsets.end;
        let is_held_up = has_backlog && !self.may_copy_now(round);
        if is_done && !is_held_up {
            return self.promotion_due(round);
        }
        Some(round.now.monotonic + JOB_STEP)
    }

    pub(super) fn awaits_copies(&self) -> bool {
        self.ledger.routing.multiplies() && self.index.in_line() < limits::SURVEYED_MESSAGES
    }

    /// Whether the rules wait for their owner's quota or the outbox. The queue then retries as it does
    /// for the tier.
    pub(super) fn pause_for_rules(&self, round: &mut Round<'_>) -> bool {
        let is_paused = round.now.monotonic < self.rules_due.get()
            || (self.ledger.routing.multiplies() && self.is_copying_too_fast(round));
        round.awaits_tier |= is_paused;
        is_paused
    }

    pub(super) fn select(&self, round: &mut Round<'_>, stored: &StoredRecord) -> Selected {
        let StoredRecord { record, append_time, .. } = stored;
        let Some(rules) = self.ledger.routing.rules_at(record.offset) else {
            return Selected::Unchanged;
        };
        let queue = &self.policy.queue;
        let mut work = 0;
        let selected = round
            .partition
            .select(&Candidate { queue, rules, record, append_time: *append_time }, &mut work);
        round.spend(work / limits::COMPARISONS_PER_WORK);
        work += self.unpaid_work.get();
        self.unpaid_work.set(work % limits::RULE_WORK_PER_REQUEST);
        if work >= limits::RULE_WORK_PER_REQUEST {
            let pause = round.partition.charge_rules(queue, work / limits::RULE_WORK_PER_REQUEST);
            self.rules_due.set(round.now.monotonic.saturating_add(pause));
        }
        // They must fit one entry.
        if let Selected::Copies(first, further) = &selected
            && further.iter().chain([first]).map(PlainRecord::memory_bytes).sum::<usize>()
                > round.records.message_bytes_max
        {
            return Selected::Failed("the copies that the rules make are too large together");
        }
        selected
    }

    /// Returns what the actions still make of an open message.
    pub(super) fn select_again(
        &self,
        round: &mut Round<'_>,
        stored: &StoredRecord,
        message: &Message,
    ) -> Selected {
        // A worker may have had the original while the queue could neither forward nor copy it.
        let is_final = message.deliveries > 0 && !self.index.forwards(stored.record.offset);
        if is_final || !self.ledger.routing.has_actions() {
            return Selected::Unchanged;
        }
        match self.select(round, stored) {
            Selected::Failed(_) if message.redrives > 0 => Selected::Unchanged,
            selected => selected,
        }
    }

    /// Returns the record and the key of a new message. Only a changed time to live cannot wait.
    pub(super) fn adopt_early(
        &mut self,
        round: &mut Round<'_>,
        stored: StoredRecord,
        first: PlainRecord,
        further: Vec<PlainRecord>,
    ) -> (StoredRecord, Option<NonZeroU64>) {
        let message = self.new_message(round, &stored);
        let is_purged = stored.record.offset < self.purged_before && !message.is_set_aside();
        if is_purged
            || self.index.forwards(stored.record.offset)
            || round.partition.topic_for_copies(&self.policy.queue).is_none()
        {
            return (stored, message.key);
        }
        let key = self.key_of(round, &first);
        let keeps_ttl = further
            .iter()
            .chain([&first])
            .all(|it| headers::ttl_ms(it) == headers::ttl_ms(&stored.record));
        // A scheduled message can still be canceled, with all its copies.
        if keeps_ttl || (message.is_set_aside() && !further.is_empty()) {
            return (stored, key);
        }
        let further = self.expire_copies(further, stored.append_time, round.now);
        (self.adopt(round, stored, first, further), key)
    }

    /// Returns the record to deliver, or `None` if the message has died or has another key now.
    pub(super) fn adopt_late(
        &mut self,
        round: &mut Round<'_>,
        stored: StoredRecord,
        message: Message,
    ) -> Option<StoredRecord> {
        let offset = stored.record.offset;
        let stored = match self.select_again(round, &stored, &message) {
            Selected::Nothing | Selected::Unchanged => return Some(stored),
            Selected::Failed(error) => {
                self.reject(round, offset, message, error.to_owned());
                return None;
            }
            Selected::Copies(first, further) => self.adopt(round, stored, first, further),
        };
        let has_moved = self.follow_key(round, &stored, message);
        (!has_moved).then_some(stored)
    }

    /// Gives a message the key of its new record. Returns whether it had another one.
    fn follow_key(
        &mut self,
        round: &mut Round<'_>,
        stored: &StoredRecord,
        message: Message,
    ) -> bool {
        let key = self.key_of(round, &stored.record);
        if key != message.key {
            self.set(round, stored.record.offset, Message { key, ..message });
        }
        key != message.key
    }

    fn adopt(
        &mut self,
        round: &mut Round<'_>,
        mut stored: StoredRecord,
        first: PlainRecord,
        further: Vec<PlainRecord>,
    ) -> StoredRecord {
        let Some(topic) = round.partition.topic_for_copies(&self.policy.queue) else {
            return stored;
        };
        for mut copy in further {
            headers::make_due(&mut copy);
            round.partition.charge_copy(Sponsor::Rules(&self.policy.queue), copy.memory_bytes());
            round.output_private(topic, self.owner(), copy);
        }
        stored.record = first;
        // An action may have changed the time to live.
        self.index.front = None;
        round.attach(self.id, stored.record.offset, Attachment::Record(stored.clone()));
        stored
    }

    /// Returns the record that a worker would get.
    pub(super) fn preview(
        &self,
        round: &mut Round<'_>,
        stored: StoredRecord,
        message: &Message,
    ) -> PlainRecord {
        match self.select_again(round, &stored, message) {
            Selected::Copies(first, _)
                if round.partition.topic_for_copies(&self.policy.queue).is_some() =>
            {
                first
            }
            _ => stored.record,
        }
    }

    /// Makes a dead letter with an error of the queue itself.
    pub(super) fn reject(
        &mut self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
        error: String,
    ) {
        self.dead_letter(round, offset, message, DeadCause::Rejected);
        round.attach(self.id, offset, Attachment::Error(error));
    }
}
