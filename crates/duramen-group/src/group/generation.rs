//! Replaces the members of a classic group by those of its next generation.

use std::sync::Arc;

use crate::classic::Generation;
use crate::epoch::MemberEpoch;
use crate::group::{Context, Group};
use crate::holdings::{Holding, Holdings};
use crate::limits::{GROUP_MEMBERS_MAX, GROUP_PARTITIONS_MAX};
use crate::member::Member;
use crate::outcome::{Bound, Effect, Outcome, Refusal};
use crate::subscription::Subscription;

/// The current generation of a classic group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Classic {
    pub(crate) generation: Arc<Generation>,
    /// The epoch at which it began.
    pub(crate) since: MemberEpoch,
}

impl Group {
    pub(super) fn set_generation(
        &mut self,
        generation: &Arc<Generation>,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        if self.classic.is_none() && !self.members.is_empty() {
            return Err(Refusal::HasMembers);
        }
        let too_many = |what| Err(Refusal::TooMany { what });
        let members = &generation.members;
        if members.len() > GROUP_MEMBERS_MAX {
            return too_many(Bound::Members);
        }
        if members.len() > context.room.members + self.members.len() {
            return too_many(Bound::ShardMembers);
        }
        let bytes: usize = members.iter().map(|(id, member)| member.bytes(id)).sum();
        if bytes > context.room.text_bytes + self.member_text_bytes {
            return too_many(Bound::ShardText);
        }
        let partitions: usize = members.values().map(|member| member.partitions.len()).sum();
        if partitions > GROUP_PARTITIONS_MAX {
            return too_many(Bound::Partitions);
        }
        if members.is_empty() && !self.members.is_empty() {
            self.idle_since = context.at;
        }
        let since = self.tick();
        self.epoch = self.epoch.next();
        self.install_generation(Classic { generation: Arc::clone(generation), since });
        Ok(Outcome::Assigned { moving: 0 })
    }

    /// Turns the members of a generation into members whose partitions the coordinator assigns.
    pub(super) fn move_members(
        &mut self,
        generation: &Arc<Generation>,
        context: &mut Context<'_>,
    ) -> Result<Outcome, Refusal> {
        let outcome = self.set_generation(generation, context)?;
        self.classic = None;
        for (id, member) in &mut self.members {
            // The classic protocol has no limits for subscriptions.
            if !member.subscription.is_valid() {
                member.subscription = Subscription::default();
            }
            self.subscribers.add(&member.subscription);
            let (group, member) = (context.group.clone(), id.clone());
            context.effects.push(Effect::MemberJoined { group, member });
        }
        self.member_text_bytes = self.members.iter().map(|(id, it)| it.text_bytes(id)).sum();
        if !self.members.is_empty() {
            self.epoch = self.epoch.next();
        }
        Ok(outcome)
    }

    /// Derives members, target and holdings from a generation, so that descriptions are the same
    /// for all groups.
    pub(crate) fn install_generation(&mut self, classic: Classic) {
        let (members, since) = (&classic.generation.members, classic.since);
        self.target_epoch = self.epoch;
        self.member_text_bytes = members.iter().map(|(id, member)| member.bytes(id)).sum();
        let member = |found: &crate::classic::GenerationMember| Member {
            instance: found.instance.clone(),
            client: (&*found.client).into(),
            rack: Box::default(),
            subscription: Subscription { names: found.topics.clone(), pattern: None },
            session_ms: found.session_ms,
            revocation_ms: found.rebalance_ms,
            joined: since,
            epoch: since,
            away: false,
        };
        self.members = members.iter().map(|(id, found)| (id.clone(), member(found))).collect();
        let instances = members.iter().filter_map(|(id, found)| {
            found.instance.clone().map(|instance| (instance, id.clone()))
        });
        self.instances = instances.collect();
        // A leader may assign a partition to several members. Descriptions name one of them.
        let assigned = members.iter().flat_map(|(id, found)| {
            found.partitions.iter().map(move |partition| (*partition, id.clone()))
        });
        self.target = assigned.collect();
        self.holdings = Holdings::default();
        for (partition, member) in &self.target {
            let holding = Holding { member: member.clone(), since, revoked: None };
            self.holdings.insert(*partition, holding);
        }
        self.classic = Some(classic);
    }

    /// Returns the current generation, if the group uses the classic protocol.
    #[must_use]
    pub fn generation(&self) -> Option<&Generation> {
        self.classic.as_ref().map(|classic| &*classic.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::classic::GenerationMember;
    use crate::command::{Action, Committer};
    use crate::state::tests::{Log, at, commit_of, id, join};

    fn generation(number: u32, members: &[&str]) -> Action {
        let member = |(partition, member): (u32, &&str)| {
            let partitions = vec![at(1, partition)];
            let found = GenerationMember { session_ms: 10_000, partitions, ..Default::default() };
            (id(member), found)
        };
        let members = (0..).zip(members).map(member).collect();
        Action::SetGeneration(Arc::new(Generation { number, members, ..Default::default() }))
    }

    fn commit(generation: Option<u32>, offset: u64) -> Action {
        let committer = Committer::Classic { generation };
        Action::Commit { committer, offsets: vec![commit_of(at(1, 0), offset)] }
    }

    #[test]
    fn generation_replaces_the_members_of_the_one_before() {
        let mut log = Log::default();
        log.apply(generation(1, &["a", "b"]));
        assert_eq!(log.group().holding(at(1, 1)).unwrap().member, id("b"));
        assert!(log.effects.is_empty(), "the coordinator assigns nothing");
        log.apply(generation(2, &["b"]));
        assert_eq!(log.group().holding(at(1, 0)).unwrap().member, id("b"));
        assert!(log.group().member(&id("a")).is_none());
        assert_eq!(log.group().generation().unwrap().number, 2);
    }

    #[test]
    fn only_the_current_generation_commits_and_may_lower_offsets() {
        let mut log = Log::default();
        log.apply(generation(1, &["a"]));
        let committed = Outcome::Committed { refused: vec![] };
        assert_eq!(log.apply(commit(Some(1), 9)), committed);
        assert_eq!(log.apply(commit(Some(1), 3)), committed);
        assert_eq!(log.group().committed(at(1, 0)).unwrap().offset.get(), 3);
        assert_eq!(log.apply(commit(None, 3)), Outcome::Refused(Refusal::HasMembers));
        log.apply(generation(2, &[]));
        let refused = log.apply(commit(Some(1), 3));
        assert!(matches!(refused, Outcome::Refused(Refusal::WrongEpoch { .. })), "{refused:?}");
        assert_eq!(log.apply(commit(None, 4)), committed);
    }

    #[test]
    fn group_has_members_of_one_protocol_at_a_time() {
        let mut log = Log::default();
        log.apply(generation(1, &["a"]));
        let joined = log.apply(Action::Join(join("native")));
        assert_eq!(joined, Outcome::Refused(Refusal::HasMembers));
        log.apply(generation(2, &[]));
        log.join("native");
        assert!(log.group().generation().is_none());
        let replaced = log.apply(generation(3, &["a"]));
        assert_eq!(replaced, Outcome::Refused(Refusal::HasMembers));
    }
}
