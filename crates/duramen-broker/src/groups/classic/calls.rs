//! The calls of classic group members, and descriptions of groups for Kafka clients.

use std::collections::{BTreeMap, BTreeSet};

use duramen_boxed::boxed;
use duramen_group::classic::{
    Answer, ClassicError, ClassicPhase, GenerationMember, JoinCall, Joined, SyncCall, Synced,
};
use duramen_group::{
    Action, CommittedOffset, Committer, GroupName, InstanceId, MemberEpoch, MemberId, OffsetCommit,
    Outcome, Phase, Refusal,
};
use duramen_types::{Term, TopicPartition};

use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::groups::shard::Shard;
use crate::groups::{Groups, Led, unexpected};

/// A group in the terms of the classic protocol.
#[derive(Clone, Debug)]
pub struct ClassicDescription {
    /// The phase.
    pub phase: ClassicPhase,
    /// The kind of group, such as `consumer`; empty if it never had members.
    pub protocol_type: String,
    /// The assignor; empty if there are no members.
    pub protocol: String,
    /// The members. Members of other protocols have topics and partitions, but no metadata and no
    /// assignment.
    pub members: BTreeMap<MemberId, GenerationMember>,
}

impl Groups {
    /// Handles a member's request to join. Waits until the group has its next generation. The
    /// number of the call is assigned here.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn join_classic(
        &self,
        session: &Session,
        group: &GroupName,
        mut join: JoinCall,
    ) -> Result<Joined, BrokerError> {
        let Led { shard, term, local } = self.group_led(session, Operation::Read, group).await?;
        // Clients expect no error about topics here. The coordinator must not assign hidden ones.
        for protocol in &mut join.protocols {
            protocol.topics.retain(|name| local.is_topic_visible(session, name));
        }
        let (again, bytes) = (join.clone(), join.bytes());
        let start = |rebalance: &mut duramen_group::classic::Rebalance, now, call| {
            rebalance.join(now, JoinCall { call, ..join })
        };
        let joined = match shard.call_classic(term, group, bytes, start).await {
            Ok(Answer::Join(joined)) => joined.map_err(BrokerError::Classic),
            Ok(Answer::Sync(_)) => Err(BrokerError::Classic(ClassicError::UnknownMember)),
            Err(error) => Err(error),
        };
        match joined {
            Err(BrokerError::Classic(ClassicError::Moved { was_member })) => {
                shard.join_moved(term, group, again, was_member).await
            }
            joined => joined,
        }
    }

    /// Handles a member's request for its assignment. Waits until the leader has computed it. The
    /// number of the call is assigned here.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn sync_classic(
        &self,
        session: &Session,
        group: &GroupName,
        sync: SyncCall,
    ) -> Result<Synced, BrokerError> {
        let Led { shard, term, .. } = self.group_led(session, Operation::Read, group).await?;
        let (again, bytes) = (sync.clone(), sync.bytes());
        let start = |rebalance: &mut duramen_group::classic::Rebalance, now, call| {
            rebalance.sync(now, SyncCall { call, ..sync })
        };
        match shard.call_classic(term, group, bytes, start).await {
            Ok(Answer::Sync(synced)) => synced.map_err(BrokerError::Classic),
            Ok(Answer::Join(_)) => Err(BrokerError::Classic(ClassicError::UnknownMember)),
            Err(BrokerError::Classic(ClassicError::Moved { .. })) => {
                shard.sync_moved(term, group, again)
            }
            Err(error) => Err(error),
        }
    }

    /// Handles a member's heartbeat.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn heartbeat_classic(
        &self,
        session: &Session,
        group: &GroupName,
        (member, instance): (&MemberId, Option<&InstanceId>),
        generation: i32,
    ) -> Result<(), BrokerError> {
        let Led { shard, term, .. } = self.group_led(session, Operation::Read, group).await?;
        let heard = shard.extend_classic_session(term, group, |rebalance, now| {
            rebalance.heartbeat(now, (member, instance), generation)
        });
        match heard {
            Ok(heard) => heard.map_err(BrokerError::Classic),
            Err(BrokerError::Classic(ClassicError::Moved { .. })) => {
                shard.heartbeat_moved(term, (group, member), generation)
            }
            Err(error) => Err(error),
        }
    }

    /// Removes members that leave. Returns a result for each of them.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn leave_classic(
        &self,
        session: &Session,
        group: &GroupName,
        members: &[(Option<MemberId>, Option<InstanceId>)],
    ) -> Result<Vec<Result<(), ClassicError>>, BrokerError> {
        let Led { shard, term, .. } = self.group_led(session, Operation::Read, group).await?;
        let left = shard.change_classic(term, group, |rebalance, now| {
            let mut left = Vec::with_capacity(members.len());
            for (member, instance) in members {
                left.push(rebalance.leave(now, (member.as_ref(), instance.as_ref())));
            }
            (left, rebalance.settle(now))
        });
        match left {
            Err(BrokerError::Classic(ClassicError::Moved { .. })) => {
                shard.leave_moved(term, group, members).await
            }
            left => left,
        }
    }

    /// Commits offsets of a member, or of a client outside the group while it has no members.
    /// Returns the rejected partitions.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn commit_classic(
        &self,
        session: &Session,
        group: &GroupName,
        sender: (Option<&MemberId>, Option<&InstanceId>, i32),
        offsets: Vec<OffsetCommit>,
    ) -> Result<Vec<(TopicPartition, Refusal)>, BrokerError> {
        let Led { shard, term, local } = self.group_led(session, Operation::Read, group).await?;
        local.authorize_topics(
            session,
            Operation::Read,
            offsets.iter().map(|it| it.partition.topic),
        )?;
        let committer = shard.committer(term, group, sender)?;
        match shard.propose(term, group, Action::Commit { committer, offsets }).await? {
            Outcome::Committed { refused } => Ok(refused),
            other => Err(unexpected(&other)),
        }
    }

    /// Removes committed offsets for a client that may commit them.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn clear_offsets(
        &self,
        session: &Session,
        group: &GroupName,
        sender: (Option<&MemberId>, Option<&InstanceId>, i32),
        partitions: Vec<TopicPartition>,
    ) -> Result<(), BrokerError> {
        let Led { shard, term, local } = self.group_led(session, Operation::Read, group).await?;
        local.authorize_topics(session, Operation::Read, partitions.iter().map(|it| it.topic))?;
        let committer = shard.committer(term, group, sender)?;
        match shard.propose(term, group, Action::ClearOffsets { committer, partitions }).await {
            Ok(_) | Err(BrokerError::Group(Refusal::UnknownGroup)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the committed offsets of these partitions, or all offsets of the group.
    /// A group that does not exist has none.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn committed_offsets(
        &self,
        session: &Session,
        group: &GroupName,
        partitions: Option<&BTreeSet<TopicPartition>>,
    ) -> Result<Vec<(TopicPartition, CommittedOffset)>, BrokerError> {
        let Led { shard, local, .. } = self.group_led(session, Operation::Describe, group).await?;
        let mut offsets: Vec<_> = if let Some(partitions) = partitions {
            let state = shard.state();
            let found = state.group(group);
            let offset = |id: &TopicPartition| Some((*id, found?.committed(*id)?.clone()));
            partitions.iter().filter_map(offset).collect()
        } else {
            let all = shard.inspect(group, |group, _, _| {
                group.offsets().map(|(id, committed)| (id, committed.clone())).collect()
            });
            match all.await {
                Err(BrokerError::Group(Refusal::UnknownGroup)) => Vec::new(),
                all => all?,
            }
        };
        let hidden = local.hidden_topics(session, offsets.iter().map(|(id, _)| id.topic));
        offsets.retain(|(id, _)| !hidden.contains(&id.topic));
        Ok(offsets)
    }

    /// Returns whether a group has members of the classic protocol, which prevent a reset.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn has_classic_members(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<bool, BrokerError> {
        let Led { shard, .. } = self.group_led(session, Operation::Describe, group).await?;
        let state = shard.state();
        let generation = state.group(group).and_then(duramen_group::Group::generation);
        Ok(generation.is_some_and(|it| !it.members.is_empty()))
    }

    /// Describes a group of any protocol in the terms of the classic one.
    ///
    /// # Errors
    /// [`BrokerError`]; `UnknownGroup` if it does not exist.
    #[boxed]
    pub async fn describe_classic(
        &self,
        session: &Session,
        group: &GroupName,
    ) -> Result<ClassicDescription, BrokerError> {
        let Led { shard, term, local } =
            self.group_led(session, Operation::Describe, group).await?;
        let active = shard.with_lead(term, |_, lead| {
            lead.classic.find(group).map(|rebalance| ClassicDescription {
                phase: rebalance.phase(),
                protocol_type: rebalance.protocol_type().to_owned(),
                protocol: rebalance.protocol().to_owned(),
                members: rebalance.describe_members(),
            })
        });
        let mut described = match active.ok_or(BrokerError::NoLeader)? {
            Some(described) => described,
            None => shard.inspect(group, |group, _, _| describe(group)).await?,
        };
        for member in described.members.values_mut() {
            let hidden = local.hidden_topics(session, member.partitions.iter().map(|it| it.topic));
            member.partitions.retain(|it| !hidden.contains(&it.topic));
            member.topics.retain(|name| local.is_topic_visible(session, name));
        }
        Ok(described)
    }
}

