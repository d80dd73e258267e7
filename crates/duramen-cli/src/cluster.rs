//! `duramen cluster`: shows the cluster, raises its feature level and controls its balance.

mod balance;

use std::time::Duration;

use clap::{Args, Subcommand};
use duramen_client::{
    Admin, ClusterDescription, ConfigEntry, Finalized, NodeDescription, NodeHealth,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::objects::{ClusterJson, NodeJson};
use duramen_types::plural;
use indicatif::{DecimalBytes, HumanDuration};
use serde::Serialize;

use super::recover;

/// The feature level from which topics apply their limits of timestamps.
const TIMESTAMP_LIMITS_LEVEL: u32 = 8;

const EXAMPLES: &str = "\
Examples:
  duramen cluster describe
  duramen cluster describe --json | jq '.nodes[] | select(.alive | not)'";

const FINALIZE_EXAMPLES: &str = "\
Examples:
  duramen cluster finalize
  duramen cluster finalize --json

Run it when all nodes run the new version and you no longer need to go back to the old one. Until
then, nodes only write what the old version can read, and reject requests for new features.
`duramen cluster describe` shows the level of the cluster and the newest one of each node.";

/// The cluster.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show all nodes
    #[command(after_help = EXAMPLES)]
    Describe(DescribeArgs),
    /// Complete an upgrade and enable the features that all nodes support; cannot be undone
    #[command(after_help = FINALIZE_EXAMPLES)]
    Finalize(FinalizeArgs),
    /// Continue with the surviving nodes after a majority is lost for good; may lose records
    #[command(after_help = recover::EXAMPLES)]
    Recover(recover::RecoverArgs),
    /// Show, pause or resume the automatic balancing of leaders and replicas
    #[command(after_help = balance::EXAMPLES)]
    Balance(balance::BalanceArgs),
    /// Show the moves of replicas that are under way
    #[command(after_help = balance::MOVES_EXAMPLES)]
    Moves(ClientArgs),
}

