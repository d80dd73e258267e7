//! The one timer of all groups of a node. It sends the beats, visits the replicas that need it, and
//! starts elections. The work of a tick is limited, because a late beat would cause more work.

mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;

use self::schedule::Schedule;
use crate::elections::Elections;
use crate::group::{Next, Round};
use crate::health::Monitor;
use crate::liveness::Beats;
use crate::network::Links;
use crate::registry::RaftGroups;
use crate::types::GroupId;
use crate::{limits, metrics};

/// Returns how many bytes of its latest frames each awake log may keep.
fn tail_share(node_bytes: u64, awake: usize) -> u64 {
    let awake = u64::try_from(awake.next_power_of_two()).unwrap_or(u64::MAX);
    node_bytes / awake
}

/// Ticks until it is dropped.
pub(crate) async fn run(groups: Arc<RaftGroups>, links: Arc<Links>, mut monitor: Monitor) {
    let mut interval = tokio::time::interval(limits::TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut ticker = Ticker {
        groups,
        beats: Beats::new(Arc::clone(&links)),
        links,
        elections: Elections::default(),
        awake: Schedule::default(),
        checks: Schedule::default(),
        retries: Schedule::default(),
        led: BTreeSet::new(),
        hibernating: BTreeSet::new(),
        heartbeats: 0,
        resignations: 0,
        last_checked: None,
        tail_share: u64::MAX,
    };
    let mut last_beat = interval.tick().await;
    loop {
        let due = interval.tick().await;
        let is_beat = due >= last_beat + limits::HEARTBEAT_INTERVAL;
        if is_beat {
            last_beat = due;
        }
        let leaders = ticker.led.len() - usize::from(ticker.led.contains(&GroupId::Metadata));
        if monitor.tick(due, &ticker.groups, &ticker.links, leaders) {
            ticker.check_all(Instant::now());
        }
        ticker.tick(Instant::now(), is_beat);
    }
}

struct Ticker {
    groups: Arc<RaftGroups>,
    beats: Beats,
    links: Arc<Links>,
    elections: Elections,
    /// Replicas in use. Those with work are visited once for each beat.
    awake: Schedule,
    /// Idle replicas that may have lost their leader, or have a member back.
    checks: Schedule,
    /// Idle leaders that wait for a member to answer.
    retries: Schedule,
    led: BTreeSet<GroupId>,
    hibernating: BTreeSet<GroupId>,
    /// Rounds of heartbeats that idle groups may still send in this tick.
    heartbeats: usize,
    /// Leaders that may still resign in this tick.
    resignations: usize,
    last_checked: Option<GroupId>,
    /// The memory of each awake log at the last tick. When it falls, all of them must shrink.
    tail_share: u64,
}

impl Ticker {
    fn tick(&mut self, now: Instant, is_beat: bool) {
        if self.beats.receive(&self.groups) {
            self.check_all(now);
        }
        for id in self.groups.sources.newly_late(now) {
            // A replica in use must not wait behind idle ones.
            if self.awake.contains(id) { &mut self.awake } else { &mut self.checks }.add(id, now);
        }
        self.groups.woken.take().into_iter().for_each(|id| self.awake.add(id, now));
        self.visit_due(now);
        self.links.note_awake(self.awake.len());
        let share = tail_share(self.groups.memory.cached.limit(), self.awake.len() + 1);
        if share < std::mem::replace(&mut self.tail_share, share) {
            self.awake.hurry(now);
        }
        for id in self.elections.advance(&self.groups, self.links.scale, now) {
            self.checks.add(id, now + limits::VISIT_INTERVAL);
        }
        if is_beat {
            self.beats.send();
            self.check_some(now);
            let (all, led, hibernating) =
                (self.groups.count(), self.led.len(), self.hibernating.len());
            metrics::RaftGroups { all, led, hibernating }.report();
            metrics::memory(&self.groups.memory);
        }
    }

    fn check_all(&mut self, now: Instant) {
        // Leaders come first, because their followers campaign unless they are covered again.
        self.checks.add_all(self.groups.ids(None, usize::MAX), &self.led, now);
        self.awake.hurry(now);
    }

    fn visit_due(&mut self, now: Instant) {
        let scale = self.links.scale;
        self.resignations = scale.count(limits::RESIGNATIONS_PER_TICK);
        self.heartbeats = scale.count(limits::IDLE_HEARTBEATS_PER_TICK);
        if self.awake.is_due(GroupId::Metadata, now) {
            self.visit(GroupId::Metadata, now);
        }
        for _ in 0..scale.count(limits::VISITS_PER_TICK) {
            let retry = if self.heartbeats > 0 { self.retries.take_due(now) } else { None };
            let due = [self.awake.take_due(now), self.checks.take_due(now), retry];
            if due == [None; 3] {
                break;
            }
            due.into_iter().flatten().for_each(|id| self.visit(id, now));
        }
    }

    /// Takes all groups in turn. This notices a change that has marked no replica.
    fn check_some(&mut self, now: Instant) {
        let checks = self.links.scale.count(limits::CHECKS_PER_BEAT);
        let ids = self.groups.ids(self.last_checked, checks);
        self.last_checked = ids.last().copied().filter(|_| ids.len() == checks);
        let hibernating = ids.into_iter().filter(|id| self.hibernating.contains(id));
        hibernating.for_each(|id| self.checks.add(id, now));
    }

    fn visit(&mut self, id: GroupId, now: Instant) {
        self.awake.remove(id);
        self.checks.remove(id);
        self.retries.remove(id);
        let Some(group) = self.groups.get(id) else {
            self.led.remove(&id);
            self.hibernating.remove(&id);
            self.elections.forget(id);
            return self.groups.changes.forget(id);
        };
        let beats = &self.beats;
        let tail_share = tail_share(self.groups.memory.cached.limit(), self.awake.len() + 1);
        let heartbeats = &mut self.heartbeats;
        let resignations = &mut self.resignations;
        let visited = group.visit(&mut Round { now, beats, tail_share, heartbeats, resignations });
        set_member(&mut self.led, id, visited.is_leader);
        set_member(&mut self.hibernating, id, group.hibernates());
        if visited.was_marked || visited.next != Next::Nothing {
            self.groups.changes.note(id);
        }
        match visited.next {
            Next::Visit => self.awake.add(id, now + limits::VISIT_INTERVAL),
            Next::Retry => self.retries.add(id, now + limits::VISIT_INTERVAL),
            Next::Hibernate(at) => self.awake.add(id, at),
            Next::Nothing => {}
        }
        match visited.candidacy {
            None => self.elections.forget(id),
            Some(candidacy) if candidacy.due <= now => self.elections.offer(&group, candidacy, now),
            // A replica in use must not wait behind idle ones.
            Some(candidacy) if visited.next == Next::Visit => self.awake.add(id, candidacy.due),
            Some(candidacy) => self.checks.add(id, candidacy.due),
        }
    }
}

fn set_member(set: &mut BTreeSet<GroupId>, id: GroupId, is_member: bool) {
    if is_member {
        set.insert(id);
    } else {
        set.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_size_of_the_tail_caches_is_limited() {
        for awake in [0, 1, 3, 32, 33, 1_000, 1_000_000] {
            let all = awake as u64 * tail_share(32 << 20, awake);
            assert!(all <= 32 << 20, "{awake} logs keep {all} bytes");
        }
    }
}
