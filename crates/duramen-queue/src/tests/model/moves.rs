//! Follows the moves whose time the queue chooses, and checks that the rules allow each of them.

use super::*;
use crate::format::{self, State as Written};

const TIMING: [&str; 5] = ["delay", "deliver-at", "ttl", "duramen-postpone", "duramen-immediate"];

/// Stands for the id that the queue chooses for a resent message.
pub(super) const NEW_ID: &str = "new id";

/// A message after a change of the ledger.
type After = Result<format::Message, End>;

impl Model {
    /// Ignores the changes that the model predicts. The comparison after the round checks those.
    pub(super) fn follow(&mut self, offset: u64, before: Option<format::Message>, after: After) {
        self.round.has_changes = true;
        if before.is_none() {
            self.examine(offset, after);
        }
        let Some(message) = self.open.get(&offset) else { return };
        let is_overdue = message.lease().is_some_and(|lease| lease.end <= self.now);
        let is_recall = matches!(self.round.call, Some(Call::Recall(..)));
        match (before.map(|it| it.state), after.map(|it| it.state)) {
            (_, Err(End::Canceled)) => self.cancel(offset),
            _ if after.is_ok_and(|it| it.deliveries > message.deliveries) => self.deliver(offset),
            (_, Ok(Written::Leased { .. })) => {}
            (Some(Written::Leased { .. }), _) if is_overdue => self.expire_leases(),
            (Some(Written::Leased { .. }), _) if !is_recall => {}
            (Some(Written::Dead { .. }), _) => self.handle_dead_letter(offset),
            (_, Ok(Written::Dead { cause, .. })) => self.remove(offset, Ok(cause)),
            (_, Err(End::Moved)) if self.is_outgoing(offset) => self.forward(offset),
            (_, Err(End::Moved)) => self.resend(offset),
            (_, Err(end)) => self.remove(offset, Err(end)),
            (Some(Written::Waiting { .. }), Ok(Written::Ready)) => {
                assert!(self.is_due(message), "{offset} is ready early");
                self.message(offset).state = State::Ready;
            }
            // The message is from before the queue had sessions.
            _ if message.key.is_none() && after.is_ok_and(|it| it.key.is_some()) => {
                self.message(offset).key = self.rules.key(&message.stored);
            }
            _ => {}
        }
    }

    fn examine(&mut self, offset: u64, after: After) {
        assert_eq!(offset, self.frontier, "records are examined in order");
        self.frontier += 1;
        let stored = self.stored(offset).clone();
        if !stored.is_too_large() && !self.rules.selects(&stored) {
            self.effect("filter");
            return self.end(offset, End::Filtered);
        }
        // Only a leader that has read a deleted record knows its id.
        let is_known = |earlier| earlier >= self.log_start || after == Err(End::Duplicate);
        if self.same_id(offset).is_some_and(is_known) {
            self.effect("dedup.window");
            return self.end(offset, End::Duplicate);
        }
        let delay = stored.number("delay").max(stored.number("duramen-postpone"));
        let time = stored.number("deliver-at").map(|it| it - START.as_millis().cast_unsigned());
        let state = match time.max(delay.map(|delay| stored.at + delay)) {
            Some(due) if due >= self.now => State::Waiting(due..=due),
            _ => State::Ready,
        };
        let key = self.rules.key(&stored);
        self.open.insert(offset, Message::new(stored, key, state));
    }

    /// Returns the latest record in the window that has the same id.
    fn same_id(&self, offset: u64) -> Option<u64> {
        let window = self.rules.millis("dedup.window")?;
        let own = self.stored(offset);
        let id = own.header("message-id")?;
        (self.origin..offset).rev().find(|earlier| {
            let it = self.stored(*earlier);
            it.at + window >= own.at
                && it.header("message-id") == Some(id)
                && self.rules.selects(it)
        })
    }

    /// Follows a message that dies or ends without a worker.
    fn remove(&mut self, offset: u64, found: Result<DeadCause, End>) {
        self.round.has_removed = true;
        if found == Err(End::Trimmed) {
            assert!(
                offset < self.log_start && self.stored(offset).is_too_large(),
                "{offset} is lost"
            );
            return self.end(offset, End::Trimmed);
        }
        let result = |cause| match cause {
            DeadCause::Expired if self.rules.is("expired", "drop") => Err(End::Expired),
            DeadCause::Overflow if self.rules.is("overflow", "drop") => Err(End::Dropped),
            _ if self.rules.is("dead.letters", "drop") => Err(End::Dropped),
            _ => Ok(cause),
        };
        let cause = self.causes(offset).find(|cause| result(*cause) == found);
        match cause.unwrap_or_else(|| panic!("{offset} has no reason to become {found:?}")) {
            DeadCause::Expired => {
                self.effect("expired");
                if self.open[&offset].stored.number("ttl").is_none() && self.is_expired(offset) {
                    self.effect("ttl");
                }
            }
            DeadCause::Overflow => {
                self.effect("overflow");
                self.effect(self.overflows(offset).unwrap());
            }
            DeadCause::Rejected => {
                let error = "a session needs a key, which is missing or has more than 256 bytes";
                self.message(offset).error = error.to_owned();
            }
            DeadCause::Failed | DeadCause::LeaseExpired | DeadCause::TooLarge => {}
        }
        match found {
            Ok(cause) => self.bury(offset, cause),
            Err(end) => self.end(offset, end),
        }
    }

