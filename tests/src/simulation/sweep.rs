//! Runs many seeds in separate processes and combines their results.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Map, Value, json};

use super::fault::{FaultKind, Tally};
use super::load::Preset;
use super::outcome::Outcome;
use super::plan::Plan;
use crate::campaign::{Figures, Finding, progress};

/// Maximum duration of a process. The seed then counts as failed.
const WALL_MAX: Duration = Duration::from_secs(600);

/// Maximum size of a failed process's output to print.
const SAID_BYTES_MAX: usize = 4_000;

/// Number of seeds between two progress messages.
const SHOW_EVERY: u64 = 25;

/// So many seeds without a preset must reach every rare branch, fault and rare check.
const SEEDS_FOR_ALL_BRANCHES: u64 = 300;

/// The counters of the checks that only some seeds run.
const RARE_CHECKS: [&str; 15] = [
    "diagnoses",
    "leases_after_catalog",
    "publish_time_seeks",
    "restored_groups",
    "restored_offsets",
    "restored_queues",
    "saved_commits",
    "saved_records",
    "schema_forms",
    "share_resets",
    "snapshot_seeks",
    "sns_changes",
    "sns_copies",
    "sqs_moves",
    "time_seeks",
];

/// Options for running many seeds.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The program that runs one seed: `PROGRAM run SEED --json`.
    pub program: PathBuf,
    /// Number of seeds.
    pub seeds: u64,
    /// The first seed.
    pub from: u64,
    /// What the seeds do not draw.
    pub preset: Preset,
    /// Number of parallel processes.
    pub jobs: usize,
    /// Whether the first failed seed ends the sweep.
    pub stop: bool,
}

impl Sweep {
    fn must_reach_all(&self) -> bool {
        self.seeds >= SEEDS_FOR_ALL_BRANCHES && self.preset == Preset::default()
    }

    fn repeat(&self, seeds: u64, from: u64) -> String {
        let mut words = vec![format!("cargo xtask sim --seeds {seeds} --from {from}")];
        words.extend(self.preset.options());
        words.join(" ")
    }

    fn trace(&self, seed: u64) -> String {
        let mut words = vec![format!("{} run {seed} --trace", self.program.display())];
        words.extend(self.preset.options());
        words.join(" ")
    }
}

/// The combined results of all seeds so far.
#[derive(Default)]
struct Sum {
    passed: u64,
    run: u64,
    cpu_ms: u64,
    figures: std::collections::BTreeMap<&'static str, u64>,
    acknowledged_min: Option<u64>,
    served_max_ms: u64,
    converged_max_ms: u64,
    faults: Tally,
    group: std::collections::BTreeMap<String, u64>,
    /// The number of seeds that have reached each rare branch.
    branches: std::collections::BTreeMap<String, u64>,
    findings: Vec<Finding>,
}

