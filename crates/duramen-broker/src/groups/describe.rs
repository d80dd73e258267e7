//! Describes a group: its state, its lag, and why it makes no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_boxed::boxed;
use duramen_group::{
    CommittedOffset, Explainer, Group, GroupEpoch, GroupName, Holding, Member as GroupMember,
    MemberEpoch, MemberId, PartitionBounds, Phase, Reason, Sessions,
};
use duramen_node::bounds::{self, Answers, Bounds, Questions};
use duramen_types::{Offset, PartitionId, TopicId, TopicPartition};

use super::shard::Shard;
use super::{Groups, find, shard_of};
use crate::access::authorize::{Operation, Resource};
use crate::access::serving_node::ServingNode;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// A description of a group.
#[derive(Clone, Debug)]
pub struct GroupDescription {
    /// Its name.
    pub group: GroupName,
    /// The group's phase.
    pub phase: Phase,
    /// Incremented when members, subscriptions or topics change.
    pub epoch: GroupEpoch,
    /// The latest member epoch.
    pub fence: MemberEpoch,
    /// The shard that contains the group.
    pub shard: PartitionId,
    /// Its members.
    pub members: Vec<MemberDescription>,
    /// Partitions that are subscribed, committed, or both.
    pub partitions: Vec<GroupPartition>,
    /// Why the group makes no progress.
    pub reasons: Vec<Reason>,
    /// The names of the existing topics in this description.
    pub names: BTreeMap<TopicId, String>,
}

/// A description of a member.
#[derive(Clone, Debug)]
pub struct MemberDescription {
    /// Its id.
    pub id: MemberId,
    /// The member's state in the group.
    pub member: GroupMember,
    /// The partitions that it reads.
    pub granted: Vec<TopicPartition>,
    /// The partitions that it has to release.
    pub revoked: Vec<TopicPartition>,
    /// The time since its last heartbeat, and the time until its session expires.
    pub session: Option<(Duration, Duration)>,
}

/// A description of a partition of a group.
#[derive(Clone, Debug)]
pub struct GroupPartition {
    /// The partition.
    pub partition: TopicPartition,
    /// The member that reads the partition.
    pub holder: Option<MemberId>,
    /// The member that should read it.
    pub target: Option<MemberId>,
    /// The committed offset.
    pub committed: Option<CommittedOffset>,
    /// The first retained offset and the high watermark, if the leader responded.
    pub bounds: Option<(Offset, Offset)>,
    /// The group's lag in the partition.
    pub lag: Option<Lag>,
    /// Why the partition makes no progress; `None` if its leader did not respond and no other
    /// reason is known.
    pub reason: Option<Reason>,
}

/// The lag of a group in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// The number of uncommitted records.
    pub records: u64,
    /// The time since the first of them was appended.
    pub millis: u64,
}

impl Lag {
    /// Returns the lag of two partitions together.
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            millis: self.millis.max(other.millis),
        }
    }
}

impl GroupDescription {
    /// The total number of uncommitted records, and the longest time of all partitions.
    #[must_use]
    pub fn lag(&self) -> Lag {
        let lags = self.partitions.iter().filter_map(|partition| partition.lag);
        lags.fold(Lag::default(), Lag::plus)
    }

    /// Removes everything about the topics that are not visible.
    pub(super) fn retain_topics(&mut self, is_visible: impl Fn(&str) -> bool) {
        let hidden = self.names.extract_if(.., |_, name| !is_visible(name));
        let hidden: BTreeSet<TopicId> = hidden.map(|(id, _)| id).collect();
        let is_shown = |partition: &TopicPartition| !hidden.contains(&partition.topic);
        self.partitions.retain(|it| is_shown(&it.partition));
        for described in &mut self.members {
            described.granted.retain(is_shown);
            described.revoked.retain(is_shown);
            described.member.subscription.names.retain(|name| is_visible(name));
        }
        self.reasons.retain(|reason| match reason {
            Reason::NotSubscribed { topic } => !hidden.contains(topic),
            _ => reason.partition().as_ref().is_none_or(is_shown),
        });
    }

    /// Describes a reason, with the names of topics.
    #[must_use]
    pub fn say(&self, reason: &Reason) -> String {
        reason.named(&self.names).to_string()
    }
}

