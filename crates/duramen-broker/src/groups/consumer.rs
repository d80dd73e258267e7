//! Members that use Kafka's consumer protocol (KIP-848). They are members like those of the SDK,
//! but without a stream: a heartbeat contains the member's partitions, and its answer the new
//! assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_group::classic::ClassicError;
use duramen_group::{
    Action, Group, GroupEpoch, GroupName, Join, Member as GroupMember, MemberAssignment,
    MemberEpoch, MemberId, Phase, Refusal, Subscription,
};
use duramen_types::{Term, TopicPartition};

use super::permissions::{authorize_change, authorize_subscription};
use super::shard::Shard;
use super::{Groups, Led};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

const UNKNOWN: BrokerError = BrokerError::Group(Refusal::UnknownMember);

/// A heartbeat.
#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    /// The group.
    pub group: GroupName,
    /// The member.
    pub member: MemberId,
    /// The address of its client.
    pub host: Arc<str>,
    /// The member's state.
    pub state: ConsumerState,
    /// The partitions that the member owns; `None` if they have not changed.
    pub owned: Option<BTreeSet<TopicPartition>>,
}

/// The state of a member.
#[derive(Clone, Debug)]
pub enum ConsumerState {
    /// The member joins.
    Joining {
        /// The member's properties.
        join: Join,
        /// The name of the assignor that the member selects for the group.
        assignor: Option<&'static str>,
    },
    /// The member has joined before.
    Present {
        /// The last epoch that the member has received.
        epoch: MemberEpoch,
        /// New topic names; `None` if they have not changed.
        names: Option<BTreeSet<Arc<str>>>,
        /// A new pattern, or an empty one to remove it; `None` if it has not changed.
        pattern: Option<Arc<str>>,
    },
    /// The member leaves.
    Leaving {
        /// Whether the static member will return.
        returns: bool,
    },
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerAnswer {
    /// The member's epoch.
    pub epoch: MemberEpoch,
    /// The partitions that the member may own. It has to release all others.
    pub assigned: BTreeSet<TopicPartition>,
}

/// A group in the terms of this protocol.
#[derive(Clone, Debug)]
pub struct ConsumerDescription {
    /// The phase.
    pub phase: Phase,
    /// Incremented when members, subscriptions or topics change.
    pub epoch: GroupEpoch,
    /// The name of the assignor.
    pub assignor: String,
    /// The members, each with its current partitions and its target assignment.
    pub members: Vec<(MemberId, GroupMember, [BTreeSet<TopicPartition>; 2])>,
    /// The addresses of the members that have sent this coordinator a heartbeat.
    pub hosts: BTreeMap<MemberId, Arc<str>>,
}

impl Groups {
    /// Handles a heartbeat. The answer to a new member contains its first assignment, if that can
    /// be computed quickly.
    ///
    /// # Errors
    /// [`BrokerError`]; `Group` if the member has to join again.
    #[boxed]
    pub async fn heartbeat_consumer(
        &self,
        session: &Session,
        beat: ConsumerHeartbeat,
    ) -> Result<ConsumerAnswer, BrokerError> {
        let ConsumerHeartbeat { group, member, host, state, owned } = beat;
        let Led { shard, term, local } = self.group_led(session, Operation::Read, &group).await?;
        match state {
            ConsumerState::Joining { join, assignor } => {
                authorize_subscription(&local, session, &join.subscription)?;
                shard.join_consumer(term, &group, join, assignor).await?;
            }
            ConsumerState::Leaving { returns } => {
                let epoch = shard.epoch_of(&group, &member).ok_or(UNKNOWN)?;
                let leave = Action::Leave { member, epoch, returns };
                shard.propose(term, &group, leave).await?;
                return Ok(ConsumerAnswer { epoch, assigned: BTreeSet::new() });
            }
            ConsumerState::Present { epoch, names, pattern } => {
                authorize_change(&local, session, names.as_ref(), pattern.as_deref())?;
                let epoch = shard.heard(term, (&group, &member), epoch)?;
                shard.subscribe(term, (&group, &member), epoch, (names, pattern)).await?;
            }
        }
        shard.reconcile(term, (group, member), host, owned).await
    }

