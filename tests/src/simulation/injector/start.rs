//! Starts each kind of fault.

use std::rc::Rc;
use std::time::Duration;

use duramen_env::{DiskCall, Fault};
use turmoil::Sim;

use super::super::fault::FaultKind;
use super::super::network::Link;
use super::super::node::{DISK_RESERVE_BYTES, Node};
use super::super::plan::Episode;
use super::{
    Active, CLIENT_HOSTS, Injector, OPEN_AFTER, PendingCut, TRAP_FOR, Undo, Watched, draw_mode,
    names, number_of, pairs, some, used_bytes,
};

/// The error that all clocks share, as with a wrong time zone. It is below the default retention.
const COMMON_SKEW_MS: i64 = 2 * 3_600_000;

impl Injector {
    pub(super) fn start(&mut self, sim: &mut Sim<'_>, episode: Episode) {
        match episode.kind {
            FaultKind::CutMinority => self.cut_minority(sim, episode),
            FaultKind::CutLeader => self.cut_leader(sim, episode),
            FaultKind::CutRing => self.cut_ring(sim, episode),
            FaultKind::CutOneWay => self.cut_one_way(sim, episode),
            FaultKind::Hold => self.hold(sim, episode),
            FaultKind::Latency => self.latency(sim, episode),
            FaultKind::Loss => self.loss(sim, episode),
            FaultKind::Kill | FaultKind::KillAll => self.kill(sim, episode),
            FaultKind::PowerOne | FaultKind::PowerMajority | FaultKind::PowerAll => {
                self.power(sim, episode);
            }
            FaultKind::PowerLeader => {
                self.world.acknowledged_key.take();
                self.world.witness.borrow_mut().take_synced_leader();
                let on_acknowledgement = self.rng.percent(50);
                self.pending_cut =
                    Some(PendingCut { until: sim.elapsed() + TRAP_FOR, on_acknowledgement });
            }
            FaultKind::PowerWrite => self.power_write(episode),
            FaultKind::SyncError => self.sync_error(sim.elapsed()),
            FaultKind::DiskFull => self.disk_full(sim, episode),
            FaultKind::SlowDisk => self.slow_disk(sim, episode),
            FaultKind::Clock => self.clock(sim, episode),
            FaultKind::Transfer => self.transfer(),
            FaultKind::Move => self.world.moves_wanted.set(self.world.moves_wanted.get() + 1),
            FaultKind::Join => self.join(sim),
            FaultKind::Wipe => self.wipe(sim),
            FaultKind::BitFlip => self.flip_bit(),
            FaultKind::Stop => self.stop(sim, episode),
            FaultKind::Restart => self.restart(),
            FaultKind::Upgrade => self.upgrade(),
            FaultKind::RefusePeers => self.refuse_peers(sim, episode),
            FaultKind::NarrowLink => self.narrow_link(sim, episode),
            FaultKind::NarrowDisk => self.narrow_disk(sim, episode),
            FaultKind::HungDisk => self.hang_disk(sim, episode),
            FaultKind::StoreDown => self.take_store_down(sim, episode),
            FaultKind::StoreThrottled => self.throttle_store(sim, episode),
            FaultKind::WrongStore => self.use_wrong_store(sim, episode),
            FaultKind::CatalogDenied => self.deny_catalogs(sim, episode),
        }
    }

    /// Sets all clocks ahead, or fills all disks.
    pub(super) fn start_everywhere(&mut self, sim: &Sim<'_>, episode: Episode) {
        for node in self.nodes.clone() {
            if episode.kind == FaultKind::Clock {
                node.set_skew_ms(COMMON_SKEW_MS);
                self.began(sim, episode, &[Rc::clone(&node)], Undo::Clock(node));
            } else {
                let room = self.rng.of(0..=DISK_RESERVE_BYTES / 2);
                self.fill_disk(sim, episode, node, room);
            }
        }
    }

