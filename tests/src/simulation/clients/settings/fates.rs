//! Checks that each stored task has exactly one fate, and that the settings allow it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use duramen_client::SettleResult;

use super::history::{History, Task, VALUE_BYTES, Verdict, forbid};
use super::table::{EVER, SHORT_RETENTION, limit, seconds};
use crate::simulation::plan::DEAD_TASKS;

/// The ends that a task can have, as `queue describe` counts them.
const ENDS: [&str; 6] = ["done", "filtered", "duplicate", "expired", "dropped", "moved"];

/// The reason of an end that the local log no longer tells.
const UNTOLD: &str = "ended";

const CAUSES: [&str; 5] = ["rejected", "failed", "lease-expired", "expired", "overflow"];

/// What the cluster says about a task.
#[derive(Debug, Default)]
pub(super) struct Fate {
    /// The reason from `queue explain`.
    pub(super) reason: String,
    /// When it ended or died, if that is known.
    pub(super) at: Option<Duration>,
    /// Why it is a dead letter.
    pub(super) cause: String,
    /// The cause in each of its copies.
    pub(super) copies: Vec<String>,
}

/// The state of the drained queue.
#[derive(Default)]
pub(super) struct Audit {
    /// The tasks that the topic has.
    pub(super) fates: BTreeMap<usize, Fate>,
    /// The queue's count of each end.
    pub(super) ended: BTreeMap<String, u64>,
}

/// A task with all that its fate depends on.
struct Case<'a> {
    history: &'a History,
    audit: &'a Audit,
    task: &'a Task,
    fate: &'a Fate,
    life: Range<Duration>,
}

pub(super) fn check(history: &History, audit: &Audit) -> Result<(), String> {
    let mut cases = Vec::new();
    for (number, task) in history.tasks.iter().enumerate().filter(|(_, it)| it.offset.is_some()) {
        let fate = audit.fates.get(&number).ok_or_else(|| format!("task {number} is lost"))?;
        let case = Case { history, audit, task, fate, life: task.sent..Duration::MAX };
        case.check().map_err(|problem| format!("task {number} {problem}: {fate:?}, {task:?}"))?;
        cases.push(case);
    }
    let count = |reason: &str| cases.iter().filter(|it| it.fate.reason == reason).count() as u64;
    let ended = &audit.ended;
    for end in ENDS.into_iter().chain(ended.keys().map(String::as_str)) {
        let possible = cases.iter().filter(|it| it.fate.reason == UNTOLD && it.allows(end));
        let expected = count(end)..=count(end) + possible.count() as u64;
        if !expected.contains(ended.get(end).unwrap_or(&0)) {
            return Err(format!("it counts {ended:?}, but {expected:?} tasks are {end}"));
        }
    }
    let total = ENDS.into_iter().map(count).sum::<u64>() + count(UNTOLD);
    if total != ended.values().sum::<u64>() {
        return Err(format!("it counts {ended:?}, but {total} tasks have ended"));
    }
    Ok(())
}

