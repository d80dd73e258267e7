//! Faults that leave a node running, but slow or unreachable.

use std::rc::Rc;
use std::time::Duration;

use duramen_env::panics::lock;
use turmoil::Sim;

use super::{Injector, Undo};
use crate::simulation::node::Node;
use crate::simulation::plan::{BULK_BYTES_PER_SECOND, Episode};

/// A disk whose syncs wait until it has worked off the earlier writes.
pub(super) struct NarrowDisk {
    pub(super) node: Rc<Node>,
    bytes_per_second: u64,
    written: u64,
    busy_until: Duration,
}

impl Injector {
    pub(super) fn refuse_peers(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        lock(&self.world.wires.to(&node.name)).refuses_peers = true;
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Refusal(node));
    }

    pub(super) fn narrow_link(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(30) else { return };
        let speed = BULK_BYTES_PER_SECOND * self.rng.of(25..=90) / 100;
        lock(&self.world.wires.to(&node.name)).bytes_per_second = Some(speed);
        self.began(sim, episode, &[Rc::clone(&node)], Undo::NarrowLink(node));
    }

    pub(super) fn hang_disk(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        node.delays.set_hanging(true);
        self.began(sim, episode, &[Rc::clone(&node)], Undo::Hang(node));
    }

    pub(super) fn narrow_disk(&mut self, sim: &Sim<'_>, episode: Episode) {
        let Some(node) = self.target(60) else { return };
        let disk = NarrowDisk {
            node: Rc::clone(&node),
            bytes_per_second: BULK_BYTES_PER_SECOND * self.rng.of(50..=300) / 100,
            written: node.disk.bytes_written(),
            busy_until: sim.elapsed(),
        };
        self.began(sim, episode, &[node], Undo::NarrowDisk(disk));
    }

    /// Sets the duration of the next syncs of each narrow disk.
    pub(super) fn pace_disks(&mut self, now: Duration) {
        for active in &mut self.active {
            let Undo::NarrowDisk(disk) = &mut active.undo else { continue };
            let bytes = disk.node.disk.bytes_written() - disk.written;
            disk.written += bytes;
            disk.busy_until = disk.busy_until.max(now)
                + Duration::from_micros(bytes * 1_000_000 / disk.bytes_per_second);
            // A sync that has begun also outlasts the fault.
            let wait = (disk.busy_until - now).min(active.until.saturating_sub(now));
            disk.node.delays.set_slow_ms(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        }
    }
}