#[derive(Debug, Args)]
pub struct DescribeArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct FinalizeArgs {
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs one of the commands.
pub(crate) async fn run(command: ClusterCommand, context: Context) -> Result<(), CliError> {
    match command {
        ClusterCommand::Describe(args) => describe(args, context).await,
        ClusterCommand::Recover(args) => Box::pin(recover::run(args, context)).await,
        ClusterCommand::Finalize(args) => finalize(args, context).await,
        ClusterCommand::Balance(args) => balance::run(args, context).await,
        ClusterCommand::Moves(client) => balance::moves(client, context).await,
    }
}

async fn finalize(args: FinalizeArgs, context: Context) -> Result<(), CliError> {
    let admin = args.client.connect(&context).await?.admin();
    let Finalized { level, previous } = admin.finalize_cluster().await?;
    if previous < TIMESTAMP_LIMITS_LEVEL && level >= TIMESTAMP_LIMITS_LEVEL {
        note_timestamp_limits(&admin).await;
    }
    if context.json {
        return output::json(&FinalizedJson { level, previous });
    }
    if level == previous {
        return output::line(&format!("the cluster already has feature level {level}"));
    }
    output::line(&format!("the cluster now has feature level {level} instead of {previous}"))
}

/// Names the limits that were only stored until now.
async fn note_timestamp_limits(admin: &Admin) {
    let topics = match admin.list_topics().await {
        Ok(topics) => topics,
        Err(error) => {
            return output::note(&format!("could not list the limits of timestamps: {error}"));
        }
    };
    for topic in topics {
        for ConfigEntry { name, value, .. } in topic.config {
            let is_limit = value.parse().is_ok_and(|ms: i64| ms < i64::MAX);
            if name.starts_with("message.timestamp.") && is_limit {
                output::note(&format!("topic {} now applies {name}={value}", topic.name));
            }
        }
    }
}

async fn describe(args: DescribeArgs, context: Context) -> Result<(), CliError> {
    let admin = args.client.connect(&context).await?.admin();
    let cluster = admin.describe_cluster().await?;
    let health = admin.describe_health().await?;
    if context.json {
        return output::json(&cluster_json(cluster, &health));
    }
    let controller = table::or_dash(cluster.controller);
    let ClusterDescription { id, this_node, topics, partitions, leaderless_partitions, .. } =
        &cluster;
    let level = cluster.level;
    output::line(&format!("cluster {id} at feature level {level}, as node {this_node} sees it"))?;
    output::line(&format!(
        "controller {controller}; {}, {}, \
         {leaderless_partitions} without a leader on node {this_node}\n",
        plural(topics, "topic"),
        plural(partitions, "partition")
    ))?;
    for node in cluster.nodes.iter().filter(|node| node.leaving) {
        let NodeDescription { id, replicas, .. } = node;
        output::line(&format!(
            "node {id} is being removed: {} left on it\n",
            plural(replicas, "replica")
        ))?;
    }
    for NodeDescription { id, .. } in cluster.nodes.iter().filter(|node| node.disk_full) {
        output::line(&format!(
            "the disk of node {id} is full: free space or lower the retention\n"
        ))?;
    }
    health.iter().try_for_each(print_health)?;
    let rows = cluster.nodes.into_iter().map(row);
    let header = [
        "NODE", "ALIVE", "VOTER", "LEADS", "HOLDS", "ADDRESS", "PEERS", "HTTP", "RACK", "VERSION",
        "LEVEL", "CLOCK",
    ];
    table::print(&header, rows.collect())
}

fn print_health(health: &NodeHealth) -> Result<(), CliError> {
    let id = health.id;
    if let Some(cause) = &health.sickness {
        output::line(&format!("node {id} has stepped aside: {cause}\n"))?;
    }
    if health.copy_bytes == 0 {
        return Ok(());
    }
    let time = match health.copy_ms {
        Some(ms) => format!("about {}", HumanDuration(Duration::from_millis(ms))),
        None => "not falling yet".to_owned(),
    };
    output::line(&format!(
        "node {id} has {} left to copy: {time}\n",
        DecimalBytes(health.copy_bytes)
    ))
}

fn row(node: NodeDescription) -> Vec<String> {
    let yes_no = |yes| String::from(if yes { "yes" } else { "no" });
    let text = |text: String| if text.is_empty() { "-".into() } else { text };
    vec![
        node.id.to_string(),
        yes_no(node.alive),
        yes_no(node.metadata_voter),
        node.leaders.to_string(),
        node.replicas.to_string(),
        node.address,
        text(node.peer_address),
        text(node.http_address),
        text(node.rack),
        text(node.version),
        table::or_dash(node.level),
        table::or_dash(node.clock_ahead_ms.map(clock)),
    ]
}

/// Formats how far a clock is ahead, such as `+40d` or `-3s`.
fn clock(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs() / 1_000;
    let sign = match ahead_ms {
        _ if seconds == 0 => "",
        1.. => "+",
        _ => "-",
    };
    match seconds {
        0..120 => format!("{sign}{seconds}s"),
        120..7_200 => format!("{sign}{}m", seconds / 60),
        7_200..172_800 => format!("{sign}{}h", seconds / 3_600),
        _ => format!("{sign}{}d", seconds / 86_400),
    }
}

#[derive(Debug, Serialize)]
struct FinalizedJson {
    level: u32,
    previous: u32,
}

fn cluster_json(cluster: ClusterDescription, health: &[NodeHealth]) -> ClusterJson {
    let health_of = |id| health.iter().find(|it| it.id == id);
    let nodes = cluster.nodes.into_iter().map(|node| NodeJson {
        node: node.id.get(),
        grpc: node.address,
        http: node.http_address,
        peer: node.peer_address,
        rack: node.rack,
        version: node.version,
        alive: node.alive,
        metadata_voter: node.metadata_voter,
        leaders: node.leaders,
        replicas: node.replicas,
        level: node.level,
        leaving: node.leaving,
        disk_full: node.disk_full,
        clock_ahead_ms: node.clock_ahead_ms,
        sickness: health_of(node.id).and_then(|it| it.sickness.clone()),
        copy_bytes: health_of(node.id).map_or(0, |it| it.copy_bytes),
        copy_ms: health_of(node.id).and_then(|it| it.copy_ms),
    });
    ClusterJson {
        cluster_id: cluster.id.to_string(),
        this_node: cluster.this_node.get(),
        controller: cluster.controller.map(|node| node.get()),
        topics: cluster.topics,
        partitions: cluster.partitions,
        leaderless_partitions: cluster.leaderless_partitions,
        level: cluster.level,
        nodes: nodes.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_difference_is_formatted_compactly() {
        let day = 86_400_000;
        let shown = [0, -900, 1_000, -119_000, 3_600_000, -day, 40 * day].map(clock);
        assert_eq!(shown, ["0s", "0s", "+1s", "-119s", "+60m", "-24h", "+40d"]);
    }
}
