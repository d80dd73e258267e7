//! The background loops that keep a node and its replicas consistent with the metadata.

use std::sync::Arc;

use duramen_raft::GroupId;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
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
    // Unlike `select!`, this polls only the loop that was woken.
    let mut loops = FuturesUnordered::from_iter([
        reconcile::run(local, services).boxed(),
        replace::run(local).boxed(),
        replication::run(local).boxed(),
        balance::run(local).boxed(),
        ready::run(local).boxed(),
        preferred::run(local, services).boxed(),
        scrub::run(local).boxed(),
        disk::run(local).boxed(),
        clock::run(local).boxed(),
        voters::run(local).boxed(),
        follow_sickness(local).boxed(),
        services.run(),
    ]);
    tokio::select! {
        biased;
        failed = join::run(local, identity, status) => failed,
        failed = metadata_stopped(local) => failed,
        failed = locate::run(local) => Err(failed),
        _ = loops.next() => Ok(()),
    }
}

/// Fails the calls that wait for metadata while none can arrive, so that their clients move.
async fn follow_sickness(local: &LocalNode) {
    let mut sickness = None;
    loop {
        sickness = local.host.sickness_changed(sickness).await;
        local.metadata().stalled.send_replace(sickness.filter(|it| it.stops_metadata()));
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
