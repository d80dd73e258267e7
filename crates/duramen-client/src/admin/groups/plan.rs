//! Resets of committed offsets. A reset is planned first, and can be reviewed before it is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use duramen_proto::v1::ErrorCode;
use duramen_types::reset::{self, Aim, Bounds, Clamp, SkipReason, Target};
use duramen_types::{Offset, PartitionId, Term, Timestamp};

use super::{CommittedOffset, GroupAdmin, GroupDescription, GroupOffset, NamedPartition};
use crate::cluster::PinnedTopic;
use crate::{ClientError, PartitionOffsets, Start};

/// The target of a reset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResetTo {
    /// This offset.
    Offset(Offset),
    /// The first retained record.
    Earliest,
    /// The end of the log.
    Latest,
    /// The first record at or after this time.
    Timestamp(Timestamp),
    /// This many records forward, or backward if negative.
    Shift(i64),
    /// The current committed offset, which is committed again.
    Current,
    /// Exported offsets.
    Exported(Vec<ExportedOffset>),
}

/// The partitions to reset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResetScope {
    /// All partitions that the group reads or has committed. For [`ResetTo::Exported`], those in
    /// the list.
    All,
    /// Only these partitions, or all partitions of a topic if no number is given. The group need
    /// not have read them before.
    Only(Vec<(String, Option<PartitionId>)>),
}

/// A committed offset for use outside the cluster. It contains only plain numbers and text, so that
/// it can be stored in any format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExportedOffset {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next offset that the group will read.
    pub offset: u64,
    /// Leader epoch of the record before it; 0 means unknown.
    pub leader_epoch: u64,
    /// Text that was stored with the offset.
    pub metadata: String,
}

/// A planned reset. Review it, then [`apply`](GroupAdmin::apply) it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetPlan {
    /// The group.
    pub group: String,
    /// The group's fence when the plan was made, or `None` if the group did not exist.
    pub fence: Option<u64>,
    /// The offsets to set, sorted by topic and partition.
    pub steps: Vec<ResetStep>,
    /// The partitions that remain unchanged, with the reasons.
    pub skipped: Vec<(NamedPartition, SkipReason)>,
}

/// The planned reset of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetStep {
    /// The new offset.
    pub to: GroupOffset,
    /// The current committed offset.
    pub from: Option<Offset>,
    /// Set if the requested offset was outside of the retained range.
    pub clamped: Option<Clamp>,
    /// The first retained offset.
    pub log_start_offset: Offset,
    /// The offset after the last readable record.
    pub high_watermark: Offset,
}

/// The known state of a partition before a reset.
struct Known {
    partition: NamedPartition,
    committed: Option<CommittedOffset>,
}

impl GroupAdmin {
    /// Returns the group's committed offsets, to store or to import them elsewhere. Omits deleted
    /// topics.
    ///
    /// # Errors
    /// See [`describe`](Self::describe).
    pub async fn export(&self, group: &str) -> Result<Vec<ExportedOffset>, ClientError> {
        let found = self.describe(group).await?;
        let mut exported = Vec::new();
        for known in found.partitions {
            let Some(committed) = known.committed else { continue };
            if known.partition.topic.is_empty() {
                continue;
            }
            exported.push(ExportedOffset {
                topic: known.partition.topic.to_string(),
                partition: known.partition.partition.get(),
                offset: committed.offset.get(),
                leader_epoch: committed.leader_epoch.get(),
                metadata: committed.metadata,
            });
        }
        exported.sort();
        Ok(exported)
    }

