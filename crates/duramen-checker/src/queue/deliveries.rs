//! Checks the deliveries of one message: their numbers, attempts and times.

use super::{
    Cause, Delivery, Message, QueueHistory, QueueReport, Remains, Rule, Settings, Verdict,
};
use crate::history::Micros;

/// The monotonic clocks of simulated hosts advance in steps of a few milliseconds.
const TIMER_ERROR: Micros = 20_000;

/// Time beyond one lease within which a due message must be delivered.
const PROGRESS_WITHIN: Micros = 5_000_000;

/// Well below the second after which a node repeats a waiting call, which hides a lost wakeup.
const WAKEUP_WITHIN: Micros = 400_000;

/// Checks that an idle queue is punctual. A leader change may delay some messages, but not all.
pub(super) fn check_wakeups(history: &QueueHistory, report: &mut QueueReport) {
    let lateness = history.messages.iter().filter(|it| it.is_awaited).filter_map(|it| {
        Some(it.deliveries.first()?.granted.start.saturating_sub(it.sent.end + it.delay))
    });
    if let Some(least) = lateness.min().filter(|least| *least > WAKEUP_WITHIN) {
        report
            .add(Rule::Progress, format_args!("an idle queue was always at least {least} µs late"));
    }
}

pub(super) fn check(history: &QueueHistory, message: &Message, report: &mut QueueReport) {
    let settings = &history.settings;
    let (mut previous, mut redrives_needed) = (None, 0);
    for next in &message.deliveries {
        let step = Step { settings, message, previous, next };
        previous = Some(next);
        if !step.is_rising() {
            report.add(Rule::RisingDeliveries, format_args!("numbers do not rise: {message:?}"));
            continue;
        }
        let redrives = history.redrives.iter().filter(|at| **at <= next.granted.end).count();
        let may_be_redriven = redrives > redrives_needed && step.fits_redrive();
        let is_counted = step.is_counted();
        redrives_needed += usize::from(!is_counted);
        let is_allowed = next.attempt <= settings.attempts() && (is_counted || may_be_redriven);
        report.require(is_allowed, Rule::Attempts, "wrong attempt", message);
        report.require(step.is_exclusive(), Rule::Exclusive, "was leased or done", message);
        if !may_be_redriven {
            let is_due = next.granted.end + settings.clock_error + TIMER_ERROR >= step.due();
            report.require(is_due, Rule::Timing, "delivered early", message);
            let is_late = history.calm_from.is_some_and(|calm| step.is_late(calm));
            report.require(!is_late, Rule::Progress, "delivered late", message);
        }
        // Messages do not expire after a redrive, or while a leader cannot confirm its clock.
        if let (Some(ttl), Some(calm)) = (message.ttl, history.calm_from)
            && message.sent.start >= calm
        {
            let is_alive = next.granted.start <= message.sent.end + ttl + settings.clock_error;
            report.require(is_alive, Rule::Timing, "delivered after it expired", message);
        }
    }
    if let Some(Remains::Dead(cause)) = message.remains {
        report.require(may_die(settings, message, cause), Rule::Attempts, "wrongly dead", message);
    }
}

fn may_die(settings: &Settings, message: &Message, cause: Cause) -> bool {
    let last = message.deliveries.last();
    match cause {
        Cause::Rejected => verdict(last) == Some(Verdict::Reject),
        Cause::Failed { deliveries, failures } => {
            failures == settings.attempts() && failures <= most_failures(last, deliveries)
        }
        Cause::Expired(at) => {
            message.ttl.is_some_and(|ttl| message.sent.start + ttl <= at + settings.clock_error)
        }
    }
}

fn verdict(delivery: Option<&Delivery>) -> Option<Verdict> {
    Some(delivery?.answer?.verdict)
}

/// Returns the failures after a number of deliveries, if `known` and all later ones have failed.
fn most_failures(known: Option<&Delivery>, deliveries: u32) -> u32 {
    known.map_or(deliveries, |it| it.attempt.saturating_add(deliveries.saturating_sub(it.number)))
}

