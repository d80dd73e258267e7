//! Translates the calls of classic members in a group that also has members of another protocol,
//! which happens while consumers are upgraded. The coordinator then assigns the partitions, and the
//! group's state does not distinguish the members.
//!
//! | call of a classic member | meaning |
//! |---|---|
//! | `JoinGroup` | joins the group, or acknowledges that revoked partitions were released |
//! | `SyncGroup` | requests the current assignment |
//! | `Heartbeat` | resets the session timeout; requests a rejoin if the assignment has changed |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use duramen_group::classic::{Blob, ClassicError, JoinCall, Joined, SyncCall, Synced};
use duramen_group::{
    Action, GroupName, InstanceId, Join, MemberAssignment, MemberEpoch, MemberId, Refusal,
    Subscription,
};
use duramen_types::{Term, TopicPartition};
use tokio::time::Instant;

use crate::error::BrokerError;
use crate::groups::shard::Shard;
use crate::limits;

/// The kind of groups whose partitions the coordinator can assign.
const CONSUMER: &str = "consumer";

/// What a member knows about its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// The member has joined and will request its assignment.
    Joined,
    /// The member has received this assignment.
    Synced(BTreeSet<TopicPartition>),
}

const UNKNOWN: BrokerError = BrokerError::Classic(ClassicError::UnknownMember);

impl Shard {
    /// Starts to move the members of a classic group to server-side assignment. Returns `false` if
    /// that is impossible, because they are not consumers or subscribe to too many topics.
    pub(in crate::groups) fn move_classic(
        &self,
        term: Term,
        group: &GroupName,
    ) -> Result<bool, BrokerError> {
        let started = self.change_classic(term, group, |rebalance, now| {
            if rebalance.protocol_type() == CONSUMER && rebalance.can_move() {
                (true, rebalance.move_members(now))
            } else {
                (false, Vec::new())
            }
        });
        match started {
            // The move has finished since the caller looked at the group.
            Err(BrokerError::Classic(ClassicError::Moved { .. })) => Ok(true),
            started => started,
        }
    }

    /// Adds a member of another protocol. If the group is classic, first waits until its members
    /// have moved, which takes about one heartbeat interval.
    pub(in crate::groups) async fn join(
        &self,
        term: Term,
        group: &GroupName,
        join: Join,
    ) -> Result<(), BrokerError> {
        let until = Instant::now() + limits::MOVE_WAIT;
        let is_classic = || {
            let state = self.state();
            let generation = state.group(group).and_then(|found| found.generation());
            generation.is_some_and(|generation| !generation.members.is_empty())
        };
        while is_classic() && Instant::now() < until && self.move_classic(term, group)? {
            tokio::time::sleep(limits::MOVE_LOOK).await;
        }
        self.propose(term, group, Action::Join(join)).await.map(drop)
    }

    pub(super) async fn join_moved(
        &self,
        term: Term,
        group: &GroupName,
        join: JoinCall,
        was_member: bool,
    ) -> Result<Joined, BrokerError> {
        let is_consumer = &*join.protocol_type == CONSUMER;
        let protocol = join.protocols.into_iter().next().filter(|_| is_consumer);
        let protocol = protocol.ok_or(BrokerError::Classic(ClassicError::InconsistentProtocol))?;
        let is_new = join.member.is_none() || was_member;
        let id = join.member.unwrap_or(join.new_id);
        let at = (group, &id);
        match self.epoch_of(group, &id) {
            Some(epoch) => {
                let epoch = self.heard(term, at, epoch)?;
                self.subscribe(term, at, epoch, (Some(protocol.topics), None)).await?;
                self.release(term, at, &join.keeps).await?;
            }
            None if !is_new => return Err(UNKNOWN),
            None => {
                let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
                let new = Join {
                    member: id.clone(),
                    instance: join.instance,
                    client: (&*join.client).into(),
                    rack: Box::default(),
                    subscription: Subscription { names: protocol.topics, pattern: None },
                    session_ms: millis(join.session),
                    revocation_ms: millis(join.rebalance),
                };
                self.propose(term, group, Action::Join(new)).await?;
            }
        }
        self.wait_assigned(group).await;
        let epoch = self.epoch_of(group, &id).ok_or(UNKNOWN)?;
        self.note(term, at, Known::Joined)?;
        Ok(Joined {
            generation: u32::try_from(epoch.get()).unwrap_or(u32::MAX),
            protocol_type: join.protocol_type,
            protocol: protocol.name,
            // No member computes an assignment.
            leader: None,
            member: id,
            members: Vec::new(),
            skips_assignment: false,
        })
    }

