//! A common ticker for all groups of a node, because openraft's own ticks cost more per idle group
//! than its heartbeats.

use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::group::RaftGroup;
use crate::hibernation::leader::Beats;
use crate::limits;
use crate::metrics;
use crate::network::Links;
use crate::registry::RaftGroups;

/// Returns how many bytes of its latest frames each awake log may keep. The value has few steps, so
/// that it rarely changes.
fn tail_share(awake: usize) -> u64 {
    let awake = u64::try_from(awake.next_power_of_two()).unwrap_or(u64::MAX);
    (limits::TAIL_BYTES_MAX / awake).max(limits::TAIL_BYTES_MIN)
}

/// Ticks all groups until it is dropped, and sends beats for hibernating groups.
pub(crate) async fn run(groups: Arc<RaftGroups>, links: Arc<Links>) {
    let mut interval = tokio::time::interval(limits::TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut beats = Beats::new(links);
    // The awake groups at the time of the last beat. The others are only checked with each beat,
    // because their election timeouts are longer.
    let mut awake: Vec<Weak<RaftGroup>> = Vec::new();
    let mut beaten = Instant::now();
    loop {
        interval.tick().await;
        let now = Instant::now();
        let mut campaigns = limits::CAMPAIGNS_PER_TICK;
        if now.saturating_duration_since(beaten) < limits::HEARTBEAT_INTERVAL {
            for group in awake.iter().filter_map(Weak::upgrade) {
                group.tick(now, &mut campaigns);
            }
            beats.take_answers();
            continue;
        }
        beaten = now;
        awake.clear();
        let mut counts = metrics::RaftGroups::default();
        groups.each(|group| {
            counts.all += 1;
            counts.led += usize::from(group.tick(now, &mut campaigns));
            if group.hibernates() {
                counts.hibernating += 1;
            } else {
                awake.push(Arc::downgrade(group));
            }
        });
        beats.beat(&groups);
        let share = tail_share(counts.all - counts.hibernating);
        groups.each(|group| group.fit_memory(share));
        counts.report();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_size_of_the_tail_caches_is_limited() {
        for awake in [0, 1, 3, 32, 33, 1_000, 2_000] {
            let all = awake as u64 * tail_share(awake);
            assert!(all <= limits::TAIL_BYTES_MAX, "{awake} logs keep {all} bytes");
        }
        assert_eq!(tail_share(1_000_000), limits::TAIL_BYTES_MIN);
    }
}
