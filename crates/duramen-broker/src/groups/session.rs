//! The stream between a member and its coordinator.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_group::{
    Action, Change, CommittedOffset, Committer, Group, GroupName, Join, MemberEpoch, MemberId,
    OffsetCommit, Outcome, Refusal, Subscription,
};
use duramen_types::{Term, Timestamp, TopicId, TopicPartition};
use tokio::sync::watch;

use super::permissions::authorize_subscription;
use super::shard::{Shard, Submitted};
use crate::access::authorize::{Caller, Operation};
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;

/// The assignment of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The member's epoch.
    pub epoch: MemberEpoch,
    /// The partitions that it reads.
    pub granted: Vec<Granted>,
    /// The partitions that it has to release.
    pub revoked: Vec<TopicPartition>,
    /// The names of the existing topics in this assignment.
    pub names: BTreeMap<TopicId, String>,
    /// The session timeout in milliseconds.
    pub session_ms: u32,
    /// The revocation timeout in milliseconds.
    pub revocation_ms: u32,
    /// The cluster's time when the member's stream was opened.
    pub opened_at: Timestamp,
    /// When the group was active before that. Newer topics may have appeared during a downtime.
    pub group_active_at: Option<Timestamp>,
}

/// A partition that a member reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The partition.
    pub partition: TopicPartition,
    /// If the member knows a different epoch, it continues at the committed offset.
    pub since: MemberEpoch,
    /// The committed offset.
    pub committed: Option<CommittedOffset>,
    /// When the partition was created; `None` if it is unknown or there is a committed offset.
    pub created_at: Option<Timestamp>,
}

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The member's epoch.
    pub epoch: MemberEpoch,
    /// The time since this node was last certain to be the coordinator, or more if the member may
    /// be removed before a full session has passed. It shortens the lease.
    pub unsure: Duration,
}

/// A request to join a group or to resume a membership.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// The group.
    pub group: GroupName,
    /// The member.
    pub join: Join,
    /// Zero to join; otherwise the epoch of the member's assignment.
    pub epoch: MemberEpoch,
}

/// A request of a member on its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberAction {
    /// The member has released all partitions that were revoked at this epoch or earlier.
    Acknowledge(MemberEpoch),
    /// The member changes its subscription.
    Subscribe(MemberEpoch, Subscription),
    /// The member commits offsets.
    Commit(MemberEpoch, Vec<OffsetCommit>),
    /// The member leaves. The flag is set if it is static and will return.
    Leave(MemberEpoch, bool),
}

/// The stream of a member at its coordinator. Dropping it does not remove the member.
#[derive(Debug)]
pub struct GroupSession {
    local: Arc<ServingNode>,
    caller: Caller,
    shard: Arc<Shard>,
    term: Term,
    at: (GroupName, MemberId),
    stream: u64,
    opened_at: Timestamp,
    group_active_at: Option<Timestamp>,
    changes: watch::Receiver<u64>,
    /// Whether the assignment may have changed since it was last sent.
    due: bool,
    told: Option<Assignment>,
}

impl Drop for GroupSession {
    fn drop(&mut self) {
        self.shard.close_stream(&self.at, self.stream);
    }
}

impl GroupSession {
    pub(super) async fn open(
        local: &Arc<ServingNode>,
        caller: &Caller,
        shard: Arc<Shard>,
        request: JoinRequest,
    ) -> Result<Self, BrokerError> {
        let term = shard.term().ok_or(BrokerError::NoLeader)?;
        let JoinRequest { group, join, epoch } = request;
        let at = (group, join.member.clone());
        if epoch == MemberEpoch::ZERO {
            shard.join(term, &at.0, join).await?;
        } else {
            shard.renew_lease(term, (&at.0, &at.1), epoch)?;
        }
        let opened = shard.open_stream(term, at.clone());
        let (stream, changes) = opened.ok_or(BrokerError::NoLeader)?;
        let (local, caller) = (Arc::clone(local), caller.clone());
        let opened_at = shard.wall();
        let group_active_at = shard.state().group(&at.0).map(active_at);
        Ok(Self {
            local,
            caller,
            shard,
            term,
            at,
            stream,
            opened_at,
            group_active_at,
            changes,
            due: true,
            told: None,
        })
    }

    /// Waits for a new assignment. The first call returns immediately.
    ///
    /// # Errors
    /// [`BrokerError`] if the stream has ended, because the member was removed or this node is no
    /// longer the coordinator.
    #[boxed]
    pub async fn assignment(&mut self) -> Result<Assignment, BrokerError> {
        loop {
            if std::mem::take(&mut self.due) {
                let now = self.look()?;
                if self.told.as_ref() != Some(&now) {
                    self.told = Some(now.clone());
                    return Ok(now);
                }
            }
            if self.changes.changed().await.is_err() {
                return Err(self.ended());
            }
            self.due = true;
        }
    }

    /// Returns the reason for the end of the stream.
    fn ended(&self) -> BrokerError {
        match self.shard.term() {
            Some(term) if term == self.term && !self.shard.is_stream(&self.at, self.stream) => {
                BrokerError::StreamReplaced
            }
            _ => BrokerError::NoLeader,
        }
    }

