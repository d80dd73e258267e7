//! A run of many rounds. Each round injects a fault under load, removes it, and waits until all
//! partitions work again. Full audits take place at regular intervals.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;
use duramen_client::{Client, NewTopic};
use duramen_env::{Random, SeededRandom};
use tokio::time::Instant;

use super::load::start_load;
use super::{Audit, Disks, Nemesis, Network, Tally, Testbed, TestbedOptions, audit, inject};
use crate::campaign::{Figures, Finding, progress};
use crate::processes::{Load, LoadOptions, Outcome};
use crate::workload::{Counts, Recorder, now};

const TOPIC: &str = "chaos";

/// Maximum time for a partition to work again after a fault.
const SERVING_MAX: Duration = Duration::from_secs(60);

/// Options of a run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The program under test.
    pub program: PathBuf,
    /// Number of nodes, 3 to 5.
    pub nodes: u16,
    /// Number of rounds, with one fault each.
    pub rounds: u64,
    /// Seed for all random choices. The timing of the processes is not reproducible.
    pub seed: u64,
    /// The faults to inject. Each is used once before any is repeated.
    pub nemeses: Vec<Nemesis>,
    /// Number of rounds between two full audits. Another one takes place at the end.
    pub audit_every: u64,
    /// Options of the load.
    pub load: LoadOptions,
    /// How the nodes are connected.
    pub network: Network,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// Number of completed rounds.
    pub rounds: u64,
    /// Statistics of faults and recoveries.
    pub tally: Tally,
    /// Statistics of the responses to clients.
    pub counts: Counts,
    /// Result of the last audit, which covers the whole run.
    pub audit: Audit,
    /// Violations of guarantees.
    pub findings: Vec<Finding>,
    /// Directory with the data of a failed run.
    pub kept: Option<PathBuf>,
}

impl RunOptions {
    /// Returns the command that repeats the run.
    #[must_use]
    pub fn command(&self) -> String {
        let Self { seed, rounds, nodes, network, .. } = self;
        let network = network.to_possible_value();
        let network = network.as_ref().map_or("", |value| value.get_name());
        let nemeses: Vec<_> = self.nemeses.iter().map(ToString::to_string).collect();
        let nemeses = nemeses.join(",");
        format!(
            "cargo xtask chaos --seed {seed} --rounds {rounds} --nodes {nodes} --network {network} \
             --nemeses {nemeses}"
        )
    }
}

/// Runs all rounds. A fault that is impossible on this machine is a finding.
pub async fn run(options: &RunOptions) -> Run {
    let mut run = Run::default();
    let finding = |what: String| Finding { what, repeat: options.command() };
    for nemesis in &options.nemeses {
        if let Some(why) = nemesis.why_impossible(options.network) {
            run.findings.push(finding(format!("leave {nemesis} out of --nemeses: {why}")));
        }
    }
    if !run.findings.is_empty() {
        return run;
    }
    let testbed = TestbedOptions {
        program: options.program.clone(),
        nodes: options.nodes,
        disks: disks(options),
        network: options.network,
    };
    let mut testbed = match Testbed::start(&testbed).await {
        Ok(testbed) => testbed,
        Err(error) => {
            run.findings.push(finding(format!("the cluster did not start: {error}")));
            return run;
        }
    };
    if let Err(error) = rounds(options, &mut testbed, &mut run).await {
        run.findings.push(finding(format!("after {} rounds: {error}", run.rounds)));
    }
    run.findings.extend(run.audit.findings().into_iter().map(finding));
    if run.rounds == options.rounds {
        let idle = run.tally.idle();
        let idle = idle.iter().map(|nemesis| finding(format!("{nemesis} never had any effect")));
        run.findings.extend(idle);
    }
    if run.findings.is_empty() {
        testbed.cluster.passed();
    } else {
        let kept = testbed.keep();
        progress(format_args!("the data of the failed run is in {}", kept.display()));
        run.kept = Some(kept);
    }
    run
}

/// Returns the disks that the faults require.
fn disks(options: &RunOptions) -> Disks {
    if options.nemeses.iter().any(|nemesis| nemesis.needs_power()) {
        Disks::Powered(options.seed)
    } else if options.nemeses.contains(&Nemesis::DiskFull) {
        Disks::SmallLast
    } else {
        Disks::Plain
    }
}