    /// Plans a reset from the committed offsets and the retained range of the partitions, without
    /// changing anything. Every new offset is within the retained range of its partition. A step
    /// reports if the requested offset was not.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`] if a topic in the scope does not exist;
    /// [`ClientError::Refused`] with `UNKNOWN_GROUP` if the group does not exist and the scope
    /// names no partitions; [`ClientError::Timeout`].
    pub async fn plan_reset(
        &self,
        group: &str,
        scope: &ResetScope,
        to: &ResetTo,
    ) -> Result<ResetPlan, ClientError> {
        let names_all = matches!(scope, ResetScope::All) && !matches!(to, ResetTo::Exported(_));
        let described = match self.describe(group).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownGroup) && !names_all => None,
            result => Some(result?),
        };
        let mut plan = ResetPlan {
            group: group.to_owned(),
            fence: described.as_ref().map(|found| found.fence),
            steps: Vec::new(),
            skipped: Vec::new(),
        };
        for (topic, known) in self.in_scope(described.as_ref(), scope, to).await? {
            self.plan_topic(&mut plan, &topic, known, to).await?;
        }
        let key = |partition: &NamedPartition| (Arc::clone(&partition.topic), partition.partition);
        plan.steps.sort_by_key(|step| key(&step.to.partition));
        plan.skipped.sort_by_key(|(partition, _)| key(partition));
        Ok(plan)
    }

    /// Applies a plan and returns the new fence. Unless `force` is set, the call fails if the group
    /// has changed since the plan was made.
    ///
    /// # Errors
    /// [`ClientError::GroupChanged`]: make a new plan. For others, see [`reset`](Self::reset).
    pub async fn apply(&self, plan: &ResetPlan, force: bool) -> Result<u64, ClientError> {
        let offsets: Vec<GroupOffset> = plan.steps.iter().map(|step| step.to.clone()).collect();
        let fence = plan.fence.filter(|_| !force);
        match plan.fence {
            // Without any offsets, do not create the group.
            Some(fence) if offsets.is_empty() => Ok(fence),
            None if offsets.is_empty() => Ok(0),
            _ => self.reset(&plan.group, &offsets, fence).await,
        }
    }

    /// Returns the partitions in the scope, by topic.
    async fn in_scope(
        &self,
        described: Option<&GroupDescription>,
        scope: &ResetScope,
        to: &ResetTo,
    ) -> Result<BTreeMap<Arc<str>, Vec<Known>>, ClientError> {
        let mut by_topic: BTreeMap<Arc<str>, Vec<Known>> = BTreeMap::new();
        let mut add = |partition: NamedPartition| {
            let known = known(described, partition);
            by_topic.entry(Arc::clone(&known.partition.topic)).or_default().push(known);
        };
        match (scope, to) {
            (ResetScope::Only(names), _) => {
                for (name, partition) in names {
                    for partition in self.named(name, *partition).await? {
                        add(partition);
                    }
                }
            }
            (ResetScope::All, ResetTo::Exported(list)) => {
                let unique: BTreeSet<(&str, u32)> =
                    list.iter().map(|one| (one.topic.as_str(), one.partition)).collect();
                for (topic, partition) in unique {
                    add(NamedPartition::new(topic, PartitionId::new(partition)));
                }
            }
            (ResetScope::All, _) => {
                for found in described.iter().flat_map(|found| &found.partitions) {
                    add(found.partition.clone());
                }
            }
        }
        Ok(by_topic)
    }

    async fn named(
        &self,
        topic: &str,
        partition: Option<PartitionId>,
    ) -> Result<Vec<NamedPartition>, ClientError> {
        if let Some(partition) = partition {
            return Ok(vec![NamedPartition::new(topic, partition)]);
        }
        let pinned = self.cluster.pin_topic(topic).await?;
        let ids = (0..pinned.partitions).map(PartitionId::new);
        Ok(ids.map(|id| NamedPartition::new(topic, id)).collect())
    }

    /// Plans the partitions of one topic.
    async fn plan_topic(
        &self,
        plan: &mut ResetPlan,
        topic: &Arc<str>,
        known: Vec<Known>,
        to: &ResetTo,
    ) -> Result<(), ClientError> {
        let pinned = match topic.is_empty() {
            true => None,
            false => match self.cluster.pin_topic(topic).await {
                Err(ClientError::UnknownTopic { .. }) if plan.fence.is_some() => None,
                result => Some(result?),
            },
        };
        let mut aimed = Vec::new();
        for known in known {
            let wanted = want(&known, to);
            match wanted.target.aim(partition(&known, pinned.as_ref())) {
                Ok(aim) => aimed.push((known, wanted, aim)),
                Err(reason) => plan.skipped.push((known.partition, reason)),
            }
        }
        let Some(pinned) = pinned else { return Ok(()) };
        let start = match to {
            ResetTo::Latest => Start::Last(0),
            ResetTo::Timestamp(timestamp) => Start::Timestamp(*timestamp),
            _ => Start::First,
        };
        let asked = aimed.iter().map(|(known, ..)| (known.partition.partition, start)).collect();
        let found = self.cluster.list_offsets(&pinned, &asked).await?;
        for (known, wanted, aim) in aimed {
            if let Some(found) = found.get(&known.partition.partition) {
                plan.steps.push(step(&pinned, known, wanted, aim, found));
            }
        }
        Ok(())
    }
}

