//! Tests the checker of drawn settings.

use std::time::Duration;

use super::fates::{Audit, Fate};
use super::history::{Delivery, History, Task, Verdict};
use super::table::{FILTERS, Settings};
use super::{deliveries, fates};
use crate::simulation::plan::DEAD_TASKS;

/// Two workers hold two tasks with one key and id. The later task, of a lower priority, came first.
fn history(name: &'static str, value: &'static str) -> History {
    let task = |number: u8| {
        let at = Duration::from_secs(10 - u64::from(number));
        let delivery = Delivery {
            worker: number.into(),
            call: at..at,
            is_head: true,
            number: 1,
            attempt: 2,
            verdict: Some(Verdict::Reject),
            ..Delivery::default()
        };
        Task {
            priority: 1 - u32::from(number),
            acknowledged: Some(Duration::ZERO),
            offset: Some(number.into()),
            deliveries: vec![delivery],
            ..Task::default()
        }
    };
    let settings = Settings { initial: [(name, value)].into(), changes: Vec::new() };
    History { settings, tasks: vec![task(0), task(1)], ..History::default() }
}

#[test]
fn finds_the_deliveries_that_a_setting_forbids() {
    assert_eq!(deliveries::check(&history("order", "none")), Ok(()));
    for (name, value, problem) in [
        ("filter", FILTERS[0], "the filter"),
        ("dedup.window", "3s", "a duplicate"),
        ("ttl", "2s", "has expired"),
        ("max.deliveries", "1", "max.deliveries"),
        ("max.in.flight", "1", "max.in.flight"),
        ("max.priority", "2", "higher priority"),
        ("active.workers", "one", "second active"),
        ("sessions", "on", "shares its key"),
    ] {
        assert!(deliveries::check(&history(name, value)).unwrap_err().contains(problem), "{name}");
    }
    let mut ordered = history("order", "key");
    ordered.tasks[1].deliveries[0].worker = 0;
    assert!(deliveries::check(&ordered).unwrap_err().contains("breaks the order"));
}

#[test]
fn extension_moves_the_lease_but_not_the_worker_timeout() {
    for (name, may_repeat) in [("lease", false), ("worker.timeout", true)] {
        let at = |seconds| Duration::from_secs(seconds)..Duration::from_secs(seconds);
        let mut history = history(name, "3s");
        history.tasks[0].deliveries = vec![
            Delivery { call: at(10), number: 1, extension: Some(at(12)), ..Delivery::default() },
            Delivery { call: at(14), number: 2, ..Delivery::default() },
        ];
        assert_eq!(deliveries::check(&history).is_ok(), may_repeat, "{name}");
    }
}

#[test]
fn rejected_tasks_have_only_the_fate_of_their_setting() {
    let allowed = [("keep", "dead", 0), ("drop", "dropped", 0), (DEAD_TASKS, "dead", 1)];
    for (value, ..) in allowed {
        for reason in ["dead", "done", "dropped", "moved", "expired", "filtered", "trimmed"] {
            for copies in 0..=2 {
                let fate = || Fate {
                    reason: reason.to_owned(),
                    at: None,
                    cause: "rejected".to_owned(),
                    copies: vec!["rejected".to_owned(); copies],
                };
                let mut audit = Audit::default();
                audit.fates.extend([(0, fate()), (1, fate())]);
                if reason != "dead" {
                    audit.ended.insert(reason.to_owned(), 2);
                }
                let result = fates::check(&history("dead.letters", value), &audit);
                let case = (value, reason, copies);
                assert_eq!(result.is_ok(), allowed.contains(&case), "{case:?}");
            }
        }
    }
}