/// Describes a group of a shard that this node coordinates.
pub(super) async fn describe(
    local: &Arc<ServingNode>,
    shard: &Arc<Shard>,
    name: &GroupName,
) -> Result<GroupDescription, BrokerError> {
    let questions = shard.inspect(name, |group, _, _| questions(group)).await?;
    describe_with(local, shard, name, bounds::ask(local, &questions).await).await
}

impl Groups {
    /// Describes groups with one query for all their partitions. Leaves out the groups that this
    /// node does not coordinate, that the caller may not describe, or that exceed the limit.
    ///
    /// # Errors
    /// Returns a [`BrokerError`] if the caller has no identity or the node is not ready.
    #[boxed]
    pub async fn describe_groups(
        &self,
        session: &Session,
        names: &[GroupName],
    ) -> Result<Vec<GroupDescription>, BrokerError> {
        let local = self.gate.admit_user(session)?;
        let (mut asked, mut room) = (Vec::new(), limits::LAG_METRICS_MAX);
        for name in names {
            tokio::task::coop::consume_budget().await;
            if local.guard.allows(session, Operation::Describe, Resource::Group(name.as_str()))
                && let Ok(shard) =
                    shard_of(local, name.as_str()).and_then(|it| find(local, it.partition))
                && let Ok(questions) = shard.inspect(name, |group, _, _| questions(group)).await
                && let Some(left) = room.checked_sub(questions.len())
            {
                room = left;
                asked.push((shard, name, questions));
            }
        }
        let all = asked.iter().flat_map(|(_, _, questions)| questions).copied().collect();
        let (answers, mut described) = (bounds::ask(local, &all).await, Vec::new());
        for (shard, name, questions) in asked {
            tokio::task::coop::consume_budget().await;
            let own = questions.iter().filter_map(|it| Some((*it, *answers.get(it)?))).collect();
            if let Ok(mut group) = describe_with(local, &shard, name, own).await {
                group.retain_topics(|name| local.is_topic_visible(session, name));
                described.push(group);
            }
        }
        Ok(described)
    }
}

async fn describe_with(
    local: &Arc<ServingNode>,
    shard: &Arc<Shard>,
    name: &GroupName,
    answers: Answers,
) -> Result<GroupDescription, BrokerError> {
    let owned = (Arc::clone(local), Arc::clone(shard), name.clone());
    let described = shard.inspect(name, move |group, state, sessions| {
        let (local, shard, name) = &owned;
        let bounds = current_bounds(&answers, |partition| next(group, partition));
        let now = shard.now();
        let known = |partition: TopicPartition| {
            let Bounds { log_start, high_watermark, appended_at, .. } = *bounds.get(&partition)?;
            Some(PartitionBounds { log_start, high_watermark, appended_at })
        };
        let explainer =
            Explainer { state, sessions: Some((sessions, now)), now: shard.wall(), bounds: &known };
        let partitions = partitions(group).into_iter().map(|partition| {
            let bounds = bounds.get(&partition);
            describe_partition(shard, &explainer, (name, group), partition, bounds)
        });
        let partitions: Vec<GroupPartition> = partitions.collect();
        let topics = partitions.iter().map(|partition| partition.partition.topic);
        GroupDescription {
            group: name.clone(),
            phase: group.phase(),
            epoch: group.epoch(),
            fence: group.fence(),
            shard: shard.id,
            members: members(name, group, sessions, now),
            names: local.topic_names(topics),
            reasons: explainer.group(name),
            partitions,
        }
    });
    described.await
}

/// Returns the committed offset of each of the group's partitions.
pub(super) fn questions(group: &Group) -> Questions {
    partitions(group).into_iter().map(|partition| (partition, next(group, partition))).collect()
}

fn next(group: &Group, partition: TopicPartition) -> Offset {
    group.committed(partition).map_or(Offset::ZERO, |found| found.offset)
}

/// Returns the bounds of one group's partitions, adjusted for commits made during the query.
///
/// Such a commit may cover records that were appended after the leader responded. Only an offset
/// that was committed before the query can be known to be past the end.
fn current_bounds(
    answers: &Answers,
    committed: impl Fn(TopicPartition) -> Offset,
) -> BTreeMap<TopicPartition, Bounds> {
    let adjusted = answers.iter().map(|(&(partition, asked), &bounds)| {
        let current = committed(partition);
        if (asked..=current).contains(&bounds.high_watermark) {
            (partition, Bounds { high_watermark: current, appended_at: None, ..bounds })
        } else {
            (partition, bounds)
        }
    });
    adjusted.collect()
}

