//! Handles requests to join a classic group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::answer::{Answer, ClassicError};
use super::member::{ClassicMember, Protocol};
use super::rebalance::{ClassicPhase, Effect, Rebalance};
use super::requests::JoinCall;
use crate::limits::{GROUP_MEMBERS_MAX, INVITATION_TIMEOUT};
use crate::name::MemberId;

impl Rebalance {
    /// Handles a request to join.
    #[must_use]
    pub fn join(&mut self, now: Duration, join: JoinCall) -> Vec<Effect> {
        let call = join.call;
        if let Err(error) = self.try_join(now, join) {
            self.answer(call, Answer::Join(Err(error)));
        }
        self.settle(now)
    }

    fn try_join(&mut self, now: Duration, join: JoinCall) -> Result<(), ClassicError> {
        self.check_protocols(&join)?;
        let Some(id) = join.member.clone() else {
            let known = join.instance.as_ref().and_then(|instance| self.instances.get(instance));
            if let Some(old) = known.cloned() {
                return self.replace(now, &old, join);
            }
            if join.confirms_id && join.instance.is_none() {
                self.check_room()?;
                let expires = now.saturating_add(join.session.min(INVITATION_TIMEOUT));
                self.invited.insert(join.new_id.clone(), expires);
                return Err(ClassicError::IdRequired(join.new_id));
            }
            return self.add(now, join.new_id.clone(), join);
        };
        if self.invited.remove(&id).is_some() {
            return self.add(now, id, join);
        }
        self.check_instance(&id, join.instance.as_ref())?;
        let known = self.members.get(&id).ok_or(ClassicError::UnknownMember)?;
        let is_same = is_same(&known.protocols, &join.protocols);
        let is_leader = self.leader.as_ref() == Some(&id);
        match self.phase {
            ClassicPhase::Empty => return Err(ClassicError::UnknownMember),
            ClassicPhase::Joining => {}
            // The response to an earlier request was lost.
            ClassicPhase::Syncing if is_same => return self.repeat(now, &id, join.call),
            ClassicPhase::Syncing => self.prepare(now),
            // A follower gets the current generation again. A leader that joins requests a new
            // assignment, for example because a topic has more partitions.
            ClassicPhase::Stable if is_same && !is_leader => {
                return self.repeat(now, &id, join.call);
            }
            ClassicPhase::Stable => self.prepare(now),
        }
        self.rejoin(now, &id, join);
        Ok(())
    }

    /// Checks that the member has the group's protocol type and an assignor that all members
    /// support.
    fn check_protocols(&self, join: &JoinCall) -> Result<(), ClassicError> {
        let is_first = self.members.is_empty();
        let is_common = |protocol: &Protocol| {
            self.members.values().all(|member| member.protocol(&protocol.name).is_some())
        };
        let fits = if is_first {
            !join.protocol_type.is_empty() && !join.protocols.is_empty()
        } else {
            join.protocol_type == self.protocol_type && join.protocols.iter().any(is_common)
        };
        if fits { Ok(()) } else { Err(ClassicError::InconsistentProtocol) }
    }

    fn check_room(&self) -> Result<(), ClassicError> {
        let members = self.members.len() + self.invited.len();
        if members < GROUP_MEMBERS_MAX { Ok(()) } else { Err(ClassicError::Full) }
    }

    /// Adds a new member, which starts a rebalance.
    fn add(&mut self, now: Duration, id: MemberId, join: JoinCall) -> Result<(), ClassicError> {
        self.check_room()?;
        if self.members.is_empty() {
            self.protocol_type = Arc::clone(&join.protocol_type);
        }
        if let Some(instance) = &join.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id, ClassicMember::new(join, now));
        if self.phase != ClassicPhase::Joining {
            self.prepare(now);
        } else {
            self.grow();
        }
        Ok(())
    }

    /// Updates a known member, and lets it wait for the next generation.
    fn rejoin(&mut self, now: Duration, id: &MemberId, join: JoinCall) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.touch(now);
        (member.session, member.rebalance) = (join.session, join.rebalance);
        (member.client, member.host) = (join.client, join.host);
        member.protocols = join.protocols;
        // A member keeps only partitions that were assigned to it. If it has missed its last
        // assignment, it still reads the partitions that it kept before.
        let received: BTreeSet<_> =
            member.partitions.iter().chain(&member.keeps).copied().collect();
        member.keeps = join.keeps.intersection(&received).copied().collect();
        if let Some(before) = member.joining.replace(join.call) {
            self.answer(before, Answer::Join(Err(ClassicError::Rebalancing)));
        }
    }

    /// Sends the current generation to a member again.
    fn repeat(&mut self, now: Duration, id: &MemberId, call: u64) -> Result<(), ClassicError> {
        if let Some(member) = self.members.get_mut(id) {
            member.touch(now);
        }
        let joined = self.joined(id, false);
        self.answer(call, Answer::Join(Ok(joined)));
        Ok(())
    }

    /// Replaces a static member after a restart (KIP-345). Later requests of the old process are
    /// rejected. If the group is stable and keeps its assignor, there is no rebalance.
    fn replace(
        &mut self,
        now: Duration,
        old: &MemberId,
        join: JoinCall,
    ) -> Result<(), ClassicError> {
        let mut member = self.members.remove(old).ok_or(ClassicError::UnknownMember)?;
        let id = join.new_id.clone();
        for (call, answer) in [
            (member.joining.take(), Answer::Join(Err(ClassicError::Fenced))),
            (member.syncing.take(), Answer::Sync(Err(ClassicError::Fenced))),
        ] {
            if let Some(call) = call {
                self.answer(call, answer);
            }
        }
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id.clone(), member);
        let old_leader = self.leader.clone();
        let was_leader = old_leader.as_ref() == Some(old);
        if was_leader {
            self.leader = Some(id.clone());
        }
        let (call, can_skip) = (join.call, join.can_skip_assignment);
        self.rejoin(now, &id, join);
        match self.phase {
            ClassicPhase::Stable if *self.choose_protocol() == *self.protocol() => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.joining = None;
                }
                let mut joined = self.joined(&id, was_leader && can_skip);
                if !can_skip {
                    // If an older client were told that it is the leader, it would compute an
                    // assignment that other members do not receive.
                    joined.leader = old_leader;
                    joined.members = Vec::new();
                }
                let store = self.store();
                self.held_answers.push((store, call, Answer::Join(Ok(joined))));
            }
            // The leader may be computing an assignment with the old id.
            ClassicPhase::Stable | ClassicPhase::Syncing => self.prepare(now),
            ClassicPhase::Empty | ClassicPhase::Joining => {}
        }
        Ok(())
    }

    /// Chooses the assignor that most members prefer among those that all members support.
    pub(super) fn choose_protocol(&self) -> Arc<str> {
        let is_common = |name: &str| self.members.values().all(|it| it.protocol(name).is_some());
        let mut votes: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut names = member.protocols.iter().map(|protocol| &protocol.name);
            if let Some(name) = names.find(|name| is_common(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        let chosen = votes.into_iter().max_by_key(|(_, votes)| *votes);
        chosen.map(|(name, _)| Arc::clone(name)).unwrap_or_default()
    }
}

/// Whether the protocols of a member are unchanged.
fn is_same(before: &[Protocol], now: &[Protocol]) -> bool {
    let pair = |protocol: &Protocol| (Arc::clone(&protocol.name), Arc::clone(&protocol.metadata));
    before.iter().map(pair).eq(now.iter().map(pair))
}
