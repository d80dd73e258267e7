//! Administration of consumer groups: listing, describing, resetting and deleting.

mod describe;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_proto::v1::{self, ErrorCode};
use duramen_types::{Offset, PartitionId, Term, TopicId};
use prost::Message;

use crate::ClientError;
use crate::cluster::{Cluster, of_group};
use crate::limits;
use crate::retry::{Attempts, Backoff};

pub use describe::{
    CommittedOffset, GroupDescription, GroupMember, GroupPartition, GroupReason, GroupSubscription,
};
pub use duramen_types::reset::{Clamp, SkipReason};
pub use plan::{ExportedOffset, ResetPlan, ResetScope, ResetStep, ResetTo};

/// A partition with the name of its topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamedPartition {
    /// The topic's name; empty if the topic was deleted.
    pub topic: Arc<str>,
    /// The topic's id. In a request, [`TopicId::NIL`] means the topic that currently has this name.
    pub topic_id: TopicId,
    /// The partition's number.
    pub partition: PartitionId,
}

impl NamedPartition {
    /// Creates a partition of the topic that currently has this name.
    pub fn new(topic: impl Into<Arc<str>>, partition: PartitionId) -> Self {
        Self { topic: topic.into(), topic_id: TopicId::NIL, partition }
    }

    pub(crate) fn from_wire(wire: &v1::TopicPartition) -> Result<Self, ClientError> {
        // An error may repeat the request's partition, which need not have an id.
        let topic_id = match wire.topic_id.is_empty() {
            true => TopicId::NIL,
            false => TopicId::from_slice(&wire.topic_id)
                .ok_or(ClientError::Protocol { what: "topic id is not 16 bytes" })?,
        };
        let partition = PartitionId::new(wire.partition);
        Ok(Self { topic: wire.topic.as_str().into(), topic_id, partition })
    }

    pub(crate) fn to_wire(&self) -> v1::TopicPartition {
        let id = Some(self.topic_id).filter(|id| !id.is_nil());
        v1::TopicPartition {
            topic_id: id.map(|id| id.as_bytes().to_vec().into()).unwrap_or_default(),
            topic: self.topic.to_string(),
            partition: self.partition.get(),
        }
    }
}

impl std::fmt::Display for NamedPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.topic.is_empty() {
            return write!(f, "{}-{}", self.topic_id, self.partition);
        }
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// An offset to commit or to reset to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    /// The partition.
    pub partition: NamedPartition,
    /// The next offset that the group will read.
    pub offset: Offset,
    /// Leader epoch of the record before this offset; zero means unknown.
    pub leader_epoch: Term,
    /// Text to store with the offset, at most 4,096 bytes.
    pub metadata: String,
}

impl GroupOffset {
    /// Creates an offset without a leader epoch and metadata.
    #[must_use]
    pub const fn new(partition: NamedPartition, offset: Offset) -> Self {
        Self { partition, offset, leader_epoch: Term::ZERO, metadata: String::new() }
    }

    pub(crate) fn to_wire(&self) -> v1::OffsetCommit {
        v1::OffsetCommit {
            partition: Some(self.partition.to_wire()),
            offset: self.offset.get(),
            leader_epoch: self.leader_epoch.get(),
            metadata: self.metadata.clone(),
        }
    }
}

/// A partition for which a request failed, although it may have succeeded for others.
#[derive(Clone, Debug)]
pub struct RefusedPartition {
    /// The partition.
    pub partition: NamedPartition,
    /// The error.
    pub error: ClientError,
}

/// The phase of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupPhase {
    /// The node returned a phase that this client does not know.
    Unknown,
    /// The group has no members.
    Empty,
    /// The assignment is being computed.
    Assigning,
    /// Partitions are being moved between members.
    Reconciling,
    /// Every partition is read by the intended member.
    Stable,
}

