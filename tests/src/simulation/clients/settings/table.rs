//! Draws the settings of the queue from the product's table, and tells which values applied when.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use duramen_queue::{DELIVERY_SETTINGS, Setting};

use crate::simulation::plan::DEAD_TASKS;
use crate::simulation::rng::Rng;

/// The filter at a position excludes the tasks of that kind.
pub(super) const FILTERS: [&str; 2] =
    ["header.kind != '0'", "!(header.kind in ('1', 'x')) && key starts_with 'key-'"];

/// The only `dead.retention` that ends during a run.
pub(super) const SHORT_RETENTION: &str = "3s";

/// The whole run.
pub(super) const EVER: Range<Duration> = Duration::ZERO..Duration::MAX;

/// These are drawn first, and never altered.
const FIXED: [&str; 3] = ["sessions", "order", "start"];

/// Returns the share of the queues with a setting in percent, and its values. Times are in seconds.
fn choices(name: &str) -> (u64, &'static [&'static str]) {
    match name {
        "start" => (60, &["latest", "earliest", "2025-12-31T00:00:00Z"]),
        // With the defaults of these two, the queue would take too long to drain.
        "lease" => (100, &["1s", "2s", "4s"]),
        "retry" => (100, &["none", "fixed 500ms", "list 0,2s", "exponential 100ms 2s"]),
        "max.deliveries" => (70, &["1", "2", "3", "unlimited"]),
        "dead.letters" => (80, &["keep", "drop", DEAD_TASKS, DEAD_TASKS, DEAD_TASKS]),
        "dead.retention" => (60, &[SHORT_RETENTION, "unlimited", "until-copied"]),
        "order" => (45, &["none", "key", "key", "header:lane"]),
        "poison" => (70, &["park", "skip"]),
        "filter" => (40, &[FILTERS[0], FILTERS[1], "none"]),
        "ttl" => (50, &["2s", "8s", "3600s", "none"]),
        "expired" => (70, &["drop", "bury", "bury"]),
        "dedup.window" => (60, &["3s", "20s", "3600s", "off"]),
        "max.in.flight" => (30, &["2", "5", "100"]),
        "max.priority" => (40, &["0", "2", "255"]),
        "max.length" => (40, &["3", "20", "unlimited"]),
        "max.length.bytes" => (30, &["8000", "40000", "unlimited"]),
        "overflow" => (90, &["reject", "drop", "bury"]),
        "active.workers" => (30, &["one", "one", "all"]),
        "worker.timeout" => (30, &["1s", "3s", "none"]),
        "sessions" => (35, &["on", "on", "off"]),
        "leases" => (50, &["strict", "strict", "lenient"]),
        // These copies have no cause of death.
        "forward" => (20, &[DEAD_TASKS, DEAD_TASKS, "none"]),
        "forward.backlog" => (50, &["move", "move", "keep"]),
        _ => (0, &[]),
    }
}

/// Parses a number, or a time in seconds. A word such as `none` means no limit.
pub(super) fn limit(value: &str) -> u32 {
    value.trim_end_matches('s').parse().unwrap_or(u32::MAX)
}

pub(super) fn seconds(limit: u32) -> Duration {
    Duration::from_secs(limit.into())
}

/// The change of a setting during the faults.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) name: &'static str,
    pub(super) value: &'static str,
    /// From the first attempt until the acknowledgement. Both values may apply meanwhile.
    pub(super) during: Range<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) initial: BTreeMap<&'static str, &'static str>,
    /// At most one for each setting, so that an attempt which arrives late undoes nothing.
    pub(super) changes: Vec<Change>,
}

impl Settings {
    pub(super) fn draw(rng: &Rng, partitions: u32) -> Self {
        let mut settings = Self::default();
        let others =
            DELIVERY_SETTINGS.iter().map(|it| it.name).filter(|name| !FIXED.contains(name));
        for name in FIXED.into_iter().chain(others) {
            let (percent, values) = choices(name);
            if values.is_empty() || !settings.can_have(name, partitions) {
                continue;
            }
            if rng.percent(percent) {
                settings.initial.insert(name, rng.pick(values));
            }
            if !FIXED.contains(&name) && rng.percent(20) {
                let during = Duration::MAX..Duration::MAX;
                settings.changes.push(Change { name, value: rng.pick(values), during });
            }
        }
        rng.shuffle(&mut settings.changes);
        settings
    }

    fn can_have(&self, name: &str, partitions: u32) -> bool {
        match name {
            "sessions" => partitions == 1,
            "order" | "max.priority" | "active.workers" | "worker.timeout" => !self.has_sessions(),
            "max.length" | "max.length.bytes" => self.order() == "none",
            _ => true,
        }
    }

    pub(super) fn first(&self, name: &str) -> &'static str {
        let default = || Setting::find(name).map_or("", |it| it.default);
        self.initial.get(name).copied().unwrap_or_else(default)
    }

    pub(super) fn last(&self, name: &str) -> &'static str {
        self.change(name).map_or_else(|| self.first(name), |it| it.value)
    }

    fn change(&self, name: &str) -> Option<&Change> {
        self.changes.iter().find(|it| it.name == name)
    }

    pub(super) fn has_sessions(&self) -> bool {
        self.first("sessions") == "on"
    }

    pub(super) fn order(&self) -> &'static str {
        if self.has_sessions() { "key" } else { self.first("order") }
    }

    /// Returns the first and the last value that may have applied within a time.
    pub(super) fn values(&self, name: &str, time: &Range<Duration>) -> [&'static str; 2] {
        match self.change(name) {
            Some(change) if change.during.end < time.start => [change.value; 2],
            Some(change) if change.during.start <= time.end => [self.first(name), change.value],
            _ => [self.first(name); 2],
        }
    }

    pub(super) fn may_be(&self, name: &str, value: &str, time: &Range<Duration>) -> bool {
        self.values(name, time).contains(&value)
    }

    pub(super) fn stays(&self, name: &str, value: &str, time: &Range<Duration>) -> bool {
        self.values(name, time) == [value; 2]
    }

    pub(super) fn least(&self, name: &str, time: &Range<Duration>) -> u32 {
        self.values(name, time).into_iter().map(limit).fold(u32::MAX, u32::min)
    }

    pub(super) fn most(&self, name: &str, time: &Range<Duration>) -> u32 {
        self.values(name, time).into_iter().map(limit).fold(0, u32::max)
    }
}

#[cfg(test)]
mod tests {
    use duramen_queue::Policy;

    use super::*;

    fn drawn() -> Vec<Settings> {
        (0..1_000).map(|seed| Settings::draw(&Rng::new(seed, 0), 1)).collect()
    }

    fn policy(settings: &BTreeMap<&str, &str>) -> Policy {
        let owned = settings.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        Policy::parse("queue", &owned.collect()).unwrap()
    }

    #[test]
    fn seeds_draw_values_for_every_delivery_setting() {
        let drawn = drawn();
        for Setting { name, default, .. } in DELIVERY_SETTINGS {
            assert!(drawn.iter().any(|it| it.first(name) != default), "{name} has no values");
            let is_altered = drawn.iter().any(|it| it.first(name) != it.last(name));
            assert_eq!(is_altered, !FIXED.contains(&name), "{name}");
        }
    }

    #[test]
    fn drawn_settings_and_changes_are_valid() {
        for Settings { initial: mut settings, changes } in drawn() {
            let first = policy(&settings);
            for change in changes {
                settings.insert(change.name, change.value);
                first.check_change(&policy(&settings)).unwrap();
            }
        }
    }
}
