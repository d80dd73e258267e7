//! Tests recovery after a power failure at every point: after each call that changes the disk, in
//! seeded traces of all durable data of a node. Also tests failing calls.
//!
//! A *subject* is one kind of durable data with one configuration. [`SUBJECTS`] lists them; a new
//! write path of the log needs a new entry. A *trace* is a sequence of operations on a subject,
//! chosen by a seed. A *point* is the moment after one mutating call of a trace. At each point, the
//! power fails in every mode, several times in the random ones.

mod identity;
mod journal;
mod log;
mod node;
mod subject;
mod sweep;
mod votes;

use duramen_env::DiskCall;
use duramen_log::LogOptions;

use crate::campaign::{Figures, Finding};

pub use subject::{Expected, Recovered, Step, Subject, Trace, Violation, ViolationKind};
use sweep::Sweep;
pub use sweep::{FaultKind, Only, Tally};

/// All durable data, with its different write paths.
pub const SUBJECTS: &[Subject] = &[
    Subject {
        name: "log-small-segments",
        operations: 200,
        stride: 1,
        quiet: true,
        begin: |seed| log::begin(seed, small_segments()),
    },
    Subject {
        name: "log-extents",
        operations: 200,
        stride: 1,
        quiet: true,
        begin: |seed| log::begin(seed, extents()),
    },
    Subject {
        name: "log-bounded-flight",
        operations: 200,
        stride: 1,
        quiet: true,
        begin: |seed| log::begin(seed, low_inflight_limit()),
    },
    Subject { name: "journal", operations: 200, stride: 1, quiet: true, begin: journal::begin },
    Subject { name: "votes", operations: 200, stride: 1, quiet: true, begin: votes::begin },
    // Each recovery starts a whole node.
    Subject { name: "node", operations: 200, stride: 16, quiet: false, begin: node::begin },
    Subject { name: "identity", operations: 30, stride: 1, quiet: true, begin: identity::begin },
];

/// Segments of a few frames, which cause frequent rolls, seals, index files and trims.
pub(crate) fn small_segments() -> LogOptions {
    LogOptions {
        segment_bytes: 1500,
        tail_cache_bytes: 600,
        extent_bytes_min: 4096,
        extent_bytes_max: 8192,
        index_interval_bytes: 256,
        ..LogOptions::default()
    }
}

/// Segments of many frames that grow by extents, with payloads that are written without copying.
fn extents() -> LogOptions {
    LogOptions {
        segment_bytes: 96 << 10,
        extent_bytes_min: 4096,
        extent_bytes_max: 32 << 10,
        ..small_segments()
    }
}

/// A low limit for unsynced data, so that appends trigger syncs themselves. Recovery must
/// distinguish their results from damage.
fn low_inflight_limit() -> LogOptions {
    LogOptions { inflight_bytes_max: 3000, segment_bytes: 4000, ..small_segments() }
}

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of seeds. Each runs one trace of every subject.
    pub traces: u64,
    /// The first seed.
    pub from: u64,
    /// Run only the subject with this name.
    pub subject: Option<String>,
    /// Run only this point or fault of each trace.
    pub only: Option<Only>,
    /// Maximum number of failing calls of each kind per trace, evenly distributed. 0 means all.
    pub faults_max: u64,
    /// Whether to stop at the first trace with a finding.
    pub stop_early: bool,
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The results.
    pub figures: Figures,
    /// Violations of guarantees.
    pub findings: Vec<Finding>,
    /// Number of traces over all subjects.
    pub traces: u64,
    /// Number of traces up to and including the first one with a finding.
    pub traces_to_first: Option<u64>,
}

/// Runs traces. Calls `progress` after each seed.
pub fn run(options: &Options, progress: &mut dyn FnMut(u64, &Tally)) -> Outcome {
    let mut outcome = Outcome::default();
    let mut total = Tally::default();
    let mut by_subject = serde_json::Map::new();
    let wanted =
        |subject: &&Subject| options.subject.as_ref().is_none_or(|name| name == subject.name);
    'seeds: for seed in options.from..options.from.saturating_add(options.traces) {
        for subject in SUBJECTS.iter().filter(wanted) {
            let mut sweep = Sweep::new(*subject, seed, options.only, options.faults_max);
            sweep.run();
            outcome.traces += 1;
            let (tally, findings) = sweep.finish();
            total.add(&tally);
            let before = by_subject.get(subject.name).and_then(serde_json::Value::as_u64);
            let tried = before.unwrap_or(0) + tally.tried;
            by_subject.insert(subject.name.into(), tried.into());
            outcome.findings.extend(findings);
            if !outcome.findings.is_empty() {
                outcome.traces_to_first.get_or_insert(outcome.traces);
                if options.stop_early {
                    break 'seeds;
                }
            }
        }
        progress(seed, &total);
    }
    if total.tried == 0 && total.faults == 0 && outcome.findings.is_empty() {
        let what = "nothing was tested: check --subject, --only and --traces".into();
        outcome.findings.push(Finding { what, repeat: "cargo xtask crashpoints --list".into() });
    }
    total.report(outcome.traces, &mut outcome.figures);
    outcome.figures.set("tried_by_subject", by_subject);
    outcome
}

/// Returns the call's name on command lines, such as `sync-dir`.
fn call_name(call: DiskCall) -> &'static str {
    match call {
        DiskCall::Open => "open",
        DiskCall::CreateDir => "create-dir",
        DiskCall::List => "list",
        DiskCall::Stat => "stat",
        DiskCall::Rename => "rename",
        DiskCall::Remove => "remove",
        DiskCall::SyncDir => "sync-dir",
        DiskCall::Read => "read",
        DiskCall::Write => "write",
        DiskCall::Sync => "sync",
        DiskCall::Allocate => "allocate",
        DiskCall::SetLen => "set-len",
        DiskCall::Map => "map",
    }
}
