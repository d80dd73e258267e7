//! Commits, resets and deletes offsets.

use duramen_types::TopicPartition;

use crate::command::{Action, Committer, OffsetCommit};
use crate::epoch::MemberEpoch;
use crate::group::{Context, Group};
use crate::limits::{GROUP_OFFSETS_MAX, OFFSET_METADATA_BYTES_MAX};
use crate::name::MemberId;
use crate::outcome::{Bound, Outcome, Refusal, Text};

impl Group {
    /// Commits the offsets that the committer is allowed to change. Offsets never decrease: if
    /// commits arrive out of order, the highest one wins.
    pub(super) fn commit(
        &mut self,
        committer: &Committer,
        offsets: &[OffsetCommit],
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        let owner = match committer {
            Committer::Member { member, epoch } => {
                self.check_member(member, *epoch)?;
                Some((member, *epoch))
            }
            Committer::Standalone { fence } => {
                if !self.members.is_empty() {
                    return Err(Refusal::HasMembers);
                }
                self.check_fence(*fence)?;
                None
            }
            Committer::Consumer { member, epoch } => {
                self.check_member(member, *epoch)?;
                return Ok(self.commit_any(offsets, context));
            }
            Committer::Classic { generation } => {
                self.check_generation(*generation)?;
                return Ok(self.commit_any(offsets, context));
            }
        };
        let mut refused = Vec::new();
        for commit in offsets {
            match self.check_commit(owner, commit, context) {
                Err(refusal) => refused.push((commit.partition, refusal)),
                Ok(()) => self.store(commit, context),
            }
        }
        Ok(Outcome::Committed { refused })
    }

    /// Checks the offsets of a transaction, which take effect later and then cannot be rejected.
    pub(crate) fn check_staged(
        &self,
        committer: Option<&Committer>,
        offsets: &[OffsetCommit],
        context: &Context<'_>,
    ) -> Result<(), Refusal> {
        match committer {
            None => {}
            Some(committer @ Committer::Consumer { member, epoch }) => {
                self.check_protocol(&Action::Commit {
                    committer: committer.clone(),
                    offsets: Vec::new(),
                })?;
                self.check_member(member, *epoch)?;
            }
            Some(Committer::Classic { generation }) => self.check_generation(*generation)?,
            Some(Committer::Member { .. } | Committer::Standalone { .. }) => {
                return Err(Refusal::NotHeld);
            }
        }
        offsets.iter().try_for_each(|commit| self.check_room(commit, context))
    }

    /// Removes offsets, even of partitions that are in use.
    pub(super) fn clear_offsets(
        &mut self,
        committer: &Committer,
        partitions: &[TopicPartition],
    ) -> Result<Outcome, Refusal> {
        match committer {
            Committer::Consumer { member, epoch } => self.check_member(member, *epoch).map(|_| ()),
            Committer::Classic { generation } => self.check_generation(*generation),
            // These committers may not lower offsets.
            Committer::Member { .. } | Committer::Standalone { .. } => Err(Refusal::NotHeld),
        }?;
        for partition in partitions {
            self.offsets.remove(*partition);
        }
        Ok(Outcome::OffsetsDeleted { refused: Vec::new() })
    }

    fn check_generation(&self, named: Option<u32>) -> Result<(), Refusal> {
        let current = self.classic.as_ref();
        match named {
            None if self.members.is_empty() => Ok(()),
            None => Err(Refusal::HasMembers),
            Some(number) => match current.filter(|it| it.generation.number == number) {
                Some(_) => Ok(()),
                None => Err(Refusal::WrongEpoch { current: self.fence }),
            },
        }
    }

    /// Commits offsets, including lower ones.
    fn commit_any(&mut self, offsets: &[OffsetCommit], context: &mut Context<'_>) -> Outcome {
        let mut refused = Vec::new();
        for commit in offsets {
            match self.check_room(commit, context) {
                Err(refusal) => refused.push((commit.partition, refusal)),
                Ok(()) => self.store(commit, context),
            }
        }
        Outcome::Committed { refused }
    }

