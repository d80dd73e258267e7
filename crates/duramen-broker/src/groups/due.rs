//! Tracks which groups need their subscriptions resolved or their partitions assigned.
//!
//! A rejection means that a plan was outdated. If a target is outdated, the change that caused this
//! is already in the state, and its effect has requested a new target. Resolutions are different,
//! because changes of the metadata have no effects.

use std::collections::BTreeSet;
use std::ops::Bound;

use duramen_group::{GroupName, Phase, Refusal, State};
use duramen_types::MetadataIndex;

/// The pending work for the groups of a shard.
#[derive(Debug, Default)]
pub(super) struct Due {
    /// Groups whose subscriptions must be resolved.
    pub(super) resolve: BTreeSet<GroupName>,
    /// Groups that need a target assignment.
    pub(super) assign: BTreeSet<GroupName>,
    /// Groups with newer metadata than this node. They are resolved again when this node has caught
    /// up.
    ahead: BTreeSet<GroupName>,
    /// Groups whose resolution was rejected because of a limit.
    rejected: BTreeSet<GroupName>,
    /// Groups whose resolution or target exceeded a limit since the last [`Self::retry`].
    deferred: BTreeSet<GroupName>,
    /// Groups whose plans are being computed.
    pub(super) planning: BTreeSet<GroupName>,
    /// The group that was taken last.
    last: Option<GroupName>,
}

/// The work for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Resolve,
    Assign,
    Both,
    /// Assigns the known topics, because the resolution was rejected.
    AssignUnresolved,
}

impl Due {
    /// Takes the work of a group and adds the group to `planning`. The groups take turns.
    pub(super) fn take(&mut self) -> Option<(GroupName, Work)> {
        let first = |start: Bound<&GroupName>| {
            let firsts = [&self.resolve, &self.assign, &self.rejected].map(|due| {
                due.range((start, Bound::Unbounded)).find(|name| !self.planning.contains(*name))
            });
            firsts.into_iter().flatten().min().cloned()
        };
        let next = self.last.as_ref().and_then(|last| first(Bound::Excluded(last)));
        let name = next.or_else(|| first(Bound::Unbounded))?;
        self.planning.insert(name.clone());
        self.last = Some(name.clone());
        if self.rejected.remove(&name) {
            return Some((name, Work::AssignUnresolved));
        }
        let work = match (self.resolve.remove(&name), self.assign.remove(&name)) {
            (true, true) => Work::Both,
            (true, false) => Work::Resolve,
            (false, _) => Work::Assign,
        };
        Some((name, work))
    }

    /// Adds all groups that may need work, according to the state.
    pub(super) fn add_all(&mut self, state: &State) {
        self.resolve_all(state);
        self.assign.extend(self.resolve.iter().cloned());
    }

    /// Schedules a resolution for every group with subscriptions.
    pub(super) fn resolve_all(&mut self, state: &State) {
        let groups = state.groups().filter(|(_, group)| group.phase() != Phase::Empty);
        self.resolve.extend(groups.map(|(name, _)| name.clone()));
    }

    /// Handles the rejection of any proposal. No effect announces that the shard has room again.
    pub(super) fn refused(&mut self, group: &GroupName, refusal: Refusal) {
        if matches!(refusal, Refusal::TooMany { .. }) {
            self.deferred.insert(group.clone());
        }
    }

    /// Schedules the work that was rejected because of a limit.
    pub(super) fn retry(&mut self) {
        self.resolve.extend(self.deferred.iter().cloned());
        self.assign.append(&mut self.deferred);
    }

    /// Called when the metadata has changed.
    pub(super) fn follow(&mut self) {
        self.resolve.append(&mut self.ahead);
    }

    /// Handles the outcome of a resolution with the metadata of index `at`. `now` is the current
    /// index.
    pub(super) fn looked_up(
        &mut self,
        group: GroupName,
        at: MetadataIndex,
        now: MetadataIndex,
        refused: Option<Refusal>,
    ) {
        match refused {
            Some(Refusal::StaleMetadata { known }) if known > now => {
                self.ahead.insert(group);
            }
            // This node received the required metadata before the rejection.
            Some(Refusal::StaleMetadata { .. }) => drop(self.resolve.insert(group)),
            Some(Refusal::TooMany { .. }) => drop(self.rejected.insert(group)),
            // Changes since then were compared with the group's earlier resolution.
            None if at < now => drop(self.resolve.insert(group)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn looked_up(at: u64, now: u64, refused: Option<Refusal>) -> Due {
        let mut due = Due::default();
        let (at, now) = (MetadataIndex::new(at), MetadataIndex::new(now));
        due.looked_up(GroupName::new("g").unwrap(), at, now, refused);
        due
    }

    fn stale(known: u64) -> Option<Refusal> {
        Some(Refusal::StaleMetadata { known: MetadataIndex::new(known) })
    }

    #[test]
    fn group_with_newer_metadata_waits_for_this_node() {
        let mut due = looked_up(5, 5, stale(6));
        assert!(due.resolve.is_empty());
        due.follow();
        assert_eq!(due.resolve.len(), 1);
        due.resolve.clear();
        due.follow();
        assert!(due.resolve.is_empty(), "once");
    }

    #[test]
    fn metadata_received_before_the_rejection_is_used_immediately() {
        assert_eq!(looked_up(5, 6, stale(6)).resolve.len(), 1);
        assert_eq!(looked_up(5, 7, stale(6)).resolve.len(), 1);
    }

    #[test]
    fn metadata_changes_during_a_resolution_cause_another_one() {
        assert_eq!(looked_up(5, 7, None).resolve.len(), 1);
        assert!(looked_up(7, 7, None).resolve.is_empty());
    }

    #[test]
    fn invalid_resolutions_are_not_retried() {
        assert!(looked_up(5, 7, Some(Refusal::BadResolution)).resolve.is_empty());
        assert!(looked_up(5, 7, Some(Refusal::UnknownGroup)).resolve.is_empty());
    }

    #[test]
    fn groups_take_turns_and_have_one_plan_at_a_time() {
        let [a, b] = ["a", "b"].map(|name| GroupName::new(name).unwrap());
        let mut due = Due::default();
        due.resolve.extend([a.clone(), b.clone()]);
        assert_eq!(due.take(), Some((a.clone(), Work::Resolve)));
        due.planning.clear();
        due.assign.extend([a.clone(), b.clone()]);
        assert_eq!(due.take(), Some((b.clone(), Work::Both)));
        assert_eq!(due.take(), Some((a, Work::Assign)));
        let refusal = Refusal::TooMany { what: duramen_group::Bound::Topics };
        due.looked_up(b.clone(), MetadataIndex::ZERO, MetadataIndex::ZERO, Some(refusal));
        assert_eq!(due.take(), None);
        due.planning.clear();
        assert_eq!(due.take(), Some((b, Work::AssignUnresolved)));
    }

    #[test]
    fn work_that_found_the_shard_full_is_retried_later() {
        let [full, gone] = ["full", "gone"].map(|name| GroupName::new(name).unwrap());
        let mut due = Due::default();
        due.refused(&full, Refusal::TooMany { what: duramen_group::Bound::ShardPartitions });
        due.refused(&gone, Refusal::UnknownGroup);
        assert_eq!(due.take(), None);
        due.retry();
        assert_eq!(due.take(), Some((full, Work::Both)));
        due.planning.clear();
        due.retry();
        assert_eq!(due.take(), None);
    }
}
