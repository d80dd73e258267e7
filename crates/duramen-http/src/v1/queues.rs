//! Lists and describes queues.

pub(super) mod change;
pub(super) mod jobs;
pub(super) mod messages;
pub(super) mod sessions;

use std::collections::{BTreeMap, BTreeSet};

use duramen_broker::{BrokerError, Operation, QueueDefinition, Resource, Source};
use duramen_queue::Summary;
use duramen_report::doctor::QueueHealth;
use duramen_report::objects::ConfigJson;
use duramen_types::Timestamp;
use futures::{StreamExt as _, stream};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use self::jobs::JobJson;
use super::Context;
use super::list::{ListQuery, Page};
use super::route::{Nothing, Reply};
use crate::limits;

/// Each queue asks many of its partitions at the same time.
const QUEUES_IN_PARALLEL: usize = 16;

type Summaries = [(Source, Result<Summary, BrokerError>)];

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct QueueList {
    queues: Vec<QueueRow>,
    #[serde(flatten)]
    page: Page,
}

/// The sums over the partitions of a queue.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct QueueRow {
    name: String,
    topics: Vec<QueueTopic>,
    /// The messages that wait for a worker: `backlog` and `ready`.
    available: u64,
    backlog: u64,
    ready: u64,
    leased: u64,
    waiting: u64,
    dead: u64,
    parked: u64,
    /// The append time of the next message to deliver.
    oldest: Option<i64>,
    workers: usize,
    /// Whether all partitions have answered.
    is_complete: bool,
    #[serde(skip)]
    forwards: bool,
}