impl From<v1::GroupPhase> for GroupPhase {
    fn from(phase: v1::GroupPhase) -> Self {
        match phase {
            v1::GroupPhase::Unspecified => Self::Unknown,
            v1::GroupPhase::Empty => Self::Empty,
            v1::GroupPhase::Assigning => Self::Assigning,
            v1::GroupPhase::Reconciling => Self::Reconciling,
            v1::GroupPhase::Stable => Self::Stable,
        }
    }
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedGroup {
    /// The name.
    pub group: String,
    /// The phase.
    pub phase: GroupPhase,
    /// Number of members.
    pub members: u32,
    /// Number of committed offsets.
    pub offsets: u32,
}

/// The groups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupList {
    /// Sorted by name.
    pub groups: Vec<ListedGroup>,
    /// Shards for which no node responded. Their groups are missing from the list.
    pub shards_missing: Vec<u32>,
    /// Number of shards; 0 before the first group is created.
    pub shard_count: u32,
}

/// Administration of consumer groups. Every call goes to the group's current coordinator.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ResetScope, ResetTo};
///
/// let groups = client.groups();
/// println!("{} records behind", groups.describe("billing").await?.lag_records);
/// let plan = groups.plan_reset("billing", &ResetScope::All, &ResetTo::Earliest).await?;
/// groups.apply(&plan, false).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct GroupAdmin {
    cluster: Arc<Cluster>,
}

