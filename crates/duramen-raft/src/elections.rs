//! The queue of a node's elections. If too many compete for the same cores and disk, all of them
//! time out and have to be repeated.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::time::Instant;

use crate::group::{Candidacy, RaftGroup};
use crate::limits;
use crate::types::GroupId;

/// The order of waiting groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// A group shard, on which many clients depend.
    Shard,
    /// Clients have written to it recently, and probably wait now.
    Used,
    Idle,
    /// Another voter should campaign first. These are taken from the other end, so that two nodes
    /// rarely meet in a group.
    Reserve,
    /// Its elections keep failing. It must not hold up those that can succeed.
    Failing,
}

/// The elections of a node. The ticker owns them.
#[derive(Default)]
pub(crate) struct Elections {
    waiting: BTreeMap<(Urgency, u64), Weak<RaftGroup>>,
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
    /// Queues a group if its campaign is due.
    pub(crate) fn offer(&mut self, group: &Arc<RaftGroup>, now: Instant) {
        if self.is_waiting(group.id()) {
            return;
        }
        let Some(Candidacy { is_reserve, .. }) = due(group, now) else { return };
        if group.id() == GroupId::Metadata {
            group.campaign();
            return;
        }
        let known = self.known.entry(group.id()).or_default();
        let urgency = match group.used_at() {
            _ if known.attempts >= limits::ELECTION_ATTEMPTS_URGENT => Urgency::Failing,
            _ if group.is_shard() => Urgency::Shard,
            Some(used) if now < used + limits::ELECTION_URGENT_FOR => Urgency::Used,
            _ if is_reserve => Urgency::Reserve,
            _ => Urgency::Idle,
        };
        self.next_number += 1;
        let number = if is_reserve { u64::MAX - self.next_number } else { self.next_number };
        known.place = Some((urgency, number));
        self.waiting.insert((urgency, number), Arc::downgrade(group));
    }

    pub(crate) fn is_waiting(&self, group: GroupId) -> bool {
        self.known.get(&group).is_some_and(|known| known.place.is_some())
    }

    /// Forgets a group that has a leader again, or was closed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if let Some(place) = self.known.remove(&group).and_then(|known| known.place) {
            self.waiting.remove(&place);
        }
    }

    /// Starts queued elections until the limit is reached.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.running.retain(|(group, started)| {
            now < *started + limits::ELECTION_TIMEOUT_MIN
                && group.upgrade().is_some_and(|group| group.is_electing())
        });
        while self.running.len() < limits::ELECTIONS_RUNNING_MAX
            && let Some((_, waiting)) = self.waiting.pop_first()
        {
            let Some(group) = waiting.upgrade() else { continue };
            let known = self.known.entry(group.id()).or_default();
            known.place = None;
            if due(&group, now).is_some() && group.campaign() {
                known.attempts = known.attempts.saturating_add(1);
                self.running.push((waiting, now));
            }
        }
    }
}

fn due(group: &RaftGroup, now: Instant) -> Option<Candidacy> {
    group.candidacy().filter(|candidacy| candidacy.due <= now && !group.is_stopped())
}