async fn rounds(options: &RunOptions, testbed: &mut Testbed, run: &mut Run) -> Outcome {
    let partitions = options.load.partitions;
    let client = testbed.create_topic(NewTopic::new(TOPIC).partitions(partitions)).await?;
    let recorder = Recorder::default();
    let deck = SeededRandom::new(options.seed);
    let mut left = Vec::new();
    let mut load = start_load(testbed, &client, TOPIC, &recorder, options.load);
    load.wait_serving(now(), SERVING_MAX).await?;
    for number in 1..=options.rounds {
        let nemesis = next(&deck, &mut left, &options.nemeses);
        let outcome = round(options, testbed, &load, (number, nemesis), run).await;
        run.counts = recorder.counts();
        outcome.map_err(|error| format!("{nemesis}: {error}"))?;
        run.rounds = number;
        let is_last = number == options.rounds;
        if is_last || number % options.audit_every == 0 {
            load.finish().await?;
            full_audit(testbed, &client, &recorder, run).await?;
            if is_last || !run.audit.findings().is_empty() {
                return Ok(());
            }
            let all = testbed.ids().into_iter().collect();
            testbed.start_nodes(&all)?;
            testbed.cluster.wait_ready().await?;
            load = start_load(testbed, &client, TOPIC, &recorder, options.load);
        }
    }
    Ok(())
}

/// Returns the next fault. Each one is used once, in random order, before any is repeated.
fn next(deck: &SeededRandom, left: &mut Vec<Nemesis>, all: &[Nemesis]) -> Nemesis {
    if left.is_empty() {
        left.extend_from_slice(all);
    }
    let count = u64::try_from(left.len()).unwrap_or(1);
    left.swap_remove(usize::try_from(deck.below(count)).unwrap_or(0))
}

async fn round(
    options: &RunOptions,
    testbed: &mut Testbed,
    load: &Load,
    (number, nemesis): (u64, Nemesis),
    run: &mut Run,
) -> Outcome {
    let begin = Instant::now();
    // Use a separate generator, so that the number of draws in one round does not affect the next.
    let random = SeededRandom::new(options.seed.rotate_left(32) ^ number);
    let leaders = testbed.leaders(TOPIC, options.load.partitions).await?;
    let fault = inject(testbed, nemesis, leaders, &random).await?;
    // Wait for the intended duration of the fault.
    tokio::time::sleep(fault.hold).await;
    let removed = now();
    let effective = fault.remove(testbed).await?;
    let recovery = load.wait_serving(removed, SERVING_MAX).await?;
    run.tally.count(nemesis, effective, fault.hit_leader, recovery);
    fault.settle(testbed).await?;
    for node in &mut testbed.cluster.nodes {
        if let Some(status) = node.has_died()? {
            return Err(format!("node {} ended unexpectedly: {status}", node.id).into());
        }
    }
    testbed.cluster.wait_in_sync(TOPIC, testbed.replicas()).await?;
    testbed.trust_sound();
    progress(format_args!(
        "round {number}: {nemesis} of {:?}{} for {} ms, working again after {} ms, round {} ms",
        fault.targets,
        if fault.hit_leader { ", a leader," } else { "" },
        fault.hold.as_millis(),
        recovery.as_millis(),
        begin.elapsed().as_millis(),
    ));
    Ok(())
}

async fn full_audit(
    testbed: &mut Testbed,
    client: &Client,
    recorder: &Recorder,
    run: &mut Run,
) -> Outcome {
    let begin = Instant::now();
    let audited = audit(testbed, client, TOPIC, recorder).await;
    run.counts = recorder.counts();
    run.audit = audited?;
    let Audit { report, alike, .. } = &run.audit;
    progress(format_args!(
        "audit after round {}: {} acknowledged, {alike} pairs of replicas alike, {} kinds of \
         anomaly, in {} ms",
        run.rounds,
        run.counts.acknowledged,
        report.failures(),
        begin.elapsed().as_millis(),
    ));
    Ok(())
}

impl Run {
    /// Returns the results of the run.
    pub fn figures(&self, options: &RunOptions) -> Figures {
        let mut figures = Figures::default();
        let (median, worst) = self.tally.recovery();
        figures
            .set("rounds", self.rounds)
            .set("nodes", options.nodes)
            .set("seed", options.seed)
            .set("acknowledged", self.counts.acknowledged)
            .set("unknown", self.counts.unknown)
            .set("refused", self.counts.refused)
            .set("read", self.counts.read)
            .set("lost", self.audit.lost())
            .set("duplicated", self.audit.duplicated())
            .set("reordered", self.audit.reordered())
            .set("replica_pairs_alike", self.audit.alike)
            .set("recovery_median_ms", median)
            .set("recovery_worst_ms", worst)
            .set("nemeses", self.tally.figures());
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_nemesis_is_used_once_before_any_is_repeated() {
        let deck = SeededRandom::new(7);
        let all = Nemesis::all();
        let mut left = Vec::new();
        for _ in 0..3 {
            let mut drawn: Vec<_> = all.iter().map(|_| next(&deck, &mut left, &all)).collect();
            drawn.sort_unstable();
            assert_eq!(drawn, all);
        }
    }
}
