//! Makes the changes that the cluster plans by itself: the number of replicas of each partition,
//! and the removal of nodes. The leader of the metadata group does this; the leaders of the
//! partitions then carry out each replacement (`replace`).

use duramen_metadata::{
    Command, Outcome, Reachability, ReplacementStep, Reports, is_resizing, plan_replication,
};
use duramen_raft::GroupId;
use duramen_types::TopicPartition;
use tokio::time::Instant;

use super::reports;
use crate::limits;
use crate::local_node::LocalNode;

/// Runs forever.
pub(crate) async fn run(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::REPLICATION_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut nodes, mut checked_at) = (Reachability::default(), Instant::now());
    loop {
        interval.tick().await;
        if !is_controller(local) {
            nodes = Reachability::default();
            continue;
        }
        let is_check_due = checked_at.elapsed() >= limits::STALL_INTERVAL;
        let needs_reports = is_check_due || is_resizing(&local.metadata().state());
        nodes.reports =
            if needs_reports { reports::collect(local).await } else { Reports::default() };
        if is_check_due {
            nodes.stalls.check(&local.metadata().state(), &nodes.reports);
            checked_at = Instant::now();
        }
        while let Some(command) = plan(local, &mut nodes) {
            if !propose(local, &command).await {
                break;
            }
            log_change(&command);
        }
    }
}

/// A partition's leader logs each replacement when it is complete, so its start has no line.
fn log_change(command: &Command) {
    match command {
        Command::AlterTopic(change) => {
            let replicas = change.replication_factor;
            tracing::info!(topic = change.name, replicas, "an internal topic gets more replicas");
        }
        Command::RemoveNode(remove) => {
            tracing::info!(node = %remove.node, "the node was removed from the cluster");
        }
        Command::AdvanceReplacement(advance) if advance.step == ReplacementStep::Cancel => {
            let partition = TopicPartition { topic: advance.topic, partition: advance.partition };
            tracing::info!(%partition, "cancelled a change of the replicas");
        }
        _ => tracing::debug!(?command, "applied a planned change"),
    }
}

/// Whether this node leads the metadata group.
pub(super) fn is_controller(local: &LocalNode) -> bool {
    local.host.group(GroupId::Metadata).is_some_and(|group| group.serving_term().is_some())
}

/// Proposes a planned change. Returns whether it was applied.
pub(super) async fn propose(local: &LocalNode, command: &Command) -> bool {
    match local.writer.propose(command).await {
        Ok((_, Outcome::Refused(refusal))) => {
            tracing::debug!(?command, %refusal, "a planned change was refused");
        }
        Ok(_) => return true,
        Err(error) => tracing::debug!(?command, %error, "could not propose a planned change"),
    }
    false
}

/// The next change, if this node leads the metadata group.
fn plan(local: &LocalNode, nodes: &mut Reachability) -> Option<Command> {
    let group = local.host.group(GroupId::Metadata)?;
    group.serving_term()?;
    nodes.voters = group.membership().voters;
    let state = local.metadata().state();
    nodes.down = local.nodes_down(&state);
    let unfit = state.nodes().filter(|node| {
        local.is_disk_full(node.id) || local.silence.of(node.incarnation) >= limits::DEAD_NODE_AFTER
    });
    nodes.unfit = unfit.map(|node| node.id).collect();
    plan_replication(&state, nodes, &mut || local.env.random.next_u64())
}
