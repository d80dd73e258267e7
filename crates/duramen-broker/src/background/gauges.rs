//! Reports the state of this node's replicas as metrics. This is separate from repairs, which may
//! block, because gauges that are not updated regularly are removed.

use crate::limits;
use crate::local_node::LocalNode;
use crate::metrics;

/// Runs forever.
pub(super) async fn run(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::GAUGES_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        metrics::replicas_out(local.replicas.problem_count());
        let state = local.metadata().state().clone();
        let (mut replacements, mut leaderless) = (0, 0);
        for (id, handle) in local.replicas.all() {
            if let Some(topic) = state.topic_by_id(id.topic) {
                metrics::partition(&topic.name, id.partition, &handle.group, handle.queued_bytes());
            }
            let is_changing = state.partition(id).is_some_and(|found| found.replacement.is_some());
            let is_led = || handle.group.serving_term().is_some();
            replacements += usize::from(is_changing && is_led());
            leaderless += usize::from(!handle.group.is_led_within(limits::LEADER_SILENCE));
        }
        metrics::replacements(replacements);
        metrics::replicas_without_leader(leaderless);
        crate::transactions::sweep::report(local);
    }
}
