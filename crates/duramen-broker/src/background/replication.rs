//! Makes the changes that the cluster plans by itself: the number of replicas of each partition,
//! and the removal of nodes. The leader of the metadata group does this; the leaders of the
//! partitions then carry out each replacement (`replace`).

use duramen_metadata::{Command, Outcome, Reachability, plan_replication};
use duramen_raft::GroupId;

use crate::limits;
use crate::local_node::LocalNode;

/// Runs forever.
pub(super) async fn run(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::REPLICATION_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        while let Some(command) = plan(local) {
            match local.writer.propose(&command).await {
                Ok((_, Outcome::Refused(refusal))) => {
                    tracing::debug!(?command, %refusal, "a planned change was refused");
                    break;
                }
                Ok(_) => tracing::info!(?command, "applied a planned change"),
                Err(error) => {
                    tracing::debug!(?command, %error, "could not propose a planned change");
                    break;
                }
            }
        }
    }
}

/// The next change, if this node leads the metadata group.
fn plan(local: &LocalNode) -> Option<Command> {
    let group = local.host.group(GroupId::Metadata)?;
    group.serving_term()?;
    let voters = group.membership().voters;
    let state = local.metadata().state();
    let nodes = Reachability { down: local.nodes_down(&state), voters };
    plan_replication(&state, &nodes, &mut || local.env.random.next_u64())
}
