//! The groups of a shard and the execution of commands.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_transaction::{Coordinator, StagedOffsets};
use duramen_types::{Timestamp, TopicId};

use crate::assign::{Assignor, Racks};
use crate::command::{Action, Change, Command, Committer};
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::group::{Context, Group, Size};
use crate::limits::{
    GROUP_NAMES_MAX, GROUP_TOPICS_MAX, GROUPS_MAX, SHARD_MEMBERS_MAX, SHARD_OFFSETS_MAX,
    SHARD_PARTITIONS_MAX, SHARD_TEXT_BYTES_MAX, SMALL_WORK_ITEMS,
};
use crate::name::{GroupName, InstanceId, MemberId};
use crate::outcome::{Applied, Bound, Effect, Outcome, Refusal};
use crate::subscription::Subscription;

/// The groups of one shard. A clone shares its groups with the original until one of the two
/// changes them, so that a snapshot can be written while commands are applied.
///
/// Invariants: `size` is the sum over all groups. The counters of a group are higher than those of
/// any group that was deleted before its creation, so that requests for a deleted group never
/// affect a new one with the same name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The latest time of any command.
    pub(crate) clock: Timestamp,
    pub(crate) groups: BTreeMap<GroupName, Arc<Group>>,
    /// The highest counters of deleted groups.
    pub(crate) deleted_epochs: (GroupEpoch, MemberEpoch),
    pub(crate) size: Size,
    /// The transactional ids that the shard coordinates.
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) staged: Arc<StagedOffsets>,
}

impl State {
    /// Executes a committed command. Every command has an outcome, which is the same on all nodes
    /// with the same state. A rejected command changes only the clock. Repeating a command is
    /// harmless, except for a reset without a fence, which is executed again.
    pub fn apply(&mut self, command: &Command) -> Applied {
        self.clock = self.clock.max(command.at);
        match &command.change {
            Change::Group { group, action } => match self.execute(group, action) {
                Ok((outcome, effects)) => {
                    self.supersede_staged(group, action, &outcome);
                    Applied { outcome, effects }
                }
                Err(refusal) => Applied { outcome: Outcome::Refused(refusal), effects: Vec::new() },
            },
            Change::Transaction(change) => Applied {
                outcome: self.change_transaction(change, command.at),
                effects: Vec::new(),
            },
            Change::CorrectClock => {
                self.clock = command.at;
                for group in self.groups.values_mut().filter(|group| group.idle_since > command.at)
                {
                    Arc::make_mut(group).idle_since = command.at;
                }
                Applied { outcome: Outcome::ClockCorrected, effects: Vec::new() }
            }
            Change::ForgetTopics { index, topics } => {
                let mut effects = Vec::new();
                let mut offsets = 0;
                for (name, group) in &mut self.groups {
                    // Groups without this topic stay shared with a snapshot.
                    if !topics.iter().any(|topic| group.has_topic(*topic)) {
                        continue;
                    }
                    let group = Arc::make_mut(group);
                    let mut context = Context::new(name, self.clock, Size::default());
                    let (before, epoch) = (group.size(), group.epoch);
                    for topic in topics {
                        offsets += group.forget_topic(*topic, *index, &mut context) as u64;
                    }
                    group.announce(epoch, &mut context);
                    self.size = self.size.less(before).plus(group.size());
                    effects.extend(context.effects);
                }
                Applied { outcome: Outcome::TopicsForgotten { offsets }, effects }
            }
        }
    }

    fn execute(
        &mut self,
        name: &GroupName,
        action: &Action,
    ) -> Result<(Outcome, Vec<Effect>), Refusal> {
        let mut context = Context::new(name, self.clock, LIMIT.less(self.size));
        let Some(group) = self.groups.get_mut(name) else {
            return self.create(name, action);
        };
        let before = group.size();
        let group = Arc::make_mut(group);
        let outcome = group.execute(action, &mut context)?;
        self.size = self.size.less(before).plus(group.size());
        if context.removed
            && let Some(gone) = self.groups.remove(name)
        {
            self.size = self.size.less(gone.size()).less(Size::of_name(name));
            self.deleted_epochs =
                (self.deleted_epochs.0.max(gone.epoch), self.deleted_epochs.1.max(gone.fence));
            context.effects.push(Effect::GroupRemoved { group: name.clone() });
        }
        Ok((outcome, context.effects))
    }