impl Case<'_> {
    fn check(&self) -> Result<(), &'static str> {
        let Self { history, task, fate, .. } = *self;
        let is_allowed = if fate.reason == UNTOLD {
            ENDS.iter().any(|end| self.allows(end))
        } else {
            self.allows(&fate.reason)
        };
        let may_copy = |cause: &String| {
            if cause.is_empty() {
                return self.may_forward();
            }
            self.may_be("dead.letters", DEAD_TASKS) && self.may_die(cause)
        };
        let has_escaped = history.settings.stays("poison", "park", &EVER)
            && task.deliveries.iter().any(|it| it.is_head)
            && self.poisons().any(|it| it.precedes(task) && it.delay.is_zero());
        forbid(&[
            (fate.copies.len() > 1, "was copied twice"),
            (!fate.copies.iter().all(may_copy), "was copied without a cause"),
            (task.is_done() && fate.reason != "done", "is open after its end"),
            (!is_allowed, "has a fate that the settings do not allow"),
            (has_escaped, "was delivered behind a dead letter"),
        ])
    }

    fn may_be(&self, name: &str, value: &str) -> bool {
        self.history.settings.may_be(name, value, &self.life)
    }

    fn stays(&self, name: &str, value: &str) -> bool {
        self.history.settings.stays(name, value, &self.life)
    }

    fn allows(&self, reason: &str) -> bool {
        let Self { history, task, fate, .. } = *self;
        let settings = &history.settings;
        let is_copied = !fate.copies.is_empty();
        let lacks_copy = !is_copied && self.stays("dead.letters", DEAD_TASKS);
        match reason {
            _ if task.is_before_start => reason == "before-start" && !is_copied,
            _ if fate.copies.iter().any(String::is_empty) => reason == "moved",
            // A late worker can finish a dead letter, unless leases are strict.
            "done" => {
                let is_strict = settings.has_sessions() || self.stays("leases", "strict");
                self.attempts(Verdict::Done).next().is_some() && !(is_copied && is_strict)
            }
            "dead" => {
                let must_move = is_copied && self.stays("dead.retention", "until-copied");
                let must_end = must_move || self.stays("dead.letters", "drop");
                self.may_die(&fate.cause) && !lacks_copy && !must_end
            }
            "moved" => is_copied && self.may_be("dead.retention", "until-copied"),
            "dropped" => {
                let drops_dead = self.may_be("dead.retention", SHORT_RETENTION)
                    || (self.may_be("dead.letters", "drop") && !is_copied);
                (drops_dead && !lacks_copy && CAUSES.iter().any(|it| self.may_die(it)))
                    || (self.may_overflow("drop") && !is_copied)
            }
            _ if is_copied => false,
            "expired" => self.may_expire("drop"),
            "key-parked" => settings.last("poison") == "park" && self.poisons().next().is_some(),
            _ if !task.deliveries.is_empty() => false,
            "filtered" => {
                settings.values("filter", &self.life).iter().any(|it| task.is_excluded_by(it))
            }
            "duplicate" => history.tasks.iter().any(|it| self.may_repeat(it)),
            _ => false,
        }
    }

    fn may_forward(&self) -> bool {
        let filters = self.history.settings.values("filter", &self.life);
        self.may_be("forward", DEAD_TASKS) && !filters.iter().all(|it| self.task.is_excluded_by(it))
    }

    fn may_die(&self, cause: &str) -> bool {
        let [first, last] = self.history.settings.values("max.deliveries", &self.life).map(limit);
        let attempts = first.min(last);
        match cause {
            "rejected" => self.attempts(Verdict::Reject).next().is_some(),
            // A lowered limit also ends the messages whose leases have expired that often.
            "failed" if last < first => true,
            "failed" => self.attempts(Verdict::Retry).any(|attempt| attempt >= attempts),
            // No worker sees the deliveries of a lost response.
            "lease-expired" => attempts < u32::MAX,
            "expired" => self.may_expire("bury"),
            "overflow" => self.may_overflow("bury"),
            _ => false,
        }
    }

    /// Returns the attempts in which a verdict may have taken effect.
    fn attempts(&self, verdict: Verdict) -> impl Iterator<Item = u32> {
        let given = self.task.deliveries.iter().filter(move |it| it.verdict == Some(verdict));
        given.filter(|it| it.result != Some(SettleResult::LeaseLost)).map(|it| it.attempt)
    }

    fn may_expire(&self, action: &str) -> bool {
        let expiry = self.task.sent + seconds(self.history.settings.least("ttl", &self.life));
        let end = self.fate.at.unwrap_or(crate::simulation::DURATION_MAX);
        self.may_be("expired", action) && expiry < end + self.history.clock_error()
    }

    fn may_overflow(&self, action: &str) -> bool {
        let Self { history, task, fate, .. } = *self;
        let end = fate
            .at
            .filter(|_| !history.has_wrong_clocks)
            .unwrap_or(crate::simulation::DURATION_MAX);
        let may_have_waited = |it: &&Task| {
            it.partition == task.partition
                && it.sent < end + history.clock_error()
                && !it.is_done_before(task.sent)
        };
        let length = history.tasks.iter().filter(may_have_waited).count();
        let most = |name| history.settings.least(name, &self.life) as usize;
        let may_be_full =
            length > most("max.length") || length * VALUE_BYTES > most("max.length.bytes");
        may_be_full && self.may_be("overflow", action)
    }

    fn may_repeat(&self, original: &Task) -> bool {
        let Self { history, task, .. } = *self;
        let distance = task.sent.saturating_sub(original.acknowledged.unwrap_or(task.sent));
        // A wrong clock can give the original a later append time.
        let is_within = |window: &str| {
            history.has_wrong_clocks || distance < seconds(limit(window)) + history.clock_error()
        };
        let windows = history.settings.values("dedup.window", &self.life);
        original.id == task.id
            && original.precedes(task)
            && windows.into_iter().any(|window| window != "off" && is_within(window))
    }

    /// Returns the dead letters that can park the task.
    fn poisons(&self) -> impl Iterator<Item = &Task> {
        let fates = self.audit.fates.iter();
        let dead = fates.filter(|(_, it)| it.reason == "dead" && it.cause != "expired");
        let tasks = dead.map(|(number, _)| &self.history.tasks[*number]);
        tasks.filter(|it| self.history.share_order(it, self.task))
    }
}
