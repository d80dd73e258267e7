//! Stops and kills processes, and cuts power.

use std::rc::Rc;
use std::time::Duration;

use duramen_env::CrashMode;
use duramen_types::FeatureLevel;
use turmoil::Sim;

use super::super::fault::FaultKind;
use super::super::node::Node;
use super::super::plan::Episode;
use super::{Injector, draw_mode, number_of, some};

impl Injector {
    /// Kills processes like `kill -9`. Their written data remains in the page cache.
    pub(super) fn kill(&mut self, sim: &mut Sim<'_>, episode: Episode) {
        let up = self.up();
        let hit = match episode.kind {
            FaultKind::KillAll => up,
            _ if self.rng.percent(20) => some(&self.rng, &up, 2),
            _ => self.target(60).into_iter().collect(),
        };
        if hit.is_empty() {
            return;
        }
        self.count(episode.kind, &hit);
        let together = self.rng.of(50..=5_000);
        for node in hit {
            let ms = if self.rng.percent(50) { together } else { self.rng.of(50..=5_000) };
            kill_for(sim, &node, Duration::from_millis(ms));
        }
    }

    pub(super) fn stop(&self, sim: &mut Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        self.count(episode.kind, &[Rc::clone(&node)]);
        kill_for(sim, &node, episode.lasts);
    }

    pub(super) fn restart(&self) {
        let Some(node) = self.target(60) else { return };
        node.must_stop.set(true);
        self.count(FaultKind::Restart, &[node]);
    }

    pub(super) fn upgrade(&self) {
        let mut old = self.nodes.clone();
        old.retain(|node| node.level.get() < FeatureLevel::NEWEST);
        for node in some(&self.rng, &old, 1) {
            node.level.set(FeatureLevel::NEWEST);
            node.must_stop.set(true);
            self.count(FaultKind::Upgrade, &[node]);
        }
    }

    /// Cuts the power of one node, a majority or all nodes at the same time.
    pub(super) fn power(&mut self, sim: &mut Sim<'_>, episode: Episode) {
        let up = self.up();
        let majority = self.nodes.len() / 2 + 1;
        let hit = match episode.kind {
            FaultKind::PowerMajority => some(&self.rng, &up, majority),
            FaultKind::PowerAll => up,
            _ => self.target(50).into_iter().collect(),
        };
        self.cut(sim, episode.kind, &hit);
    }

    /// Cuts the power of running nodes at the same time.
    fn cut(&mut self, sim: &mut Sim<'_>, kind: FaultKind, hit: &[Rc<Node>]) {
        if hit.is_empty() {
            return;
        }
        let down = self.nodes.len() - self.up().len();
        if hit.len() + down >= self.nodes.len() && hit.len() > self.nodes.len() / 2 {
            self.losses.power_all += 1;
        } else if hit.len() > self.nodes.len() / 2 {
            self.losses.power_majority += 1;
        }
        self.count(kind, hit);
        let now = sim.elapsed();
        let (mode, together) = (draw_mode(&self.rng), self.rng.of(20..=5_000));
        let (alike, at_once) = (self.rng.percent(50), self.rng.percent(50));
        for node in hit {
            let mode = if alike { mode } else { draw_mode(&self.rng) };
            let ms = if at_once { together } else { self.rng.of(20..=5_000) };
            self.power_off(sim, node, Some(mode), now + Duration::from_millis(ms));
        }
    }

    /// Cuts the power of a machine. Without a mode, its disk has already lost its power.
    pub(super) fn power_off(
        &mut self,
        sim: &mut Sim<'_>,
        node: &Rc<Node>,
        mode: Option<CrashMode>,
        back: Duration,
    ) {
        self.world.note(format_args!("power of {} cut, {mode:?}", node.name));
        self.network.silenced(sim, &node.name, |sim| node.cut_power(sim, mode));
        node.down_until.set(Some(back));
    }

    /// Cuts the power of the leader that has just acknowledged a record or finished a sync.
    pub(super) fn trigger_pending_cut(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let Some(pending_cut) = &self.pending_cut else { return };
        if now > pending_cut.until {
            self.pending_cut = None;
            return;
        }
        let leader = if pending_cut.on_acknowledgement {
            self.world.acknowledged_key.take().and_then(|key| {
                let keys = self.world.keys.borrow();
                let group = keys.get(usize::try_from(key).ok()?)?.group();
                self.world.witness.borrow().leader(&group)
            })
        } else {
            self.world.witness.borrow_mut().take_synced_leader()
        };
        let Some(node) = leader.and_then(|id| self.node(id)).filter(|node| node.is_up()) else {
            return;
        };
        self.pending_cut = None;
        self.cut(sim, FaultKind::PowerLeader, &[node]);
    }

    fn count(&self, kind: FaultKind, hit: &[Rc<Node>]) {
        let on_leader = self.any_leads(hit);
        self.world.tally.borrow_mut().count(kind, on_leader);
        self.world.note(format_args!("{} of {:?}", kind.name(), number_of(hit)));
    }
}

/// Kills a process. The supervisor starts it again after a time.
pub(super) fn kill_for(sim: &mut Sim<'_>, node: &Node, time: Duration) {
    node.kill(sim);
    node.down_until.set(Some(sim.elapsed() + time));
}
