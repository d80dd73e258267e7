//! Dead letters: their copies, their retention, and the jobs that redrive or drop them.
//!
//! A job's position changes in the same entry as its messages, so a new leader repeats nothing.

use std::time::Duration;

use duramen_types::{Offset, Timestamp};

use super::{CallError, Queue};
use crate::call::Ticket;
use crate::error::{QueueError, ReadError};
use crate::filter::Filter;
use crate::format::{
    DeadCause, End, Job, JobAction, JobState, LedgerChange, Message, Selection, State,
};
use crate::partition::Sponsor;
use crate::records::Found;
use crate::report::Counted;
use crate::round::{Phase, Round};
use crate::{headers, limits};

/// A job with a rate processes its messages in steps of at least this length.
const JOB_STEP: Duration = Duration::from_millis(20);

/// A job that was delayed catches up on at most this much time.
const JOB_CATCH_UP: Duration = Duration::from_millis(250);

/// A copy that must wait asks again after this time, because quotas and permissions can change.
const COPY_RETRY: Duration = Duration::from_secs(1);

impl Queue {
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

    /// Adds copies of new dead letters to the outbox. They usually stay in the ledger. While
    /// the owner of the setting lacks the permission or exceeds its quota, the copies wait.
    pub(super) fn copy_dead_letters(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        while round.has_budget(Phase::Prepare)
            && round.has_outbox_room()
            && self.copy_due <= round.now.monotonic
            && let Some(&offset) = self.index.uncopied.first()
            && let Some(message) = self.message(offset)
            && let State::Dead { cause, at, .. } = message.state
        {
            let (topic, sponsor) =
                (self.policy.dead_letter_topic.as_deref(), Sponsor::Owner(&self.policy.queue));
            let delay =
                topic.map(|it| round.partition.copy_delay(sponsor, it).unwrap_or(COPY_RETRY));
            if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                self.copy_due = round.now.monotonic + delay.min(COPY_RETRY);
                break;
            }
            if topic.is_some() && !self.can_read(round, offset) {
                break;
            }
            if let Some(topic) = topic.and_then(|name| round.partition.destination(name))
                && let Found::Record(mut copy) = self.record(round, offset)?
            {
                let (source, partition) = round.partition.name();
                let source = format!("{} {source}/{partition}/{offset}", self.policy.queue);

                copy.record.headers.retain(|(name, _)| !headers::TIMING.contains(&name.as_str()));
                copy.record.set_header(headers::DEAD_SOURCE, source);
                copy.record.set_header(headers::DEAD_CAUSE, cause.name());
                copy.record.set_header(headers::DEAD_ERROR, self.error_text(round, offset)?);
                if let Some(subscription) = &self.policy.subscription {
                    headers::add_pubsub_source(&mut copy.record, subscription, message.failures);
                }
                round.partition.charge_copy(sponsor, copy.record.memory_bytes());
                round.output_to_topic(topic, copy.record);
                if self.policy.moves_dead_letters {
                    self.end(round, offset, End::Moved);
                    continue;
                }
            }
            let state = State::Dead { cause, at, needs_copy: false };
            self.set(round, offset, Message { state, ..message });
        }
        Ok(())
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
    fn next_expiry(&self) -> Option<(Timestamp, Offset)> {
        let (at, offset) = self.index.dead.first()?;
        let time = at.saturating_add_millis(self.policy.dead_retention_ms?);
        (!self.index.uncopied.contains(offset)).then_some((time, *offset))
    }

