//! Passes dead letters on: copies them to their topic or to the queues of their exchange, and runs the jobs
//! that redrive, move, resend or drop them.
//!
//! A job's position changes in the same entry as its messages, so a new leader repeats nothing.

use std::time::Duration;

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_types::{FeatureLevel, Timestamp};
use xxhash_rust::xxh3::xxh3_128;

use super::dead::is_selected;
use super::messages::Messages;
use crate::call::{Passed, Ticket};
use crate::error::{QueueError, ReadError};
use crate::filter::Filter;
use crate::format::{
    DeadCause, End, Job, JobAction, JobState, LedgerChange, Message, Resend, State, StoredRecord,
};
use crate::headers;
use crate::partition::{Admission, Destination, Sponsor};
use crate::records::Found;
use crate::round::{Phase, Round};
use crate::routes::Transfer;

/// A job with a rate processes its messages in steps of at least this length.
pub(super) const JOB_STEP: Duration = Duration::from_millis(20);

/// A job that was delayed catches up on at most this much time.
const JOB_CATCH_UP: Duration = Duration::from_millis(250);

/// What a job has done about its next message.
enum Step {
    Processed,
    Skipped,
    /// It tries again in a later round.
    Wait,
    End(JobState),
}

#[derive(Debug)]
pub(super) struct Mover {
    /// When the job may process its next message.
    job_due: Duration,
    /// When the next dead letter may be copied.
    copy_due: Duration,
    /// The user of the job. Below feature level 14, the ledger lacks it.
    sponsor: Bytes,
}

impl Mover {
    pub(super) const fn new(sponsor: Bytes, now: Duration) -> Self {
        Self { job_due: now, copy_due: now, sponsor }
    }

    /// Adds copies of new dead letters to the outbox. They usually stay in the ledger. While
    /// the owner of the setting lacks the permission or exceeds its quota, the copies wait.
    pub(super) fn copy_dead_letters(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        while round.has_budget(Phase::Prepare)
            && round.has_outbox_room()
            && self.copy_due <= round.now.monotonic
            && let Some(&offset) = messages.index.uncopied.first()
            && let Some(message) = messages.message(offset)
            && let State::Dead { cause, at, .. } = message.state
        {
            let (topic, sponsor) = (
                messages.policy.dead_letter_topic.as_deref(),
                Sponsor::Owner(&messages.policy.queue),
            );
            let admission =
                topic.map_or(Admission::Now, |it| round.partition.admit_copy(sponsor, it));
            if admission != Admission::Now {
                self.copy_due = round.now.monotonic + admission.wait();
                break;
            }
            if topic.is_some() && !messages.can_read(round, offset) {
                break;
            }
            if let Some(name) = topic
                && let Some(topic) = round.partition.destination(name)
                && let Found::Record(mut copy) = messages.record(round, offset)?
                && count_hop(
                    &mut copy.record,
                    cause,
                    &message,
                    round.partition.queue_count(topic.topic),
                ) == Route::Open
            {
                let (source, partition) = round.partition.name();
                let source = format!("{} {source}/{partition}/{offset}", messages.policy.queue);

                round.partition.unmark(
                    &messages.policy.queue,
                    name,
                    Transfer::DeadLetter,
                    &mut copy.record,
                );
                copy.record.headers.retain(|(name, _)| !headers::TIMING.contains(&name.as_str()));
                copy.record.set_header(headers::DEAD_SOURCE, source);
                copy.record.set_header(headers::DEAD_CAUSE, cause.name());
                copy.record.set_header(headers::DEAD_ERROR, messages.error_text(round, offset)?);
                round.partition.annotate(
                    &messages.policy.queue,
                    &mut copy.record,
                    message.failures,
                );
                round.partition.charge_copy(sponsor, copy.record.memory_bytes());
                round.output_to_topic(topic, copy.record);
                if messages.policy.moves_dead_letters {
                    messages.end(round, offset, End::Moved);
                    continue;
                }
            }
            let state = State::Dead { cause, at, needs_copy: false };
            messages.set(round, offset, Message { state, ..message });
        }
        Ok(())
    }

    /// Returns the time at which the dead letters need the next round.
    pub(super) fn due(&self, messages: &Messages, round: &Round<'_>) -> Option<Duration> {
        let soon = round.now.monotonic + JOB_STEP;
        let expiry = messages.next_expiry().map(|(time, _)| round.now.check_at(time));
        let copies = (!messages.index.uncopied.is_empty()).then_some(self.copy_due.max(soon));
        let job = messages.running_job().map(|_| self.job_due.max(soon));
        [expiry, copies, job].into_iter().flatten().min()
    }

