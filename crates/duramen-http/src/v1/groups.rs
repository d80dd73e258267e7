//! Lists, describes and deletes consumer groups. Only its coordinator knows a group.

pub(super) mod readers;

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_broker::{
    Broker, BrokerError, GroupDescription, GroupPartition, MemberDescription, Operation, Resource,
    Session,
};
use duramen_group::{GroupName, MemberId, Phase, Reason, Refusal};
use duramen_report::doctor::GroupHealth;
use duramen_report::objects::{GroupJson, GroupPartitionJson, MemberJson, PlaceJson, ReasonJson};
use duramen_types::TopicPartition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::list::{ListQuery, Page};
use super::nodes::count;
use super::peers::Question;
use super::route::{Deleted, Nothing, Reply};
use super::{ApiError, Context};
use crate::limits;

/// Subscribed topics in the description of a group. Each of its members may name thousands.
const SUBSCRIBED_TOPICS: usize = 10_000;

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct GroupList {
    groups: Vec<GroupRow>,
    #[serde(flatten)]
    page: Page,
    nodes_missing: Vec<u64>,
    /// Whether every shard had a coordinator that answered.
    is_complete: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct GroupRow {
    group: String,
    phase: String,
    members: usize,
    offsets: usize,
    /// Null if the group could not be described.
    lag_records: Option<u64>,
    lag_ms_max: Option<u64>,
    /// Why its members make no progress.
    problem: Option<ReasonJson>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RemovedMember {
    group: String,
    removed: String,
}

/// Asks for the groups that a node coordinates.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct List {}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Coordinated {
    groups: Vec<GroupRow>,
    shards: usize,
    shard_count: usize,
}

/// Asks for the health of those of the groups that a node coordinates.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Health(Vec<String>);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Describe(String);

/// Asks whether a group has members of Kafka's classic protocol.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct IsClassic(pub(super) String);

/// Changes the group with this name.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Act {
    Delete(String),
    RemoveMember(String, String),
}

