//! Scenarios that caused failures in other systems. Each runs on its own cluster under load and
//! ends with a full audit.

mod damage;
mod duplicates;
mod fixture;
mod leadership;
mod metadata;
mod quorum;

use std::path::Path;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::campaign::{Figures, Finding, progress};
use crate::processes::Outcome;
use fixture::Fixture;

/// The name that selects all scenarios.
const ALL_OF_THEM: &str = "all";

/// A scenario and its background.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The failure of the other system.
    pub peer: &'static str,
    /// What the scenario checks, in addition to the full audit.
    pub check: &'static str,
    /// Whether the scenario is quick enough to run by default.
    pub quick: bool,
    run_all: for<'a> fn(&'a mut Fixture) -> LocalBoxFuture<'a, Outcome>,
}

/// Every scenario.
pub const ALL: [Scenario; 11] = [
    Scenario {
        name: "nats-7567",
        peer: "split in two after one power failure and pauses: a stale node and one that had \
               lost unsynced entries elected a leader",
        check: "a stale node and a restarted one form a majority, and only the restarted one, \
                which has all acknowledged records, can become the leader",
        quick: true,
        run_all: |fixture| quorum::stale_and_restarted(fixture).boxed_local(),
    },
    Scenario {
        name: "nats-7564",
        peer: "records were acknowledged before fsync, and lost when all nodes were killed",
        check: "all nodes are killed at once several times, and recover",
        quick: true,
        run_all: |fixture| quorum::all_at_once(fixture).boxed_local(),
    },
    Scenario {
        name: "kafka-last-replica",
        peer: "the in-sync replicas shrank to one, which acknowledged records alone and lost them",
        check: "a leader without its followers acknowledges nothing, and its own entries are \
                replaced by theirs",
        quick: true,
        run_all: |fixture| quorum::last_replica(fixture).boxed_local(),
    },
    Scenario {
        name: "nats-7549",
        peer: "single bit errors in the files of a minority lost acknowledged records everywhere",
        check: "two flipped bits in every sealed segment of one node: all records are still \
                returned unchanged",
        quick: false,
        run_all: |fixture| damage::bit_errors(fixture).boxed_local(),
    },
    Scenario {
        name: "nats-7556",
        peer: "a corrupt metadata snapshot on a minority made the others delete streams as orphans",
        check: "damaged metadata on one node: all topics and all replicas on disk are kept",
        quick: false,
        run_all: |fixture| damage::metadata(fixture).boxed_local(),
    },
    Scenario {
        name: "nats-6888",
        peer: "a new stream was lost after kill -9",
        check: "all nodes are killed right after a topic is created or deleted: the change is kept",
        quick: true,
        run_all: |fixture| metadata::topics_are_not_forgotten(fixture).boxed_local(),
    },
    Scenario {
        name: "redpanda-5090",
        peer: "a new leader served before its own term's entries were replicated",
        check: "leaders that are isolated right after their election return no high watermark \
                below the acknowledged records, and acknowledge nothing",
        quick: false,
        run_all: |fixture| leadership::cut_off_when_elected(fixture).boxed_local(),
    },
    Scenario {
        name: "stale-reads",
        peer: "an earlier version of Duramen: an isolated leader served outdated offsets forever",
        check: "an isolated leader rejects fetches and offset requests after an election timeout, \
                while another leader accepts records",
        quick: true,
        run_all: |fixture| leadership::cut_off_while_serving(fixture).boxed_local(),
    },
    Scenario {
        name: "redpanda-5356",
        peer: "producer state was lost with trimmed records, so a retry was stored again",
        check: "a batch whose record was trimmed is sent again to another leader, and after a \
                restart of all nodes: it is recognized",
        quick: false,
        run_all: |fixture| duplicates::across_trim(fixture).boxed_local(),
    },
    Scenario {
        name: "deposed-retry",
        peer: "an earlier version of Duramen: a deposed leader acknowledged a retry whose first \
               attempt had been truncated, with the offset of another record",
        check: "a batch is sent twice to an isolated leader while other records are committed at \
                its offset: it is stored once, and at the reported offset",
        quick: true,
        run_all: |fixture| duplicates::at_a_deposed_leader(fixture).boxed_local(),
    },
    Scenario {
        name: "redpanda-9571",
        peer: "a request timed out and was committed later: its retry was stored again",
        check: "a request times out while the followers are paused: retries to this leader and the \
                next one do not store it again",
        quick: true,
        run_all: |fixture| duplicates::after_a_timeout(fixture).boxed_local(),
    },
];

