//! `duramen cluster balance` and `duramen cluster moves`.

use clap::Args;
use duramen_client::{BalanceDescription, NodeId};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::{output, table};
use duramen_report::numbers;
use serde_json::json;

pub(super) const EXAMPLES: &str = "\
Examples:
  duramen cluster balance --plan
  duramen cluster balance --pause
  duramen cluster balance --resume

The cluster balances itself. Pause it to keep leaders and replicas where you have put them.";

pub(super) const MOVES_EXAMPLES: &str = "\
Examples:
  duramen cluster moves
  duramen cluster moves --json | jq '[.moves[].bytes] | add'";

#[derive(Debug, Args)]
pub struct BalanceArgs {
    /// List the next moves; changes nothing
    #[arg(long)]
    plan: bool,
    /// Start no more moves; those under way, repairs and removals continue
    #[arg(long, conflicts_with_all = ["plan", "resume"])]
    pause: bool,
    /// End the pause
    #[arg(long, conflicts_with = "plan")]
    resume: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: BalanceArgs, context: Context) -> Result<(), CliError> {
    let admin = args.client.connect(&context).await?.admin();
    if args.pause || args.resume {
        admin.set_balance_paused(args.pause).await?;
    }
    let plan = admin.plan_balance().await?;
    if args.plan || context.json {
        return print(&plan, "planned", &context);
    }
    summarize(&plan, "planned")
}

pub(super) async fn moves(client: ClientArgs, context: Context) -> Result<(), CliError> {
    let balance = client.connect(&context).await?.admin().describe_balance().await?;
    print(&balance, "under way", &context)
}

fn summarize(balance: &BalanceDescription, what: &str) -> Result<(), CliError> {
    let state = if balance.paused { "paused" } else { "on" };
    let moves = numbers::count(balance.moves.len() as u64, "move");
    output::line(&format!("the balancer is {state}; {moves} {what}"))
}

fn print(balance: &BalanceDescription, what: &str, context: &Context) -> Result<(), CliError> {
    if context.json {
        let moves = balance.moves.iter().map(|it| {
            json!({
                "topic": it.topic,
                "partition": it.partition.get(),
                "kind": it.kind,
                "from": it.from.map(NodeId::get),
                "to": it.to.map(NodeId::get),
                "bytes": it.bytes,
            })
        });
        let moves: Vec<_> = moves.collect();
        return output::json(&json!({ "paused": balance.paused, "moves": moves }));
    }
    let rows = balance.moves.iter().map(|it| {
        vec![
            it.topic.clone(),
            it.partition.to_string(),
            it.kind.clone(),
            table::or_dash(it.from),
            table::or_dash(it.to),
            numbers::grouped(it.bytes),
        ]
    });
    if !balance.moves.is_empty() {
        table::print(&["TOPIC", "PARTITION", "KIND", "FROM", "TO", "BYTES LEFT"], rows.collect())?;
    }
    summarize(balance, what)
}
