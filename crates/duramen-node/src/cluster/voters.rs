//! Maintains the voters of the metadata group: an odd number of live nodes, at most five, spread
//! over the racks. This is done by the group's leader.
//!
//! All other nodes are learners and have the same metadata, so a learner can replace a dead voter
//! at once. If the replaced node comes back, it is a learner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_metadata::Node;
use duramen_raft::{GroupId, GroupMembers, RaftGroup, ReplicaLag};
use duramen_types::ReplicaId;
use tokio::time::Instant;

use crate::limits;
use crate::local_node::LocalNode;

/// Largest number of entries that a learner may lack when it becomes a voter.
const LAG_MAX: u64 = 64;

/// A member that answered within this time is alive: a few heartbeats.
const ALIVE_SILENCE_MAX: Duration = Duration::from_secs(1);

/// Never returns.
pub(crate) async fn run(local: &LocalNode) {
    let mut interval = tokio::time::interval(limits::VOTERS_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let group = local.host.group(GroupId::Metadata);
        let Some(group) = group.filter(|group| group.serving_term().is_some()) else {
            local.silence.lock().clear();
            continue;
        };
        let view = look(local, &group);
        if let Some(voters) = target(&view).or_else(|| spread(&view)) {
            debug_assert!(has_majority(&voters, &view.alive), "the new voters could not commit");
            debug_assert!(
                voters.difference(&view.members.voters).all(|id| view.caught_up.contains(id)),
                "a learner that lags becomes a voter"
            );
            match group.exchange_voters(&voters).await {
                Ok(()) => {
                    let nodes: BTreeSet<_> =
                        voters.iter().filter_map(|id| Some(group.node_of(*id)?.get())).collect();
                    tracing::info!(?nodes, "the voters of the metadata group changed");
                }
                Err(error) => tracing::warn!(%error, "could not change the metadata voters"),
            }
        } else if let Some(retired) = view.members.learners.intersection(&view.retired).next() {
            match group.remove_learner(*retired).await {
                Ok(()) => {
                    tracing::info!(%retired, "removed a retired member from the metadata group")
                }
                Err(error) => tracing::warn!(%error, "could not remove a retired member"),
            }
        }
    }
}

/// The metadata group as its leader sees it.
#[derive(Debug, Default)]
struct View {
    /// The leader's replica.
    own: ReplicaId,
    members: GroupMembers,
    /// Whether the last change of members is complete and committed.
    settled: bool,
    /// Incarnations of registered nodes, without those that are being removed.
    registered: BTreeSet<ReplicaId>,
    /// Members whose node is being removed. They stop being voters first, because a node exits as
    /// soon as it is removed from the metadata.
    leaving: BTreeSet<ReplicaId>,
    /// Members whose node has a later incarnation or was removed from the cluster. A member that is
    /// neither registered nor retired has not registered yet.
    retired: BTreeSet<ReplicaId>,
    /// Members that respond, including the leader.
    alive: BTreeSet<ReplicaId>,
    /// Responding members that lag by only a few entries.
    caught_up: BTreeSet<ReplicaId>,
    /// Voters that have not responded for a long time.
    dead: BTreeSet<ReplicaId>,
    /// The racks of the members that have one.
    racks: BTreeMap<ReplicaId, String>,
}

fn look(local: &LocalNode, group: &RaftGroup) -> View {
    let own = group.replica();
    let members = group.membership();
    let replication = group.replication().unwrap_or_default();
    let answers =
        |lag: &ReplicaLag| lag.silent_for.is_some_and(|silent| silent <= ALIVE_SILENCE_MAX);
    let answering = replication.iter().filter(|(id, lag)| **id == own || answers(lag));
    let alive: BTreeSet<_> = answering.clone().map(|(id, _)| *id).collect();
    let is_close = |lag: &ReplicaLag| lag.matched.is_some() && lag.entries <= LAG_MAX;
    let caught_up = answering.filter(|(_, lag)| is_close(lag)).map(|(id, _)| *id).collect();
    let all = members.voters.union(&members.learners);
    {
        let mut silence = local.silence.lock();
        let silent: BTreeSet<_> = all.clone().filter(|id| !alive.contains(*id)).copied().collect();
        silence.retain(|id, _| silent.contains(id));
        for id in silent {
            silence.entry(id).or_insert_with(Instant::now);
        }
    }
    let is_dead = |id: &&ReplicaId| local.silence.of(**id) >= limits::DEAD_NODE_AFTER;
    let dead = members.voters.iter().filter(is_dead).copied().collect();
    let state = local.metadata().state();
    let (leaving, staying): (Vec<&Node>, Vec<&Node>) =
        state.nodes().partition(|node| state.is_leaving(node.id));
    let incarnations = |nodes: Vec<&Node>| nodes.iter().map(|node| node.incarnation).collect();
    let racked = state.nodes().filter(|node| !node.rack.is_empty());
    View {
        own,
        racks: racked.map(|node| (node.incarnation, node.rack.clone())).collect(),
        settled: group.is_membership_settled(),
        registered: incarnations(staying),
        leaving: incarnations(leaving),
        retired: all.filter(|id| state.is_retired(**id)).copied().collect(),
        dead,
        members,
        alive,
        caught_up,
    }
}