/// Returns the committed offset of a partition.
fn known(described: Option<&GroupDescription>, partition: NamedPartition) -> Known {
    let same = |found: &NamedPartition| {
        found.partition == partition.partition
            && found.topic == partition.topic
            && (partition.topic_id.is_nil() || found.topic_id == partition.topic_id)
    };
    let mut all = described.iter().flat_map(|found| &found.partitions);
    let Some(found) = all.find(|found| same(&found.partition)) else {
        return Known { partition, committed: None };
    };
    Known { partition: found.partition.clone(), committed: found.committed.clone() }
}

/// A topic that was created again after the group has read it counts as gone.
fn partition(known: &Known, pinned: Option<&PinnedTopic>) -> reset::Partition {
    let id = known.partition.topic_id;
    reset::Partition {
        id: known.partition.partition,
        count: pinned.filter(|topic| id.is_nil() || id == topic.id).map(|topic| topic.partitions),
        committed: known.committed.as_ref().map(|at| at.offset),
    }
}

/// The target of a partition, and what is committed with its offset.
struct Wanted {
    target: Target,
    leader_epoch: Term,
    metadata: String,
}

fn want(known: &Known, to: &ResetTo) -> Wanted {
    let plain = |target| Wanted { target, leader_epoch: Term::ZERO, metadata: String::new() };
    match to {
        ResetTo::Earliest | ResetTo::Latest | ResetTo::Timestamp(_) => plain(Target::Located),
        ResetTo::Offset(offset) => plain(Target::Offset(*offset)),
        ResetTo::Shift(by) => plain(Target::Shift(*by)),
        ResetTo::Current => known.committed.as_ref().map_or(plain(Target::Shift(0)), |at| Wanted {
            target: Target::Shift(0),
            leader_epoch: at.leader_epoch,
            metadata: at.metadata.clone(),
        }),
        ResetTo::Exported(list) => {
            let (topic, partition) = (&*known.partition.topic, known.partition.partition.get());
            let found = list.iter().find(|one| one.topic == topic && one.partition == partition);
            found.map_or(plain(Target::Exported(None)), |one| Wanted {
                target: Target::Exported(Some(Offset::new(one.offset))),
                leader_epoch: Term::new(one.leader_epoch),
                metadata: one.metadata.clone(),
            })
        }
    }
}

fn step(
    pinned: &PinnedTopic,
    known: Known,
    wanted: Wanted,
    aim: Aim,
    found: &PartitionOffsets,
) -> ResetStep {
    let step = aim.within(Bounds {
        located: found.offset,
        log_start: found.log_start_offset,
        end: found.high_watermark,
    });
    // The leader epoch belongs to the record before the requested offset, and to no other.
    let leader_epoch = if step.clamped.is_some() { Term::ZERO } else { wanted.leader_epoch };
    ResetStep {
        to: GroupOffset {
            partition: NamedPartition { topic_id: pinned.id, ..known.partition },
            offset: step.offset,
            leader_epoch,
            metadata: wanted.metadata,
        },
        from: known.committed.map(|at| at.offset),
        clamped: step.clamped,
        log_start_offset: step.log_start,
        high_watermark: step.end,
    }
}
