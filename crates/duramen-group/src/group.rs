//! A consumer group: its members, their partitions, and its committed offsets.

mod commit;
mod generation;
mod membership;
mod plan;
mod query;
mod target;

use std::collections::BTreeMap;

use duramen_types::{Timestamp, TopicPartition};

use crate::command::{Action, Committer};
use crate::epoch::{GroupEpoch, MemberEpoch};
use crate::holdings::{Holdings, Target};
use crate::limits::SMALL_WORK_ITEMS;
use crate::member::Member;
use crate::name::{GroupName, InstanceId, MemberId};
use crate::offsets::Offsets;
use crate::outcome::{Effect, Outcome, Refusal};
use crate::subscription::{Resolution, Subscribers};

pub(crate) use generation::Classic;
pub use plan::{Excess, ResolutionPlan};
pub use query::{MemberAssignment, Phase};

/// A consumer group.
///
/// Invariants:
/// - `target_epoch` ≤ `epoch`. The epochs of the members and holdings are ≤ `fence`.
/// - The target assignment and the holdings contain only current members. The maps allow at most
///   one target and one holder per partition. A granted partition matches its target.
/// - Every partition of the target has a holder.
/// - The resolution contains only selectors of `subscribers`.
/// - `instances` contains each static member exactly once.
/// - A group without members has no target assignment and no holdings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub(crate) epoch: GroupEpoch,
    pub(crate) target_epoch: GroupEpoch,
    pub(crate) fence: MemberEpoch,
    pub(crate) members: BTreeMap<MemberId, Member>,
    pub(crate) instances: BTreeMap<InstanceId, MemberId>,
    /// The selectors of the members; empty in a classic group.
    pub(crate) subscribers: Subscribers,
    pub(crate) resolution: Resolution,
    pub(crate) target: Target,
    pub(crate) holdings: Holdings,
    pub(crate) offsets: Offsets,
    /// The time since which the group has no members, or its last commit if it never had any.
    pub(crate) idle_since: Timestamp,
    /// The current generation, if the group uses the classic protocol. Members, target and holdings
    /// are derived from it.
    pub(crate) classic: Option<Classic>,
    /// The assignor that a member has selected. Classic and empty groups have none.
    pub(crate) assignor: Option<Box<str>>,
    /// Size of the members' strings in bytes.
    pub(crate) member_text_bytes: usize,
}

/// The resources that a group uses and that are limited per shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) members: usize,
    pub(crate) offsets: usize,
    pub(crate) text_bytes: usize,
    /// Topics and partitions that the group reads, targets and holdings.
    pub(crate) partitions: usize,
}

/// The input and output of an action.
pub(crate) struct Context<'a> {
    pub(crate) group: &'a GroupName,
    /// The latest time of any command in the shard.
    pub(crate) at: Timestamp,
    /// The remaining capacity of the shard.
    pub(crate) room: Size,
    pub(crate) effects: Vec<Effect>,
    /// Whether the group is removed after the action.
    pub(crate) removed: bool,
}

impl Context<'_> {
    fn changed(&mut self, member: &MemberId) {
        let (group, member) = (self.group.clone(), member.clone());
        self.effects.push(Effect::AssignmentChanged { group, member });
    }
}

impl Group {
    /// Creates a group whose counters continue after those of all deleted groups.
    pub(crate) fn after(epoch: GroupEpoch, fence: MemberEpoch, at: Timestamp) -> Self {
        Self { epoch, target_epoch: epoch, fence, idle_since: at, ..Self::default() }
    }

    /// Executes an action. A rejected action changes nothing.
    pub(crate) fn execute(
        &mut self,
        action: &Action,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        let before = self.epoch;
        self.check_protocol(action)?;
        let outcome = match action {
            Action::Join(join) => self.join(join, context)?,
            Action::Subscribe { member, epoch, subscription } => {
                self.subscribe(member, *epoch, subscription, context)?
            }
            Action::Leave { member, epoch, returns } => {
                self.leave(member, *epoch, *returns, context)?
            }
            Action::Expire { member, epoch, cause } => {
                self.expire(member, *epoch, *cause, context)?
            }
            Action::Acknowledge { member, epoch } => self.acknowledge(member, *epoch, context)?,
            Action::Resolve(resolution) => self.resolve(resolution)?,
            Action::Assign { epoch, target } => self.assign(*epoch, target, context)?,
            Action::SetGeneration(generation) => self.set_generation(generation, context)?,
            Action::MoveMembers(generation) => self.move_members(generation, context)?,
            Action::SetAssignor(name) => self.set_assignor(name)?,
            Action::ClearOffsets { committer, partitions } => {
                self.clear_offsets(committer, partitions)?
            }
            Action::Commit { committer, offsets } => self.commit(committer, offsets, context)?,
            Action::Reset { fence, offsets } => self.reset(*fence, offsets, context)?,
            Action::DeleteOffsets { partitions } => self.delete_offsets(partitions),
            Action::Delete => self.delete(context)?,
            Action::Retire { idle_ms } => self.retire(*idle_ms, context)?,
        };
        if matches!(action, Action::Join(_)) {
            self.classic = None;
        }
        // The departure of a member also requires a resolution: an earlier one may have been
        // rejected because of the topics that this member read.
        let resolves = self.epoch != before
            || matches!(action, Action::Join(_) | Action::Subscribe { .. } | Action::Resolve(_));
        if resolves && !self.is_resolved() {
            context.effects.push(Effect::ResolutionDue { group: context.group.clone() });
        }
        self.announce(before, context);
        Ok(outcome)
    }