    fn check_commit(
        &self,
        owner: Option<(&MemberId, MemberEpoch)>,
        commit: &OffsetCommit,
        context: &Context<'_>,
    ) -> Result<(), Refusal> {
        if let Some((member, epoch)) = owner {
            let holding = self.holdings.get(commit.partition).ok_or(Refusal::NotHeld)?;
            if holding.member != *member || holding.since > epoch {
                return Err(Refusal::NotHeld);
            }
        }
        if let Some(before) = self.offsets.get(commit.partition)
            && before.offset > commit.offset
        {
            return Err(Refusal::Behind { committed: before.offset });
        }
        self.check_room(commit, context)
    }

    fn check_room(&self, commit: &OffsetCommit, context: &Context<'_>) -> Result<(), Refusal> {
        if commit.metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(Refusal::TooLong { field: Text::OffsetMetadata });
        }
        if commit.metadata.len() > context.room.text_bytes {
            return Err(Refusal::TooMany { what: Bound::ShardText });
        }
        if self.offsets.get(commit.partition).is_some() {
            return Ok(());
        }
        if self.offsets.len() >= GROUP_OFFSETS_MAX {
            return Err(Refusal::TooMany { what: Bound::Offsets });
        }
        if context.room.offsets == 0 {
            return Err(Refusal::TooMany { what: Bound::ShardOffsets });
        }
        Ok(())
    }

    /// Stores an offset. The caller has checked the limits.
    fn store(&mut self, commit: &OffsetCommit, context: &mut Context<'_>) {
        if self.offsets.get(commit.partition).is_none() {
            context.room.offsets -= 1;
        }
        context.room.text_bytes -= commit.metadata.len();
        self.offsets.set(commit, context.at);
        self.idle_since = context.at;
    }

    fn check_fence(&self, fence: Option<MemberEpoch>) -> Result<(), Refusal> {
        if fence.is_some_and(|fence| fence != self.fence) {
            return Err(Refusal::GroupChanged { fence: self.fence });
        }
        Ok(())
    }

    /// Sets offsets, even to lower ones, while members are reading.
    ///
    /// This increments the fence. The new value becomes the epoch of every member that owns one of
    /// the partitions, and the `since` of the partition. From then on, commits with an earlier
    /// epoch are rejected. The client notices the changed epoch of the partition, discards its
    /// position and reads the committed offset. The member's other partitions are not affected.
    /// Partitions that were already revoked accept no further commits.
    pub(super) fn reset(
        &mut self,
        fence: Option<MemberEpoch>,
        offsets: &[OffsetCommit],
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        self.check_fence(fence)?;
        let mut room = context.room;
        for commit in offsets {
            self.check_room(commit, context)?;
            let is_new = self.offsets.get(commit.partition).is_none();
            let left = room.offsets.checked_sub(usize::from(is_new));
            room.offsets = left.ok_or(Refusal::TooMany { what: Bound::ShardOffsets })?;
            let left = room.text_bytes.checked_sub(commit.metadata.len());
            room.text_bytes = left.ok_or(Refusal::TooMany { what: Bound::ShardText })?;
        }
        if context.room.offsets - room.offsets + self.offsets.len() > GROUP_OFFSETS_MAX {
            return Err(Refusal::TooMany { what: Bound::Offsets });
        }
        let epoch = self.tick();
        for commit in offsets {
            self.store(commit, context);
            if let Some(id) = self.holdings.fence(commit.partition, epoch)
                && let Some(member) = self.members.get_mut(&id)
                && member.epoch != epoch
            {
                member.epoch = epoch;
                context.changed(&id);
            }
        }
        Ok(Outcome::Reset { fence: epoch })
    }

    /// Deletes the offsets of unused partitions. This increments the fence, so that a commit that
    /// is in flight cannot restore them.
    pub(super) fn delete_offsets(&mut self, partitions: &[TopicPartition]) -> Outcome {
        let mut refused = Vec::new();
        let mut deleted = false;
        for partition in partitions {
            if self.holdings.get(*partition).is_some() || self.target.contains_key(partition) {
                refused.push((*partition, Refusal::PartitionInUse));
            } else if self.offsets.get(*partition).is_some() {
                self.offsets.remove(*partition);
                deleted = true;
            }
        }
        if deleted {
            self.tick();
        }
        Outcome::OffsetsDeleted { refused }
    }
}
