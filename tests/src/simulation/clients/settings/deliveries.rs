//! Checks that the settings allowed each delivery.

use std::ops::Range;
use std::time::Duration;

use super::history::{Delivery, History, Task, Verdict, forbid};
use super::table::seconds;

/// A delivery with the time in which its worker certainly had the lease.
struct Lease<'a> {
    number: usize,
    task: &'a Task,
    delivery: &'a Delivery,
    held: Range<Duration>,
}

pub(super) fn check(history: &History) -> Result<(), String> {
    let settings = &history.settings;
    let mut leases = Vec::new();
    for (number, task) in history.tasks.iter().enumerate() {
        for delivery in &task.deliveries {
            let since = &(delivery.call.start..Duration::MAX);
            let length = settings.least("lease", since);
            let mut end = since.start + seconds(length);
            if let Some(call) = delivery.extension.as_ref().filter(|call| call.end < end) {
                end = call.start + seconds(length);
            }
            // No extension moves this limit.
            let end = end.min(since.start + seconds(settings.least("worker.timeout", since)));
            let end = end.min(delivery.let_go.unwrap_or(Duration::MAX));
            leases.push(Lease { number, task, delivery, held: delivery.call.end..end });
        }
    }
    for lease in &leases {
        let Lease { number, task, delivery, .. } = *lease;
        let report = |problem: &str| {
            format!("delivery {} of task {number} {problem}: {task:?}", delivery.number)
        };
        check_one(history, task, delivery).map_err(report)?;
        let mut in_flight = 0;
        for other in leases.iter().filter(|it| it.task.partition == task.partition) {
            in_flight += u32::from(other.held.contains(&lease.held.start));
            let result = if std::ptr::eq(lease, other) {
                Ok(())
            } else if other.number == number {
                check_repeat(delivery, other)
            } else {
                check_pair(history, lease, other)
            };
            result.map_err(|problem| format!("{}, and {:?}", report(problem), other.task))?;
        }
        // A lower limit takes no lease back.
        if in_flight > settings.most("max.in.flight", &(Duration::ZERO..delivery.call.end)) {
            return Err(report("exceeds max.in.flight"));
        }
    }
    Ok(())
}

fn check_one(history: &History, task: &Task, delivery: &Delivery) -> Result<(), &'static str> {
    let settings = &history.settings;
    let call = &delivery.call;
    let life = &(task.sent..call.end);
    let error = history.clock_error();
    let stored = task.acknowledged.unwrap_or(call.end);
    let filters = settings.values("filter", life);
    let is_original = |it: &Task| {
        it.id == task.id
            && it.precedes(task)
            && !filters.iter().any(|filter| it.is_excluded_by(filter))
            && !settings.may_be("dedup.window", "off", life)
            && stored + error < it.sent + seconds(settings.least("dedup.window", life))
    };
    let is_backlog_moved = !settings.may_be("forward", "none", call)
        && !settings.may_be("forward.backlog", "keep", call);
    // Nothing expires while the clocks disagree.
    let is_expired = !history.has_wrong_clocks
        && call.start > stored + seconds(settings.most("ttl", call)) + error;
    forbid(&[
        (task.is_before_start, "precedes the start"),
        (filters.iter().all(|it| task.is_excluded_by(it)), "does not match the filter"),
        (history.tasks.iter().any(is_original), "is a duplicate"),
        (is_expired, "has expired"),
        (!settings.may_be("forward", "none", life), "was not forwarded"),
        (is_backlog_moved, "was not moved with the backlog"),
        (call.end + error < task.sent + task.delay, "is early"),
        (delivery.attempt > settings.most("max.deliveries", life), "exceeds max.deliveries"),
    ])
}

/// Compares two deliveries of one task.
fn check_repeat(delivery: &Delivery, other: &Lease<'_>) -> Result<(), &'static str> {
    let earlier = other.delivery;
    if delivery.number < earlier.number {
        return forbid(&[(delivery.call.start > earlier.call.end, "counts backwards")]);
    }
    let failures = u32::from(earlier.is_accepted(Verdict::Retry) && earlier.is_head);
    forbid(&[
        (delivery.number == earlier.number, "occurs twice"),
        (earlier.is_accepted(Verdict::Done), "follows its end"),
        (earlier.is_accepted(Verdict::Reject), "follows its rejection"),
        (delivery.call.end < other.held.end, "cuts a lease short"),
        (delivery.attempt < earlier.attempt + failures, "forgets a failure"),
    ])
}

/// Compares the deliveries of two tasks in one partition.
fn check_pair(history: &History, one: &Lease<'_>, other: &Lease<'_>) -> Result<(), &'static str> {
    let settings = &history.settings;
    let call = &one.delivery.call;
    let is_same_worker = one.delivery.worker == other.delivery.worker;
    let is_shared = !is_same_worker && !one.held.is_empty() && other.held.contains(&call.end);
    let is_sooner = call.end < other.delivery.call.start;
    let is_undelayed = one.task.delay.is_zero() && other.task.delay.is_zero();
    let both_calls = other.delivery.call.start.min(call.start)..call.end;
    if is_shared && settings.stays("active.workers", "one", &both_calls) {
        return Err("goes to a second active worker");
    }
    if history.share_order(one.task, other.task) {
        let is_listed_first = is_same_worker
            && *call == other.delivery.call
            && one.delivery.position < other.delivery.position;
        // The rest of a series returns with its head.
        let is_ahead = (is_sooner && one.delivery.is_head) || is_listed_first;
        return forbid(&[
            (is_shared, "shares its key with another worker"),
            (is_ahead && is_undelayed && other.task.precedes(one.task), "breaks the order"),
        ]);
    }
    let is_passing = is_sooner
        && is_undelayed
        && one.delivery.number == 1
        && other.delivery.number == 1
        && other.task.acknowledged.is_some_and(|at| at < call.start);
    // A leader does not wait for the priorities of records that a slow tier has.
    let is_unfair = is_passing
        && !history.has_tier
        && settings.order() == "none"
        && one.task.priority < other.task.priority.min(settings.least("max.priority", call));
    forbid(&[(is_unfair, "passes a higher priority")])
}
