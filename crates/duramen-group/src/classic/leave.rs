//! Removes members from a classic group, or moves them to another protocol.

use std::sync::Arc;
use std::time::Duration;

use super::answer::{Answer, ClassicError};
use super::generation::GenerationMember;
use super::member::ClassicMember;
use super::rebalance::{ClassicPhase, Effect, GENERATION_MAX, Rebalance};
use crate::limits::GROUP_NAMES_MAX;
use crate::name::{InstanceId, MemberId};

impl Rebalance {
    /// Removes a member that leaves. A static member may be named by its instance id alone.
    ///
    /// # Errors
    /// [`ClassicError`] if there is no such member.
    pub fn leave(
        &mut self,
        now: Duration,
        (member, instance): (Option<&MemberId>, Option<&InstanceId>),
    ) -> Result<(), ClassicError> {
        let known = match instance {
            Some(instance) => self.instances.get(instance),
            None => member,
        };
        let known = known.cloned().ok_or(ClassicError::UnknownMember)?;
        if member.is_some_and(|member| *member != known) {
            return Err(ClassicError::Fenced);
        }
        if self.invited.remove(&known).is_some() {
            return Ok(());
        }
        if !self.members.contains_key(&known) {
            return Err(ClassicError::UnknownMember);
        }
        self.remove(now, &known);
        Ok(())
    }

    /// Whether the subscriptions fit into a group whose partitions the coordinator assigns.
    #[must_use]
    pub fn can_move(&self) -> bool {
        let protocols = self.members.values().filter_map(|member| member.protocols.first());
        protocols.map(|protocol| protocol.topics.len()).sum::<usize>() <= GROUP_NAMES_MAX
    }

    /// Starts a rebalance that ends the classic protocol, because a member of another protocol is
    /// joining. When all members have joined, the group is emptied, and each member gets
    /// [`ClassicError::Moved`].
    #[must_use]
    pub fn move_members(&mut self, now: Duration) -> Vec<Effect> {
        if matches!(self.phase, ClassicPhase::Syncing | ClassicPhase::Stable) {
            self.prepare(now);
        }
        self.is_moving = self.phase == ClassicPhase::Joining;
        self.settle(now)
    }

    /// Ends the coordination, because the group now has members of another protocol.
    #[must_use]
    pub fn abandon(mut self) -> Vec<Effect> {
        let moved = ClassicError::Moved { was_member: true };
        self.fail_syncs(&moved);
        for call in self.members.values_mut().filter_map(|member| member.joining.take()) {
            self.effects.push(Effect::Answer(call, Answer::Join(Err(moved.clone()))));
        }
        let held = self.held_answers.into_iter();
        self.effects.extend(held.map(|(_, call, answer)| Effect::Answer(call, answer)));
        self.effects
    }

    pub(super) fn remove(&mut self, now: Duration, id: &MemberId) {
        let Some(gone) = self.forget(id) else { return };
        if let Some(call) = gone.joining {
            self.answer(call, Answer::Join(Err(ClassicError::UnknownMember)));
        }
        if let Some(call) = gone.syncing {
            self.answer(call, Answer::Sync(Err(ClassicError::UnknownMember)));
        }
        if matches!(self.phase, ClassicPhase::Syncing | ClassicPhase::Stable) {
            self.prepare(now);
        }
    }

    pub(super) fn forget(&mut self, id: &MemberId) -> Option<ClassicMember> {
        let gone = self.members.remove(id)?;
        if let Some(instance) = &gone.instance {
            self.instances.remove(instance);
        }
        Some(gone)
    }

    /// Ends the classic protocol. Members that still read partitions are transferred with them, so
    /// that no other member receives these partitions. All members are notified after this is
    /// stored, because they cannot rejoin until then.
    pub(super) fn finish_move(&mut self) {
        let members = std::mem::take(&mut self.members);
        self.instances.clear();
        (self.leader, self.protocol) = (None, Arc::default());
        self.generation = self.generation % GENERATION_MAX + 1;
        self.phase = ClassicPhase::Empty;
        let (store, mut last) = self.next_store();
        for (id, member) in members {
            let Some(call) = member.joining else { continue };
            let moved = ClassicError::Moved { was_member: true };
            self.held_answers.push((store, call, Answer::Join(Err(moved))));
            if let Some(protocol) = member.protocols.first()
                && !member.keeps.is_empty()
            {
                let stored = member.store(&protocol.name);
                last.members.insert(id, GenerationMember { partitions: member.keeps, ..stored });
            }
        }
        let effect = if last.members.is_empty() { Effect::Store } else { Effect::Move };
        self.effects.push(effect(store, last));
    }

    /// Rejects the pending requests for assignments. Their senders could not send heartbeats while
    /// they waited, so their sessions restart.
    pub(super) fn cancel_syncs(&mut self, now: Duration, error: &ClassicError) {
        for member in self.members.values_mut().filter(|member| member.syncing.is_some()) {
            member.touch(now);
        }
        self.fail_syncs(error);
    }

    fn fail_syncs(&mut self, error: &ClassicError) {
        for member in self.members.values_mut() {
            if let Some(call) = member.syncing.take() {
                let answer = Answer::Sync(Err(error.clone()));
                self.effects.push(Effect::Answer(call, answer));
            }
        }
    }
}