    fn note(
        &self,
        term: Term,
        (group, member): (&GroupName, &MemberId),
        known: Known,
    ) -> Result<(), BrokerError> {
        let key = (group.clone(), member.clone());
        let noted = self.with_lead(term, |_, lead| lead.classic.moved.insert(key, known));
        noted.map(drop).ok_or(BrokerError::NoLeader)
    }

    pub(super) fn sync_moved(
        &self,
        term: Term,
        group: &GroupName,
        sync: SyncCall,
    ) -> Result<Synced, BrokerError> {
        let at = (group, &sync.member);
        self.heard(term, at, epoch(sync.generation))?;
        let partitions: BTreeSet<_> =
            self.assignment(at).ok_or(UNKNOWN)?.granted.into_keys().collect();
        self.note(term, at, Known::Synced(partitions.clone()))?;
        Ok(Synced {
            protocol_type: Arc::from(CONSUMER),
            protocol: sync.protocol.unwrap_or_default(),
            assignment: Blob::default(),
            partitions: Some(partitions.into_iter().collect()),
        })
    }

    pub(super) fn heartbeat_moved(
        &self,
        term: Term,
        at: (&GroupName, &MemberId),
        generation: i32,
    ) -> Result<(), BrokerError> {
        self.heard(term, at, epoch(generation))?;
        let MemberAssignment { granted, revoked, .. } = self.assignment(at).ok_or(UNKNOWN)?;
        let key = (at.0.clone(), at.1.clone());
        let known = self.with_lead(term, |_, lead| lead.classic.moved.get(&key).cloned());
        match known.ok_or(BrokerError::NoLeader)? {
            Some(Known::Joined) => Ok(()),
            // Only a join releases revoked partitions, even those that the member never received.
            Some(Known::Synced(known)) if revoked.is_empty() && known.iter().eq(granted.keys()) => {
                Ok(())
            }
            // The member may have received another assignment from an earlier coordinator.
            _ => Err(BrokerError::Classic(ClassicError::Rebalancing)),
        }
    }

    pub(super) async fn leave_moved(
        &self,
        term: Term,
        group: &GroupName,
        members: &[(Option<MemberId>, Option<InstanceId>)],
    ) -> Result<Vec<Result<(), ClassicError>>, BrokerError> {
        let mut left = Vec::with_capacity(members.len());
        for (member, instance) in members {
            let found = {
                let state = self.state();
                let found = state.group(group);
                let known = instance.as_ref().and_then(|it| found?.member_of_instance(it).cloned());
                let known = known.or_else(|| member.clone());
                known.and_then(|id| Some((found?.member(&id)?.epoch, id)))
            };
            let Some((epoch, member)) = found else {
                left.push(Err(ClassicError::UnknownMember));
                continue;
            };
            let leave = Action::Leave { member, epoch, returns: false };
            left.push(match self.propose(term, group, leave).await {
                Ok(_) => Ok(()),
                Err(BrokerError::Group(Refusal::WrongEpoch { .. })) => {
                    Err(ClassicError::UnknownMember)
                }
                Err(error) => return Err(error),
            });
        }
        Ok(left)
    }
}

/// Returns the epoch that a member has received as its generation.
fn epoch(generation: i32) -> MemberEpoch {
    MemberEpoch::new(u64::try_from(generation).unwrap_or(0))
}