    /// Executes an action that creates its group.
    fn create(
        &mut self,
        name: &GroupName,
        action: &Action,
    ) -> Result<(Outcome, Vec<Effect>), Refusal> {
        match action {
            Action::Join(_)
            | Action::SetGeneration(_)
            | Action::Commit { committer: Committer::Classic { generation: None }, .. }
            | Action::Reset { fence: None, .. }
            | Action::Commit { committer: Committer::Standalone { fence: None }, .. } => {}
            _ => return Err(Refusal::UnknownGroup),
        }
        if self.groups.len() >= GROUPS_MAX {
            return Err(Refusal::TooMany { what: Bound::Groups });
        }
        let size = self.size.plus(Size::of_name(name));
        if size.text_bytes > LIMIT.text_bytes {
            return Err(Refusal::TooMany { what: Bound::ShardText });
        }
        let mut context = Context::new(name, self.clock, LIMIT.less(size));
        let mut group =
            Group::after(self.deleted_epochs.0.next(), self.deleted_epochs.1.next(), self.clock);
        let outcome = group.execute(action, &mut context)?;
        self.size = size.plus(group.size());
        self.groups.insert(name.clone(), Arc::new(group));
        Ok((outcome, context.effects))
    }

    /// Checks whether a change stays within the limits that [`Self::apply`] does not enforce. The
    /// coordinator calls this before it proposes the change. `apply` cannot enforce new limits,
    /// because its results must not differ between versions.
    ///
    /// # Errors
    /// [`Refusal::TooMany`].
    pub fn check_room(&self, change: &Change) -> Result<(), Refusal> {
        let Change::Group { group, action } = change else { return Ok(()) };
        let group = self.groups.get(group);
        let added = match action {
            Action::Join(join) => {
                let subscriber = (&join.member, join.instance.as_ref());
                return check_names(group, subscriber, &join.subscription);
            }
            Action::Subscribe { member, subscription, .. } => {
                return check_names(group, (member, None), subscription);
            }
            Action::Resolve(resolution) => {
                if resolution.partitions.len() > GROUP_TOPICS_MAX {
                    return Err(Refusal::TooMany { what: Bound::Topics });
                }
                let known = group.map(|group| &group.resolution.partitions);
                let is_new =
                    |topic: &&TopicId| known.is_none_or(|known| !known.contains_key(topic));
                resolution.partitions.keys().filter(is_new).count()
            }
            Action::Assign { target, .. } => {
                // Every partition of the target soon has a holder, too.
                let known = group.map_or(0, |group| group.target.len() + group.holdings.len());
                let targets: usize = target.values().map(Vec::len).sum();
                (2 * targets).saturating_sub(known)
            }
            Action::SetGeneration(next) | Action::MoveMembers(next) => {
                // The coordinator does not resolve the subscriptions of a classic group.
                let names: usize = next.members.values().map(|it| it.topics.len()).sum();
                if matches!(action, Action::MoveMembers(_)) && names > GROUP_NAMES_MAX {
                    return Err(Refusal::TooMany { what: Bound::Names });
                }
                let known = group.map_or(0, |group| group.target.len() + group.holdings.len());
                let held: usize = next.members.values().map(|it| it.partitions.len()).sum();
                (2 * held).saturating_sub(known)
            }
            _ => return Ok(()),
        };
        if added > self.partition_room() {
            return Err(Refusal::TooMany { what: Bound::ShardPartitions });
        }
        Ok(())
    }

    /// Returns how many more topics, targets and holdings the groups may have.
    #[must_use]
    pub fn partition_room(&self) -> usize {
        SHARD_PARTITIONS_MAX.saturating_sub(self.size.partitions)
    }

    /// Whether applying a change may take long, because it visits many partitions or copies a large
    /// group that is shared. The caller should then apply it to a clone, without a lock.
    #[must_use]
    pub fn is_slow(&self, change: &Change) -> bool {
        if let Change::Transaction(change) = change {
            return self.is_slow_transaction(change);
        }
        let Change::Group { group, action } = change else {
            return self.size.partitions + self.size.offsets > SMALL_WORK_ITEMS;
        };
        let items = match action {
            Action::Assign { target, .. } => 2 * target.values().map(Vec::len).sum::<usize>(),
            Action::Resolve(part) => part.names.len() + 2 * part.partitions.len(),
            Action::SetGeneration(next) | Action::MoveMembers(next) => {
                next.members.values().map(|it| it.topics.len() + 2 * it.partitions.len()).sum()
            }
            _ => 0,
        };
        let is_slow = |group: &Arc<Group>| {
            group.is_slow(action) || (Arc::strong_count(group) > 1 && group.is_large())
        };
        items > SMALL_WORK_ITEMS || self.groups.get(group).is_some_and(is_slow)
    }

