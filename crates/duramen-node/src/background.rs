//! The background loops that keep a node and its replicas consistent with the metadata.

use std::sync::Arc;

use duramen_raft::GroupId;
use tokio::sync::watch;

use crate::cluster::{balance, clock, join, locate, ready, replication, voters};
use crate::error::NodeError;
use crate::identity::shared::SharedIdentity;
use crate::leadership::preferred;
use crate::limits;
use crate::local_node::LocalNode;
use crate::replicas::{disk, reconcile, replace, scrub};
use crate::services::Services;

/// Runs all loops. Returns only if the node cannot continue. `status` receives the reason why the
/// node is not registered yet.
pub(crate) async fn run(
    local: &Arc<LocalNode>,
    services: &dyn Services,
    identity: &SharedIdentity,
    status: &watch::Sender<String>,
) -> Result<(), NodeError> {
    tokio::select! {
        biased;
        failed = join::run(local, identity, status) => failed,
        failed = metadata_stopped(local) => failed,
        failed = locate::run(local) => Err(failed),
        () = reconcile::run(local, services) => Ok(()),
        () = replace::run(local) => Ok(()),
        () = replication::run(local) => Ok(()),
        () = Box::pin(balance::run(local)) => Ok(()),
        () = Box::pin(ready::run(local)) => Ok(()),
        () = Box::pin(preferred::run(local)) => Ok(()),
        () = scrub::run(local) => Ok(()),
        () = disk::run(local) => Ok(()),
        () = clock::run(local) => Ok(()),
        () = voters::run(local) => Ok(()),
        () = services.run() => Ok(()),
    }
}

/// Waits until the metadata replica stops by itself, after which the node cannot continue. If
/// the replica's log is damaged, the next start must not use it.
async fn metadata_stopped(local: &LocalNode) -> Result<(), NodeError> {
    let Some(group) = local.host.group(GroupId::Metadata) else {
        return std::future::pending().await;
    };
    let mut interval = tokio::time::interval(limits::STOPPED_INTERVAL);
    while !group.status().stopped {
        interval.tick().await;
    }
    let mut reason = "the replica of the metadata stopped".to_owned();
    if let Some(damage) = group.damage() {
        reason = format!("{reason}: {damage}");
        if let Err(error) = local.host.give_up_metadata().await {
            tracing::error!(%error, "could not set the damaged metadata aside");
        }
    }
    Err(NodeError::Failed(reason))
}