    pub(super) fn start_job(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        ticket: Ticket,
        mut job: Box<Job>,
    ) -> Result<(), QueueError> {
        Filter::parse(&job.selection.filter)?;
        if messages.ledger.job.as_ref().is_some_and(|last| last.id == job.id) {
            return Ok(());
        }
        if messages.running_job().is_some() {
            return Err(QueueError::JobRunning);
        }
        if matches!(job.action, JobAction::Resend(_)) {
            messages.check_sessions(false)?;
        }
        let newest = messages.index.dead.last().map_or(Timestamp::MIN, |(at, _)| *at);
        job.started_at = round.now.time.max(newest);
        self.job_due = round.now.monotonic;
        if !matches!(job.action, JobAction::Redrive | JobAction::Drop) {
            self.sponsor = round.partition.user_of(ticket);
            if self.sponsor != messages.ledger.sponsor
                && round.partition.level() >= FeatureLevel::FOURTEEN
            {
                messages.write(round, LedgerChange::Sponsor(self.sponsor.clone()));
            }
        }
        messages.write(round, LedgerChange::Job(job));
        Ok(())
    }

    pub(super) fn run_job(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
    ) -> Result<(), ReadError> {
        let now = round.now.monotonic;
        let job = messages.running_job().filter(|_| self.job_due <= now);
        let Some(mut job) = job.cloned() else { return Ok(()) };
        let filter = Filter::parse(&job.selection.filter).map_err(ReadError::new)?;
        self.job_due = self.job_due.max(now.saturating_sub(JOB_CATCH_UP));
        while job.state == JobState::Running && round.has_budget(Phase::Prepare) {
            let step = match &job.action {
                _ if job.processed >= job.total => Step::End(JobState::Finished),
                JobAction::Resend(resend) => self.resend_next(messages, round, job.id, resend)?,
                _ => self.process_dead_letter(messages, round, &mut job, &filter)?,
            };
            match step {
                Step::Processed => {
                    job.processed += 1;
                    self.job_due =
                        self.job_due.saturating_add(Duration::from_micros(job.interval_us));
                }
                Step::Skipped => {}
                Step::Wait => break,
                Step::End(state) => job.state = state,
            }
        }
        if messages.running_job() != Some(&job) {
            messages.write(round, LedgerChange::Job(Box::new(job)));
        }
        Ok(())
    }

    fn process_dead_letter(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        job: &mut Job,
        filter: &Filter,
    ) -> Result<Step, ReadError> {
        let Some((offset, message)) = messages.next_dead_letter(&job.selection) else {
            return Ok(Step::End(JobState::Finished));
        };
        let needs_record = matches!(job.action, JobAction::MoveTo(_)) || !filter.matches_all();
        if self.job_due > round.now.monotonic || (needs_record && !messages.can_read(round, offset))
        {
            return Ok(Step::Wait);
        }
        let is_meant = messages.matches(round, offset, filter)?
            && matches!(message.state, State::Dead { at, .. } if at <= job.started_at)
            && is_selected(&job.selection, &message);
        let step = match &job.action {
            JobAction::Drop if is_meant => {
                messages.end(round, offset, End::Dropped);
                Step::Processed
            }
            JobAction::Redrive if is_meant => {
                let Message { deliveries, key, .. } = message;
                let redrives = message.redrives.saturating_add(1);
                messages.set(
                    round,
                    offset,
                    Message { deliveries, redrives, key, ..Message::default() },
                );
                Step::Processed
            }
            JobAction::MoveTo(topic) if is_meant => {
                match (round.partition.destination(topic), messages.record(round, offset)?) {
                    (None, _) => Step::End(JobState::Stopped),
                    (Some(to), Found::Record(stored)) => {
                        self.send(messages, round, (topic, to), stored.record, JobState::Stopped)
                    }
                    _ => Step::Skipped,
                }
            }
            _ => Step::Skipped,
        };
        if matches!(step, Step::Processed | Step::Skipped) {
            job.selection.offsets.start = offset.next();
        }
        Ok(step)
    }