    /// Returns a view that shares one group with this state, for reading it without a lock. The
    /// view has the remaining room of the whole shard.
    #[must_use]
    pub fn view(&self, name: &GroupName) -> Self {
        let group = self.groups.get(name).map(|group| (name.clone(), Arc::clone(group)));
        let (coordinator, staged) = Default::default();
        Self { groups: group.into_iter().collect(), coordinator, staged, ..*self }
    }

    /// The latest time of any command.
    #[must_use]
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    /// Returns a group by its name.
    #[must_use]
    pub fn group(&self, name: &GroupName) -> Option<&Group> {
        self.groups.get(name).map(Arc::as_ref)
    }

    /// Returns all groups, sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = (&GroupName, &Group)> {
        self.groups.iter().map(|(name, group)| (name, group.as_ref()))
    }

    /// Returns the groups that had no members and no commits for `idle_ms` milliseconds, and can be
    /// deleted.
    pub fn idle_groups(&self, now: Timestamp, idle_ms: u64) -> impl Iterator<Item = &GroupName> {
        let idle = self.groups.iter().filter(move |(_, group)| group.is_idle(now, idle_ms));
        idle.map(|(name, _)| name)
    }

    /// Computes the target assignment of a group. Returns `None` if the current one is up to date.
    /// The given assignor is used unless a member has selected another one.
    #[must_use]
    pub fn plan_assign(
        &self,
        name: &GroupName,
        assignor: &dyn Assignor,
        racks: &Racks,
    ) -> Option<Action> {
        let group = self.groups.get(name).filter(|group| group.target_epoch != group.epoch)?;
        let assignor = group.assignor().and_then(crate::assign::assignor).unwrap_or(assignor);
        let target = assignor.assign(&group.assign_input(), racks);
        Some(Action::Assign { epoch: group.epoch, target })
    }
}

/// Checks the number of topic names in a group after a member has changed its subscription. The
/// subscription of an earlier process with the same instance id is replaced.
fn check_names(
    group: Option<&Arc<Group>>,
    (id, instance): (&MemberId, Option<&InstanceId>),
    subscription: &Subscription,
) -> Result<(), Refusal> {
    let others = group.into_iter().flat_map(|group| group.members());
    let others = others.filter(|(other, member)| {
        *other != id && (instance.is_none() || member.instance.as_ref() != instance)
    });
    let names: usize = others.map(|(_, member)| member.subscription.names.len()).sum();
    if names + subscription.names.len() > GROUP_NAMES_MAX {
        return Err(Refusal::TooMany { what: Bound::Names });
    }
    Ok(())
}

/// The limits of a shard.
pub(crate) const LIMIT: Size = Size {
    members: SHARD_MEMBERS_MAX,
    offsets: SHARD_OFFSETS_MAX,
    text_bytes: SHARD_TEXT_BYTES_MAX,
    // See `State::check_room`.
    partitions: usize::MAX,
};

impl Size {
    pub(crate) fn of_name(name: &GroupName) -> Self {
        Self { text_bytes: name.as_str().len(), ..Self::default() }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            members: self.members.saturating_add(other.members),
            offsets: self.offsets.saturating_add(other.offsets),
            text_bytes: self.text_bytes.saturating_add(other.text_bytes),
            partitions: self.partitions.saturating_add(other.partitions),
        }
    }

    pub(crate) fn less(self, other: Self) -> Self {
        Self {
            members: self.members.saturating_sub(other.members),
            offsets: self.offsets.saturating_sub(other.offsets),
            text_bytes: self.text_bytes.saturating_sub(other.text_bytes),
            partitions: self.partitions.saturating_sub(other.partitions),
        }
    }
}

impl<'a> Context<'a> {
    pub(crate) fn new(group: &'a GroupName, at: Timestamp, room: Size) -> Self {
        Self { group, at, room, effects: Vec::new(), removed: false }
    }
}

#[cfg(test)]
pub(crate) mod tests;