    /// Describes a group whose members do not use the classic protocol.
    ///
    /// # Errors
    /// [`BrokerError`]; `UnknownGroup` if there is no such group.
    #[boxed]
    pub async fn describe_consumer(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<ConsumerDescription, BrokerError> {
        let Led { shard, term, local } =
            self.group_led(session, Operation::Describe, group).await?;
        let assignor = self.options.assignor.name();
        let mut described = shard
            .inspect(group, move |found, _, _| ConsumerDescription::of(found, assignor))
            .await??;
        let partitions = described.members.iter().flat_map(|(_, _, sets)| sets.iter().flatten());
        local.authorize_topics(session, Operation::Describe, partitions.map(|it| it.topic))?;
        for (id, member, _) in &mut described.members {
            let key = (group.clone(), id.clone());
            let host = shard.with_lead(term, |_, lead| lead.hosts.get(&key).cloned());
            described.hosts.extend(host.flatten().map(|host| (key.1, host)));
            member.subscription.names.retain(|name| local.is_topic_visible(session, name));
        }
        Ok(described)
    }
}

impl ConsumerDescription {
    fn of(found: &Group, default_assignor: &str) -> Result<Self, BrokerError> {
        if found.generation().is_some() {
            return Err(BrokerError::Group(Refusal::UnknownGroup));
        }
        let mut targets: BTreeMap<MemberId, BTreeSet<TopicPartition>> = BTreeMap::new();
        for (partition, member) in found.targets() {
            targets.entry(member.clone()).or_default().insert(partition);
        }
        let mut assignments = found.assignments();
        let members = found.members().map(|(id, member)| {
            let granted = assignments.remove(id).map(|it| it.granted.into_keys().collect());
            let target = targets.remove(id).unwrap_or_default();
            (id.clone(), member.clone(), [granted.unwrap_or_default(), target])
        });
        let members = members.collect();
        let assignor = found.assignor().unwrap_or(default_assignor).to_owned();
        Ok(Self {
            phase: found.phase(),
            epoch: found.epoch(),
            assignor,
            members,
            hosts: BTreeMap::new(),
        })
    }
}

impl Shard {
    async fn join_consumer(
        &self,
        term: Term,
        group: &GroupName,
        join: Join,
        assignor: Option<&str>,
    ) -> Result<(), BrokerError> {
        let Subscription { names, pattern } = join.subscription.clone();
        if let Some(pattern) = &pattern {
            self.check_pattern(pattern).await?;
        }
        self.check_instance(term, group, &join)?;
        let member = join.member.clone();
        match self.propose(term, group, Action::Join(join)).await {
            // Members of the classic protocol need some time to move.
            Err(BrokerError::Group(Refusal::HasMembers)) if self.move_classic(term, group)? => {
                return Err(BrokerError::Classic(ClassicError::Rebalancing));
            }
            joined => drop(joined?),
        }
        // A consumer keeps its id when it joins again, and `Join` does not change a known member.
        let epoch = self.epoch_of(group, &member).ok_or(UNKNOWN)?;
        let epoch = self.heard(term, (group, &member), epoch)?;
        let subscription = (Some(names), Some(pattern.unwrap_or_default()));
        self.subscribe(term, (group, &member), epoch, subscription).await?;
        if let Some(name) = assignor {
            self.propose(term, group, Action::SetAssignor(name.into())).await?;
        }
        self.wait_assigned(group).await;
        Ok(())
    }

    /// Rejects a join if another member of this protocol has the instance id and has not left. If
    /// it were replaced, it would join again and replace the new member. Classic static members
    /// never leave, so they may be replaced.
    ///
    /// A member's protocol is not replicated: a new coordinator learns it from the next heartbeat.
    /// Until then, the new member has to retry, for at most one session of this protocol.
    fn check_instance(
        &self,
        term: Term,
        group: &GroupName,
        join: &Join,
    ) -> Result<(), BrokerError> {
        let (now, session) = (self.now(), Duration::from_millis(join.session_ms.into()));
        let conflict = self.with_lead(term, |state, lead| {
            let found = state.group(group)?;
            let holder = found.member_of_instance(join.instance.as_ref()?)?;
            if *holder == join.member || found.member(holder)?.away {
                return None;
            }
            if lead.may_own.contains_key(&(group.clone(), holder.clone())) {
                return Some(ClassicError::Fenced);
            }
            let (heard, _) = lead.sessions.session(group, holder)?;
            let may_be_consumer = heard <= lead.since && now < lead.since + session;
            may_be_consumer.then_some(ClassicError::Rebalancing)
        });
        match conflict.ok_or(BrokerError::NoLeader)? {
            Some(error) => Err(BrokerError::Classic(error)),
            None => Ok(()),
        }
    }