    /// Records a fault that has started, with its end.
    pub(super) fn began(&mut self, sim: &Sim<'_>, episode: Episode, hit: &[Rc<Node>], undo: Undo) {
        let on_leader = self.any_leads(hit);
        self.world.tally.borrow_mut().count(episode.kind, on_leader);
        let (kind, lasts) = (episode.kind, episode.lasts.as_millis());
        self.world.note(format_args!("{} of {:?} for {lasts} ms", kind.name(), number_of(hit)));
        self.active.push(Active { kind, until: sim.elapsed() + episode.lasts, undo });
    }

    /// Separates one host of clients from all nodes.
    pub(super) fn isolate_clients(&mut self, sim: &Sim<'_>, Episode { kind, lasts, .. }: Episode) {
        let host = self.rng.pick(&CLIENT_HOSTS);
        let link = if kind == FaultKind::Hold { Link::Held } else { Link::Cut };
        let request =
            self.network.request(sim, &pairs(&[host.to_owned()], &names(&self.nodes)), link);
        self.world.count("isolations");
        self.world.note(format_args!("{} of {host} for {} ms", kind.name(), lasts.as_millis()));
        self.active.push(Active { kind, until: sim.elapsed() + lasts, undo: Undo::Link(request) });
    }

    fn cut_minority(&mut self, sim: &Sim<'_>, episode: Episode) {
        let minority = (self.nodes.len() - 1) / 2;
        let count = 1 + self.rng.place(minority);
        let cut = some(&self.rng, &self.nodes, count);
        let mut rest = names(&self.others(&cut));
        if self.rng.percent(50) {
            rest.extend(CLIENT_HOSTS.map(str::to_owned));
        }
        let request = self.network.request(sim, &pairs(&names(&cut), &rest), Link::Cut);
        self.began(sim, episode, &cut, Undo::Link(request));
    }

    fn cut_leader(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(leader) = self.target(100).filter(|node| self.leads(node)) else { return };
        let cut = [leader];
        let rest = names(&self.others(&cut));
        let request = self.network.request(sim, &pairs(&names(&cut), &rest), Link::Cut);
        self.began(sim, episode, &cut, Undo::Link(request));
    }

    /// Arranges the nodes in a ring. Each one keeps the links to its nearest neighbours, which form
    /// a majority together with it. With three nodes, the first and the last lose their link.
    fn cut_ring(&mut self, sim: &Sim<'_>, episode: Episode) {
        let ring = some(&self.rng, &self.nodes, self.nodes.len());
        let reach = if ring.len() == 3 { 1 } else { (ring.len() / 2).div_ceil(2) };
        let mut cut = Vec::new();
        for (a, one) in ring.iter().enumerate() {
            for (b, other) in ring.iter().enumerate().skip(a + 1) {
                let around = if ring.len() == 3 { b - a } else { (b - a).min(ring.len() + a - b) };
                if around > reach {
                    cut.push((one.name.clone(), other.name.clone()));
                }
            }
        }
        let request = self.network.request(sim, &cut, Link::Cut);
        self.began(sim, episode, &ring, Undo::Link(request));
    }

    fn cut_one_way(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        let cut = [node];
        let rest = names(&self.others(&cut));
        let between = if self.rng.percent(50) {
            pairs(&names(&cut), &rest)
        } else {
            pairs(&rest, &names(&cut))
        };
        let request = self.network.request_one_way(sim, &between);
        self.began(sim, episode, &cut, Undo::Link(request));
    }

    fn hold(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        let held = [node];
        let mut rest = names(&self.others(&held));
        if self.rng.percent(30) {
            rest.extend(CLIENT_HOSTS.map(str::to_owned));
        }
        let request = self.network.request(sim, &pairs(&names(&held), &rest), Link::Held);
        self.began(sim, episode, &held, Undo::Link(request));
    }

