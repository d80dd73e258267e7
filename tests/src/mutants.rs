//! Enables deliberate bugs and measures how soon the tests detect them.
//!
//! A *detector* is another program of this package, which runs one seed with the bug enabled. For
//! each bug, several starting seeds are used. From each of them, the detector runs consecutive
//! seeds until it fails. The result is the median of these counts. As a control, the first seeds
//! also run without the bug; a failure there has another cause.

use std::collections::BTreeSet;
use std::process::{Command, Output, Stdio};

use duramen_env::planted::Planted;
use serde_json::{Value, json};

use crate::campaign::{Figures, Finding, progress};
use crate::simulation::{Load, may_show};

/// A program that detects bugs with one seed at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detector {
    /// Simulates a whole cluster, with this load or with drawn ones.
    Simulation(Option<Load>),
    /// Tests power failures and failing calls at every point of a trace of all durable data.
    CrashPoints,
    /// Damages a few hundred files.
    Corruption,
}

/// Number of files to damage per seed, enough for several of each kind.
const FILES: &str = "400";

impl Detector {
    /// Returns the detector that must detect a bug.
    #[must_use]
    pub const fn of(bug: Planted) -> Self {
        match bug {
            Planted::SkipFsync
            | Planted::RetryFailedSync
            | Planted::SkipChainCheck
            | Planted::SkipJournalSync
            | Planted::ReuseJournalEarly
            | Planted::TruncateJournaledFrames => Self::CrashPoints,
            Planted::TruncateOnBadChecksum => Self::Corruption,
            Planted::CountCopiesAsRecords
            | Planted::RepeatSlowAppends
            | Planted::FetchPastLostMarker
            | Planted::IgnoreHungDisk
            | Planted::CopyColdBacklog
            | Planted::WaitForSlowFollower
            | Planted::RequireOldestObjects
            | Planted::IgnoreIsolation
            | Planted::TrustEmptyStore
            | Planted::CopyWithSendersRights
            | Planted::DropWaitingElections
            | Planted::UseClosedFile
            | Planted::FinalizeDespiteOldNodes => Self::Simulation(None),
            Planted::AcknowledgeBeforeSync
            | Planted::ServeAboveHighWatermark
            | Planted::ForgetProducers
            | Planted::ReuseReplicaId
            | Planted::VoteWhenDamaged
            | Planted::ForgetVote
            | Planted::TrimAboveCommit
            | Planted::AcknowledgeWithoutMajority => Self::Simulation(Some(Load::Records)),
            Planted::TrimWithoutCarry
            | Planted::CheckpointWithoutLedger
            | Planted::SendBeforeCommit
            | Planted::ForgetDeliveries
            | Planted::AcceptOldReceipt
            | Planted::ExpireAtTakeover
            | Planted::ForgetDue
            | Planted::UnlockKeyOnRetry
            | Planted::NewSequenceAtTakeover
            | Planted::ClockInApply
            | Planted::LoseWakeup => Self::Simulation(Some(Load::Queue)),
            Planted::IgnoreOpenTransactions
            | Planted::CheckpointWithoutTransactions
            | Planted::FinishWithoutMarkers
            | Planted::CompactOpenTransactions
            | Planted::CompactByAbortedRecords
            | Planted::RemoveTombstonesEarly => Self::Simulation(Some(Load::Transactions)),
            Planted::StageWithoutCheck | Planted::RollbackHidesCommit => {
                Self::Simulation(Some(Load::NativeTransactions))
            }
            Planted::StateWithoutLease => Self::Simulation(Some(Load::Steps)),
            Planted::KeepLedgerEntries
            | Planted::TrustStaleMetadata
            | Planted::TrimBeforeUpload
            | Planted::CommitUnverifiedUpload
            | Planted::SkipFailedColdRead
            | Planted::CampaignOnlyAsEffectiveVoter
            | Planted::BackupIgnoresNeededRecords => Self::Simulation(Some(Load::Mixed)),
            Planted::ConfirmBeforeStore
            | Planted::DiscardBeforeCopy
            | Planted::KeepBinding
            | Planted::KeepExclusiveQueues => Self::Simulation(Some(Load::Amqp)),
            Planted::ForgetSessionLocks | Planted::AcceptOldSessionToken => {
                Self::Simulation(Some(Load::ServiceBus))
            }
        }
    }

