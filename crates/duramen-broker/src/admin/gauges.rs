//! Reports the state of this node's replicas and peers as metrics. This is separate from repairs,
//! which may block, because gauges that are not updated regularly are removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_node::Scan;
use duramen_types::NodeId;

use crate::access::serving_node::{ResolvedPartition, ServingNode};
use crate::log::partition::WriteQueue;
use crate::{limits, metrics, topics};

/// Runs forever.
pub(super) async fn run(local: &ServingNode) {
    let mut interval = tokio::time::interval(limits::GAUGES_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut scan, mut leaderless) = (Scan::within(limits::SCAN_ROUNDS_WATCHED), BTreeSet::new());
    let (mut under_replicated, mut down) = (BTreeSet::new(), BTreeSet::new());
    loop {
        interval.tick().await;
        metrics::replicas_out(local.replicas.problem_count());
        let state = local.metadata().state().clone();
        let mut replicas = scan.next(local);
        let without_leader = std::mem::take(&mut leaderless).into_iter();
        replicas.extend(without_leader.filter_map(|id| Some((id, local.replicas.get(id)?))));
        for (id, handle) in replicas {
            if let Some(topic) = state.topic_by_id(id.topic) {
                metrics::partition(
                    &topic.name,
                    id.partition,
                    &handle.group,
                    WriteQueue::of(&handle).queued_bytes(),
                );
                if is_under_replicated(local, &ResolvedPartition { topic: Arc::clone(topic), id }) {
                    under_replicated.insert(id);
                } else {
                    under_replicated.remove(&id);
                }
            }
            if !handle.group.is_led_within(limits::LEADER_SILENCE) {
                leaderless.insert(id);
            }
        }
        let changing = state.partitions().filter(|(_, it)| it.replacement.is_some());
        let changing = changing.filter_map(|(id, _)| local.replicas.get(id)?.group.serving_term());
        metrics::replacements(changing.count());
        metrics::replicas_without_leader(leaderless.len());
        under_replicated.retain(|id| local.replicas.get(*id).is_some());
        metrics::partitions_under_replicated(under_replicated.len());
        let nodes: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
        report_peers(local, &nodes, &mut down);
        crate::transactions::sweep::report(local);
    }
}

/// Whether this node leads a partition that has a replica out of sync.
fn is_under_replicated(local: &ServingNode, found: &ResolvedPartition) -> bool {
    let replicas = found.topic.partition(found.id.partition).map_or(0, |it| it.replicas.len());
    (1..replicas).contains(&topics::in_sync(local, found).len())
}

/// Counts the other nodes, and logs each outage once. `down` holds the nodes that were logged.
fn report_peers(local: &ServingNode, nodes: &[NodeId], down: &mut BTreeSet<NodeId>) {
    let own = local.host.identity().node;
    let (live, missing): (Vec<NodeId>, Vec<NodeId>) =
        nodes.iter().copied().filter(|id| *id != own).partition(|id| local.host.is_node_up(*id));
    metrics::peers(live.len(), missing.len());
    let (up, all) = (live.len() + 1, nodes.len());
    for id in live.iter().filter(|id| down.contains(*id)) {
        tracing::info!(up, nodes = all, "node {id} is up again");
    }
    down.retain(|id| missing.contains(id));
    for id in missing {
        if local.host.is_node_down_for(id, limits::NODE_DOWN_WARN_DELAY) && down.insert(id) {
            tracing::warn!(up, nodes = all, "node {id} is down or unreachable");
        }
    }
}
