//! A leader replaces itself with a new replica, and nodes restart at each step of the change.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_env::CrashMode;
use duramen_types::ReplicaId;

use super::cluster::{Cluster, PARTITION, Pending};
use super::node::replica;
use crate::ChangeError;

#[derive(Clone, Copy, Debug)]
enum Victims {
    Old,
    New,
    All,
}

struct Move {
    old: u64,
    new: u64,
    from: BTreeSet<ReplicaId>,
    to: BTreeSet<ReplicaId>,
}

impl Move {
    /// Lets a leader do all that is left of the move. It may fail at any point.
    fn resume(&self, cluster: &mut Cluster, leader: u64) -> Pending<Result<(), ChangeError>> {
        let (new, from, to) = (replica(self.new, 1), self.from.clone(), self.to.clone());
        cluster.spawn(leader, move |host| async move {
            let group = host.group(PARTITION).unwrap();
            if !group.membership().voters.contains(&new) {
                group.add_learner(new).await?;
            }
            group.change_voters_from(&from, &to).await
        })
    }

    fn is_done(&self, cluster: &Cluster) -> bool {
        cluster.try_leader(PARTITION).filter(|leader| *leader != self.old).is_some_and(|leader| {
            let group = cluster.group(leader, PARTITION);
            group.is_membership_settled() && group.membership().voters == self.to
        })
    }

    /// Changes whenever the old or the new replica appends, syncs or applies an entry.
    fn progress(&self, cluster: &Cluster) -> impl PartialEq + use<> {
        [self.old, self.new].map(|node| {
            let group = cluster.group(node, PARTITION);
            let applied_end = group.progress().borrow().applied_end;
            (group.log_end(), group.replica.log.durable_index(), applied_end)
        })
    }
}

/// Returns `false` if the move has fewer steps.
fn interrupt(count: u64, victims: Victims, step: usize) -> bool {
    println!("{count} replicas, {victims:?} restarted after step {step}");
    let (mut cluster, new) = (Cluster::new(7, count + 1), count + 1);
    let nodes: Vec<u64> = (1..=count).collect();
    cluster.form(PARTITION, &nodes);
    cluster.write(3);
    cluster.place(PARTITION, new, 1);
    let old = cluster.leader(PARTITION);
    let staying: Vec<u64> = (1..=new).filter(|node| *node != old).collect();
    let ids = |nodes: &[u64]| nodes.iter().map(|node| replica(*node, 1)).collect();
    let change = Move { old, new, from: ids(&nodes), to: ids(&staying) };
    let first = change.resume(&mut cluster, old);
    for _ in 0..step {
        let before = change.progress(&cluster);
        cluster.until("a step", |it| change.progress(it) != before || change.is_done(it));
        if change.is_done(&cluster) {
            return false;
        }
    }
    let down = match victims {
        Victims::Old => vec![old],
        Victims::New => vec![new],
        Victims::All => (1..=new).collect(),
    };
    for node in &down {
        cluster.crash(*node, Some(CrashMode::KeepNone));
        cluster.lose_messages(*node);
    }
    let mut attempt = (!down.contains(&old)).then_some(first);
    for node in down {
        cluster.start(node);
    }
    let deadline = cluster.elapsed() + Duration::from_secs(20);
    while !change.is_done(&cluster) {
        assert!(cluster.elapsed() < deadline, "the move does not end");
        if attempt.as_ref().is_none_or(Pending::is_ready) {
            attempt = cluster.try_leader(PARTITION).map(|it| change.resume(&mut cluster, it));
        }
        cluster.pass(Duration::from_millis(100));
    }
    cluster.write(3);
    cluster.check(&staying);
    true
}

fn interrupt_every_step(count: u64) {
    for victims in [Victims::Old, Victims::New, Victims::All] {
        let steps = (1..).take_while(|step| interrupt(count, victims, *step)).count();
        assert!(steps >= 6, "three entries take only {steps} steps");
    }
}

#[test]
fn move_of_the_only_replica_survives_a_restart_at_every_step() {
    interrupt_every_step(1);
}

#[test]
fn move_of_one_of_three_replicas_survives_a_restart_at_every_step() {
    interrupt_every_step(3);
}