impl GroupAdmin {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Returns all groups, sorted by name. Reports the shards whose coordinators did not respond.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] or [`ClientError::Connection`] if no node responded, and
    /// [`ClientError::Denied`].
    pub async fn list(&self) -> Result<GroupList, ClientError> {
        let mut backoff = Backoff::default();
        let mut list = self.list_once().await?;
        // A new leader of a shard takes about a second to appear, so retry a few times.
        for _ in 0..8 {
            if list.shards_missing.is_empty() {
                break;
            }
            tokio::time::sleep(backoff.next(self.cluster.random())).await;
            let next = self.list_once().await?;
            if next.shards_missing.len() <= list.shards_missing.len() {
                list = next;
            }
        }
        Ok(list)
    }

    async fn list_once(&self) -> Result<GroupList, ClientError> {
        let mut groups = BTreeMap::new();
        let mut shards = BTreeSet::new();
        let mut shard_count = 0;
        let mut failure = None;
        let mut answered = false;
        for answer in self.cluster.list_groups_everywhere().await? {
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    failure = Some(error);
                    continue;
                }
            };
            answered = true;
            shard_count = answer.shard_count.max(shard_count);
            shards.extend(answer.shards);
            for group in answer.groups {
                let phase = group.phase().into();
                let (members, offsets) = (group.members, group.offsets);
                let name = group.group.clone();
                groups.insert(name, ListedGroup { group: group.group, phase, members, offsets });
            }
        }
        match failure {
            Some(error) if !answered => Err(error),
            _ => Ok(GroupList {
                groups: groups.into_values().collect(),
                shards_missing: (0..shard_count).filter(|id| !shards.contains(id)).collect(),
                shard_count,
            }),
        }
    }

    /// Returns a group with its members, offsets and lag, and the reasons if it makes no progress.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `UNKNOWN_GROUP`; [`ClientError::Timeout`].
    pub async fn describe(&self, group: &str) -> Result<GroupDescription, ClientError> {
        let group: Arc<str> = Arc::from(group);
        let mut attempts = self.attempts("describe the group");
        let mut found: Option<v1::DescribeGroupResponse> = None;
        loop {
            let after = found.as_ref().and_then(|found| found.partitions.last()?.partition.clone());
            let request = v1::DescribeGroupRequest { group: group.to_string(), after };
            let mut answer = self
                .cluster
                .call_coordinator(&mut attempts, &group, |node| {
                    let request = request.clone();
                    async move { node.group().describe_group(request).await }
                })
                .await?;
            let more = answer.more && !answer.partitions.is_empty();
            if let Some(mut first) = found.take() {
                first.partitions.append(&mut answer.partitions);
                answer = first;
            }
            if !more {
                return GroupDescription::from_wire(answer);
            }
            found = Some(answer);
        }
    }

    /// Sets committed offsets, also to lower values and while members read. Returns the new fence.
    /// With the `fence` of a description, the call fails if the group has changed since. Without a
    /// fence, the group is created if it does not exist.
    ///
    /// Thousands of offsets are sent in several requests. If one of them fails, the offsets of the
    /// earlier ones remain set.
    ///
    /// # Errors
    /// [`ClientError::GroupChanged`] if no offset was set; [`ClientError::UnknownOutcome`] if some
    /// may have been set, so that a new plan could shift them twice; [`ClientError::Refused`] with
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `GROUP_LIMIT`.
    pub async fn reset(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        fence: Option<u64>,
    ) -> Result<u64, ClientError> {
        let mut latest = 0;
        let mut expected = fence;
        for (index, part) in in_requests(offsets, GroupOffset::to_wire).into_iter().enumerate() {
            let result = self.reset_part(group, part, expected).await;
            latest = if index == 0 { result? } else { result.map_err(uncertain_reset)? };
            expected = fence.and(Some(latest));
        }
        Ok(latest)
    }

    async fn reset_part(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        fence: Option<u64>,
    ) -> Result<u64, ClientError> {
        let name: Arc<str> = Arc::from(group);
        let request = v1::ResetOffsetsRequest {
            group: group.to_owned(),
            offsets: offsets.iter().map(GroupOffset::to_wire).collect(),
            fence,
        };
        let mut attempts = self.attempts("reset offsets");
        let result = self
            .cluster
            .call_coordinator(&mut attempts, &name, |node| {
                let request = request.clone();
                async move { node.group().reset_offsets(request).await }
            })
            .await;
        match result {
            Ok(answer) => Ok(answer.fence),
            // An earlier attempt of this call may have changed the fence.
            Err(error)
                if attempts.maybe_done() && error.code() == Some(ErrorCode::GroupChanged) =>
            {
                let found = self.describe(group).await.map_err(uncertain_reset)?;
                // A reset adds one to the fence. More means that the group has changed otherwise.
                let is_done = found.fence.checked_sub(1) == fence
                    && offsets.iter().all(|offset| found.is_reset_to(offset));
                if is_done { Ok(found.fence) } else { Err(uncertain_reset(error)) }
            }
            Err(error) if attempts.maybe_done() && error.code().is_some() => {
                Err(uncertain_reset(error))
            }
            Err(error) => Err(of_group(&name, error)),
        }
    }

    /// Commits offsets for a consumer outside the group, while the group has no members. Returns
    /// the partitions that were rejected; all others are committed.
    ///
    /// # Errors
    /// [`ClientError::GroupChanged`] if the group has a newer fence, and [`ClientError::Refused`]
    /// with `GROUP_IN_USE` while the group has members.
    pub async fn commit(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        fence: Option<u64>,
    ) -> Result<Vec<RefusedPartition>, ClientError> {
        let name: Arc<str> = Arc::from(group);
        let mut rejected = Vec::new();
        for part in in_requests(offsets, GroupOffset::to_wire) {
            let request = v1::CommitOffsetsRequest {
                group: group.to_owned(),
                offsets: part.iter().map(GroupOffset::to_wire).collect(),
                fence,
            };
            let mut attempts = self.attempts("commit offsets");
            let answer = self
                .cluster
                .call_coordinator(&mut attempts, &name, |node| {
                    let request = request.clone();
                    async move { node.group().commit_offsets(request).await }
                })
                .await
                .map_err(|error| of_group(&name, error))?;
            rejected.extend(refused(&name, answer.refused)?);
        }
        Ok(rejected)
    }

    /// Deletes the committed offsets of partitions that no member reads. Returns the rejected
    /// partitions.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `UNKNOWN_GROUP`.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[NamedPartition],
    ) -> Result<Vec<RefusedPartition>, ClientError> {
        let name: Arc<str> = Arc::from(group);
        let mut rejected = Vec::new();
        for part in in_requests(partitions, NamedPartition::to_wire) {
            let request = v1::DeleteOffsetsRequest {
                group: group.to_owned(),
                partitions: part.iter().map(NamedPartition::to_wire).collect(),
            };
            let mut attempts = self.attempts("delete offsets");
            let answer = self
                .cluster
                .call_coordinator(&mut attempts, &name, |node| {
                    let request = request.clone();
                    async move { node.group().delete_offsets(request).await }
                })
                .await
                .map_err(|error| of_group(&name, error))?;
            rejected.extend(refused(&name, answer.refused)?);
        }
        Ok(rejected)
    }

    /// Deletes a group that has no members.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with `UNKNOWN_GROUP` or `GROUP_IN_USE`.
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let name: Arc<str> = Arc::from(group);
        let mut attempts = self.attempts("delete the group");
        let result = self
            .cluster
            .call_coordinator(&mut attempts, &name, |node| {
                let request = v1::DeleteGroupRequest { group: group.to_owned() };
                async move { node.group().delete_group(request).await }
            })
            .await;
        done_before(&attempts, result.map(drop), ErrorCode::UnknownGroup)
    }

    /// Removes a member as if its session had expired.
    ///
    /// # Errors
    /// [`ClientError::GroupFenced`] with `UNKNOWN_MEMBER`; [`ClientError::Refused`] with
    /// `UNKNOWN_GROUP`.
    pub async fn remove_member(&self, group: &str, member_id: &str) -> Result<(), ClientError> {
        let name: Arc<str> = Arc::from(group);
        let request =
            v1::RemoveMemberRequest { group: group.to_owned(), member_id: member_id.to_owned() };
        let mut attempts = self.attempts("remove the member");
        let result = self
            .cluster
            .call_coordinator(&mut attempts, &name, |node| {
                let request = request.clone();
                async move { node.group().remove_member(request).await }
            })
            .await;
        let result = done_before(&attempts, result.map(drop), ErrorCode::UnknownMember);
        result.map_err(|error| of_group(&name, error))
    }

    fn attempts(&self, what: &'static str) -> Attempts {
        Attempts::new(what, self.cluster.options.request_timeout)
    }
}