    /// Returns its name in `cargo xtask` commands.
    const fn name(self) -> &'static str {
        match self {
            Self::Simulation(_) => "sim",
            Self::CrashPoints => "crashpoints",
            Self::Corruption => "corrupt",
        }
    }

    /// Returns the program's arguments for one seed.
    fn arguments(self, seed: u64) -> Vec<String> {
        let seed = seed.to_string();
        let words: &[&str] = match self {
            Self::Simulation(None) => &["run", &seed],
            Self::Simulation(Some(load)) => {
                return vec!["run".to_owned(), seed, format!("--{}", load.name())];
            }
            Self::CrashPoints => &["--traces", "1", "--stop", "--seed", &seed],
            Self::Corruption => &["--files", FILES, "--stop", "--seed", &seed],
        };
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    /// Returns the command that runs one seed.
    fn repeat(self, seed: u64) -> String {
        match self {
            Self::Simulation(_) => {
                format!("cargo xtask sim --seeds 1 --from {}", self.arguments(seed)[1..].join(" "))
            }
            Self::CrashPoints | Self::Corruption => {
                format!("cargo xtask {} {}", self.name(), self.arguments(seed).join(" "))
            }
        }
    }
}

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Size {
    /// The bugs.
    pub bugs: Vec<Planted>,
    /// Number of starting points per bug. It must be odd, so that there is a median.
    pub starts: u64,
    /// Maximum number of seeds from each starting point. After them, the bug counts as missed.
    pub seeds: u64,
    /// The first seed.
    pub from: u64,
}

/// The results for one bug.
struct Search {
    /// The sorted numbers of seeds until the bug was detected, without the starting points that
    /// missed it.
    counts: Vec<u64>,
    missed: Option<u64>,
    /// The first message of the detector.
    symptom: String,
}

/// Returns the bug with this name.
///
/// # Errors
/// No bug has the name. The text lists all names.
pub fn parse_bug(name: &str) -> Result<Planted, String> {
    let names = Planted::ALL.map(Planted::name).join(", ");
    Planted::parse(name).ok_or_else(|| format!("unknown bug {name:?}, must be one of {names}"))
}

/// Runs the detector for every bug.
///
/// # Errors
/// A detector cannot be started, or ends without a verdict.
pub fn run(size: &Size) -> std::io::Result<(Figures, Vec<Finding>)> {
    let mut figures = Figures::default();
    let mut findings = Vec::new();
    let mut by_bug = serde_json::Map::new();
    let mut caught = 0;
    for bug in &size.bugs {
        let search = search(*bug, size, &mut findings)?;
        let median = search.counts.get(search.counts.len() / 2).copied();
        if let Some(from) = search.missed {
            let (name, seeds, detector) = (bug.name(), size.seeds, Detector::of(*bug).name());
            findings.push(Finding {
                what: format!("{name} was not found by {detector} in {seeds} seeds"),
                repeat: format!(
                    "cargo xtask mutants --bug {name} --starts 1 --from {from} --seeds {seeds}"
                ),
            });
        } else {
            caught += 1;
        }
        progress(format_args!(
            "{}: seeds until found {:?}: {}",
            bug.name(),
            search.counts,
            search.symptom
        ));
        let detector = Detector::of(*bug).name();
        let entry = json!({ "by": detector, "median_seeds": median, "counts": search.counts });
        by_bug.insert(bug.name().to_owned(), entry);
    }
    let control = control(size)?;
    findings.extend(control.iter().cloned());
    figures.set("planted", size.bugs.len()).set("caught", caught);
    figures.set("failed_without_a_bug", control.len()).set("bugs", Value::Object(by_bug));
    Ok((figures, findings))
}