    /// Rejects actions that are invalid for members of a classic group. Members of other protocols
    /// can join when the group is empty.
    fn check_protocol(&self, action: &Action) -> Result<(), Refusal> {
        if self.classic.is_none() || self.members.is_empty() {
            return Ok(());
        }
        match action {
            Action::Join(_) | Action::Reset { .. } => Err(Refusal::HasMembers),
            Action::Subscribe { .. }
            | Action::SetAssignor(_)
            | Action::Leave { .. }
            | Action::Expire { .. }
            | Action::Acknowledge { .. }
            | Action::Commit {
                committer: Committer::Member { .. } | Committer::Consumer { .. },
                ..
            } => Err(Refusal::UnknownMember),
            Action::Resolve(_) | Action::Assign { .. } => {
                Err(Refusal::StaleTarget { current: self.epoch })
            }
            Action::SetGeneration(_)
            | Action::MoveMembers(_)
            | Action::ClearOffsets { .. }
            | Action::Commit { .. }
            | Action::DeleteOffsets { .. }
            | Action::Delete
            | Action::Retire { .. } => Ok(()),
        }
    }

    /// Adds an effect if the group needs a new target assignment since the epoch `before`.
    pub(crate) fn announce(&self, before: GroupEpoch, context: &mut Context<'_>) {
        if self.epoch != before && self.target_epoch != self.epoch {
            context.effects.push(Effect::TargetDue { group: context.group.clone() });
        }
    }

    /// Returns the resources that the group uses. This does not iterate over them.
    pub(crate) fn size(&self) -> Size {
        Size {
            members: self.members.len(),
            offsets: self.offsets.len(),
            text_bytes: self.member_text_bytes + self.offsets.metadata_bytes(),
            partitions: self.resolution.partitions.len() + self.target.len() + self.holdings.len(),
        }
    }

    /// Whether copying or visiting the whole group takes too long for a lock or an async thread.
    pub(crate) fn is_large(&self) -> bool {
        let Size { members, offsets, partitions, .. } = self.size();
        // A name has about 16 bytes.
        members + offsets + partitions + self.member_text_bytes / 16 > SMALL_WORK_ITEMS
    }

    /// Whether an action visits many partitions.
    pub(crate) fn is_slow(&self, action: &Action) -> bool {
        let holds_many = |id| self.holdings.of_member(id).len() > SMALL_WORK_ITEMS;
        let is_slow_to_remove =
            |id| holds_many(id) || self.holdings.revoked().nth(SMALL_WORK_ITEMS).is_some();
        match action {
            Action::Join(join) => {
                let replaced = join.instance.as_ref().and_then(|it| self.instances.get(it));
                replaced.is_some_and(is_slow_to_remove)
            }
            Action::Leave { member, .. } | Action::Expire { member, .. } => {
                is_slow_to_remove(member)
            }
            Action::Acknowledge { member, .. } => holds_many(member),
            Action::Resolve(_)
            | Action::Assign { .. }
            | Action::SetGeneration(_)
            | Action::MoveMembers(_)
            | Action::Delete
            | Action::Retire { .. } => self.is_large(),
            Action::Subscribe { .. }
            | Action::SetAssignor(_)
            | Action::ClearOffsets { .. }
            | Action::Commit { .. }
            | Action::Reset { .. }
            | Action::DeleteOffsets { .. } => false,
        }
    }

    /// Starts the next member epoch and returns it.
    fn tick(&mut self) -> MemberEpoch {
        self.fence = self.fence.next();
        self.fence
    }

    /// Moves the holdings as close to the target assignment as currently possible. The caller names
    /// all partitions that were released or whose target has changed.
    fn settle(&mut self, partitions: &[TopicPartition], context: &mut Context<'_>) {
        let epoch = self.fence.next();
        let changed = self.holdings.reconcile(partitions, &self.target, epoch);
        if !changed.is_empty() {
            self.fence = epoch;
        }
        for id in &changed {
            if let Some(member) = self.members.get_mut(id) {
                member.epoch = epoch;
            }
            context.changed(id);
        }
    }

    fn delete(&mut self, context: &mut Context<'_>) -> Result<Outcome, Refusal> {
        if !self.members.is_empty() {
            return Err(Refusal::HasMembers);
        }
        context.removed = true;
        Ok(Outcome::Deleted)
    }

    fn retire(&mut self, idle_ms: u64, context: &mut Context<'_>) -> Result<Outcome, Refusal> {
        if !self.is_idle(context.at, idle_ms) {
            return Err(Refusal::NotIdle);
        }
        self.delete(context)
    }
}
