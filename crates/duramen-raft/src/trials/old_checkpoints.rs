//! Restarts with the checkpoints of an earlier version.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use duramen_env::{Disk as _, DiskCall, Fault, SimDisk};
use duramen_log::LogIdentity;
use duramen_types::LogIndex;

use super::cluster::{Cluster, PARTITION};
use super::error_points::append;
use super::restarts::restart_alone;
use crate::checkpoints;
use crate::tracker::{Checkpoint, Tracker};

/// A follower with one producer before its log start, and one in its first segments.
struct Upgrade {
    cluster: Cluster,
    node: u64,
    dir: PathBuf,
    owner: LogIdentity,
}

impl Upgrade {
    fn new() -> Self {
        let mut cluster = Cluster::of_three(97);
        cluster.write(1);
        let leader = cluster.leader(PARTITION);
        let node = cluster.followers(PARTITION)[0];
        append(&mut cluster, leader, 1);
        cluster.write(40);
        let start = cluster.trim(PARTITION);
        cluster.until_starts_at(node, PARTITION, start);
        append(&mut cluster, leader, 2);
        cluster.write(100);
        cluster.settle(PARTITION, &[1, 2, 3]);
        let group = cluster.group(node, PARTITION);
        Self { cluster, node, dir: group.replica.dir.clone(), owner: group.replica.log.identity() }
    }

    fn saved(&self) -> Vec<Checkpoint> {
        read_all(&self.cluster.node(self.node).disk, &self.dir, self.owner)
    }

    fn state(&self) -> Tracker {
        self.cluster.group(self.node, PARTITION).replica.lock_tracker(|it| it.clone())
    }

    /// Restarts with untrusted checkpoints, which must not change the state.
    fn restart(&mut self, forge: fn(&mut Tracker), harm: impl FnOnce(&SimDisk, &Path)) {
        let before = self.state();
        let meanwhile = |cluster: &Cluster, dir: &Path| {
            let disk = &cluster.node(self.node).disk;
            for mut checkpoint in read_all(disk, dir, self.owner) {
                checkpoint.is_trusted = false;
                forge(&mut checkpoint.tracker);
                checkpoints::replace(disk, dir, self.owner, &checkpoint).unwrap();
            }
            harm(disk, dir);
        };
        let (applied, end) = restart_alone(&mut self.cluster, self.node, Cluster::stop, meanwhile);
        assert_eq!(self.state().encode(), before.encode());
        assert_eq!(applied, end);
        assert_eq!(self.saved().last().unwrap().index().next(), end);
    }
}

fn read_all(disk: &SimDisk, dir: &Path, owner: LogIdentity) -> Vec<Checkpoint> {
    let indexes = checkpoints::list(disk, dir).unwrap();
    assert!(indexes.len() >= 2);
    let read = |below| checkpoints::newest(disk, dir, owner, below, |_| Ok(true)).unwrap().unwrap();
    indexes.into_iter().map(|index| read(index.next())).collect()
}

fn full_disk() -> Fault {
    let full = Fault::new(DiskCall::Write).error(ErrorKind::StorageFull);
    full.path_contains("checkpoint").times(u64::MAX)
}

fn erase(tracker: &mut Tracker) {
    *tracker = Tracker::default();
}

#[test]
fn old_checkpoints_keep_their_positions_and_get_their_state_from_the_log() {
    let mut upgrade = Upgrade::new();
    upgrade.restart(erase, |_, _| {});
    assert!(upgrade.saved().iter().all(|it| it.is_trusted && it.tracker != Tracker::default()));
    upgrade.cluster.write(10);
    upgrade.cluster.check(&[1, 2, 3]);
}

#[test]
fn old_checkpoints_are_not_used_if_the_disk_has_no_room_for_new_ones() {
    for written in 0..2 {
        let mut upgrade = Upgrade::new();
        let full = full_disk().after(written);
        upgrade.restart(erase, |disk, _| disk.inject(full));
        assert_eq!(upgrade.saved().iter().filter(|it| it.is_trusted).count() as u64, written);
        upgrade.cluster.write(10);
        upgrade.cluster.check(&[1, 2, 3]);
    }
}

#[test]
fn old_checkpoints_keep_the_state_of_a_damaged_segment() {
    let damage = |disk: &SimDisk, dir: &Path| {
        let names = disk.list(dir).unwrap().into_iter().map(|entry| entry.name);
        let oldest = dir.join(names.filter(|name| name.contains(".log")).min().unwrap());
        let mut bytes = disk.durable(&oldest).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        disk.replace(&oldest, &bytes).unwrap();
    };
    Upgrade::new().restart(
        |_| {},
        |disk, dir| {
            damage(disk, dir);
            disk.inject(full_disk());
        },
    );
    let mut upgrade = Upgrade::new();
    upgrade.restart(|_| {}, damage);
    let group = upgrade.cluster.group(upgrade.node, PARTITION);
    let is_unreadable = |index| {
        let index = LogIndex::new(index);
        group.replica.log.read(index, index.next(), 1).is_err()
    };
    assert!((group.log_start().get()..group.log_end().get()).any(is_unreadable));
}