/// Runs the seeds.
///
/// # Errors
/// The last seed is too large, or the runtime for the processes cannot be created.
pub fn sweep(sweep: &Sweep) -> std::io::Result<(Figures, Vec<Finding>)> {
    let Some(end) = sweep.from.checked_add(sweep.seeds) else {
        return Err(std::io::Error::other("--from plus --seeds must be below 2^64"));
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let started = duramen_env::RealClock::new();
    let sum = runtime.block_on(async {
        let seeds = sweep.from..end;
        let runs = futures::stream::iter(seeds)
            .map(|seed| async move { (seed, run_one(sweep, seed).await) })
            .buffer_unordered(sweep.jobs.max(1));
        let mut runs = std::pin::pin!(runs);
        let mut sum = Sum::default();
        while let Some((seed, ran)) = runs.next().await {
            sum.add(sweep, seed, ran);
            if sweep.stop && !sum.findings.is_empty() {
                return sum;
            }
            if sum.run.is_multiple_of(SHOW_EVERY) {
                let (run, failed) = (sum.run, sum.run - sum.passed);
                progress(format_args!("{run} of {} seeds, {failed} failed", sweep.seeds));
            }
        }
        sum.require_branches(sweep);
        sum.require_faults(sweep);
        sum
    });
    let wall = duramen_env::Clock::monotonic(&started);
    Ok((sum.figures(wall), sum.findings))
}

/// Runs one seed in a separate process. Returns its result and its CPU time, or its output if it
/// failed.
async fn run_one(sweep: &Sweep, seed: u64) -> Result<(Outcome, u64), String> {
    let mut command = tokio::process::Command::new(&sweep.program);
    command.args(["run", &seed.to_string(), "--json"]);
    command.args(sweep.preset.options());
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = match tokio::time::timeout(WALL_MAX, command.output()).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => return Err(format!("could not run the process: {error}")),
        Err(_) => return Err(format!("timed out after {} s", WALL_MAX.as_secs())),
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().next_back().and_then(|line| serde_json::from_str::<Value>(line).ok());
    let outcome = last.as_ref().and_then(Outcome::from_json);
    match (outcome, last) {
        (Some(outcome), Some(value)) => Ok((outcome, value["cpu_ms"].as_u64().unwrap_or(0))),
        _ => {
            let said = String::from_utf8_lossy(&output.stderr);
            let from = said.len().saturating_sub(SAID_BYTES_MAX);
            let tail = said.get(from..).unwrap_or_default();
            Err(format!("ended with {}: {tail}", output.status))
        }
    }
}

impl Sum {
    fn add(&mut self, sweep: &Sweep, seed: u64, ran: Result<(Outcome, u64), String>) {
        self.run += 1;
        // Only a sweep checks the effect of a plan.
        let passes_alone = ran.as_ref().is_ok_and(|(outcome, _)| outcome.findings.is_empty());
        let problems = match ran {
            Ok((outcome, cpu_ms)) => self.add_outcome(sweep, outcome, cpu_ms),
            Err(said) => vec![said],
        };
        if problems.is_empty() {
            self.passed += 1;
            return;
        }
        let finding = Finding {
            what: format!("seed {seed}: {}", problems.join("; ")),
            repeat: if passes_alone { sweep.repeat(1, seed) } else { sweep.trace(seed) },
        };
        // The output of a passing test must not look like a failure.
        if !cfg!(test) {
            progress(format_args!("FAILED: {}", finding.what));
        }
        self.findings.push(finding);
    }

    fn require_faults(&mut self, sweep: &Sweep) {
        let asked = sweep.preset.faults.as_deref().unwrap_or_default();
        let required = if sweep.must_reach_all() { &FaultKind::ALL } else { asked };
        for kind in required {
            if self.faults.of(*kind).effective == 0 {
                self.findings.push(Finding {
                    what: format!(
                        "the fault {} had no effect in any seed; not every seed or load can have it",
                        kind.name()
                    ),
                    repeat: sweep.repeat(sweep.seeds, sweep.from),
                });
            }
        }
    }

    /// Adds the results of a run. Returns its findings.
    fn add_outcome(&mut self, sweep: &Sweep, outcome: Outcome, cpu_ms: u64) -> Vec<String> {
        let figures = outcome.figures;
        let mut problems = outcome.findings;
        if problems.is_empty() {
            let lacks = figures.lacks(&Plan::draw(outcome.seed, &sweep.preset));
            problems.extend(
                lacks.map(|lack| format!("the plan had too much or too little effect: {lack}")),
            );
        }
        self.cpu_ms += cpu_ms;
        for (name, value) in [
            ("virtual_ms", figures.virtual_ms),
            ("acknowledged", figures.acknowledged),
            ("refused", figures.refused),
            ("unknown", figures.unknown),
            ("read", figures.read),
            ("leaders", figures.leaders),
            ("truncations", figures.truncations),
            ("restarts", figures.losses.restarts),
            ("stopped", figures.losses.stopped),
            ("power_majority", figures.losses.power_majority),
            ("power_all", figures.losses.power_all),
            ("replaced", figures.losses.replaced),
        ] {
            *self.figures.entry(name).or_default() += value;
        }
        let least = self.acknowledged_min.unwrap_or(u64::MAX).min(figures.acknowledged);
        self.acknowledged_min = Some(least);
        self.served_max_ms = self.served_max_ms.max(figures.served_ms);
        self.converged_max_ms = self.converged_max_ms.max(figures.converged_ms);
        self.faults.add(&figures.faults);
        for (event, count) in figures.group {
            *self.group.entry(event).or_default() += count;
        }
        for (branch, count) in figures.branches {
            *self.branches.entry(branch).or_default() += count.min(1);
        }
        problems
    }

    fn require_branches(&mut self, sweep: &Sweep) {
        if !sweep.must_reach_all() {
            return;
        }
        for check in RARE_CHECKS.into_iter().filter(|it| !self.group.contains_key(*it)) {
            let what = format!("no seed has checked any {check}");
            self.findings.push(Finding { what, repeat: sweep.repeat(sweep.seeds, sweep.from) });
        }
        for (branch, _) in self.branches.iter().filter(|(_, seeds)| **seeds == 0) {
            let what = format!("no seed has reached the branch {branch}");
            self.findings.push(Finding { what, repeat: sweep.repeat(sweep.seeds, sweep.from) });
        }
    }

    fn figures(&self, wall: Duration) -> Figures {
        let of = |name: &str| self.figures.get(name).copied().unwrap_or(0);
        let fault = |kind: FaultKind| {
            let count = self.faults.of(kind);
            let text = format!("{}/{}", count.effective, count.on_leader);
            (kind.name().to_owned(), Value::String(text))
        };
        let faults: Map<String, Value> = FaultKind::ALL.into_iter().map(fault).collect();
        let cpu_s = self.cpu_ms / 1_000;
        let per_hour = (self.run * 3_600_000).checked_div(self.cpu_ms).unwrap_or(0);
        let mut figures = Figures::default();
        figures.set("seeds", self.run).set("passed", self.passed);
        figures.set("failed", self.run - self.passed);
        figures.set("virtual_s", of("virtual_ms") / 1_000);
        figures.set("acknowledged", of("acknowledged"));
        figures.set("acknowledged_min", self.acknowledged_min.unwrap_or(0));
        for name in ["unknown", "refused", "read", "leaders", "truncations", "restarts", "stopped"]
        {
            figures.set(name, of(name));
        }
        figures.set("power_majority", of("power_majority")).set("power_all", of("power_all"));
        figures.set("replaced", of("replaced"));
        figures.set("faults_and_on_leader", json!(faults));
        if !self.group.is_empty() {
            figures.set("group", json!(self.group));
        }
        figures.set("seeds_by_branch", json!(self.branches));
        figures.set("served_max_ms", self.served_max_ms);
        figures.set("converged_max_ms", self.converged_max_ms);
        figures.set("cpu_s", cpu_s).set("seeds_per_cpu_hour", per_hour);
        figures.set("wall_s", wall.as_secs());
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_sweep_needs_every_fault_and_rare_check() {
        for (seeds, findings) in [(299, 0), (300, FaultKind::ALL.len() + RARE_CHECKS.len())] {
            let program = PathBuf::new();
            let options =
                Sweep { program, seeds, from: 1, preset: Preset::default(), jobs: 1, stop: false };
            let mut sum = Sum::default();
            sum.require_branches(&options);
            sum.require_faults(&options);
            assert_eq!(sum.findings.len(), findings);
        }
    }

    #[test]
    fn seed_without_effect_is_repeated_as_a_sweep() {
        let options = Sweep {
            program: PathBuf::new(),
            seeds: 9,
            from: 1,
            preset: Preset::default(),
            jobs: 1,
            stop: false,
        };
        let mut sum = Sum::default();
        sum.add(&options, 2, Ok((Outcome { seed: 2, ..Outcome::default() }, 0)));
        assert_eq!(sum.findings[0].repeat, options.repeat(1, 2));
    }

    #[test]
    fn first_failure_ends_the_sweep_only_on_request() {
        for (stop, failures) in [(false, 3), (true, 1)] {
            let program = PathBuf::from("false");
            let options =
                Sweep { program, seeds: 3, from: 1, preset: Preset::default(), jobs: 1, stop };
            assert_eq!(sweep(&options).unwrap().1.len(), failures);
        }
    }
}