impl From<QueueRow> for QueueHealth {
    fn from(row: QueueRow) -> Self {
        let QueueRow { name, available, leased, dead, workers, forwards, is_complete, .. } = row;
        Self { name, available, leased, dead, has_workers: workers > 0, forwards, is_complete }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
struct QueueTopic {
    topic: String,
    weight: u32,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct QueueJson {
    name: String,
    topics: Vec<QueueTopic>,
    settings: Vec<ConfigJson>,
    /// The arguments with which an AMQP client has declared it.
    arguments: BTreeMap<String, String>,
    partitions: Vec<QueuePartition>,
    /// The running redrive or drop, or else the latest one.
    job: Option<JobJson>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
enum QueuePartition {
    Known {
        topic: String,
        partition: u32,
        backlog: u64,
        ready: u64,
        leased: u64,
        waiting: u64,
        dead: u64,
        parked: u64,
        ended: BTreeMap<&'static str, u64>,
        oldest: Option<i64>,
        workers: Vec<String>,
        outbox_bytes: u64,
    },
    Failed {
        topic: String,
        partition: u32,
        error: String,
    },
}

pub(super) async fn list(context: Context, query: ListQuery, _: Nothing) -> Reply<QueueList> {
    list_where(&context, &query, |_| true).await
}

/// Lists the queues of a topic, with their counts in all their topics.
pub(super) async fn of_topic(context: Context, query: ListQuery, _: Nothing) -> Reply<QueueList> {
    let topic: String = context.path("topic")?;
    context.session.authorize(Operation::Describe, Resource::Topic(&topic))?;
    context.topic(&topic)?;
    list_where(&context, &query, |queue| queue.topics.iter().any(|(name, _)| *name == topic)).await
}

async fn list_where(
    context: &Context,
    query: &ListQuery,
    is_listed: impl Fn(&QueueDefinition) -> bool,
) -> Reply<QueueList> {
    let _turn = context.shared.start_survey().await?;
    let mut queues = definitions(context)?;
    queues.retain(is_listed);
    let (queues, page) = query.candidates(queues, |queue| &queue.name)?;
    let (queues, page) = query.sorted(rows(context, queues).await, page)?;
    Ok(QueueList { queues, page })
}

pub(super) fn definitions(context: &Context) -> Reply<Vec<QueueDefinition>> {
    let mut all: Vec<QueueDefinition> = Vec::new();
    loop {
        let after = all.last().map_or("", |queue| &queue.name);
        let (page, has_more) = context.broker.queues().list_queues(&context.session, after)?;
        all.extend(page);
        if !has_more {
            return Ok(all);
        }
    }
}

pub(super) async fn rows(context: &Context, queues: Vec<QueueDefinition>) -> Vec<QueueRow> {
    let deadline = Instant::now() + limits::QUEUES_TIMEOUT;
    let described = queues.into_iter().enumerate().map(|(index, queue)| async move {
        let describing = context.broker.queues().describe_queue(&context.session, &queue.name);
        let summaries = timeout_at(deadline, describing).await.ok().and_then(Result::ok);
        (index, row(queue, summaries.as_deref()))
    });
    // A queue that does not answer must not delay the later ones.
    let described =
        stream::iter(described.collect::<Vec<_>>()).buffer_unordered(QUEUES_IN_PARALLEL);
    described.collect::<BTreeMap<_, _>>().await.into_values().collect()
}

fn row(queue: QueueDefinition, summaries: Option<&Summaries>) -> QueueRow {
    let known = || summaries.into_iter().flatten().flat_map(|(_, summary)| summary);
    let sum = |count: fn(&Summary) -> u64| known().map(count).fold(0, u64::saturating_add);
    QueueRow {
        name: queue.name,
        topics: topics(queue.topics),
        forwards: duramen_queue::keys::forward_topic(&queue.settings).is_some(),
        available: sum(|it| it.backlog.saturating_add(it.ready)),
        backlog: sum(|it| it.backlog),
        ready: sum(|it| it.ready),
        leased: sum(|it| it.leased),
        waiting: sum(|it| it.waiting),
        dead: sum(|it| it.dead),
        parked: sum(|it| it.parked),
        oldest: known().filter_map(|it| it.oldest).min().map(Timestamp::as_millis),
        workers: known().flat_map(|it| &it.workers).collect::<BTreeSet<_>>().len(),
        is_complete: summaries.is_some_and(|all| all.len() == known().count()),
    }
}

fn topics(topics: Vec<(String, u32)>) -> Vec<QueueTopic> {
    topics.into_iter().map(|(topic, weight)| QueueTopic { topic, weight }).collect()
}

pub(super) async fn get(context: Context, _: Nothing, _: Nothing) -> Reply<QueueJson> {
    let name: String = context.path("queue")?;
    let (queue, _) = context.broker.queues().find_queue(&context.session, &name).await?;
    let summaries = context.broker.queues().describe_queue(&context.session, &name).await?;
    let shown = context.broker.queues().shown_settings(&queue.settings);
    let settings = shown.into_iter().map(|it| ConfigJson {
        name: it.name,
        value: it.value,
        explicit: it.is_explicit,
        documentation: it.documentation.to_owned(),
    });
    let argument = |(key, value): (String, _)| {
        Some((format!("x-{}", key.strip_prefix("label.amqp.x-")?), value))
    };
    Ok(QueueJson {
        name,
        arguments: queue.settings.into_iter().filter_map(argument).collect(),
        topics: topics(queue.topics),
        settings: settings.collect(),
        job: JobJson::latest(&summaries),
        partitions: summaries.into_iter().map(partition).collect(),
    })
}

fn partition((source, summary): (Source, Result<Summary, BrokerError>)) -> QueuePartition {
    let (topic, partition) = (source.topic.to_string(), source.id.partition.get());
    match summary {
        Ok(found) => QueuePartition::Known {
            topic,
            partition,
            backlog: found.backlog,
            ready: found.ready,
            leased: found.leased,
            waiting: found.waiting,
            dead: found.dead,
            parked: found.parked,
            ended: found.ended.iter().filter(|it| it.1 > 0).map(|it| (it.0.name(), it.1)).collect(),
            oldest: found.oldest.map(Timestamp::as_millis),
            workers: found.workers,
            outbox_bytes: found.outbox_bytes,
        },
        Err(error) => QueuePartition::Failed { topic, partition, error: error.describe() },
    }
}
