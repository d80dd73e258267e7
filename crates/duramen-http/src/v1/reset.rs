//! Resets the offsets of a group. A plan names every old and new offset, so that a later request
//! can apply exactly what its sender has seen.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_broker::limits::COMMIT_OFFSETS_MAX;
use duramen_broker::{Broker, BrokerError, ErrorCode, Position, Session};
use duramen_group::{MemberEpoch, OffsetCommit, Refusal};
use duramen_metadata::Topic;
use duramen_report::objects::GroupJson;
use duramen_types::reset::{self, Aim, Bounds, Clamp, SkipReason};
use duramen_types::{Offset, PartitionId, TopicId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::groups::{self, group_name};
use super::nodes::count;
use super::offsets::Located;
use super::peers::Question;
use super::route::{DryRun, Reply};
use super::{ApiError, Context};
use crate::limits;

/// How often a reset without a preview is planned, if the group changes in the meantime.
const ATTEMPTS: usize = 5;

/// Either `to`, or the `plan` that a dry run has returned.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Reset {
    to: Option<Target>,
    /// By default, all partitions that the group reads or has offsets for.
    topic: Option<String>,
    partition: Option<u32>,
    /// It is rejected with `GROUP_CHANGED` if the members or an old offset have changed.
    plan: Option<Plan>,
    /// Applies the plan even if the group has changed.
    #[serde(default)]
    force: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Target {
    Earliest,
    Latest,
    Offset(u64),
    Time(String),
    Shift(i64),
}

/// The changes of a reset.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct Plan {
    group: String,
    applied: bool,
    /// Changes with the members and with each reset. Null if the group does not exist.
    fence: Option<u64>,
    members: usize,
    /// Whether the members use Kafka's classic protocol. They must stop before the plan is applied.
    #[serde(default)]
    members_must_stop: bool,
    partitions: Vec<Step>,
    skipped: Vec<Skipped>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Step {
    topic: String,
    /// The plan is rejected if the topic now has another id.
    topic_id: String,
    partition: u32,
    now: Option<u64>,
    then: u64,
    /// The requested offset, if it does not exist. It may be negative.
    asked_for: Option<i64>,
    log_start_offset: u64,
    high_watermark: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
struct Skipped {
    topic: String,
    partition: u32,
    reason: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Apply {
    plan: Plan,
    force: bool,
}

pub(super) async fn post(context: Context, query: DryRun, mut body: Reset) -> Reply<Plan> {
    let (name, force): (String, _) = (context.path("group")?, body.force);
    let given = body.plan.take();
    let to = match (given, &body.to, &body.topic, body.partition) {
        (Some(plan), None, None, None) if plan.group == name && !query.dry_run => {
            return apply(&context, Apply { plan, force }).await;
        }
        (None, Some(to), Some(_), _) | (None, Some(to), None, None) => to,
        _ => {
            let text = "send either to, optionally with topic and partition, or this group's plan";
            return Err(ApiError::invalid(text));
        }
    };
    let mut attempts = 1..ATTEMPTS;
    loop {
        let plan = Box::pin(plan(&context, &name, to, &body)).await?;
        if query.dry_run {
            return Ok(plan);
        }
        match apply(&context, Apply { plan, force }).await {
            Err(error) if error.is(ErrorCode::GroupChanged) && attempts.next().is_some() => {}
            applied => return applied,
        }
    }
}

async fn apply(context: &Context, question: Apply) -> Reply<Plan> {
    if !(1..=COMMIT_OFFSETS_MAX).contains(&question.plan.partitions.len()) {
        let text = format!("a reset must change 1 to {COMMIT_OFFSETS_MAX} offsets");
        return Err(ApiError::invalid(text).with_hint("name a topic"));
    }
    context.ask_coordinator(&group_name(&question.plan.group)?, &question).await?;
    Ok(Plan { applied: true, ..question.plan })
}

async fn plan(context: &Context, name: &str, to: &Target, scope: &Reset) -> Reply<Plan> {
    let group = groups::describe(context, name).await?;
    let members = group.as_ref().map_or(0, |group| group.members.len());
    let question = groups::IsClassic(name.to_owned());
    let members_must_stop =
        members > 0 && context.ask_coordinator(&group_name(name)?, &question).await?;
    let mut plan = Plan {
        group: name.to_owned(),
        applied: false,
        fence: group.as_ref().map(|group| group.fence),
        members,
        members_must_stop,
        partitions: Vec::new(),
        skipped: Vec::new(),
    };
    let (target, position) = match to {
        Target::Earliest => (reset::Target::Located, Position::First),
        Target::Latest => (reset::Target::Located, Position::Last(0)),
        Target::Time(time) => {
            (reset::Target::Located, Position::Timestamp(context.time(time).await?))
        }
        Target::Offset(offset) => (reset::Target::Offset(Offset::new(*offset)), Position::First),
        Target::Shift(by) => (reset::Target::Shift(*by), Position::First),
    };
    for (name, committed) in committed(context, group, scope)? {
        let topic = context.broker.queues().look_up_topic(&context.session, &name)?;
        let mut aims = BTreeMap::new();
        for (&partition, now) in &committed {
            let known = reset::Partition {
                id: PartitionId::new(partition),
                count: topic.as_ref().map(|topic| count(topic.partitions.len())),
                committed: now.map(Offset::new),
            };
            match target.aim(known) {
                Ok(aim) => drop(aims.insert(partition, aim)),
                Err(reason) => plan.skipped.push(skipped(&name, partition, reason)),
            }
        }
        let Some(topic) = topic.filter(|_| !aims.is_empty()) else { continue };
        let asked: Vec<_> = aims.keys().copied().collect();
        let located = context.locate(&topic, &asked, position).await?;
        for (partition, aim) in aims {
            // `locate` returns all partitions or an error.
            let (now, found) = (committed[&partition], &located[&partition]);
            plan.partitions.push(step((&topic, partition), now, aim, found));
        }
    }
    Ok(plan)
}

type Committed = BTreeMap<String, BTreeMap<u32, Option<u64>>>;

/// Returns the partitions of a reset by topic, with their committed offsets.
fn committed(context: &Context, group: Option<GroupJson>, scope: &Reset) -> Reply<Committed> {
    let (is_known, mut all) = (group.is_some(), Committed::new());
    for found in group.into_iter().flat_map(|group| group.partitions) {
        all.entry(found.partition.topic)
            .or_default()
            .insert(found.partition.partition, found.committed);
    }
    match &scope.topic {
        Some(topic) => {
            let known = all.remove(topic).unwrap_or_default();
            let selected = context.select(&*context.topic(topic)?, scope.partition)?.into_iter();
            let offsets = selected.map(|id| (id, known.get(&id).copied().flatten())).collect();
            Ok([(topic.clone(), offsets)].into())
        }
        None if is_known => Ok(all),
        None => Err(BrokerError::Group(Refusal::UnknownGroup).into()),
    }
}

fn skipped(topic: &str, partition: u32, reason: SkipReason) -> Skipped {
    let reason = match reason {
        SkipReason::NeverCommitted | SkipReason::NotExported => {
            "there is no committed offset to move"
        }
        SkipReason::TopicGone | SkipReason::UnknownPartition => "the partition no longer exists",
    };
    Skipped { topic: topic.to_owned(), partition, reason: reason.to_owned() }
}

fn step((topic, partition): (&Topic, u32), now: Option<u64>, aim: Aim, found: &Located) -> Step {
    let step = aim.within(Bounds {
        located: Offset::new(found.offset),
        log_start: Offset::new(found.log_start),
        end: Offset::new(found.end),
    });
    let asked_for =
        step.clamped.map(|(Clamp::ToLogStart(asked) | Clamp::ToHighWatermark(asked))| {
            asked.try_into().unwrap_or(i64::MAX)
        });
    Step {
        topic: topic.name.clone(),
        topic_id: topic.id.to_string(),
        partition,
        now,
        then: step.offset.get(),
        asked_for,
        log_start_offset: step.log_start.get(),
        high_watermark: step.end.get(),
    }
}

impl Question for Apply {
    const NAME: &str = "reset";
    type Answer = ();

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<()> {
        let (plan, name) = (&self.plan, group_name(&self.plan.group)?);
        let commit = |step: &Step| {
            let partition = PartitionId::new(step.partition);
            let partition =
                broker.groups().group_partition(session, &step.topic, TopicId::NIL, partition)?;
            if partition.topic.to_string() != step.topic_id {
                let text =
                    format!("topic {} was deleted and created again since the plan", step.topic);
                return Err(ApiError::new(ErrorCode::UnknownTopicId, text)
                    .with_hint("plan the reset again"));
            }
            let (offset, metadata) = (Offset::new(step.then), "".into());
            Ok(OffsetCommit { partition, offset, leader_epoch: None, metadata })
        };
        let commits = plan.partitions.iter().map(commit).collect::<Reply<Vec<_>>>()?;
        if !self.force {
            let group = match broker.groups().describe_group(session, &name).await {
                Err(BrokerError::Group(Refusal::UnknownGroup)) => None,
                described => Some(described?.0),
            };
            let partitions = group.iter().flat_map(|group| &group.partitions);
            let now: BTreeMap<_, _> = partitions
                .filter_map(|it| Some((it.partition, it.committed.as_ref()?.offset.get())))
                .collect();
            let mut steps = commits.iter().zip(&plan.partitions);
            if group.map(|group| group.fence.get()) != plan.fence
                || steps.any(|(commit, step)| now.get(&commit.partition) != step.now.as_ref())
            {
                let text = "the members or the offsets of the group have changed since the plan";
                return Err(ApiError::new(ErrorCode::GroupChanged, text));
            }
        }
        let fence = plan.fence.filter(|_| !self.force).map(MemberEpoch::new);
        broker.groups().reset_offsets(session, &name, commits, fence).await?;
        Ok(())
    }

    fn timeout(&self) -> Duration {
        limits::WORK_TIMEOUT
    }
}
