//! Combines what the nodes know about partitions, and moves replicas and leaders.

use std::collections::{BTreeMap, BTreeSet};

use duramen_broker::{
    Broker, MoveRequest, PartitionName, PartitionState, ReplacementDescription, ReplacementState,
    ReplicaState, Session, TopicState,
};
use duramen_report::objects::{ReplacementJson, TopicJson};
use duramen_types::{MetadataIndex, NodeId, PartitionId, TopicId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::list::{self, Page};
use super::peers::Question;
use super::route::{Nothing, Reply};
use super::{ApiError, Context, topics};

/// Asks for the state of these topics.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct States(BTreeSet<String>);

/// A topic according to all nodes.
pub(super) struct MergedTopic {
    pub(super) name: String,
    pub(super) replication_factor: u32,
    pub(super) rates: Option<[f32; 2]>,
    pub(super) partitions: Vec<PartitionRow>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PartitionQuery {
    topic: Option<String>,
    partition: Option<u32>,
    /// Only partitions with a replica on this node.
    node: Option<u64>,
    /// Only partitions without a leader, or with a replica that is not in sync.
    #[serde(default)]
    unhealthy: bool,
    /// A part of the topic's name, in any case.
    search: Option<String>,
    /// The number of rows: 100 by default, at most 1,000.
    limit: Option<usize>,
    /// The `next` of the previous page.
    after: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct PartitionList {
    partitions: Vec<PartitionRow>,
    #[serde(flatten)]
    page: Page,
    nodes_missing: Vec<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct PartitionRow {
    topic: String,
    pub(super) partition: u32,
    pub(super) leader: Option<u64>,
    pub(super) term: Option<u64>,
    pub(super) log_start_offset: Option<u64>,
    pub(super) high_watermark: Option<u64>,
    /// The size of one replica, if the caller may describe the cluster.
    pub(super) bytes: Option<u64>,
    /// Whether all replicas are in sync.
    pub(super) healthy: bool,
    pub(super) replacement: Option<ReplacementJson>,
    pub(super) replicas: Vec<ReplicaRow>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ReplicaRow {
    pub(super) node: u64,
    pub(super) role: Role,
    pub(super) in_sync: bool,
    term: Option<u64>,
    /// The last entry that the leader knows to be synced there.
    last_entry: Option<u64>,
    lag_entries: Option<u64>,
    /// The time since the replica last confirmed its entries to the leader.
    synced_ago_ms: Option<u64>,
    high_watermark: Option<u64>,
    bytes: Option<u64>,
    /// Why the replica is out.
    problem: Option<String>,
    /// The problem that its own node reports.
    #[serde(skip)]
    pub(super) damage: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Leader,
    Follower,
    Learner,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplicaMove {
    from: u64,
    to: u64,
    /// Cancels this move.
    #[serde(default)]
    cancel: bool,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaderMove {
    to: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct NewLeader {
    topic: String,
    partition: u32,
    leader: u64,
}

pub(super) async fn list(
    context: Context,
    query: PartitionQuery,
    _: Nothing,
) -> Reply<PartitionList> {
    let _turn = context.shared.start_survey().await?;
    let is_match = list::searcher(query.search.as_deref());
    let is_wanted = |name: &str| is_match(name) && query.topic.as_ref().is_none_or(|it| it == name);
    let own = context.broker.admin().topic_states(&context.session, is_wanted)?;
    let mut places: Vec<(&str, u32)> = Vec::new();
    for topic in &own {
        let selected = (0..).zip(&topic.partitions).filter(|(id, state)| {
            let mut nodes = state.replicas.iter().chain(&state.learners);
            query.partition.is_none_or(|it| it == *id)
                && query.node.is_none_or(|node| nodes.any(|it| it.get() == node))
        });
        places.extend(selected.map(|(id, _)| (topic.name.as_str(), id)));
    }
    // The health is known only after all partitions were asked for.
    let mut rows = None;
    if query.unhealthy {
        let (found, _) = rows.insert(rows_of(&context, &places).await?);
        found.retain(|row| !row.healthy);
        places.retain(|place| found.binary_search_by_key(place, PartitionRow::place).is_ok());
    }
    let after = query.after.as_deref().map(|text| {
        let place = text.split_once('/').and_then(|(topic, id)| Some((topic, id.parse().ok()?)));
        place.ok_or_else(|| ApiError::invalid("after must be the next of a page"))
    });
    let after = after.transpose()?;
    let first = places.partition_point(|place| Some(*place) <= after);
    let (places, page) =
        list::page(places, first, query.limit, |_, it| format!("{}/{}", it.0, it.1))?;
    let (mut partitions, nodes_missing) = match rows {
        Some(rows) => rows,
        None => rows_of(&context, &places).await?,
    };
    partitions.retain(|row| places.binary_search(&row.place()).is_ok());
    Ok(PartitionList { partitions, page, nodes_missing })
}

/// Returns all partitions of the topics of some places, and the nodes that did not answer.
async fn rows_of(
    context: &Context,
    places: &[(&str, u32)],
) -> Reply<(Vec<PartitionRow>, Vec<u64>)> {
    let names = places.chunk_by(|a, b| a.0 == b.0).map(|same| same[0].0.to_owned()).collect();
    let (topics, missing) = merged(context, names).await?;
    Ok((topics.into_iter().flat_map(|topic| topic.partitions).collect(), missing))
}

/// Returns topics by name, and the nodes that did not answer.
pub(super) async fn merged(
    context: &Context,
    names: BTreeSet<String>,
) -> Reply<(Vec<MergedTopic>, Vec<u64>)> {
    let survey = context.ask_all(&States(names)).await?;
    let mut views = BTreeMap::<&str, Vec<(u64, &TopicState)>>::new();
    for (node, topics) in &survey.answers {
        topics.iter().for_each(|topic| views.entry(&topic.name).or_default().push((*node, topic)));
    }
    let own = survey.answers.iter().take(1).flat_map(|(_, topics)| topics);
    let topics = own.map(|topic| {
        let views = &views[topic.name.as_str()];
        let rows = (0..).zip(&topic.partitions).map(|(id, own)| {
            let of = views
                .iter()
                .filter_map(|(node, it)| Some((*node, it.partitions.get(id as usize)?)));
            PartitionRow::new((&topic.name, id), own, &of.collect::<Vec<_>>())
        });
        MergedTopic {
            name: topic.name.clone(),
            replication_factor: topic.replication_factor,
            rates: views
                .iter()
                .filter_map(|it| it.1.rates)
                .reduce(|a, b| [a[0] + b[0], a[1] + b[1]]),
            partitions: rows.collect(),
        }
    });
    Ok((topics.collect(), survey.nodes_missing()))
}

impl PartitionRow {
    fn place(&self) -> (&str, u32) {
        (&self.topic, self.partition)
    }

    /// If several nodes claim to lead the partition, the one with the highest term counts.
    fn new(
        (topic, partition): (&str, u32),
        own: &PartitionState,
        views: &[(u64, &PartitionState)],
    ) -> Self {
        let open = || views.iter().filter_map(|(node, it)| Some((*node, *it, it.own.as_ref()?)));
        let leader = open().filter(|it| it.2.followers.is_some()).max_by_key(|it| it.2.term);
        let best = leader.or_else(|| open().max_by_key(|it| it.2.high_watermark)).map(|it| it.2);
        let placed = leader.map_or(own, |it| it.1);
        let learners = placed.learners.iter().filter(|node| !placed.replicas.contains(node));
        let roles = placed.replicas.iter().map(|node| (node, Role::Follower));
        let replicas =
            roles.chain(learners.map(|node| (node, Role::Learner))).map(|(node, role)| {
                let role =
                    if leader.is_some_and(|it| it.0 == node.get()) { Role::Leader } else { role };
                let view = views.iter().find(|it| it.0 == node.get()).map(|it| it.1);
                ReplicaRow::new((*node, role), view, leader.map(|it| it.2))
            });
        let replicas: Vec<_> = replicas.collect();
        Self {
            topic: topic.to_owned(),
            partition,
            leader: leader.map(|it| it.0),
            term: best.map(|it| it.term.get()),
            log_start_offset: best.map(|it| it.log_start_offset.get()),
            high_watermark: best.map(|it| it.high_watermark.get()),
            bytes: best.and_then(|it| it.bytes),
            healthy: replicas.iter().all(|it| it.in_sync || it.role == Role::Learner),
            replacement: placed.replacement.map(replacement_json),
            replicas,
        }
    }
}

impl ReplicaRow {
    fn new(
        (node, role): (NodeId, Role),
        view: Option<&PartitionState>,
        leader: Option<&ReplicaState>,
    ) -> Self {
        let followers = leader.and_then(|it| it.followers.as_deref()).unwrap_or_default();
        let known = followers.iter().find(|it| it.node == node);
        let (own, damage) =
            (view.and_then(|it| it.own.as_ref()), view.and_then(|it| it.problem.clone()));
        let in_sync = known.is_some_and(|it| it.in_sync);
        let problem = match known {
            _ if in_sync => None,
            _ if view.is_none() => Some("its node does not answer"),
            _ if leader.is_none() => Some("the partition has no leader"),
            Some(known) if known.last_entry.is_some() && known.lag_entries > 0 => {
                Some("it lacks entries")
            }
            _ => Some("the leader does not hear from it"),
        };
        Self {
            node: node.get(),
            role,
            in_sync,
            term: own.map(|it| it.term.get()),
            last_entry: known.and_then(|it| it.last_entry).map(|index| index.get()),
            lag_entries: known.map(|it| it.lag_entries),
            synced_ago_ms: known.and_then(|it| it.silent_ms),
            high_watermark: own.map(|it| it.high_watermark.get()),
            bytes: own.and_then(|it| it.bytes),
            problem: damage.clone().or(problem.map(str::to_owned)),
            damage,
        }
    }
}

fn replacement_json(replacement: ReplacementDescription) -> ReplacementJson {
    let ReplacementDescription { from, to, state, lag_entries } = replacement;
    let state = match state {
        ReplacementState::Creating => "creating",
        ReplacementState::CatchingUp => "catching up",
        ReplacementState::Promoting => "promoting",
    };
    ReplacementJson { from: from.get(), to: to.get(), state: state.into(), lag_entries }
}

impl Question for States {
    const NAME: &str = "topics";
    type Answer = Vec<TopicState>;

    async fn answer(&self, broker: &Broker, session: &Session) -> Reply<Self::Answer> {
        Ok(broker.admin().topic_states(session, |name| self.0.contains(name))?)
    }
}

pub(super) fn partition_name(topic: &str, topic_id: TopicId, partition: u32) -> PartitionName {
    let (topic, partition) = (topic.to_owned(), PartitionId::new(partition));
    PartitionName { topic, topic_id, partition, metadata_index: MetadataIndex::ZERO }
}

pub(super) async fn move_replica(
    context: Context,
    _: Nothing,
    body: ReplicaMove,
) -> Reply<TopicJson> {
    let request = MoveRequest {
        topic: context.path("topic")?,
        partition: PartitionId::new(context.path("partition")?),
        from: NodeId::new(body.from),
        to: NodeId::new(body.to),
        cancel: body.cancel,
        metadata_index: MetadataIndex::ZERO,
    };
    let (topic, _) = context.broker.admin().move_replica(&context.session, &request).await?;
    topics::topic_json(&context, topic).await
}

pub(super) async fn move_leader(
    context: Context,
    _: Nothing,
    body: LeaderMove,
) -> Reply<NewLeader> {
    let (topic, partition): (String, _) = (context.path("topic")?, context.path("partition")?);
    let name = partition_name(&topic, TopicId::NIL, partition);
    context.broker.admin().move_leader(&context.session, &name, NodeId::new(body.to)).await?;
    Ok(NewLeader { topic, partition, leader: body.to })
}