/// Splits the elements of a request into parts that servers accept. There is always at least one
/// part.
pub(crate) fn in_requests<T, M: Message>(elements: &[T], to_wire: impl Fn(&T) -> M) -> Vec<&[T]> {
    let (mut parts, mut rest) = (Vec::new(), elements);
    loop {
        let mut bytes = 0;
        let fits = |element: &&T| {
            bytes += to_wire(element).encoded_len();
            bytes <= limits::GROUP_REQUEST_BYTES
        };
        let count = rest.iter().take(limits::COMMIT_PARTITIONS_MAX).take_while(fits).count();
        let (part, after) = rest.split_at(count.max(1).min(rest.len()));
        parts.push(part);
        if after.is_empty() {
            return parts;
        }
        rest = after;
    }
}

/// Wraps the error of a reset that may have set offsets.
fn uncertain_reset(cause: ClientError) -> ClientError {
    ClientError::UnknownOutcome { what: "the reset", source: Some(Arc::new(cause)) }
}

/// Treats an error as success if an earlier attempt may have caused it.
fn done_before(
    attempts: &Attempts,
    result: Result<(), ClientError>,
    code: ErrorCode,
) -> Result<(), ClientError> {
    match result {
        Err(error) if attempts.maybe_done() && error.code() == Some(code) => Ok(()),
        result => result,
    }
}

/// Converts rejected partitions and their errors.
fn refused(
    group: &Arc<str>,
    wire: Vec<v1::PartitionError>,
) -> Result<Vec<RefusedPartition>, ClientError> {
    let one = |refused: v1::PartitionError| {
        let partition = NamedPartition::from_wire(&refused.partition.unwrap_or_default())?;
        let error = partition_error(group, refused.error.unwrap_or_default());
        Ok(RefusedPartition { partition, error })
    };
    wire.into_iter().map(one).collect()
}

/// Converts the error for a single partition.
pub(crate) fn partition_error(group: &Arc<str>, error: v1::Error) -> ClientError {
    of_group(group, ClientError::refused(error.code(), error.message.into()))
}