impl Shard {
    /// Identifies the Kafka client that commits offsets.
    /// Propose the command without a pause. The log does not know that a static member was replaced,
    /// so only its order puts the commit before the first read of the next member.
    pub(crate) fn committer(
        &self,
        term: Term,
        group: &GroupName,
        (member, instance, generation): (Option<&MemberId>, Option<&InstanceId>, i32),
    ) -> Result<Committer, BrokerError> {
        let is_classic = |found: &duramen_group::Group| found.generation().is_some();
        let epoch = member.and_then(|member| self.epoch_of(group, member));
        let is_consumer = epoch.is_some() && !self.state().group(group).is_some_and(is_classic);
        let committer = match (member, u64::try_from(generation)) {
            (Some(member), Ok(epoch)) if is_consumer => {
                Committer::Consumer { member: member.clone(), epoch: MemberEpoch::new(epoch) }
            }
            _ => {
                let checked = self.extend_classic_session(term, group, |rebalance, now| {
                    rebalance.check_commit(now, (member, instance), generation)
                });
                let generation = match checked {
                    // The group has members of another protocol, and the client is not a member.
                    Err(BrokerError::Classic(ClassicError::Moved { .. })) => {
                        Err(ClassicError::UnknownMember)
                    }
                    checked => checked?,
                };
                Committer::Classic { generation: generation.map_err(BrokerError::Classic)? }
            }
        };
        Ok(committer)
    }
}

/// Describes a group that is empty, or whose partitions the coordinator assigns.
fn describe(group: &duramen_group::Group) -> ClassicDescription {
    let assignments = group.assignments();
    let members = group.members().map(|(id, member)| {
        let assigned = assignments.get(id);
        let described = GenerationMember {
            instance: member.instance.clone(),
            client: (&*member.client).into(),
            topics: member.subscription.names.clone(),
            partitions: assigned.map(|it| it.granted.keys().copied().collect()).unwrap_or_default(),
            ..GenerationMember::default()
        };
        (id.clone(), described)
    });
    let members: BTreeMap<_, _> = members.collect();
    let is_native = !members.is_empty();
    let stored = group.generation().map(|generation| generation.protocol_type.to_string());
    ClassicDescription {
        phase: match group.phase() {
            Phase::Empty => ClassicPhase::Empty,
            Phase::Assigning => ClassicPhase::Joining,
            Phase::Reconciling => ClassicPhase::Syncing,
            Phase::Stable => ClassicPhase::Stable,
        },
        protocol_type: if is_native { "consumer".into() } else { stored.unwrap_or_default() },
        protocol: if is_native {
            group.assignor().unwrap_or("uniform").into()
        } else {
            String::new()
        },
        members,
    }
}