    fn look(&self) -> Result<Assignment, BrokerError> {
        let state = self.shard.state();
        let group = state.group(&self.at.0).ok_or(BrokerError::Group(Refusal::UnknownMember))?;
        let member = group.member(&self.at.1).filter(|member| !member.away);
        let (Some(member), Some(found)) = (member, group.assignment(&self.at.1)) else {
            return Err(BrokerError::Group(Refusal::UnknownMember));
        };
        let granted = found.granted.into_iter().map(|(partition, since)| {
            let committed = group.committed(partition).cloned();
            let created_at = if committed.is_none() { self.created_at(partition) } else { None };
            Granted { partition, since, committed, created_at }
        });
        let granted: Vec<Granted> = granted.collect();
        self.check_known(&granted)?;
        // The permissions may have changed, or another user may have made the subscription.
        let topics = granted.iter().map(|granted| granted.partition.topic);
        self.local.authorize_topics(&self.caller, Operation::Describe, topics)?;
        let revoked: Vec<TopicPartition> = found.revoked.into_iter().collect();
        let topics = granted.iter().map(|granted| granted.partition).chain(revoked.iter().copied());
        let mut names = self.local.topic_names(topics.map(|partition| partition.topic));
        names.retain(|_, name| self.local.is_topic_visible(&self.caller, name));
        let (session_ms, revocation_ms) = (member.session_ms, member.revocation_ms);
        let (epoch, opened_at) = (found.epoch, self.opened_at);
        Ok(Assignment {
            epoch,
            granted,
            revoked,
            names,
            session_ms,
            revocation_ms,
            opened_at,
            group_active_at: self.group_active_at,
        })
    }

    /// Fails if this node's metadata is older than the assignment. A member cannot read a topic
    /// without its name, so it has to connect again.
    fn check_known(&self, granted: &[Granted]) -> Result<(), BrokerError> {
        let state = self.local.metadata().state();
        let is_known = |id| state.topic_by_id(id).is_some() || state.is_deleted(id);
        if granted.iter().all(|granted| is_known(granted.partition.topic)) {
            return Ok(());
        }
        let reason = "the coordinator does not know an assigned topic yet".to_owned();
        Err(BrokerError::MetadataUnavailable { reason })
    }

    fn created_at(&self, id: TopicPartition) -> Option<Timestamp> {
        let topic = Arc::clone(self.local.metadata().state().topic_by_id(id.topic)?);
        Some(match topic.partition(id.partition) {
            Some(partition) => partition.added_at.unwrap_or(topic.created_at),
            // An earlier coordinator has assigned it, and this node has not heard of it yet.
            None => self.local.host.time().now(),
        })
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// [`BrokerError`] if the stream has ended.
    pub fn heartbeat(&self, epoch: MemberEpoch) -> Result<Beat, BrokerError> {
        let unsure = self.shard.group.led_ago().ok_or(BrokerError::NoLeader)?;
        let (epoch, withheld) =
            self.shard.renew_lease(self.term, (&self.at.0, &self.at.1), epoch)?;
        if self.shard.group.has_lost_majority() {
            // This ends the stream, so that the member looks for the next coordinator.
            return Err(BrokerError::NoLeader);
        }
        Ok(Beat { epoch, unsure: unsure.max(withheld) })
    }

    /// Submits a request of the member. Requests are executed in the order of the calls. The
    /// returned future provides the outcome.
    ///
    /// # Errors
    /// [`BrokerError`] if the request had no effect.
    pub async fn submit(
        &self,
        action: MemberAction,
    ) -> Result<impl Future<Output = Result<Done, BrokerError>> + Send + use<>, BrokerError> {
        let member = self.at.1.clone();
        let action = match action {
            MemberAction::Acknowledge(epoch) => Action::Acknowledge { member, epoch },
            MemberAction::Subscribe(epoch, subscription) => {
                authorize_subscription(&self.local, &self.caller, &subscription)?;
                if let Some(pattern) = &subscription.pattern {
                    self.shard.check_pattern(pattern).await?;
                }
                Action::Subscribe { member, epoch, subscription }
            }
            MemberAction::Commit(epoch, offsets) => {
                let topics = offsets.iter().map(|it| it.partition.topic);
                self.local.authorize_topics(&self.caller, Operation::Read, topics)?;
                Action::Commit { committer: Committer::Member { member, epoch }, offsets }
            }
            MemberAction::Leave(epoch, returns) => Action::Leave { member, epoch, returns },
        };
        let change = Change::Group { group: self.at.0.clone(), action };
        let submitted = self.shard.submit(self.term, change).await?;
        Ok(done(submitted))
    }
}

/// The outcome of a member's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// The request was executed. Changes for the member are sent as its assignment.
    Changed,
    /// All offsets were committed except for these.
    Committed(Vec<(TopicPartition, Refusal)>),
    /// The member has left.
    Left,
}

async fn done(submitted: Submitted) -> Result<Done, BrokerError> {
    Ok(match submitted.outcome().await? {
        Outcome::Committed { refused } => Done::Committed(refused),
        Outcome::Left => Done::Left,
        _ => Done::Changed,
    })
}

/// Returns the earliest known time at which the group was active. The commits of other members may
/// be later than a topic that was assigned to a crashed member, but its own commits are not.
fn active_at(group: &Group) -> Timestamp {
    group.offsets().map(|(_, committed)| committed.at).fold(group.idle_since(), Timestamp::min)
}