/// Returns the scenarios with these names, or all of them for "all".
///
/// # Errors
/// A name is unknown.
pub fn named(names: &[String]) -> Outcome<Vec<Scenario>> {
    if names.iter().any(|name| name == ALL_OF_THEM) {
        return Ok(ALL.to_vec());
    }
    let find = |name: &String| {
        let known = || ALL.map(|scenario| scenario.name).join(", ");
        let found = ALL.into_iter().find(|scenario| scenario.name == name);
        found.ok_or_else(|| format!("unknown scenario {name}, must be one of {}", known()).into())
    };
    names.iter().map(find).collect()
}

/// Runs scenarios one after the other. Returns the results and the violations of guarantees.
pub async fn run_all(program: &Path, names: &[String], turns: usize) -> (Figures, Vec<Finding>) {
    let mut figures = Figures::default();
    let mut findings = Vec::new();
    let scenarios = named(names).unwrap_or_else(|error| {
        let repeat = "cargo xtask chaos --scenario all".to_owned();
        findings.push(Finding { what: error.to_string(), repeat });
        Vec::new()
    });
    let mut passed = 0;
    let mut each = serde_json::Map::new();
    for scenario in scenarios {
        let begin = Instant::now();
        let ended = run_one(program, scenario, turns).await;
        let took = begin.elapsed().as_millis();
        let name = scenario.name;
        match ended {
            Ok(counts) => {
                passed += 1;
                progress(format_args!("{name}: passed after {took} ms: {}", scenario.check));
                each.insert(name.to_owned(), counts);
            }
            Err(error) => findings.push(Finding {
                what: format!("{name} ({}): {error}", scenario.peer),
                repeat: format!("cargo xtask chaos --scenario {name}"),
            }),
        }
    }
    figures.set("scenarios_passed", passed).set("scenarios_failed", findings.len());
    figures.set("scenarios", Value::Object(each));
    (figures, findings)
}

/// Runs one scenario on its own cluster and audits it. Repeatable scenarios run `turns` times.
///
/// # Errors
/// A violation of a guarantee. The cluster's directory is kept, and the error names it.
pub async fn run_one(program: &Path, scenario: Scenario, turns: usize) -> Outcome<Value> {
    let mut fixture = Fixture::set(program, turns).await?;
    let ended = match (scenario.run_all)(&mut fixture).await {
        Ok(()) => fixture.audit().await,
        Err(error) => Err(error),
    };
    match ended {
        Ok(counts) => {
            fixture.testbed.cluster.passed();
            Ok(json!({
                "acknowledged": counts.acknowledged,
                "unknown": counts.unknown,
                "read": counts.read,
                "serving_worst_ms": u64::try_from(fixture.slowest.as_millis())?,
            }))
        }
        Err(error) => {
            let kept = fixture.testbed.keep();
            Err(format!("{error}; the data is in {}", kept.display()).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_are_selected_by_name() {
        assert_eq!(named(&["all".to_owned()]).map(|all| all.len()).ok(), Some(ALL.len()));
        let one = named(&["nats-7567".to_owned()]).map(|found| found[0].name);
        assert_eq!(one.ok(), Some("nats-7567"));
        assert!(named(&["nats-1".to_owned()]).is_err());
    }
}
