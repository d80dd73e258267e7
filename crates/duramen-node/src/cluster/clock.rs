//! Compares this node's clock with those of the other nodes.
//!
//! A wrong clock would delete records and consumer groups too early. While this node's clock
//! differs from those of a majority, the node pauses retention by time, and transfers the
//! leadership of its partitions to nodes whose clocks are correct. If there is no such node, it
//! continues to lead.

use duramen_raft::{ClockState, Clocks};
use duramen_types::NodeId;
use tokio::time::Instant;

use crate::local_node::LocalNode;
use crate::{limits, metrics};

/// Runs forever.
pub(crate) async fn run(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::CLOCK_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let own = local.host.identity().node;
    local.host.time().note_asked(0);
    loop {
        interval.tick().await;
        let nodes = local.metadata().state().nodes().count();
        let clocks = local.host.compare_clocks(nodes).await;
        report(own, local.clocks().state, &clocks);
        if clocks.state == ClockState::Wrong {
            hand_over(local, &clocks).await;
        }
        local.set_clocks(clocks);
        if !local.host.time().is_known() {
            interval.reset_after(limits::CLOCK_UNKNOWN_INTERVAL);
        }
    }
}

fn report(own: NodeId, before: ClockState, clocks: &Clocks) {
    let ahead_ms = clocks.ahead_ms.get(&own).copied().unwrap_or(0);
    metrics::clock(clocks.state, ahead_ms);
    match clocks.state {
        state if state == before => {}
        ClockState::Right => tracing::info!("this node's clock agrees with those of a majority"),
        ClockState::Wrong => tracing::error!(
            ahead_ms,
            "this node's clock differs from those of a majority: correct it. Until then, this node \
             pauses retention by time and transfers its leaderships to other nodes"
        ),
        ClockState::Unknown => tracing::warn!(
            ahead_ms = ?clocks.ahead_ms,
            "no majority of the nodes is known to have the same time: this node pauses \
             retention by time"
        ),
    }
}

/// Transfers the leadership of this node's partitions to nodes whose clocks are right and whose
/// disks have room: a node without room would transfer it back. Stops after one clock interval; the
/// next call handles the remaining partitions.
async fn hand_over(local: &LocalNode, clocks: &Clocks) {
    let until = Instant::now() + limits::CLOCK_INTERVAL;
    for (id, handle) in local.replicas.all() {
        if Instant::now() >= until {
            return;
        }
        if handle.group.serving_term().is_none() {
            continue;
        }
        let is_suitable = |node| clocks.is_right(node) && local.host.has_room(node);
        let Some(to) = handle.group.successor(is_suitable) else { continue };
        match handle.group.transfer_leader(to).await {
            Ok(()) => tracing::info!(partition = %id, "wrong clock: transferred leadership"),
            Err(error) => tracing::info!(partition = %id, %error, "could not transfer leadership"),
        }
    }
}