pub(super) fn group_name(text: &str) -> Reply<GroupName> {
    let rule = "the name of a group must have 1 to 249 bytes without control characters";
    GroupName::new(text).ok_or_else(|| ApiError::invalid(rule))
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<GroupList> {
    let _turn = context.shared.start_survey().await?;
    let (all, nodes_missing, is_complete) = gather(&context, &List {}).await?;
    let (mut groups, page) = query.candidates(all, |row| &row.group)?;
    let mut health = health(&context, &groups).await?;
    for row in &mut groups {
        if let Some(GroupHealth { lag_records, lag_ms_max, stuck, .. }) = health.remove(&row.group)
        {
            (row.lag_records, row.lag_ms_max, row.problem) =
                (Some(lag_records), Some(lag_ms_max), stuck);
        }
    }
    let (groups, page) = query.sorted(groups, page)?;
    Ok(GroupList { groups, page, nodes_missing, is_complete })
}

/// Returns the health of all groups, and whether none is missing.
pub(super) async fn all_health(context: &Context) -> Reply<(Vec<GroupHealth>, bool)> {
    let (groups, _, is_complete) = gather(context, &List {}).await?;
    let health = health(context, &groups).await?;
    let is_complete = is_complete && health.len() == groups.len();
    Ok((health.into_values().collect(), is_complete))
}

/// Returns all groups by name, the nodes that did not answer, and whether all shards did.
async fn gather(
    context: &Context,
    question: &impl Question<Answer = Coordinated>,
) -> Reply<(Vec<GroupRow>, Vec<u64>, bool)> {
    let survey = context.ask_all(question).await?;
    let (missing, lists) = (survey.nodes_missing(), || survey.answers.iter().map(|(_, list)| list));
    let is_complete =
        Some(lists().map(|it| it.shards).sum()) >= lists().map(|it| it.shard_count).max();
    let mut groups: Vec<_> = survey.answers.into_iter().flat_map(|(_, list)| list.groups).collect();
    groups.sort_by(|a, b| a.group.cmp(&b.group));
    groups.dedup_by(|a, b| a.group == b.group);
    Ok((groups, missing, is_complete))
}

async fn health(context: &Context, groups: &[GroupRow]) -> Reply<BTreeMap<String, GroupHealth>> {
    let names = groups.iter().take(limits::CHECKED_GROUPS).map(|row| row.group.clone()).collect();
    let answers = context.ask_all(&Health(names)).await?.answers.into_iter();
    Ok(answers.flat_map(|(_, all)| all).map(|it| (it.group.clone(), it)).collect())
}

pub(super) async fn get(context: Context, _: Nothing, _: Nothing) -> Reply<GroupJson> {
    let found = describe(&context, &context.path::<String>("group")?).await?;
    Ok(found.ok_or(BrokerError::Group(Refusal::UnknownGroup))?)
}

pub(super) async fn describe(context: &Context, name: &str) -> Reply<Option<GroupJson>> {
    let (broker, session, group) = (&context.broker, &context.session, group_name(name)?);
    session.authorize(Operation::Describe, Resource::Group(name))?;
    // The search for a coordinator would create the shards.
    if broker.groups().list_groups(session)?.shard_count == 0 {
        return Ok(None);
    }
    context.ask_coordinator(&group, &Describe(name.to_owned())).await
}

pub(super) async fn delete(context: Context, _: Nothing, _: Nothing) -> Reply<Deleted> {
    let deleted: String = context.path("group")?;
    context.ask_coordinator(&group_name(&deleted)?, &Act::Delete(deleted.clone())).await?;
    Ok(Deleted { deleted })
}

pub(super) async fn remove_member(
    context: Context,
    _: Nothing,
    _: Nothing,
) -> Reply<RemovedMember> {
    let (group, removed): (String, String) = (context.path("group")?, context.path("member")?);
    let act = Act::RemoveMember(group.clone(), removed.clone());
    context.ask_coordinator(&group_name(&group)?, &act).await?;
    Ok(RemovedMember { group, removed })
}

impl Question for List {
    const NAME: &str = "groups";
    type Answer = Coordinated;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Coordinated> {
        let list = broker.groups().list_groups(session)?;
        let groups = list.groups.into_iter().map(|listed| GroupRow {
            group: listed.group.to_string(),
            phase: phase(listed.phase),
            members: listed.members,
            offsets: listed.offsets,
            lag_records: None,
            lag_ms_max: None,
            problem: None,
        });
        Ok(Coordinated {
            groups: groups.collect(),
            shards: list.shards.len(),
            shard_count: list.shard_count,
        })
    }
}

impl Question for Health {
    const NAME: &str = "group-health";
    type Answer = Vec<GroupHealth>;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Self::Answer> {
        let names: Vec<_> = self.0.iter().filter_map(|name| GroupName::new(name)).collect();
        let mut groups = broker.groups().describe_groups(session, &names).await?;
        // If a leader has not answered, the lag would be too low.
        groups.retain(|group| {
            let mut unknown = group.partitions.iter().filter(|it| it.lag.is_none());
            !unknown.any(|it| group.names.contains_key(&it.partition.topic))
        });
        Ok(groups.iter().map(|group| group_json(group, None).into()).collect())
    }
}

impl Question for Describe {
    const NAME: &str = "group";
    const HAS_LARGE_ANSWER: bool = true;
    type Answer = Option<GroupJson>;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Self::Answer> {
        match broker.groups().describe_group(session, &group_name(&self.0)?).await {
            Ok((group, node)) => Ok(Some(group_json(&group, node.map(|node| node.id.get())))),
            Err(BrokerError::Group(Refusal::UnknownGroup)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn timeout(&self) -> Duration {
        limits::WORK_TIMEOUT
    }
}

impl Question for IsClassic {
    const NAME: &str = "group-is-classic";
    type Answer = bool;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<bool> {
        Ok(broker.groups().has_classic_members(session, &group_name(&self.0)?).await?)
    }
}

impl Question for Act {
    const NAME: &str = "group-act";
    type Answer = ();

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<()> {
        match self {
            Self::Delete(group) => {
                broker.groups().delete_group(session, &group_name(group)?).await?
            }
            Self::RemoveMember(group, member) => {
                let member =
                    MemberId::new(member).ok_or(BrokerError::Group(Refusal::UnknownMember))?;
                broker.groups().remove_member(session, &group_name(group)?, member).await?;
            }
        }
        Ok(())
    }

    fn timeout(&self) -> Duration {
        limits::WORK_TIMEOUT
    }
}

fn phase(phase: Phase) -> String {
    let name = match phase {
        Phase::Empty => "empty",
        Phase::Assigning => "assigning",
        Phase::Reconciling => "reconciling",
        Phase::Stable => "stable",
    };
    name.to_owned()
}

fn group_json(group: &GroupDescription, coordinator: Option<u64>) -> GroupJson {
    let (lag, mut room) = (group.lag(), SUBSCRIBED_TOPICS);
    GroupJson {
        group: group.group.to_string(),
        phase: phase(group.phase),
        coordinator,
        shard: group.shard.get(),
        epoch: group.epoch.get(),
        fence: group.fence.get(),
        lag_records: lag.records,
        lag_ms_max: lag.millis,
        reasons: group.reasons.iter().map(|it| reason(group, it)).collect(),
        members: group.members.iter().map(|it| member(group, it, &mut room)).collect(),
        partitions: group.partitions.iter().map(|it| partition(group, it)).collect(),
    }
}

fn reason(group: &GroupDescription, reason: &Reason) -> ReasonJson {
    ReasonJson { code: reason.code().to_owned(), text: group.say(reason) }
}

fn place(group: &GroupDescription, id: TopicPartition) -> PlaceJson {
    let topic = group.names.get(&id.topic).cloned().unwrap_or_else(|| id.topic.to_string());
    PlaceJson { topic, partition: id.partition.get() }
}

fn member(group: &GroupDescription, found: &MemberDescription, room: &mut usize) -> MemberJson {
    let (member, names) = (&found.member, &found.member.subscription.names);
    let topics: Vec<_> = names.iter().take(*room).map(ToString::to_string).collect();
    *room -= topics.len();
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    MemberJson {
        member: found.id.to_string(),
        instance: member.instance.as_ref().map(ToString::to_string),
        client: member.client.to_string(),
        rack: member.rack.to_string(),
        topics_omitted: count(names.len() - topics.len()),
        topics,
        pattern: member.subscription.pattern.as_ref().map(ToString::to_string),
        epoch: member.epoch.get(),
        session_ms: member.session_ms.into(),
        away: member.away,
        reads: found.granted.iter().map(|id| place(group, *id)).collect(),
        gives_back: found.revoked.iter().map(|id| place(group, *id)).collect(),
        heard_ago_ms: found.session.map(|(heard, _)| millis(heard)),
        expires_in_ms: found.session.map(|(_, left)| millis(left)),
    }
}

fn partition(group: &GroupDescription, found: &GroupPartition) -> GroupPartitionJson {
    let unknown = || ReasonJson {
        code: "no-leader".to_owned(),
        text: "the leader of the partition did not respond".to_owned(),
    };
    GroupPartitionJson {
        partition: place(group, found.partition),
        member: found.holder.as_ref().map(ToString::to_string),
        target: found.target.as_ref().map(ToString::to_string),
        committed: found.committed.as_ref().map(|it| it.offset.get()),
        committed_at: found.committed.as_ref().map(|it| it.at.as_millis()),
        log_start_offset: found.bounds.map(|(start, _)| start.get()),
        high_watermark: found.bounds.map(|(_, end)| end.get()),
        lag_records: found.lag.map(|lag| lag.records),
        lag_ms: found.lag.map(|lag| lag.millis),
        reason: Some(found.reason.as_ref().map_or_else(unknown, |it| reason(group, it))),
    }
}
