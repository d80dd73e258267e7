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

/// Slows a long series of elections down while the node is overloaded. Otherwise, their heartbeats
/// arrive late and cause further elections, and the groups never hibernate.
struct CampaignCredit {
    left: u32,
    /// The last time at which a tick was more than one tick late.
    overloaded_at: Option<Instant>,
}

impl CampaignCredit {
    const FULL: Self = Self { left: limits::CAMPAIGN_BURST, overloaded_at: None };

    /// Takes back what the previous tick did not use. Returns the elections that this one may start.
    fn take(&mut self, unused: u32, due: Instant, now: Instant) -> u32 {
        if now > due + limits::TICK {
            self.overloaded_at = Some(now);
        }
        let is_overloaded = self.overloaded_at.is_some_and(|at| now < at + limits::OVERLOADED_FOR);
        let earned = if is_overloaded { 1 } else { limits::CAMPAIGNS_PER_TICK };
        let credit = (self.left + unused + earned).min(limits::CAMPAIGN_BURST);
        self.left = credit.saturating_sub(limits::CAMPAIGNS_PER_TICK);
        credit - self.left
    }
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
    let (mut credit, mut campaigns) = (CampaignCredit::FULL, 0);
    loop {
        let due = interval.tick().await;
        let now = Instant::now();
        campaigns = credit.take(campaigns, due, now);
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

    #[test]
    fn overloaded_node_slows_elections_down_after_a_burst() {
        let (mut credit, due) = (CampaignCredit::FULL, Instant::now());
        let (late, full) = (due + 2 * limits::TICK, limits::CAMPAIGNS_PER_TICK);
        assert!((0..100).all(|_| credit.take(0, due, due) == full), "ticks are on time");
        assert!((0..100).all(|_| credit.take(full, due, late) == full), "nothing is used");
        let allowed: Vec<_> = (0..100).map(|_| credit.take(0, due, late)).collect();
        assert_eq!((allowed[30], allowed[99]), (full, 1));
        let recovered = late + limits::OVERLOADED_FOR;
        assert_eq!(credit.take(0, recovered, recovered), full);
    }
}