    /// Releases the revoked partitions that a consumer does not own, and returns its assignment.
    ///
    /// A consumer reports its partitions only when they change. It therefore never reports the
    /// release of a partition that was granted and revoked between two of its heartbeats.
    async fn reconcile(
        &self,
        term: Term,
        key: (GroupName, MemberId),
        host: Arc<str>,
        reported: Option<BTreeSet<TopicPartition>>,
    ) -> Result<ConsumerAnswer, BrokerError> {
        let (group, member) = &key;
        let owned =
            reported.or_else(|| self.with_lead(term, |_, lead| lead.may_own.get(&key).cloned())?);
        if let Some(owned) = &owned {
            self.release(term, (group, member), owned).await?;
        }
        let answer = self.with_lead(term, |state, lead| {
            let MemberAssignment { epoch, granted, mut revoked } =
                state.group(group)?.assignment(member)?;
            revoked.retain(|partition| owned.as_ref().is_none_or(|it| it.contains(partition)));
            let assigned: BTreeSet<_> = granted.into_keys().collect();
            lead.may_own.insert(key.clone(), &assigned | &revoked);
            lead.hosts.insert(key.clone(), host);
            Some(ConsumerAnswer { epoch, assigned })
        });
        answer.ok_or(BrokerError::NoLeader)?.ok_or(UNKNOWN)
    }

    /// Returns the assignment of a member.
    pub(super) fn assignment(&self, at: (&GroupName, &MemberId)) -> Option<MemberAssignment> {
        self.state().group(at.0)?.assignment(at.1)
    }

    /// Returns the epoch of a member.
    pub(super) fn epoch_of(&self, group: &GroupName, member: &MemberId) -> Option<MemberEpoch> {
        Some(self.state().group(group)?.member(member)?.epoch)
    }

    /// Waits for a short time until the partitions of a group are assigned to its members.
    pub(super) async fn wait_assigned(&self, group: &GroupName) {
        let is_assigned = || {
            let state = self.state();
            state
                .group(group)
                .is_none_or(|found| found.is_resolved() && found.phase() != Phase::Assigning)
        };
        let mut progress = self.group.progress();
        let assigned = progress.wait_for(|_| is_assigned());
        drop(tokio::time::timeout(limits::FIRST_ASSIGNMENT_WAIT, assigned).await);
    }

    /// Changes a member's subscription if it differs from the current one.
    pub(super) async fn subscribe(
        &self,
        term: Term,
        (group, member): (&GroupName, &MemberId),
        epoch: MemberEpoch,
        (names, pattern): (Option<BTreeSet<Arc<str>>>, Option<Arc<str>>),
    ) -> Result<(), BrokerError> {
        let current = {
            let state = self.state();
            let found = state.group(group).and_then(|found| found.member(member));
            found.map(|found| found.subscription.clone()).unwrap_or_default()
        };
        let pattern = match pattern {
            None => current.pattern.clone(),
            Some(pattern) => Some(pattern).filter(|pattern| !pattern.is_empty()),
        };
        let names = names.unwrap_or_else(|| current.names.clone());
        let subscription = Subscription { names, pattern };
        if subscription == current {
            return Ok(());
        }
        if let Some(pattern) = &subscription.pattern {
            self.check_pattern(pattern).await?;
        }
        let subscribe = Action::Subscribe { member: member.clone(), epoch, subscription };
        self.propose(term, group, subscribe).await.map(drop)
    }

    /// Acknowledges a revocation if the member no longer owns any of the revoked partitions.
    pub(super) async fn release(
        &self,
        term: Term,
        (group, member): (&GroupName, &MemberId),
        owned: &BTreeSet<TopicPartition>,
    ) -> Result<(), BrokerError> {
        let Some(found) = self.assignment((group, member)) else { return Ok(()) };
        if found.revoked.is_empty() || !found.revoked.is_disjoint(owned) {
            return Ok(());
        }
        let acknowledge = Action::Acknowledge { member: member.clone(), epoch: found.epoch };
        self.propose(term, group, acknowledge).await.map(drop)
    }
}
