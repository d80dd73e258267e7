//! The queue of a node's elections. If too many compete for the same cores and disk, all of them
//! time out and have to be repeated.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::group::{Candidacy, RaftGroup};
use crate::limits;
use crate::registry::RaftGroups;
use crate::types::GroupId;
use duramen_env::Scale;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;

/// The order of waiting groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// A group shard, on which many clients depend.
    Shard,
    /// Clients have written to it recently, and probably wait now.
    Used,
    /// A client has asked for it, maybe only as a part of its topic.
    Asked,
    Idle,
    /// Another voter should campaign first. These are taken from the other end, so that two nodes
    /// rarely meet in a group.
    Reserve,
    /// Its elections keep failing, and no client waits for it.
    Failing,
}

impl Urgency {
    /// A group whose elections keep failing must not hold up those that can succeed. If clients wait
    /// for it, it takes turns with the others that they have asked for.
    fn after(self, attempts: u32) -> Self {
        match attempts {
            ..limits::ELECTION_ATTEMPTS_URGENT => self,
            _ if self <= Self::Asked => Self::Asked,
            _ => Self::Failing,
        }
    }

    /// Leaves room for groups in use. They heard their leader last, so idle ones are due before them.
    fn running_max(self) -> usize {
        let most = limits::ELECTIONS_RUNNING_MAX;
        if self <= Self::Used { most } else { most / 4 * 3 }
    }
}

/// The elections of a node. The ticker owns them.
#[derive(Default)]
pub(crate) struct Elections {
    waiting: BTreeMap<(Urgency, u64), GroupId>,
    /// The groups that wait, or that have campaigned since they last had a leader.
    known: BTreeMap<GroupId, Known>,
    running: Vec<(Weak<RaftGroup>, Instant)>,
    next_number: u64,
}

#[derive(Default)]
struct Known {
    place: Option<(Urgency, u64)>,
    attempts: u32,
}

impl Elections {
    /// Queues a group whose campaign is due. One that waits already can only move up.
    pub(crate) fn offer(&mut self, group: &RaftGroup, candidacy: Candidacy, now: Instant) {
        if group.id() == GroupId::Metadata {
            group.campaign();
            return;
        }
        let (known, is_reserve) = (self.known.entry(group.id()).or_default(), candidacy.is_reserve);
        if !candidacy.is_retry {
            known.attempts = 0;
        }
        let is_recent =
            |at: Option<Instant>| at.is_some_and(|at| now < at + limits::ELECTION_URGENT_FOR);
        let urgency = match (is_recent(group.used_at()), is_recent(group.asked_at())) {
            _ if group.is_shard() => Urgency::Shard,
            (true, _) => Urgency::Used,
            (_, true) => Urgency::Asked,
            _ if is_reserve => Urgency::Reserve,
            _ => Urgency::Idle,
        };
        let urgency = urgency.after(known.attempts);
        if let Some(place) = known.place {
            if place.0 <= urgency {
                return;
            }
            self.waiting.remove(&place);
        }
        self.next_number += 1;
        let number = if is_reserve { u64::MAX - self.next_number } else { self.next_number };
        known.place = Some((urgency, number));
        self.waiting.insert((urgency, number), group.id());
    }

    /// Forgets a group that has a leader again, or was closed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some(place) = self.known.remove(&group).and_then(|known| known.place) {
            self.waiting.remove(&place);
        }
    }

    /// Starts queued elections until the limit is reached. Returns the groups that no longer wait.
    pub(crate) fn advance(
        &mut self,
        groups: &RaftGroups,
        scale: Scale,
        now: Instant,
    ) -> Vec<GroupId> {
        self.running.retain(|(group, started)| {
            now < *started + limits::ELECTION_TIMEOUT_MIN
                && group.upgrade().is_some_and(|group| group.is_electing())
        });
        let mut taken = Vec::new();
        while taken.len() < scale.count(limits::VISITS_PER_TICK)
            && let Some(first) = self.waiting.first_entry()
            && self.running.len() < scale.count(first.key().0.running_max())
        {
            let id = first.remove();
            taken.push(id);
            let known = self.known.entry(id).or_default();
            known.place = None;
            let Some(group) = groups.get(id).filter(|group| !group.is_stopped()) else { continue };
            if group.candidacy().is_some_and(|it| it.due <= now) && group.campaign() {
                known.attempts = known.attempts.saturating_add(1);
                self.running.push((Arc::downgrade(&group), now));
            }
        }
        if !self.waiting.is_empty() {
            Rare::ElectionWaits.reach();
            if is_planted(Planted::DropWaitingElections) {
                for id in std::mem::take(&mut self.waiting).into_values() {
                    self.known.entry(id).or_default().place = Some((Urgency::Shard, 0));
                }
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::Urgency::{Asked, Failing, Idle, Reserve, Shard, Used};
    use super::*;

    #[test]
    fn group_that_clients_wait_for_never_falls_behind_idle_ones() {
        let (all, most) = ([Shard, Used, Asked, Idle, Reserve], limits::ELECTION_ATTEMPTS_URGENT);
        assert_eq!(all.map(|it| it.after(most - 1)), all);
        assert_eq!(all.map(|it| it.after(most)), [Asked, Asked, Asked, Failing, Failing]);
    }
}
