//! Waits until a local cluster is ready.

use std::time::Duration;

use duramen_command::context::Context;
use duramen_command::direct::DirectAdmin;
use duramen_command::error::CliError;
use tokio::time::Instant;

use super::{ClusterPlan, NodePlan};
use crate::limits;

/// Partitions and replicas of the topic that a ready cluster must be able to create.
const PARTITIONS: u32 = 6;
const REPLICAS_MAX: u32 = 3;

/// Waits until every node sees all nodes alive and could create a topic. Then creates the
/// administrator of a secured cluster.
pub(crate) async fn wait_ready(
    context: &Context,
    plan: &ClusterPlan,
    patience: Duration,
) -> Result<(), CliError> {
    let deadline = Instant::now() + patience;
    for node in &plan.nodes {
        let admin = DirectAdmin::new(context, &node.grpc, limits::READY_CALL)?;
        while let Err(reason) = look(&admin, plan).await {
            if Instant::now() >= deadline {
                return Err(timed_out(node, &reason, patience));
            }
            tokio::time::sleep(limits::READY_INTERVAL).await;
        }
    }
    if let Some(secure) = &plan.secure {
        Box::pin(secure.ensure_admin(context, plan)).await?;
    }
    Ok(())
}

/// Returns an error with the reason if the cluster is not ready according to this node.
async fn look(admin: &DirectAdmin, plan: &ClusterPlan) -> Result<(), String> {
    let cluster = admin.describe_cluster().await?;
    let alive = cluster.nodes.iter().filter(|node| node.alive).count();
    if alive < plan.nodes.len() {
        return Err(format!("{alive} of {} nodes are alive", plan.nodes.len()));
    }
    if cluster.controller == 0 {
        return Err("the metadata group has no leader".into());
    }
    let replicas = u32::try_from(plan.nodes.len()).unwrap_or(REPLICAS_MAX).min(REPLICAS_MAX);
    admin.could_create(PARTITIONS, replicas).await
}

fn timed_out(node: &NodePlan, reason: &str, patience: Duration) -> CliError {
    CliError::Failed(format!(
        "the cluster was not ready within {}s: node {}: {reason}; see its log: {}",
        patience.as_secs(),
        node.id,
        node.dir.join("log").display()
    ))
}
