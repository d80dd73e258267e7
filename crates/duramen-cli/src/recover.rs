//! `duramen cluster recover`: continues with the surviving nodes after a majority was lost.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use duramen_broker::recovery::{Plan, RecoveryError, Surveys, Survivor};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, private_file, table};
use duramen_report::time;
use duramen_types::{NodeId, Timestamp, plural};
use serde::Serialize;

/// How long a lost node gets to accept a connection: enough for two repeated attempts of TCP.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Replicas between two lines of progress.
const PROGRESS_STEP: usize = 200;

pub(crate) const EXAMPLES: &str = "\
Examples:
  duramen cluster recover /var/lib/duramen --lost 2,3
  duramen cluster recover /var/lib/duramen --lost 2,3 --accept-loss
  duramen cluster recover /var/lib/duramen --lost 3,4,5 --plan recovery.plan
  duramen cluster recover /var/lib/duramen     the only node, after damage to its journal

This is the last resort: records that only the lost nodes had are gone afterwards. Stop all clients
and all surviving nodes first. Without --accept-loss, the command only shows what is at risk.

With survivors on several machines, run it with --plan on each in turn and carry the file along.
Then copy the final file to all of them and add --accept-loss. See docs/operate/recovery.md.";

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Data directories of stopped, surviving nodes
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The nodes that are lost for good
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    lost: Vec<u64>,
    /// The file that collects the survivors of several machines
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Change the directories and give up the records at risk; cannot be undone
    #[arg(long)]
    accept_loss: bool,
}

/// Runs the command.
pub(crate) async fn run(args: RecoverArgs, context: Context) -> Result<(), CliError> {
    let opened = args.dirs.iter().map(|dir| Survivor::open(&context.env, dir));
    let survivors = opened.collect::<Result<Vec<_>, _>>().map_err(CliError::failed)?;
    if survivors.iter().map(Survivor::node).collect::<BTreeSet<_>>().len() < survivors.len() {
        return Err(CliError::Usage("two of the directories belong to the same node".into()));
    }
    let surveys = collect(&args, &survivors, &context).await?;
    let is_collecting = args.plan.is_some() && !args.accept_loss;
    let plan = match Plan::new(&surveys, &args.lost.iter().copied().map(NodeId::new).collect()) {
        Err(RecoveryError::Missing(node)) if is_collecting && context.json => {
            return output::json(&serde_json::json!({ "applied": false, "next_node": node.get() }));
        }
        Err(RecoveryError::Missing(node)) if is_collecting => {
            return output::line(&format!(
                "copy the plan to node {node} and run this command there"
            ));
        }
        plan => plan.map_err(CliError::failed)?,
    };
    check_lost(&plan).await.map_err(CliError::failed)?;
    if args.accept_loss {
        // All directories get the surveys first, so that a repeated command finds them.
        survivors
            .iter()
            .try_for_each(|survivor| survivor.begin(&surveys))
            .map_err(CliError::failed)?;
        for survivor in survivors {
            let progress = progress("recovered", survivor.node());
            survivor.finish(&plan, progress).await.map_err(CliError::failed)?;
        }
    }
    let report = Report::new(&plan, args.accept_loss);
    if context.json { output::json(&report) } else { report.print() }
}

/// Returns the surveys, which then match the directories. Surveys that may have been applied to
/// another directory are only checked.
async fn collect(
    args: &RecoverArgs,
    survivors: &[Survivor],
    context: &Context,
) -> Result<Surveys, CliError> {
    let unfinished = survivors
        .iter()
        .map(Survivor::unfinished)
        .collect::<Result<Vec<_>, _>>()
        .map_err(CliError::failed)?;
    let (mut surveys, is_final) = match (unfinished.iter().flatten().next(), &args.plan) {
        (Some(surveys), _) => (surveys.clone(), true),
        (None, None) => (Surveys::default(), false),
        (None, Some(path)) => match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && !args.accept_loss => {
                (Surveys::default(), false)
            }
            read => (
                Surveys::decode(&read.map_err(CliError::file("read", path))?)
                    .map_err(CliError::failed)?,
                args.accept_loss,
            ),
        },
    };
    let pending: Vec<_> = survivors
        .iter()
        .zip(unfinished)
        .filter(|(survivor, unfinished)| {
            !survivor.is_recovered(&surveys) && unfinished.as_ref() != Some(&surveys)
        })
        .collect();
    for (survivor, _) in pending {
        let survey =
            survivor.survey(progress("read", survivor.node())).await.map_err(CliError::failed)?;
        if is_final && !surveys.contains(&survey) {
            return Err(CliError::failed(RecoveryError::Changed(survivor.node())));
        }
        surveys.add(survey, &*context.env.random);
    }
    if let Some(path) = args.plan.as_ref().filter(|_| !is_final) {
        private_file::write(path, &surveys.encode())?;
    }
    Ok(surveys)
}

