//! Reports the state of this node's replicas as metrics. This is separate from repairs, which may
//! block, because gauges that are not updated regularly are removed.

use std::collections::BTreeSet;

use duramen_node::Scan;

use crate::access::serving_node::ServingNode;
use crate::log::partition::WriteQueue;
use crate::{limits, metrics};

/// Runs forever.
pub(super) async fn run(local: &ServingNode) {
    let mut interval = tokio::time::interval(limits::GAUGES_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut scan, mut leaderless) = (Scan::within(limits::SCAN_ROUNDS_WATCHED), BTreeSet::new());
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
            }
            if !handle.group.is_led_within(limits::LEADER_SILENCE) {
                leaderless.insert(id);
            }
        }
        let changing = state.partitions().filter(|(_, it)| it.replacement.is_some());
        let changing = changing.filter_map(|(id, _)| local.replicas.get(id)?.group.serving_term());
        metrics::replacements(changing.count());
        metrics::replicas_without_leader(leaderless.len());
        crate::transactions::sweep::report(local);
    }
}
