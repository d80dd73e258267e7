//! The result of a run, for display and as JSON for the program that runs many seeds.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::fault::{FaultKind, Tally};
use super::injector::Losses;
use super::plan::Plan;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Violations of guarantees; empty if the run passed.
    pub findings: Vec<String>,
    /// The hash of all events, even if they are not printed.
    pub trace_hash: u64,
    /// The counters of the run.
    pub figures: RunFigures,
}

/// The counters of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunFigures {
    /// Total simulated time in milliseconds.
    pub virtual_ms: u64,
    /// Simulated time with faults, in milliseconds.
    pub faults_ms: u64,
    /// Acknowledged records.
    pub acknowledged: u64,
    /// Records that were certainly not stored.
    pub refused: u64,
    /// Records with an unknown outcome.
    pub unknown: u64,
    /// Records read, including repeated ones.
    pub read: u64,
    /// Effective faults.
    pub faults: Tally,
    /// Counters for the nodes.
    pub losses: Losses,
    /// Time from the last fault until every partition was available.
    pub served_ms: u64,
    /// Time from the last fault until all replicas were identical.
    pub converged_ms: u64,
    /// Number of leader elections.
    pub leaders: u64,
    /// Number of truncations requested by Raft.
    pub truncations: u64,
    /// How often each counted event of the loads and checks happened.
    pub group: BTreeMap<String, u64>,
    /// How often each rare branch of the product was taken.
    pub branches: BTreeMap<String, u64>,
}

macro_rules! fields {
    ($action:ident) => {
        $action!(
            virtual_ms,
            faults_ms,
            acknowledged,
            refused,
            unknown,
            read,
            served_ms,
            converged_ms,
            leaders,
            truncations
        )
    };
}

impl RunFigures {
    /// Returns why a run does not count: too little load or too few faults. This indicates a
    /// defect of the test itself.
    #[must_use]
    pub(super) fn lacks(&self, plan: &Plan) -> Option<String> {
        if u128::from(self.faults_ms) < plan.faults_for.as_millis() {
            return Some(format!("faults for only {} ms", self.faults_ms));
        }
        if self.acknowledged < plan.acknowledged_min {
            return Some(format!("only {} acknowledgements", self.acknowledged));
        }
        let kinds =
            self.faults.kinds() - usize::from(self.faults.of(FaultKind::Upgrade).effective > 0);
        (kinds < plan.kinds_min).then(|| format!("only {kinds} kinds of fault"))
    }

    fn to_json(&self) -> Value {
        macro_rules! object {
            ($($field:ident),*) => { json!({ $(stringify!($field): self.$field,)* }) };
        }
        let mut value = fields!(object);
        value["faults"] = self.faults.to_json();
        value["group"] = json!(self.group);
        value["branches"] = json!(self.branches);
        value["losses"] = json!([
            self.losses.restarts,
            self.losses.stopped,
            self.losses.power_majority,
            self.losses.power_all,
            self.losses.replaced
        ]);
        value
    }

    fn from_json(value: &Value) -> Self {
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        macro_rules! read {
            ($($field:ident),*) => {
                Self { $($field: number(&value[stringify!($field)]),)* ..Self::default() }
            };
        }
        let losses = |at: usize| number(&value["losses"][at]);
        Self {
            group: serde_json::from_value(value["group"].clone()).unwrap_or_default(),
            branches: serde_json::from_value(value["branches"].clone()).unwrap_or_default(),
            faults: Tally::from_json(&value["faults"]),
            losses: Losses {
                restarts: losses(0),
                stopped: losses(1),
                power_majority: losses(2),
                power_all: losses(3),
                replaced: losses(4),
            },
            ..fields!(read)
        }
    }
}

impl Outcome {
    /// Converts the outcome to JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "seed": self.seed,
            "findings": self.findings,
            "trace_hash": format!("{:016x}", self.trace_hash),
            "figures": self.figures.to_json(),
        })
    }

    /// Parses the output of [`Outcome::to_json`].
    #[must_use]
    pub fn from_json(value: &Value) -> Option<Self> {
        let findings = value["findings"].as_array()?.iter();
        let hash = value["trace_hash"].as_str()?;
        Some(Self {
            seed: value["seed"].as_u64()?,
            findings: findings.filter_map(|text| Some(text.as_str()?.to_owned())).collect(),
            trace_hash: u64::from_str_radix(hash, 16).ok()?,
            figures: RunFigures::from_json(&value["figures"]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcome_round_trips() {
        let figures = RunFigures {
            virtual_ms: 90_000,
            acknowledged: 2_000,
            truncations: 3,
            group: [("commits".to_owned(), 6)].into(),
            branches: [("NodeIsBusy".to_owned(), 2)].into(),
            losses: Losses {
                restarts: 4,
                stopped: 3,
                power_majority: 2,
                power_all: 1,
                replaced: 5,
            },
            ..RunFigures::default()
        };
        let findings = vec!["lost".to_owned()];
        let outcome = Outcome { seed: 7, findings, trace_hash: u64::MAX, figures };
        let back = Outcome::from_json(&outcome.to_json()).unwrap();
        assert_eq!(back.figures, outcome.figures);
        assert_eq!((back.seed, back.trace_hash), (7, u64::MAX));
        assert_eq!(back.findings, outcome.findings);
    }
}
