//! Explains why a message is not delivered.

use duramen_types::Offset;

use super::Queue;
use crate::error::ReadError;
use crate::format::{DeadCause, End, Message};
use crate::policy::UNLIMITED_FAILURES;
use crate::report::{Explanation, Peeked, Reason, Status, time_text};
use crate::round::Round;

impl Queue {
    /// Explains a message, or the message that the queue would deliver next.
    pub(super) fn explain(
        &self,
        round: &mut Round<'_>,
        offset: Option<Offset>,
    ) -> Result<Explanation, ReadError> {
        let first_dead = || self.messages.ledger.messages.first();
        let next = || {
            self.messages
                .next_to_deliver(round)
                .or_else(|| self.messages.first_alive())
                .or_else(first_dead)
        };
        let Some(chosen) = offset.or_else(next) else {
            let text = match self.messages.ledger.origin.offset.distance_from(round.offsets.start) {
                0 => "the queue has no messages here".to_owned(),
                skipped => format!(
                    "the queue has no messages here; it starts after {skipped} older records, \
                     which `duramen queue reset NAME --to earliest` would deliver"
                ),
            };
            return Ok(Explanation::new(Reason::Empty, text));
        };
        let explanation = match offset {
            // The next record may be filtered or delayed, but it does not hold up the others.
            None if chosen >= self.messages.ledger.frontier => self.explain_ready(round, chosen),
            _ => self.explain_offset(round, chosen)?,
        };
        Ok(Explanation { offset: Some(chosen), ..explanation })
    }

    fn explain_offset(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
    ) -> Result<Explanation, ReadError> {
        let (start, end) = (self.messages.ledger.origin.offset, round.offsets.end);
        let has_ended =
            offset < self.messages.ledger.frontier && self.messages.message(offset).is_none();
        Ok(if offset >= end {
            Explanation::new(Reason::NotProduced, format!("the partition's next offset is {end}"))
        } else if offset < start {
            let text = format!(
                "the queue was created, purged or reset at offset {start}; `duramen queue reset` \
                 moves it back"
            );
            Explanation::new(Reason::BeforeStart, text)
        } else if has_ended && offset < round.offsets.start {
            Explanation::ended(End::Trimmed)
        } else if has_ended {
            Explanation::new(Reason::Ended(None), "the message is no longer open")
        } else {
            match self.messages.current_or_expected(round, offset)? {
                Ok(message) => self.explain_open(round, offset, message)?,
                Err(end) => Explanation::ended(end),
            }
        })
    }

    fn explain_open(
        &self,
        round: &mut Round<'_>,
        offset: Offset,
        message: Message,
    ) -> Result<Explanation, ReadError> {
        let Peeked { status, time, worker, cause, error, .. } =
            self.messages.peeked_without_record(round, offset, message)?;
        let when = time.map(time_text).unwrap_or_default();
        let attempt = message.failures.saturating_add(1);
        let attempt = match self.messages.policy.failures_max {
            UNLIMITED_FAILURES => format!("attempt {attempt}"),
            most => format!("attempt {attempt} of {most}"),
        };
        let error = if error.is_empty() { error } else { format!("; last error: {error}") };
        let worker = if worker.is_empty() { "a worker".into() } else { format!("worker {worker}") };
        let blocked_by = self.messages.index.blocker(offset, &message).map(|head| head.offset);
        let blocked_by = blocked_by.filter(|_| matches!(status, Status::Ready | Status::Parked));
        let (reason, text) = match (status, blocked_by) {
            (Status::Leased, _) => {
                (Reason::Leased, format!("{worker} holds {attempt} until {when}"))
            }
            (Status::Waiting, _) if time.is_none() => (
                Reason::Deferred,
                "a worker has deferred the message, and must ask for it by its number".to_owned(),
            ),
            (Status::Waiting, _) if message.deliveries == 0 => {
                (Reason::Scheduled, format!("the producer delayed the message until {when}"))
            }
            (Status::Waiting, _) => {
                (Reason::Retrying, format!("{attempt} is due at {when}{error}"))
            }
            (Status::Dead, _) => {
                let advice = match cause {
                    Some(DeadCause::TooLarge) => "only `duramen consume` and `replay` can read it",
                    _ => "`duramen dlq redrive` delivers it again",
                };
                let cause = cause.map_or("", DeadCause::name);
                (Reason::Dead, format!("dead letter since {when} ({cause}); {advice}{error}"))
            }
            (Status::Parked, Some(dead)) => (
                Reason::KeyParked,
                format!("the dead letter at offset {dead} has the same key: redrive or drop it"),
            ),
            (_, Some(open)) => {
                (Reason::KeyBusy, format!("the open message at offset {open} has the same key"))
            }
            (_, None) => return Ok(self.explain_ready(round, offset)),
        };
        Ok(Explanation { time, blocked_by, ..Explanation::new(reason, text) })
    }

    /// Explains a message that waits for nothing of its own.
    fn explain_ready(&self, round: &Round<'_>, offset: Offset) -> Explanation {
        let index = &self.messages.index;
        let leased = index.leases.len();
        let ahead = offset.distance_from(self.messages.ledger.frontier);
        if offset >= self.messages.ledger.frontier && !self.messages.has_room(round) {
            let text = format!(
                "the queue examines no more records: it has {} open messages ({} waiting, {} dead, \
                 {} parked, {} behind busy keys), and all queues of the partition have {}",
                self.messages.ledger.messages.len(),
                index.waiting.len(),
                index.dead.len(),
                index.keys.parked,
                index.keys.blocked,
                round.open_messages,
            );
            Explanation::new(Reason::LedgerFull, text)
        } else if let Some(refusal) = &self.forwarder.refusal {
            Explanation::new(Reason::NoWorker, format!("the queue cannot forward: {refusal}"))
        } else if index.forwards(offset) {
            Explanation::new(
                Reason::NotReached,
                "forwarding waits for its topic, for disk space or for its owner's quota",
            )
        } else if round.now.monotonic < self.messages.rules_due.get() {
            Explanation::new(
                Reason::NotReached,
                "the rules wait for their owner's quota of requests",
            )
        } else if self.messages.lease_room() == 0 {
            let text = format!("leased messages: {leased}; raise max.in.flight to allow more");
            Explanation::new(Reason::InFlightFull, text)
        } else if leased == 0 && self.waiters.is_empty() && !self.sessions.has_calls() {
            Explanation::new(Reason::NoWorker, "no worker asks for messages: start one")
        } else if ahead == 0 && !self.messages.can_read(round, offset) {
            let text =
                "the record is being loaded from the tier; if this lasts, run `duramen doctor`";
            Explanation::new(Reason::NotReached, text)
        } else if ahead > 0 {
            Explanation::new(Reason::NotReached, format!("records before this one: {ahead}"))
        } else {
            let text = "the workers are busy: add workers, or raise their concurrency";
            Explanation::new(Reason::NoCredit, text)
        }
    }
}