/// Selects the responses for the partitions of one group.
pub(super) fn by_partition(
    questions: &Questions,
    answers: &Answers,
) -> BTreeMap<TopicPartition, Bounds> {
    let answered =
        |question: &(TopicPartition, Offset)| Some((question.0, *answers.get(question)?));
    questions.iter().filter_map(answered).collect()
}

/// The partitions that are subscribed, owned or committed.
fn partitions(group: &Group) -> BTreeSet<TopicPartition> {
    let read = group.resolution().partitions.iter().flat_map(|(topic, count)| {
        let partition = |at| TopicPartition { topic: *topic, partition: PartitionId::new(at) };
        (0..*count).map(partition)
    });
    let held = group.holdings().map(|(partition, _)| partition);
    read.chain(held).chain(group.offsets().map(|(partition, _)| partition)).collect()
}

fn describe_partition(
    shard: &Shard,
    explainer: &Explainer<'_>,
    (name, group): (&GroupName, &Group),
    partition: TopicPartition,
    bounds: Option<&Bounds>,
) -> GroupPartition {
    let reason = explainer.partition(name, partition);
    // Without the bounds, it is unknown whether there is a problem.
    let is_unknown = bounds.is_none() && matches!(reason, Reason::Reading { .. });
    let committed = group.committed(partition).cloned();
    GroupPartition {
        partition,
        holder: group.holding(partition).map(|holding: &Holding| holding.member.clone()),
        target: group.target(partition).cloned(),
        lag: bounds.map(|bounds| lag(shard, bounds, committed.as_ref())),
        committed,
        bounds: bounds.map(|bounds| (bounds.log_start, bounds.high_watermark)),
        reason: (!is_unknown).then_some(reason),
    }
}

pub(super) fn lag(shard: &Shard, bounds: &Bounds, committed: Option<&CommittedOffset>) -> Lag {
    let next = committed.map_or(Offset::ZERO, |found| found.offset).max(bounds.log_start);
    let millis = bounds.appended_at.map_or(0, |at| shard.wall().millis_since(at));
    Lag { records: bounds.high_watermark.distance_from(next), millis }
}

fn members(
    name: &GroupName,
    group: &Group,
    sessions: &Sessions,
    now: Duration,
) -> Vec<MemberDescription> {
    let mut assignments = group.assignments();
    let describe = |(id, member): (&MemberId, &GroupMember)| {
        let (granted, revoked) = assignments
            .remove(id)
            .map(|found| (found.granted.into_keys().collect(), found.revoked.into_iter().collect()))
            .unwrap_or_default();
        let session = sessions
            .session(name, id)
            .map(|(heard, end)| (now.saturating_sub(heard), end.saturating_sub(now)));
        MemberDescription { id: id.clone(), member: member.clone(), granted, revoked, session }
    };
    group.members().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use duramen_types::NodeId;

    use super::*;

    #[test]
    fn commit_during_the_query_is_not_past_the_end() {
        let partition = TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(0) };
        let bounds = Bounds {
            log_start: Offset::ZERO,
            high_watermark: Offset::new(10),
            appended_at: None,
            leader: NodeId::new(1),
            term: None,
        };
        for (before, after, end) in [(8, 12, 12), (10, 12, 12), (8, 9, 10), (12, 12, 10)] {
            let answers = Answers::from([((partition, Offset::new(before)), bounds)]);
            let found = current_bounds(&answers, |_| Offset::new(after));
            assert_eq!(found[&partition].high_watermark.get(), end, "from {before} to {after}");
        }
    }

    #[test]
    fn stalled_partition_of_a_hidden_topic_is_not_shown() {
        let partition = TopicPartition { topic: TopicId::NIL, partition: PartitionId::new(0) };
        let (holder, committed) = (MemberId::new("m").unwrap(), Offset::ZERO);
        let stalled = Reason::Stalled { partition, holder, committed, lag: 1, for_ms: 1 };
        let mut group = GroupDescription {
            group: GroupName::new("g").unwrap(),
            phase: Phase::Stable,
            epoch: Default::default(),
            fence: Default::default(),
            shard: PartitionId::new(0),
            members: Vec::new(),
            partitions: Vec::new(),
            reasons: vec![stalled, Reason::TargetDue],
            names: [(TopicId::NIL, "secret".to_owned())].into(),
        };
        group.retain_topics(|_| false);
        assert_eq!(group.reasons, [Reason::TargetDue]);
    }
}