    /// Returns the time at which the dead letters need the next round.
    pub(super) fn dead_letters_due(&self, round: &Round<'_>) -> Option<Duration> {
        let soon = round.now.monotonic + JOB_STEP;
        let expiry = self.next_expiry().map(|(time, _)| round.now.check_at(time));
        let copies = (!self.index.uncopied.is_empty()).then_some(self.copy_due.max(soon));
        let job = self.running_job().map(|_| self.job_due.max(soon));
        [expiry, copies, job].into_iter().flatten().min()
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

    pub(super) fn start_job(
        &mut self,
        round: &mut Round<'_>,
        ticket: Ticket,
        mut job: Box<Job>,
    ) -> Result<(), QueueError> {
        Filter::parse(&job.selection.filter)?;
        if self.ledger.job.as_ref().is_some_and(|last| last.id == job.id) {
            return Ok(());
        }
        if self.running_job().is_some() {
            return Err(QueueError::JobRunning);
        }
        let newest = self.index.dead.last().map_or(Timestamp::MIN, |(at, _)| *at);
        job.started_at = round.now.time.max(newest);
        self.job_due = round.now.monotonic;
        round.partition.sponsor_job(self.id, ticket);
        self.write(round, LedgerChange::Job(job));
        Ok(())
    }

    pub(super) fn stop_job(&mut self, round: &mut Round<'_>) {
        if let Some(job) = self.running_job() {
            let stopped = Job { state: JobState::Stopped, ..job.clone() };
            self.write(round, LedgerChange::Job(Box::new(stopped)));
        }
    }

    fn running_job(&self) -> Option<&Job> {
        self.ledger.job.as_deref().filter(|job| job.state == JobState::Running)
    }

    pub(super) fn run_job(&mut self, round: &mut Round<'_>) -> Result<(), ReadError> {
        let now = round.now.monotonic;
        let job = self.running_job().filter(|_| self.job_due <= now);
        let Some(mut job) = job.cloned() else { return Ok(()) };
        let filter = Filter::parse(&job.selection.filter).map_err(ReadError::new)?;
        self.job_due = self.job_due.max(now.saturating_sub(JOB_CATCH_UP));
        while job.state == JobState::Running && round.has_budget(Phase::Prepare) {
            let next = self.next_dead_letter(&job.selection).filter(|_| job.processed < job.total);
            let Some((offset, message)) = next else {
                job.state = JobState::Finished;
                break;
            };
            let needs_outbox = matches!(job.action, JobAction::MoveTo(_));
            if self.job_due > now || (needs_outbox && !round.has_outbox_room()) {
                break;
            }
            if let JobAction::MoveTo(topic) = &job.action {
                let Some(delay) = round.partition.copy_delay(Sponsor::Job(self.id), topic) else {
                    job.state = JobState::Stopped;
                    break;
                };
                if !delay.is_zero() {
                    self.job_due = now + delay.min(COPY_RETRY);
                    break;
                }
            }
            let needs_record = needs_outbox || !filter.matches_all();
            if needs_record && !self.can_read(round, offset) {
                break;
            }
            if self.matches(round, offset, &filter)?
                && matches!(message.state, State::Dead { at, .. } if at <= job.started_at)
                && is_selected(&job.selection, &message)
            {
                self.process(round, &mut job, offset, message)?;
            }
            job.selection.offsets.start = offset.next();
        }
        if self.running_job() != Some(&job) {
            self.write(round, LedgerChange::Job(Box::new(job)));
        }
        Ok(())
    }

    /// Applies a job's action to one dead letter.
    fn process(
        &mut self,
        round: &mut Round<'_>,
        job: &mut Job,
        offset: Offset,
        message: Message,
    ) -> Result<(), ReadError> {
        match &job.action {
            JobAction::Drop => self.end(round, offset, End::Dropped),
            JobAction::Redrive => {
                let Message { deliveries, key, .. } = message;
                let redrives = message.redrives.saturating_add(1);
                self.set(
                    round,
                    offset,
                    Message { deliveries, redrives, key, ..Message::default() },
                );
            }
            JobAction::MoveTo(topic) => {
                let Some(topic) = round.partition.destination(topic) else {
                    job.state = JobState::Stopped;
                    return Ok(());
                };
                let Found::Record(stored) = self.record(round, offset)? else { return Ok(()) };
                round.partition.charge_copy(Sponsor::Job(self.id), stored.record.memory_bytes());
                round.output_to_topic(topic, stored.record);
                self.end(round, offset, End::Moved);
            }
        }
        job.processed += 1;
        self.job_due = self.job_due.saturating_add(Duration::from_micros(job.interval_us));
        Ok(())
    }

    fn next_dead_letter(&self, selection: &Selection) -> Option<(Offset, Message)> {
        let messages = self.ledger.messages.starting_at(selection.offsets.start);
        let mut messages = messages.take_while(|(offset, _)| *offset < selection.offsets.end);
        let found = messages.find(|(_, message)| matches!(message.state, State::Dead { .. }));
        found.map(|(offset, message)| (offset, *message))
    }

    /// Whether the record of a message matches a filter.
    fn matches(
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

const fn is_selected(selection: &Selection, message: &Message) -> bool {
    selection.force || message.redrives < limits::REDRIVES_MAX
}
