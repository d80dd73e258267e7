//! `duramen node`: lists the nodes with their loads, and removes nodes.

use clap::{Args, Subcommand};
use duramen_client::{Admin, NodeDescription, NodeId, NodeLoad};
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::numbers;
use duramen_types::plural;
use indicatif::DecimalBytes;
use serde_json::{Value, json};

use crate::limits;

const LIST_EXAMPLES: &str = "\
Examples:
  duramen node list
  duramen node list --json | jq '.nodes[] | select(.disk_full)'";

const REMOVE_EXAMPLES: &str = "\
Examples:
  duramen node remove 5
  duramen node remove 5 --no-wait
  duramen node remove 5 --cancel

The other nodes take over the replicas of the node, which may be running or lost. Then the cluster
forgets it, and the node stops if it still runs. To replace a lost machine, start the new one under
another --id first, then remove the old one. A removed machine can join again with an empty directory.";

/// The nodes.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Show the leaders, replicas, bytes and free disk space of each node
    #[command(after_help = LIST_EXAMPLES)]
    List(ClientArgs),
    /// Remove a node permanently, after moving its replicas to other nodes
    #[command(after_help = REMOVE_EXAMPLES)]
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node
    node: u64,
    /// Do not wait for the end of the removal, which continues in the background
    #[arg(long)]
    no_wait: bool,
    /// Cancel the removal and keep the node
    #[arg(long, conflicts_with = "no_wait")]
    cancel: bool,
    #[command(flatten)]
    ask: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs one of the commands.
pub(crate) async fn run(command: NodeCommand, context: Context) -> Result<(), CliError> {
    match command {
        NodeCommand::List(client) => list(client, context).await,
        NodeCommand::Remove(args) => remove(args, context).await,
    }
}

async fn list(client: ClientArgs, context: Context) -> Result<(), CliError> {
    let admin = client.connect(&context).await?.admin();
    let nodes = admin.describe_cluster().await?.nodes;
    let loads = admin.describe_balance().await?.nodes;
    let health = admin.describe_health().await?;
    let nodes = nodes.iter().map(|node| {
        let sickness =
            health.iter().find(|it| it.id == node.id).and_then(|it| it.sickness.as_deref());
        (node, loads.get(&node.id), sickness)
    });
    if context.json {
        return output::json(&json!({ "nodes": nodes.map(object).collect::<Vec<_>>() }));
    }
    let header = ["NODE", "STATE", "RACK", "LEADS", "HOLDS", "BYTES", "BYTES/S", "FREE", "ADDRESS"];
    table::print(&header, nodes.map(row).collect())
}

/// A node, its load, and why it has stepped aside.
type Listed<'a> = (&'a NodeDescription, Option<&'a NodeLoad>, Option<&'a str>);

fn object((node, load, sickness): Listed<'_>) -> Value {
    json!({
        "node": node.id.get(),
        "grpc": node.address,
        "rack": node.rack,
        "alive": node.alive,
        "leaving": node.leaving,
        "metadata_voter": node.metadata_voter,
        "leaders": load.map(|load| load.leaders),
        "replicas": node.replicas,
        "bytes": load.map(|load| load.bytes),
        "bytes_per_second": load.map(|load| load.bytes_per_second),
        "free_bytes": load.map(|load| load.free_bytes),
        "disk_full": node.disk_full,
        "sickness": sickness,
    })
}

fn row((node, load, sickness): Listed<'_>) -> Vec<String> {
    let states = [
        (node.alive && sickness.is_none(), "up"),
        (sickness.is_some(), "sick"),
        (!node.alive, "down"),
        (node.leaving, "leaving"),
        (node.disk_full, "full"),
    ];
    let size = |of: fn(&NodeLoad) -> u64| table::or_dash(load.map(of).map(DecimalBytes));
    vec![
        node.id.to_string(),
        table::list(states.iter().filter(|(holds, _)| *holds).map(|(_, word)| word)),
        table::or_dash(Some(&node.rack).filter(|rack| !rack.is_empty())),
        table::or_dash(load.map(|load| numbers::grouped(load.leaders))),
        numbers::grouped(node.replicas.into()),
        size(|load| load.bytes),
        size(|load| load.bytes_per_second),
        size(|load| load.free_bytes),
        node.address.clone(),
    ]
}

async fn remove(args: RemoveArgs, context: Context) -> Result<(), CliError> {
    if !args.cancel {
        args.client.confirm(&format!("Permanently remove node {}", args.node), args.ask)?;
    }
    let admin = args.client.connect(&context).await?.admin();
    let node = NodeId::new(args.node);
    let state = if args.cancel {
        admin.keep_node(node).await?;
        "stays in the cluster"
    } else if args.no_wait {
        admin.remove_node(node).await?;
        "is being removed"
    } else {
        admin.remove_node(node).await?;
        wait_until_removed(&admin, node).await?;
        "was removed"
    };
    if context.json {
        let removed = !args.no_wait && !args.cancel;
        return output::json(&json!({ "node": args.node, "removed": removed }));
    }
    output::line(&format!("node {node} {state}"))
}

/// Waits until a node is removed. Reports what is left, and the nodes that may hold it up.
async fn wait_until_removed(admin: &Admin, node: NodeId) -> Result<(), CliError> {
    let mut said = String::new();
    loop {
        let nodes = admin.describe_cluster().await?.nodes;
        let Some(found) = nodes.iter().find(|known| known.id == node) else { return Ok(()) };
        if !found.leaving {
            return Err(CliError::Failed(format!("the removal of node {node} was cancelled")));
        }
        let mut progress = format!("{} left on node {node}", plural(found.replicas, "replica"));
        for other in nodes.iter().filter(|it| !it.leaving && (!it.alive || it.disk_full)) {
            let state = if other.alive { "full" } else { "down" };
            progress = format!("{progress}; node {} is {state}", other.id);
        }
        if progress != said {
            output::note(&progress);
            said = progress;
        }
        tokio::time::sleep(limits::MOVE_INTERVAL).await;
    }
}
