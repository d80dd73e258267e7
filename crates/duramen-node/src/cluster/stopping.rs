//! Prepares the stop of a node: hands its leaderships over, and waits while a group needs it.
//!
//! Only availability depends on this module. A node may be killed at any point.

mod majority;

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_raft::{GroupId, RaftGroup};
use duramen_types::{NodeId, ReplicaId};
use futures::StreamExt as _;
use tokio::time::{Instant, sleep};

use crate::leadership::successors::{caught_up_followers, fit_nodes};
use crate::limits;
use crate::local_node::LocalNode;

pub(crate) use self::majority::led_groups_at_risk;

/// Returns when the node should stop. Without `wait`, each leadership gets one attempt.
pub(crate) async fn prepare(local: &LocalNode, wait: Option<Duration>) {
    local.host.announce_stop();
    let steps = async {
        match wait {
            Some(wait) => hand_over_and_wait(local, wait).await,
            None => {
                hand_over(local).await;
            }
        }
    };
    let time = wait.unwrap_or_default().saturating_add(limits::BOUNDS_TIMEOUT);
    tokio::select! {
        biased;
        () = until_no_node_stays(local) => {}
        () = steps => {}
        () = sleep(time.max(limits::HAND_OVER_WAIT)) => {
            tracing::warn!("stopping anyway: the other nodes did not take over in time");
        }
    }
}

fn stays(local: &LocalNode, node: NodeId) -> bool {
    local.host.is_node_up(node) && !local.host.is_stopping(node)
}

/// Waits until every node is down or stopping. Nothing can be handed over or kept available then.
async fn until_no_node_stays(local: &LocalNode) {
    while local.metadata_members().into_values().any(|node| stays(local, node)) {
        sleep(limits::FORWARD_RETRY).await;
    }
}

async fn hand_over_and_wait(local: &LocalNode, wait: Duration) {
    let started = Instant::now();
    let (mut last_transfer, mut is_reported) = (started, false);
    loop {
        if hand_over(local).await > 0 {
            last_transfer = Instant::now();
        }
        if last_transfer.elapsed() >= limits::STOP_LINGER {
            let groups = majority::groups_at_risk(local).await;
            if groups == 0 {
                return;
            }
            if started.elapsed() >= wait {
                tracing::warn!(
                    groups,
                    "stopping anyway: partitions or the metadata lose their majority until \
                     another replica has caught up"
                );
                return;
            }
            if !std::mem::replace(&mut is_reported, true) {
                tracing::warn!(
                    groups,
                    ?wait,
                    "waiting to stop: partitions or the metadata need this node for their \
                     majority. Start the missing nodes, or send another signal to stop now"
                );
            }
        }
        sleep(limits::STOP_INTERVAL).await;
    }
}

/// Transfers every leadership that has a successor. Returns the number of attempts.
async fn hand_over(local: &LocalNode) -> usize {
    let (fit, mut led) = (fit_nodes(local), local.host.groups());
    led.retain(|group| group.status().is_leader);
    // Groups with clients come first, in case the time runs out.
    led.sort_by_cached_key(|group| group.hibernates());
    let transfers: Vec<_> = led.iter().map(|group| transfer(local, group, &fit)).collect();
    let running = futures::stream::iter(transfers).buffer_unordered(limits::TRANSFERS_IN_PARALLEL);
    let outcomes: Vec<Option<bool>> = running.collect().await;
    let attempts = outcomes.iter().flatten().count();
    if attempts > 0 {
        let moved = outcomes.iter().flatten().filter(|is_moved| **is_moved).count();
        tracing::info!(moved, left = led.len() - moved, "handed leaderships over");
    }
    attempts
}

/// Returns whether the transfer succeeded, or `None` if there is no successor.
async fn transfer(local: &LocalNode, group: &RaftGroup, fit: &BTreeSet<NodeId>) -> Option<bool> {
    let to = successor(local, group, fit)?;
    Some(group.transfer_leader(to).await.is_ok())
}

/// Chooses the next leader. Replica ids are random, so ties spread the leaders over the nodes.
fn successor(local: &LocalNode, group: &RaftGroup, fit: &BTreeSet<NodeId>) -> Option<ReplicaId> {
    let preferred = match group.id() {
        GroupId::Metadata => None,
        GroupId::Partition(id) => {
            Some(local.metadata().state().partition(id)?.replicas.first()?.id)
        }
    };
    let ranked = caught_up_followers(group).into_iter().filter_map(|(id, lag)| {
        let node = group.node_of(id).filter(|node| stays(local, *node))?;
        Some((!fit.contains(&node), lag, Some(id) != preferred, id))
    });
    ranked.min().map(|(.., id)| id)
}
