//! Cuts the power of clusters of real processes under load. Each node stores its data on a disk
//! that loses unsynced writes.
//!
//! A round cuts the power of all nodes, a majority, one node or a leader, or makes one disk ignore
//! or fail syncs. Then the processes are killed and the power returns, and every partition must
//! become available again without help. After each round, the whole topic is read: every
//! acknowledged record must exist exactly once, at its offset and in order.
//!
//! The random choices depend only on the seed and the number of the round. The processes run in
//! real time, so a repeated round is similar, but not identical.

mod control;
mod machines;
mod metadata;
mod plan;
mod round;
mod tally;

use std::path::PathBuf;

use duramen_client::NewTopic;

use crate::campaign::{Figures, Finding, progress};
use crate::faultfs::FaultFs;
use crate::processes::{Failure, Load, LoadOptions, Outcome};
use crate::workload::Recorder;

use machines::Machines;
use round::Round;
use tally::Tally;

pub use control::control;
pub use metadata::forget_metadata;
pub use plan::Target;

/// The topic of the load.
const TOPIC: &str = "rings";

/// Number of partitions, so that each of three nodes leads one.
const PARTITIONS: u32 = 3;

/// Number of rounds per cluster. Each round reads all records, so rounds on the same cluster become
/// slower and slower.
const ROUNDS_PER_CLUSTER: u64 = 25;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct PowercutOptions {
    /// The `duramen` program.
    pub program: PathBuf,
    /// Number of nodes in the cluster, at least three.
    pub nodes: u16,
    /// Number of rounds.
    pub rounds: u64,
    /// Number of the first round, to repeat a later one.
    pub from: u64,
    /// Seed for all random choices.
    pub seed: u64,
    /// Run only rounds of this kind.
    pub only: Option<Target>,
}

impl PowercutOptions {
    /// Returns the options for ten rounds with three nodes.
    #[must_use]
    pub const fn new(program: PathBuf) -> Self {
        Self { program, nodes: 3, rounds: 10, from: 0, seed: 1, only: None }
    }

    fn repeat(&self, round: u64) -> String {
        let (nodes, seed) = (self.nodes, self.seed);
        let only = self.only.map(|only| format!(" --only {}", only.name())).unwrap_or_default();
        format!(
            "cargo xtask powercut --rounds 1 --from {round} --nodes {nodes} --seed {seed}{only}"
        )
    }
}

/// Runs the rounds until one fails.
///
/// # Errors
/// No FUSE disk can be mounted, or a cluster cannot be started.
pub async fn run(options: &PowercutOptions) -> Outcome<(Figures, Vec<Finding>)> {
    FaultFs::available()?;
    let mut tally = Tally::default();
    let mut findings = Vec::new();
    let end = options.from + options.rounds;
    let mut next = options.from;
    while next < end && findings.is_empty() {
        let rounds = next..end.min(next + ROUNDS_PER_CLUSTER);
        next = rounds.end;
        run_cluster(options, rounds, &mut tally, &mut findings).await?;
    }
    Ok((tally.figures(), findings))
}

/// Runs the rounds of one cluster.
async fn run_cluster(
    options: &PowercutOptions,
    rounds: std::ops::Range<u64>,
    tally: &mut Tally,
    findings: &mut Vec<Finding>,
) -> Outcome {
    let seed = plan::seed_of(options.seed, rounds.start);
    let mut machines = Machines::start(&options.program, options.nodes, seed).await?;
    let client = machines.cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(3);
    client.admin().create_topic(topic).await?;
    let mut round = Round { client, history: Recorder::default() };
    for number in rounds {
        let round_plan = plan::draw(options, number);
        let lived = round.run(&mut machines, round_plan, tally).await;
        let failure = match lived {
            Ok(None) => None,
            Ok(Some(what)) => Some(what),
            Err(error) => Some(error.to_string()),
        };
        if let Some(what) = failure {
            let what = format!("round {number} ({round_plan}): {what}");
            findings.push(Finding { what, repeat: options.repeat(number) });
            break;
        }
        progress(format_args!("round {number}: {round_plan}: {}", tally.last()));
    }
    tally.count_disks(&machines.counts());
    machines.end(findings.is_empty());
    Ok(())
}

/// Starts the load on all partitions.
fn load(client: &duramen_client::Client, history: &Recorder) -> Load {
    let options =
        LoadOptions { partitions: PARTITIONS, value_bytes: 100, ..LoadOptions::default() };
    Load::resume(client, TOPIC, options, history)
}

/// Creates a failure from a message.
fn failure(what: impl Into<String>) -> Failure {
    Failure::from(what.into())
}