/// Returns the desired voters, or `None` if they are the current ones or cannot change now.
fn target(view: &View) -> Option<BTreeSet<ReplicaId>> {
    let GroupMembers { voters: current, learners } = &view.members;
    let is_going = |id: &ReplicaId| view.retired.contains(id) || view.leaving.contains(id);
    let kept: BTreeSet<_> = current.iter().copied().filter(|id| !is_going(id)).collect();
    let available = view.registered.union(&kept).count().min(limits::METADATA_VOTERS_MAX);
    let wanted = if available.is_multiple_of(2) { available.saturating_sub(1) } else { available };
    let mut voters: BTreeSet<_> = kept.difference(&view.dead).copied().collect();
    let candidates =
        learners.iter().filter(|id| view.registered.contains(id) && view.caught_up.contains(id));
    // A dead voter remains a voter while no live node can replace it.
    for candidate in candidates.chain(kept.intersection(&view.dead)) {
        if voters.len() < wanted {
            voters.insert(*candidate);
        }
    }
    // An even number of voters tolerates no more failures than one less, so two learners become
    // voters together.
    if voters.len() > current.len() && voters.len().is_multiple_of(2) {
        let last = voters.iter().rev().find(|id| !current.contains(id)).copied()?;
        voters.remove(&last);
    }
    // Two voters stay two: with a single one, losing its disk would lose the cluster's metadata.
    while voters.len() > wanted.max(2) {
        let last = voters.iter().rev().find(|id| **id != view.own).copied()?;
        voters.remove(&last);
    }
    // A voter is removed only in the same change that adds its replacement.
    let grows = voters.len() >= current.len().min(wanted);
    let is_changed = voters != *current || !view.settled;
    let is_safe = has_majority(current, &view.alive) && has_majority(&voters, &view.alive);
    (grows && is_changed && is_safe).then_some(voters)
}

/// Exchanges a voter for a learner whose rack has at least two voters fewer, if all voters are well.
fn spread(view: &View) -> Option<BTreeSet<ReplicaId>> {
    let GroupMembers { voters, learners } = &view.members;
    let is_well = |id: &ReplicaId| view.registered.contains(id) && view.caught_up.contains(id);
    let in_rack = |id: &&ReplicaId| {
        let rack = view.racks.get(*id);
        voters.iter().filter(|voter| rack.is_some() && view.racks.get(*voter) == rack).count()
    };
    let old = voters.iter().filter(|id| **id != view.own).max_by_key(in_rack)?;
    let new = learners.iter().filter(|id| is_well(id)).min_by_key(in_rack)?;
    let is_due = view.settled && voters.iter().all(is_well) && in_rack(&old) >= in_rack(&new) + 2;
    is_due.then(|| voters ^ &BTreeSet::from([*old, *new]))
}