fn search(bug: Planted, size: &Size, findings: &mut Vec<Finding>) -> std::io::Result<Search> {
    let mut search = Search { counts: Vec::new(), missed: None, symptom: String::new() };
    for start in 0..size.starts {
        let first = size.from + start * size.seeds;
        let mut found = None;
        for seed in first..first + size.seeds {
            if Detector::of(bug) == Detector::Simulation(None) && !may_show(seed, bug) {
                continue;
            }
            let output = detect(Detector::of(bug), seed, Some(bug))?;
            if !has_found(&output)? {
                continue;
            }
            if let Some(finding) = run_without_bug(Detector::of(bug), seed)? {
                findings.push(finding);
                continue;
            }
            found = Some(seed - first + 1);
            if search.symptom.is_empty() {
                search.symptom = symptom(&output);
            }
            break;
        }
        match found {
            Some(count) => search.counts.push(count),
            None => search.missed = Some(first),
        }
    }
    search.counts.sort_unstable();
    Ok(search)
}

/// Runs the first seed of each starting point without any bug.
fn control(size: &Size) -> std::io::Result<Vec<Finding>> {
    let detectors: BTreeSet<Detector> = size.bugs.iter().map(|bug| Detector::of(*bug)).collect();
    let mut findings = Vec::new();
    for detector in detectors {
        for start in 0..size.starts {
            let seed = size.from + start * size.seeds;
            findings.extend(run_without_bug(detector, seed)?);
        }
    }
    Ok(findings)
}

/// Returns the failure of a seed that has found something else than a planted bug.
fn run_without_bug(detector: Detector, seed: u64) -> std::io::Result<Option<Finding>> {
    let output = detect(detector, seed, None)?;
    if output.status.success() {
        return Ok(None);
    }
    let what = format!("without a bug: {}", symptom(&output));
    Ok(Some(Finding { what, repeat: detector.repeat(seed) }))
}

/// Runs one seed. The detectors are in the same directory as this program.
fn detect(detector: Detector, seed: u64, bug: Option<Planted>) -> std::io::Result<Output> {
    let own = std::env::current_exe()?;
    let (program, subcommand) = match detector {
        Detector::CrashPoints | Detector::Corruption => {
            ("duramen-campaigns", Some(detector.name()))
        }
        _ => ("duramen-sim", None),
    };
    let mut command = Command::new(own.with_file_name(program));
    command.args(subcommand).args(detector.arguments(seed)).stdin(Stdio::null());
    if let Some(bug) = bug {
        command.args(["--planted", bug.name()]);
    }
    command.output()
}

/// Fails if a detector has ended for another reason, such as a build without the bugs.
fn has_found(output: &Output) -> std::io::Result<bool> {
    if output.status.success() {
        return Ok(false);
    }
    if is_failure(&String::from_utf8_lossy(&output.stderr)) {
        return Ok(true);
    }
    Err(std::io::Error::other(format!(
        "a detector ended with {}: {}",
        output.status,
        symptom(output)
    )))
}

fn is_failure(text: &str) -> bool {
    text.contains("FAILED") || text.contains("panicked")
}

/// Returns the first line that describes a failure.
fn symptom(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().find(|line| is_failure(line));
    line.or_else(|| text.lines().last()).unwrap_or("no output").chars().take(300).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detector_that_cannot_run_finds_nothing() {
        let verdict =
            |script| has_found(&Command::new("sh").args(["-c", script]).output().unwrap()).ok();
        let scripts = ["true", "echo FAILED >&2; exit 1", "echo no deliberate bugs >&2; exit 2"];
        assert_eq!(scripts.map(verdict), [Some(false), Some(true), None]);
    }
}
