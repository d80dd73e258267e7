//! The one timer of all groups of a node. It sends the beats, visits the replicas that are awake,
//! and starts elections. Its work does not grow with the number of hibernating replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::elections::Elections;
use crate::group::{RaftGroup, Round};
use crate::liveness::{Beats, Mark};
use crate::network::Links;
use crate::registry::RaftGroups;
use crate::types::GroupId;
use crate::{limits, metrics};

/// Returns how many bytes of its latest frames each awake log may keep.
fn tail_share(awake: usize) -> u64 {
    let awake = u64::try_from(awake.next_power_of_two()).unwrap_or(u64::MAX);
    (limits::TAIL_BYTES_MAX / awake).max(limits::TAIL_BYTES_MIN)
}

/// Ticks until it is dropped.
pub(crate) async fn run(groups: Arc<RaftGroups>, links: Arc<Links>) {
    let mut interval = tokio::time::interval(limits::TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut ticker = Ticker {
        groups,
        beats: Beats::new(links),
        elections: Elections::default(),
        awake: BTreeMap::new(),
        led: BTreeSet::new(),
        campaigning: Vec::new(),
        heartbeats: limits::IDLE_HEARTBEATS_PER_BEAT,
        first_visited: GroupId::Metadata,
        last_checked: None,
    };
    let mut last_beat = interval.tick().await;
    loop {
        let due = interval.tick().await;
        let is_beat = due >= last_beat + limits::HEARTBEAT_INTERVAL;
        if is_beat {
            last_beat = due;
        }
        // Otherwise, tokio would refuse all messages to Raft after the first 128 of a tick.
        tokio::task::unconstrained(async { ticker.tick(Instant::now(), is_beat) }).await;
    }
}

struct Ticker {
    groups: Arc<RaftGroups>,
    beats: Beats,
    elections: Elections,
    awake: BTreeMap<GroupId, Weak<RaftGroup>>,
    led: BTreeSet<GroupId>,
    /// The replicas whose campaign may become due before the next beat.
    campaigning: Vec<(Instant, Weak<RaftGroup>)>,
    /// Rounds of heartbeats that idle groups may send until the next beat.
    heartbeats: usize,
    /// The group at which the last beat ran out of heartbeats. The next beat starts there.
    first_visited: GroupId,
    last_checked: Option<GroupId>,
}

impl Ticker {
    fn tick(&mut self, now: Instant, is_beat: bool) {
        let wake = |group: &Arc<RaftGroup>| group.replica.liveness.attention.mark(Mark::Check);
        if self.beats.receive(&self.groups) {
            self.groups.each(wake);
        }
        let late = self.groups.sources.newly_late(now);
        late.into_iter().filter_map(|id| self.groups.get(id)).for_each(|group| wake(&group));
        let woken = self.take_woken();
        if is_beat {
            self.beat(now);
        } else {
            for id in woken {
                self.visit(id, now);
            }
        }
        for (_, group) in self.campaigning.extract_if(.., |(due, _)| *due <= now) {
            if let Some(group) = group.upgrade() {
                self.elections.offer(&group, now);
            }
        }
        self.elections.advance(now);
    }

    /// Returns the groups that were opened or woken, and forgets those that were closed.
    fn take_woken(&mut self) -> Vec<GroupId> {
        let woken = self.groups.woken.take();
        for id in &woken {
            self.elections.forget(*id);
            if let Some(group) = self.groups.get(*id) {
                self.awake.insert(*id, Arc::downgrade(&group));
            } else {
                self.awake.remove(id);
                self.led.remove(id);
            }
        }
        woken
    }

    fn beat(&mut self, now: Instant) {
        self.campaigning.clear();
        self.heartbeats = limits::IDLE_HEARTBEATS_PER_BEAT;
        // A change that marks no replica, such as new members in a snapshot, is noticed here.
        let checked = self.groups.after(self.last_checked, limits::HIBERNATING_CHECKS_PER_BEAT);
        let is_full = checked.len() == limits::HIBERNATING_CHECKS_PER_BEAT;
        self.last_checked = checked.last().filter(|_| is_full).map(|group| group.id());
        self.awake.extend(checked.iter().map(|group| (group.id(), Arc::downgrade(group))));

        let first = self.first_visited;
        let awake = self.awake.range(first..).chain(self.awake.range(..first));
        for id in awake.map(|(id, _)| *id).collect::<Vec<_>>() {
            if self.heartbeats > 0 {
                self.first_visited = id;
            }
            self.visit(id, now);
        }
        self.beats.send();
        let all = self.groups.count();
        let hibernating = all.saturating_sub(self.awake.len());
        metrics::RaftGroups { all, led: self.led.len(), hibernating }.report();
    }

    fn visit(&mut self, id: GroupId, now: Instant) {
        let Some(group) = self.awake.get(&id).and_then(Weak::upgrade) else { return };
        let (beats, tail_share) = (&self.beats, tail_share(self.awake.len()));
        let visited =
            group.visit(&mut Round { now, beats, tail_share, heartbeats: &mut self.heartbeats });
        if visited.is_leader {
            self.led.insert(id);
        } else {
            self.led.remove(&id);
        }
        if visited.hibernates {
            self.awake.remove(&id);
        }
        match visited.campaigns_at {
            None => self.elections.forget(id),
            Some(_) if self.elections.is_waiting(id) => {}
            Some(due) => self.campaigning.push((due, Arc::downgrade(&group))),
        }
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