/// Checks that no lost node accepts connections. This needs no certificates.
async fn check_lost(plan: &Plan) -> Result<(), RecoveryError> {
    let probes = plan.lost.iter().map(|node| async {
        let address = node.peer_address.as_str();
        match tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect(address)).await {
            Ok(Ok(_)) => Err(RecoveryError::Alive(node.id, address.into())),
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    });
    futures::future::try_join_all(probes).await.map(drop)
}

fn progress(verb: &'static str, node: NodeId) -> impl Fn(usize, usize) {
    move |done, all| {
        if done > 0 && done.is_multiple_of(PROGRESS_STEP) {
            output::note(&format!("node {node}: {verb} {done} of {}", plural(all, "replica")));
        }
    }
}

#[derive(Debug, Serialize)]
struct Report {
    applied: bool,
    /// The id of the recovered cluster, once the plan is applied.
    cluster_id: Option<String>,
    survivors: Vec<u64>,
    lost: Vec<u64>,
    metadata_node: u64,
    /// Changes of the metadata after this time may be lost.
    metadata_at_risk_after_ms: Option<i64>,
    complete_partitions: usize,
    at_risk: Vec<Risk>,
}

/// A partition without a majority.
#[derive(Debug, Serialize)]
struct Risk {
    topic: String,
    partition: u32,
    /// The node of the best replica; `None` if nothing survives.
    node: Option<u64>,
    /// The first offset at risk; `None` for a group shard.
    from_offset: Option<u64>,
    last_entry_ms: Option<i64>,
    damaged_on: Vec<u64>,
}

impl Report {
    fn new(plan: &Plan, applied: bool) -> Self {
        let at_risk = plan.partitions.iter().filter_map(|(id, partition)| {
            let topic = plan.state.topic_by_id(id.topic).filter(|_| partition.is_at_risk)?;
            Some(Risk {
                topic: topic.name.clone(),
                partition: id.partition.get(),
                node: partition.best.as_ref().map(|best| best.node.get()),
                from_offset: (!topic.is_internal()).then(|| partition.end_offset().get()),
                last_entry_ms: partition.best.as_ref().map(|best| best.append_time.as_millis()),
                damaged_on: partition.damaged.iter().map(|node| node.get()).collect(),
            })
        });
        let mut at_risk: Vec<_> = at_risk.collect();
        at_risk.sort_by(|one, other| one.topic.cmp(&other.topic));
        let metadata_ms = plan.metadata.append_time.as_millis();
        Self {
            applied,
            cluster_id: applied.then(|| plan.cluster.to_string()),
            survivors: plan.state.nodes().map(|node| node.id.get()).collect(),
            lost: plan.lost.iter().map(|node| node.id.get()).collect(),
            metadata_node: plan.metadata.node.get(),
            metadata_at_risk_after_ms: plan.is_metadata_at_risk.then_some(metadata_ms),
            complete_partitions: plan.partitions.len() - at_risk.len(),
            at_risk,
        }
    }

    fn print(&self) -> Result<(), CliError> {
        let Self { metadata_node, complete_partitions, .. } = self;
        let (survivors, lost) = (table::list(&self.survivors), table::list(&self.lost));
        let metadata = match self.metadata_at_risk_after_ms {
            Some(ms) => format!("changes after {} are at risk", date(ms)),
            None => "complete".to_owned(),
        };
        output::multiline(&format!(
            "survivors: {survivors}\nlost: {lost}\nmetadata: from node {metadata_node}, {metadata}\n\
             partitions: {complete_partitions} complete, {} without a majority\n",
            self.at_risk.len()
        ))?;
        let header = ["TOPIC", "PARTITION", "BEST NODE", "LAST ENTRY", "DAMAGED ON", "AT RISK"];
        table::print(&header, self.at_risk.iter().map(Risk::row).collect())?;
        output::line(&match &self.cluster_id {
            Some(id) => format!(
                "\nrecovered as cluster {id}; start the survivors when all of them are recovered"
            ),
            None => "\nnothing was changed; add --accept-loss to give up what is at risk".into(),
        })
    }
}

impl Risk {
    fn row(&self) -> Vec<String> {
        let risk = match (self.node, self.from_offset) {
            (None, _) => "everything: no replica survives".to_owned(),
            (Some(_), None) => "later commits of groups".to_owned(),
            (Some(_), Some(offset)) => format!("offsets from {offset}"),
        };
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            table::or_dash(self.node),
            table::or_dash(self.last_entry_ms.map(date)),
            table::list(&self.damaged_on),
            risk,
        ]
    }
}

fn date(ms: i64) -> String {
    time::show(Timestamp::from_millis(ms))
}