/// A delivery, and the last one before it that reached a worker.
struct Step<'a> {
    settings: &'a Settings,
    message: &'a Message,
    previous: Option<&'a Delivery>,
    next: &'a Delivery,
}

impl Step<'_> {
    fn is_rising(&self) -> bool {
        let (number, start) = self.previous.map_or((0, 0), |it| (it.number, it.granted.start));
        number < self.next.number && start <= self.next.granted.end + TIMER_ERROR
    }

    /// Returns the number of deliveries between the two, which reached no worker.
    fn lost(&self) -> u32 {
        self.next.number - self.previous.map_or(0, |it| it.number) - 1
    }

    fn accepted(&self) -> Option<Verdict> {
        self.previous?.answer.filter(|it| it.accepted > 0).map(|it| it.verdict)
    }

    /// Whether the attempt follows from the previous one without a redrive.
    fn is_counted(&self) -> bool {
        let failed = self.previous.map_or(0, |it| it.attempt);
        let may_be_released = verdict(self.previous) == Some(Verdict::Release);
        let is_released = self.accepted() == Some(Verdict::Release);
        let least = failed + u32::from(!may_be_released);
        let most = failed + u32::from(!is_released) + self.lost();
        (least..=most).contains(&self.next.attempt) && self.accepted() != Some(Verdict::Reject)
    }

    /// Whether the message may have died and started again between the two deliveries.
    fn fits_redrive(&self) -> bool {
        let may_be_dead = self.message.ttl.is_some()
            || verdict(self.previous) == Some(Verdict::Reject)
            || most_failures(self.previous, self.next.number - 1) >= self.settings.attempts();
        may_be_dead && self.next.attempt <= self.lost() + 1
    }

    fn is_exclusive(&self) -> bool {
        let Some(previous) = self.previous else { return true };
        let free_at = match previous.answer {
            Some(answer) if !answer.is_done() => answer.at.min(previous.lease_end),
            Some(answer) if answer.accepted > 0 => return false,
            _ => previous.lease_end,
        };
        free_at <= self.next.granted.end + TIMER_ERROR
    }

    fn retry_delay(&self, failed: &Delivery) -> Micros {
        let step = failed.attempt.saturating_sub(1) as usize;
        self.settings.retry_delays.get(step).copied().unwrap_or(0)
    }

    /// Returns the earliest time at which the message may have been due.
    fn due(&self) -> Micros {
        let Some(previous) = self.previous else {
            return self.message.sent.start + self.message.delay;
        };
        let delay = self.retry_delay(previous);
        let after_lease = previous.lease_end + delay;
        let Some(answer) = previous.answer else { return after_lease };
        let after_answer = match answer.verdict {
            Verdict::Retry(chosen) => answer.at + chosen.unwrap_or(delay),
            _ => answer.at,
        };
        if answer.accepted > 0 { after_answer } else { after_answer.min(after_lease) }
    }

    /// Whether the message was due for too long, although no other message blocked it.
    fn is_late(&self, calm_from: Micros) -> bool {
        let Settings { lease, clock_error, .. } = *self.settings;
        let due = match self.previous {
            None if self.message.key.is_some() => return false,
            None => calm_from.max(self.message.sent.end + self.message.delay),
            Some(previous) => {
                let chosen = match verdict(self.previous) {
                    Some(Verdict::Retry(Some(delay))) => delay,
                    _ => 0,
                };
                // A new leader restarts the lease, and jitter adds up to a fifth to the delay.
                let failed_at = calm_from.max(previous.granted.end).max(previous.lease_end) + lease;
                failed_at + chosen.max(self.retry_delay(previous) * 6 / 5)
            }
        };
        self.lost() == 0 && self.next.granted.start > due + lease + PROGRESS_WITHIN + clock_error
    }
}
