//! `duramen topic move`: moves a replica and waits for the end of the move.

use clap::Args;
use duramen_client::{
    Admin, NodeId, PartitionId, ReplacementDescription, ReplacementState, ReplicaMove,
    TopicDescription,
};
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::output;
use duramen_report::objects::ReplacementJson;
use duramen_types::plural;

use super::{ask_nodes, topic_json};
use crate::limits;

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The topic
    name: String,
    /// The partition
    #[arg(long, short)]
    partition: u32,
    /// Current node of the replica
    #[arg(long, value_name = "NODE")]
    from: u64,
    /// New node of the replica
    #[arg(long, value_name = "NODE")]
    to: u64,
    /// Do not wait for the end of the move, which continues in the background
    #[arg(long)]
    no_wait: bool,
    /// Cancel the move; rejected once the new replica may vote
    #[arg(long, conflicts_with = "no_wait")]
    cancel: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs the command.
pub(super) async fn run(args: MoveArgs, context: &Context) -> Result<(), CliError> {
    let admin = args.client.connect(context).await?.admin();
    let replica = ReplicaMove {
        topic: args.name.clone(),
        partition: PartitionId::new(args.partition),
        from: NodeId::new(args.from),
        to: NodeId::new(args.to),
    };
    let (topic, verb) = if args.cancel {
        (admin.cancel_move(&replica).await?, "given up:")
    } else {
        let begun = admin.move_replica(&replica).await?;
        if args.no_wait {
            (begun, "begun:")
        } else {
            let waited = wait(context, &admin, &replica).await;
            if matches!(waited, Err(CliError::Client(_))) {
                output::note(
                    "the move continues in the background; duramen topic describe shows its state",
                );
            }
            (waited?, "done:")
        }
    };
    if context.json {
        return output::json(&topic_json(topic));
    }
    let ReplicaMove { topic, partition, from, to } = replica;
    output::line(&format!("{verb} move of {topic} partition {partition} from node {from} to {to}"))
}

/// Waits for the end of a move and reports its progress.
async fn wait(
    context: &Context,
    admin: &Admin,
    replica: &ReplicaMove,
) -> Result<TopicDescription, CliError> {
    let mut said = String::new();
    loop {
        let mut topic = admin.describe_topic(&replica.topic).await?;
        ask_nodes(context, admin, &mut topic).await;
        let partition = topic.partitions.iter().find(|p| p.id == replica.partition);
        let Some(partition) = partition else { return Err(gone(replica)) };
        let ours =
            partition.replacement.filter(|now| (now.from, now.to) == (replica.from, replica.to));
        let Some(ours) = ours else {
            let is_there = partition.replicas.contains(&replica.to);
            return if is_there { Ok(topic) } else { Err(gone(replica)) };
        };
        let progress = describe(&ours);
        if progress != said {
            output::note(&progress);
            said = progress;
        }
        tokio::time::sleep(limits::MOVE_INTERVAL).await;
    }
}

fn gone(replica: &ReplicaMove) -> CliError {
    let ReplicaMove { partition, to, .. } = replica;
    CliError::Failed(format!("the move of partition {partition} to node {to} was cancelled"))
}

/// Describes the progress of a replacement.
pub(super) fn describe(replacement: &ReplacementDescription) -> String {
    let ReplacementDescription { from, to, state, lag_entries } = replacement;
    let what = if *from == NodeId::ZERO {
        format!("a replica is added on node {to}")
    } else if *to == NodeId::ZERO {
        return format!("the replica on node {from} is removed");
    } else if from == to {
        format!("a new replica on node {to} replaces a lost or damaged one")
    } else {
        format!("a replica moves from node {from} to node {to}")
    };
    let behind =
        lag_entries.map(|lag| format!(", {} behind", plural(lag, "entry"))).unwrap_or_default();
    format!("{what}: {}{behind}", words(*state))
}

const fn words(state: ReplacementState) -> &'static str {
    match state {
        ReplacementState::Unspecified => "under way",
        ReplacementState::Creating => "creating",
        ReplacementState::CatchingUp => "catching up",
        ReplacementState::Promoting => "promoting",
    }
}

pub(super) fn replacement_json(replacement: &ReplacementDescription) -> ReplacementJson {
    let ReplacementDescription { from, to, state, lag_entries } = *replacement;
    ReplacementJson { from: from.get(), to: to.get(), state: words(state).into(), lag_entries }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_distinguishes_moves_and_repairs() {
        let moved = ReplacementDescription {
            from: NodeId::new(1),
            to: NodeId::new(4),
            state: ReplacementState::CatchingUp,
            lag_entries: Some(7),
        };
        let expected = "a replica moves from node 1 to node 4: catching up, 7 entries behind";
        assert_eq!(describe(&moved), expected);
        let repaired = ReplacementDescription { from: NodeId::new(4), lag_entries: None, ..moved };
        let expected = "a new replica on node 4 replaces a lost or damaged one: catching up";
        assert_eq!(describe(&repaired), expected);
        let added = ReplacementDescription { from: NodeId::ZERO, ..repaired };
        assert_eq!(describe(&added), "a replica is added on node 4: catching up");
        let removed = ReplacementDescription { to: NodeId::ZERO, ..repaired };
        assert_eq!(describe(&removed), "the replica on node 4 is removed");
    }
}