/// Whether a majority of voters is alive. A change needs majorities of both the old and the new
/// voters. Without the second one, the group could not commit anything until more nodes come back.
fn has_majority(voters: &BTreeSet<ReplicaId>, alive: &BTreeSet<ReplicaId>) -> bool {
    voters.intersection(alive).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId::new).collect()
    }

    /// The leader is on node 2. All members are registered, alive and caught up.
    fn view(voters: &[u64], learners: &[u64]) -> View {
        let members = GroupMembers { voters: ids(voters), learners: ids(learners) };
        let all: BTreeSet<_> = members.voters.union(&members.learners).copied().collect();
        View {
            own: ReplicaId::new(2),
            members,
            settled: true,
            registered: all.clone(),
            alive: all.clone(),
            caught_up: all,
            ..View::default()
        }
    }

    impl View {
        fn retired(mut self, retired: &[u64]) -> Self {
            self.retired = ids(retired);
            self.registered.retain(|id| !retired.contains(&id.get()));
            self.silent(retired)
        }

        fn leaving(mut self, leaving: &[u64]) -> Self {
            self.leaving = ids(leaving);
            self.registered.retain(|id| !leaving.contains(&id.get()));
            self
        }

        fn silent(mut self, silent: &[u64]) -> Self {
            self.alive.retain(|id| !silent.contains(&id.get()));
            self.caught_up.retain(|id| !silent.contains(&id.get()));
            self
        }

        fn dead(mut self, dead: &[u64]) -> Self {
            self.dead = ids(dead);
            self.silent(dead)
        }
    }

    #[test]
    fn retired_voter_is_removed_when_its_replacement_is_caught_up() {
        let behind = View { caught_up: ids(&[2, 3]), ..view(&[1, 2, 3], &[9]).retired(&[1]) };
        assert_eq!(target(&behind), None);
        assert_eq!(target(&view(&[1, 2, 3], &[9]).retired(&[1])), Some(ids(&[2, 3, 9])));
    }

    #[test]
    fn voter_of_a_removed_node_is_removed_without_a_replacement() {
        assert_eq!(target(&view(&[1, 2, 3], &[]).retired(&[1])), Some(ids(&[2, 3])));
        assert_eq!(target(&view(&[2, 3], &[])), None, "two voters stay two");
        assert_eq!(target(&view(&[2, 3], &[4])), Some(ids(&[2, 3, 4])));
    }

    #[test]
    fn node_that_is_being_removed_gives_up_its_vote() {
        assert_eq!(target(&view(&[1, 2, 3], &[4]).leaving(&[3])), Some(ids(&[1, 2, 4])));
        assert_eq!(
            target(&view(&[1, 2, 3], &[4]).leaving(&[2])),
            Some(ids(&[1, 3, 4])),
            "it leads"
        );
        assert_eq!(target(&view(&[1, 2, 3], &[]).leaving(&[3])), Some(ids(&[1, 2])));
        assert_eq!(target(&view(&[1, 2], &[]).leaving(&[1])), Some(ids(&[2])));
        assert_eq!(target(&view(&[2], &[3]).leaving(&[2])), Some(ids(&[3])));
        let behind = View { caught_up: ids(&[2]), ..view(&[2], &[3]).leaving(&[2]) };
        assert_eq!(target(&behind), None);
        assert_eq!(target(&view(&[1, 2, 3], &[4]).leaving(&[4])), None);
    }

    #[test]
    fn single_voter_becomes_three_when_two_learners_are_caught_up() {
        assert_eq!(target(&view(&[2], &[3])), None, "two voters are no better than one");
        let one = View { caught_up: ids(&[2, 4]), ..view(&[2], &[3, 4]) };
        assert_eq!(target(&one), None);
        assert_eq!(target(&view(&[2], &[3, 4])), Some(ids(&[2, 3, 4])));
        assert_eq!(target(&view(&[2], &[3, 4, 5])), Some(ids(&[2, 3, 4])));
    }

    #[test]
    fn voter_that_has_not_registered_yet_stays() {
        for registered in [&[1][..], &[1, 2]] {
            let view = View { registered: ids(registered), ..view(&[1, 2, 3], &[]) };
            assert_eq!(target(&view), None);
        }
    }

    #[test]
    fn live_learner_replaces_a_dead_voter() {
        assert_eq!(target(&view(&[1, 2, 3], &[4]).silent(&[1])), None, "it may only restart");
        assert_eq!(target(&view(&[1, 2, 3], &[4]).dead(&[1])), Some(ids(&[2, 3, 4])));
        assert_eq!(target(&view(&[1, 2, 3], &[]).dead(&[1])), None, "there is no other node");
        let both = view(&[1, 2, 3], &[4]).dead(&[1]).silent(&[4]);
        assert_eq!(target(&both), None, "the learner is dead as well");
        let five = view(&[1, 2, 3, 4, 5], &[6]).dead(&[1, 5]);
        assert_eq!(target(&five), Some(ids(&[1, 2, 3, 4, 6])), "only one has a replacement");
    }

    #[test]
    fn voters_change_only_if_majorities_of_old_and_new_ones_are_alive() {
        assert_eq!(target(&view(&[1, 2, 3], &[4]).dead(&[1, 3])), None);
        assert_eq!(target(&view(&[1, 2, 3], &[4]).dead(&[1]).silent(&[3])), None);
        assert_eq!(target(&view(&[1, 2, 3], &[]).retired(&[1]).silent(&[3])), None);
    }

    #[test]
    fn voters_stay_odd_and_at_most_five() {
        assert_eq!(target(&view(&[1, 2, 3], &[4])), None);
        let six = view(&[1, 2, 3], &[4, 5, 6]);
        assert_eq!(target(&six), Some(ids(&[1, 2, 3, 4, 5])));
        assert_eq!(target(&view(&[1, 2, 3, 4], &[])), Some(ids(&[1, 2, 3])));
    }

    #[test]
    fn interrupted_change_of_voters_is_completed() {
        let half = View { settled: false, ..view(&[1, 2, 3, 4], &[]).dead(&[1]) };
        assert_eq!(target(&half), Some(ids(&[2, 3, 4])));
        let same = View { settled: false, ..view(&[1, 2, 3], &[]) };
        assert_eq!(target(&same), Some(ids(&[1, 2, 3])));
    }

    #[test]
    fn complete_set_of_voters_does_not_change() {
        assert_eq!(target(&view(&[1, 2, 3], &[])), None);
    }

    #[test]
    fn voters_are_spread_over_the_racks() {
        let racked = |view| {
            let racks = (1..).map(ReplicaId::new).zip(["a", "a", "b", "c"].map(String::from));
            spread(&View { racks: racks.collect(), ..view })
        };
        assert_eq!(racked(view(&[1, 2, 3], &[4])), Some(ids(&[2, 3, 4])));
        assert_eq!(racked(view(&[2, 3, 4], &[1])), None);
        assert_eq!(racked(view(&[1, 2, 3], &[4]).silent(&[3])), None);
        assert_eq!(racked(view(&[1, 2, 3], &[4]).leaving(&[4])), None);
        assert_eq!(spread(&view(&[1, 2, 3], &[4])), None, "no racks");
    }
}