    /// Returns the reasons for which the queue may remove a message now.
    fn causes(&self, offset: u64) -> impl Iterator<Item = DeadCause> + use<> {
        let stored = &self.open[&offset].stored;
        let is_missed = self.is_immediate(offset)
            && self.idle_before(offset).all(|ticket| self.round.replies.contains_key(&ticket));
        let causes = [
            (DeadCause::TooLarge, stored.is_too_large()),
            (DeadCause::Failed, self.is_exhausted(offset)),
            (DeadCause::Expired, self.is_expired(offset) || is_missed),
            (DeadCause::Rejected, self.rules.has_sessions() && stored.record.key.is_none()),
            (DeadCause::Overflow, self.overflows(offset).is_some()),
        ];
        causes.into_iter().filter_map(|(cause, applies)| applies.then_some(cause))
    }

    /// Returns the exceeded setting, if only messages for idle workers come before this one.
    fn overflows(&self, offset: u64) -> Option<&'static str> {
        if self.rules.is("overflow", "reject") {
            return None;
        }
        let upcoming = self.upcoming();
        let place = upcoming.iter().position(|it| *it == offset)?;
        self.exceeded(&upcoming[place..]).filter(|_| place <= self.credit())
    }

    fn cancel(&mut self, offset: u64) {
        assert!(self.cancelable().contains(&offset), "nobody has canceled {offset}");
        self.round.canceled += 1;
        self.end(offset, End::Canceled);
        self.finish_in_turn();
    }

    fn forward(&mut self, offset: u64) {
        self.effect("forward");
        assert_eq!(self.outgoing()[0], offset, "the oldest message goes first");
        assert!(!self.is_expired(offset) && !self.is_exhausted(offset));
        let mut copy = self.open[&offset].stored.record.clone();
        copy.headers.retain(|(name, _)| name == "ttl" || !TIMING.contains(&name.as_str()));
        copy.set_header("duramen-hops", "1");
        self.outputs.push(copy);
        self.round.has_removed = true;
        self.end(offset, End::Moved);
        self.finish_in_turn();
    }

    fn resend(&mut self, offset: u64) {
        let Some(Call::StartJob(job)) = &self.round.call else { panic!("no job moves {offset}") };
        assert!(matches!(job.action, JobAction::Resend(_)) && self.round.resent < job.total);
        self.reach_variant("job", &job.action);
        assert_eq!(self.deliverable().first(), Some(&offset), "the oldest message goes first");
        assert!(!self.is_expired(offset) && !self.is_exhausted(offset));
        let mut copy = self.open[&offset].stored.record.clone();
        copy.headers.retain(|(name, _)| !TIMING.contains(&name.as_str()) && name != "message-id");
        copy.set_header("message-id", NEW_ID);
        self.outputs.push(copy);
        self.round.resent += 1;
        self.round.has_removed = true;
        self.end(offset, End::Moved);
        self.finish_in_turn();
    }

    fn handle_dead_letter(&mut self, offset: u64) {
        let State::Dead { cause, at, needs_copy } = self.open[&offset].state else {
            panic!("{offset} is no dead letter");
        };
        self.round.has_removed = true;
        if needs_copy {
            self.message(offset).state = State::Dead { cause, at, needs_copy: false };
            self.copy(offset, cause);
        } else if self.rules.millis("dead.retention").is_some_and(|kept| at + kept < self.now) {
            self.effect("dead.retention");
            self.end(offset, End::Dropped);
        } else {
            assert!(self.round.selected.remove(&offset), "the dead letter {offset} must stay");
            self.apply_job(offset);
        }
    }

    fn copy(&mut self, offset: u64, cause: DeadCause) {
        self.effect("dead.letters");
        let message = &self.open[&offset];
        if !self.rules.is("dead.letters", "out") || message.stored.is_too_large() {
            return;
        }
        let mut copy = message.stored.record.clone();

        copy.headers.retain(|(name, _)| !TIMING.contains(&name.as_str()));
        copy.set_header("dead-source", format!("billing orders/3/{offset}"));
        copy.set_header("dead-cause", cause.name());
        copy.set_header("dead-error", message.error.clone());
        self.outputs.push(copy);
        if self.rules.is("dead.retention", "until-copied") {
            self.effect("dead.retention");
            self.end(offset, End::Moved);
        }
    }

    fn apply_job(&mut self, offset: u64) {
        let Some(Call::StartJob(job)) = &self.round.call else { panic!("there is no job") };
        self.reach_variant("job", &job.action);
        match job.action {
            JobAction::Resend(_) => unreachable!("this job takes no dead letters"),
            JobAction::Drop => self.end(offset, End::Dropped),
            JobAction::MoveTo(_) => {
                self.outputs.push(self.open[&offset].stored.record.clone());
                self.end(offset, End::Moved);
            }
            JobAction::Redrive => {
                self.reach("redriven");
                let message = self.message(offset);
                message.state = State::Ready;
                message.failures = 0;
                message.redrives += 1;
                message.is_unanswered = false;
            }
        }
    }
}