    fn latency(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(50) else { return };
        let sickness = self.world.plan.sickness.filter(|it| it.episode.at == episode.at);
        let outlasts_leases =
            sickness.is_some_and(|it| it.may_hit_majority || self.rng.percent(50));
        let most_ms = if outlasts_leases { 600..=900 } else { 20..=400 };
        self.network.set_latency(sim, &node.name, Some(self.rng.of(most_ms)));
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Latency(node));
    }

    fn loss(&mut self, sim: &mut Sim<'_>, episode: Episode) {
        let Some(node) = self.target(50) else { return };
        self.network.set_loss(sim, &node.name, self.rng.pick(&[500, 2_000, 10_000]));
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Loss(node));
    }

    fn power_write(&mut self, episode: Episode) {
        let Some(node) = self.target(50) else { return };
        let calls = self.rng.of(1..=60);
        let mode = draw_mode(&self.rng);
        let (kind, name) = (episode.kind, &node.name);
        self.world.note(format_args!("{} of {name} after {calls} calls, {mode:?}", kind.name()));
        node.disk.crash_after(calls, mode);
    }

    fn sync_error(&mut self, now: Duration) {
        let Some(node) = self.target(60) else { return };
        let is_watched = self.watched.iter().any(|watched| watched.node.number == node.number);
        // A node opens its partitions only after the metadata has a leader.
        let is_open = self.world.witness.borrow().with_open_partitions.contains(&node.id());
        if is_watched || !is_open || now < node.started.get() + OPEN_AFTER {
            return;
        }
        // Only syncs of a log, the journal or the votes matter, because a node survives all other
        // failed syncs.
        let path = self.rng.pick(&[".log", ".log", "journal", "hardstate"]);
        // Compaction discards its copy of a segment if the copy cannot be synced.
        let fault = Fault::new(DiskCall::Sync).path_contains(path).path_lacks(".log.tmp");
        let fault = fault.after(self.rng.of(0..=20));
        let was_leader = self.leads(&node);
        self.watched.push(Watched {
            kind: FaultKind::SyncError,
            was_leader,
            then_hangs: self.rng.percent(40),
            faults_hit: node.disk.faults_hit(),
            boots: node.boots(),
            hit_at: None,
            until: now + TRAP_FOR,
            node: Rc::clone(&node),
        });
        node.disk_fails_until.update(|end| end.max(Some(now + TRAP_FOR)));
        node.disk.inject(fault.lying());
    }

    fn disk_full(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(50) else { return };
        // Either leave less space than the node reserves, which it notices in time, or so little
        // that the next writes fail.
        let room = self.rng.pick(&[DISK_RESERVE_BYTES / 2, 16 << 10, 0]);
        self.fill_disk(sim, episode, node, room);
    }

    fn fill_disk(&mut self, sim: &Sim<'_>, episode: Episode, node: Rc<Node>, room: u64) {
        node.disk_fails_until.update(|end| end.max(Some(sim.elapsed() + episode.lasts)));
        node.disk.set_capacity(Some(used_bytes(&node.disk) + room));
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Capacity(node));
    }

    fn slow_disk(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        node.delays.set_slow_ms(self.rng.of(200..=5_000));
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Slow(node));
    }

    fn clock(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(50) else { return };
        // This is longer than the default retention. No majority may share it, because the time of a
        // majority is the cluster's time, by which records rightly expire.
        let days = 40 + (node.number % 3).cast_signed();
        let by: i64 = self.rng.pick(&[900, 30_000, 3_600_000, days * 24 * 3_600_000]);
        let skew = if self.rng.percent(50) { by } else { -by };
        let is_shared = self.nodes.iter().any(|other| other.skew_ms() == skew);
        if is_shared && !self.world.plan.allows_wrong_time() {
            return;
        }
        node.set_skew_ms(skew);
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Clock(node));
    }

    fn others(&self, nodes: &[Rc<Node>]) -> Vec<Rc<Node>> {
        let numbers = number_of(nodes);
        self.nodes.iter().filter(|node| !numbers.contains(&node.number)).cloned().collect()
    }
}