    fn resend_next(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        job: u64,
        resend: &Resend,
    ) -> Result<Step, ReadError> {
        messages.promote_due(round);
        messages.examine(round, |it, _| it.index.oldest().is_none())?;
        let next = messages.index.oldest().and_then(|it| Some((it, messages.message(it)?)));
        let Some((offset, message)) = next else {
            let may_find_more = messages.has_backlog(round)
                || round.awaits_tier
                || !round.has_budget(Phase::Prepare);
            return Ok(if may_find_more { Step::Wait } else { Step::End(JobState::Finished) });
        };
        if self.job_due > round.now.monotonic || !messages.can_read(round, offset) {
            return Ok(Step::Wait);
        }
        let Some(StoredRecord { mut record, .. }) = messages.deliverable(round, offset, message)?
        else {
            return Ok(Step::Skipped);
        };
        let (topic, partition) = round.partition.name();
        // A header counts only if its queue does send dead letters here.
        let (queue, dead_topic) = match &resend.to {
            Some(queue) => (queue.clone(), None),
            None => (headers::dead_source(&record).unwrap_or_default().to_owned(), Some(topic)),
        };
        let resets = messages.ledger.origin.resets;
        let hash = xxh3_128(format!("{job} {resets} {topic}/{partition}/{offset}").as_bytes());
        let id = uuid::Builder::from_random_bytes(hash.to_be_bytes()).into_uuid();
        headers::renew(&mut record, id.to_string());
        record.timestamp = round.now.time;
        match round.partition.queue_destination(&queue, dead_topic, record.memory_bytes()) {
            Ok(to) => Ok(self.send(messages, round, (&queue, to), record, JobState::Failed)),
            Err(reason) => {
                tracing::warn!(queue = messages.policy.queue, %partition, %offset, reason, "could not resend a message");
                Ok(Step::End(JobState::Failed))
            }
        }
    }

    /// Ends a message with an output for a topic, if the job's user may write there now.
    fn send(
        &mut self,
        messages: &mut Messages,
        round: &mut Round<'_>,
        (topic, to): (&str, Destination),
        mut record: PlainRecord,
        if_denied: JobState,
    ) -> Step {
        let sponsor = match messages.running_job().map(|job| &job.action) {
            Some(JobAction::Resend(Resend { to: None, .. })) => {
                Sponsor::Return(&messages.policy.queue, &self.sponsor)
            }
            _ => Sponsor::Job(&messages.policy.queue, &self.sponsor),
        };
        let admission = round.partition.admit_copy(sponsor, topic);
        if admission == Admission::Denied {
            tracing::warn!(
                queue = messages.policy.queue,
                topic,
                "could not move a message: permission denied"
            );
            return Step::End(if_denied);
        }
        if admission != Admission::Now || !round.has_outbox_room() {
            self.job_due = round.now.monotonic + admission.wait();
            return Step::Wait;
        }
        round.partition.unmark(&messages.policy.queue, topic, Transfer::Job, &mut record);
        round.partition.charge_copy(sponsor, record.memory_bytes());
        messages.remove(round, record.offset, End::Moved);
        round.output_to_topic(to, record);
        Step::Processed
    }
}

/// Whether a dead letter may go on to the dead-letter topic.
#[derive(Debug, PartialEq, Eq)]
enum Route {
    Open,
    /// Queues that are full, or reject it without a worker, could pass it to each other forever.
    Circling,
}

/// Updates the number of hops in the copy of a dead letter, whose topic has this many queues.
fn count_hop(copy: &mut PlainRecord, cause: DeadCause, message: &Message, queues: usize) -> Route {
    if message.deliveries > 0 {
        copy.headers.retain(|(name, _)| name != headers::HOPS);
        return Route::Open;
    }
    // An expiry takes time, and a cycle of those is a common way to retry. But each
    // further queue of the topic would add a copy in every round.
    let is_instant = matches!(cause, DeadCause::Rejected | DeadCause::Overflow);
    let is_counted = is_instant || queues > 1;
    if !is_counted || copy.header(headers::DEAD_SOURCE).is_none() {
        return Route::Open;
    }
    let hops = headers::hops(copy);
    if hops >= crate::limits::FORWARD_HOPS {
        return Route::Circling;
    }
    copy.set_header(headers::HOPS, (hops + 1).to_string());
    Route::Open
}

/// Ends routed dead letters in the entry that has their copies. Returns `false` if there is no room yet.
pub(super) fn pass_on(messages: &mut Messages, round: &mut Round<'_>, all: Vec<Passed>) -> bool {
    // One batch has many destinations, so a failing one should not hold it up soon.
    let is_spacious = round.outbox_bytes < crate::limits::OUTBOX_BYTES_MAX / 2;
    let has_disk = round.partition.admit_copy(Sponsor::Checked, "") == Admission::Now;
    if !all
        .iter()
        .flat_map(|it| &it.outputs)
        .all(|it| has_disk && (is_spacious || round.has_room_to_forward(it.destination.topic)))
    {
        return false;
    }
    for Passed { offset, outputs, has_route } in all {
        if messages.message(offset).is_some_and(|it| matches!(it.state, State::Dead { .. })) {
            messages.end(round, offset, if has_route { End::Moved } else { End::Dropped });
            for mut output in outputs {
                round.name_cause(offset, &mut output.record);
                round.output(output.destination, output.record);
            }
        }
    }
    true
}
