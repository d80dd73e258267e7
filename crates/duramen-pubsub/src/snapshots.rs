//! Snapshots, and seeking to a snapshot or a time. A snapshot is a label of its topic, so it
//! outlives its subscription and ends with the topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::Source;
use duramen_metadata::{Topic, TopicEdit};
use duramen_queue::Start;
use duramen_types::Timestamp;
use tonic::Code;

use crate::call::Call;
use crate::error::{CallError, reject_used};
use crate::format::Snapshot;
use crate::names::{self, Project, SNAPSHOTS, SUBSCRIPTIONS, TOPICS};
use crate::page::Page;
use crate::v1::seek_request::Target;
use crate::{labels, limits, time, topics, v1};

/// Precedes the name of a snapshot in the key of its label.
const PREFIX: &str = "label.pubsub.snapshot.";

pub(crate) async fn create(
    call: Call,
    request: v1::CreateSnapshotRequest,
) -> Result<v1::Snapshot, CallError> {
    let (project, name) = names::parse(SNAPSHOTS, &request.name)?;
    let (_, queue) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    reject_used(&[("tags", !request.tags.is_empty())])?;
    let labels = labels::encode(&request.labels)?.unwrap_or_default();
    call.refresh().await?;
    if lookup(&call, name)?.is_some() {
        let problem = format_args!("snapshot {name:?} already exists");
        return Err(CallError::new(Code::AlreadyExists, problem));
    }
    let partitions = call.broker().queues().describe_queue(&call.session, queue).await?;
    let topic = topics::find(&call, only_topic(partitions.iter().map(|(source, _)| source))?)?;
    let (mut offsets, mut oldest) = (Vec::new(), call.node.env.clock.now());
    for (_, summary) in partitions {
        let summary = summary?;
        offsets.push(summary.first_offset);
        oldest = oldest.min(summary.oldest.unwrap_or(oldest));
    }
    let life_ms = i64::try_from(limits::WEEK.as_millis()).unwrap_or(i64::MAX);
    let snapshot = Snapshot { expires_at: oldest.saturating_add_millis(life_ms), offsets, labels };
    if snapshot.expires_at <= call.node.env.clock.now() {
        let problem = "the subscription has a message that is older than a week";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    store(&call, &topic, name, Some(&snapshot)).await?;
    Ok(describe(project, name, &topic, &snapshot))
}

pub(crate) async fn get(
    call: Call,
    request: v1::GetSnapshotRequest,
) -> Result<v1::Snapshot, CallError> {
    let (project, name) = names::parse(SNAPSHOTS, &request.snapshot)?;
    let (topic, snapshot) = find(&call, name).await?;
    Ok(describe(project, name, &topic, &snapshot))
}

pub(crate) async fn update(
    call: Call,
    request: v1::UpdateSnapshotRequest,
) -> Result<v1::Snapshot, CallError> {
    let wanted = request.snapshot.unwrap_or_default();
    let (project, name) = names::parse(SNAPSHOTS, &wanted.name)?;
    topics::masked(request.update_mask.as_ref(), &["labels"])?;
    let (topic, mut snapshot) = find(&call, name).await?;
    snapshot.labels = labels::encode(&wanted.labels)?.unwrap_or_default();
    store(&call, &topic, name, Some(&snapshot)).await?;
    Ok(describe(project, name, &topic, &snapshot))
}

pub(crate) async fn delete(
    call: Call,
    request: v1::DeleteSnapshotRequest,
) -> Result<(), CallError> {
    let (_, name) = names::parse(SNAPSHOTS, &request.snapshot)?;
    let (topic, _) = find(&call, name).await?;
    store(&call, &topic, name, None).await
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListSnapshotsRequest,
) -> Result<v1::ListSnapshotsResponse, CallError> {
    let project = Project::parse(&request.project)?;
    call.refresh().await?;
    let (topics, now) = (visible_topics(&call)?, call.node.env.clock.now());
    let all = topics.iter().flat_map(|topic| stored_names(topic).map(move |name| (name, topic)));
    let all: BTreeMap<_, _> =
        all.filter(|(name, topic)| current(topic, name, now).is_some()).collect();
    let mut page = Page::new(request.page_size, &request.page_token);
    for (name, topic) in all {
        page.offer(name, || Some(describe(project, name, topic, &current(topic, name, now)?)));
    }
    let (snapshots, next_page_token) = page.finish();
    Ok(v1::ListSnapshotsResponse { snapshots, next_page_token })
}

pub(crate) async fn of_topic(
    call: Call,
    request: v1::ListTopicSnapshotsRequest,
) -> Result<v1::ListTopicSnapshotsResponse, CallError> {
    let (project, name) = names::parse(TOPICS, &request.topic)?;
    call.refresh().await?;
    let (topic, now) = (topics::find(&call, name)?, call.node.env.clock.now());
    let mut page = Page::new(request.page_size, &request.page_token);
    if topics::may_see_settings(&call, name) {
        for name in stored_names(&topic) {
            page.offer(name, || current(&topic, name, now).map(|_| project.path(SNAPSHOTS, name)));
        }
    }
    let (snapshots, next_page_token) = page.finish();
    Ok(v1::ListTopicSnapshotsResponse { snapshots, next_page_token })
}

pub(crate) async fn seek(
    call: Call,
    request: v1::SeekRequest,
) -> Result<v1::SeekResponse, CallError> {
    let (_, queue) = names::parse(SUBSCRIPTIONS, &request.subscription)?;
    match request.target {
        Some(Target::Time(wire)) => {
            let start = Start::Time(time::from_wire(wire));
            call.broker()
                .queues()
                .reset_queue(&call.session, queue, |_| Some(start), Some(0))
                .await?;
        }
        Some(Target::Snapshot(name)) => seek_snapshot(&call, queue, &name).await?,
        None => return Err(CallError::invalid("target", "must be a time or a snapshot")),
    }
    Ok(v1::SeekResponse {})
}

async fn seek_snapshot(call: &Call, queue: &str, name: &str) -> Result<(), CallError> {
    let (topic, snapshot) = find(call, names::parse(SNAPSHOTS, name)?.1).await?;
    let (_, sources) = call.broker().queues().find_queue(&call.session, queue).await?;
    if only_topic(sources.iter())? != topic.name {
        let problem = "the snapshot and the subscription have different topics";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    let offset = |partition: u32| snapshot.offsets.get(partition as usize).copied();
    // A partition without an offset was added after the snapshot.
    let start = |source: &Source| {
        Some(offset(source.id.partition.get()).map_or(Start::Earliest, Start::Offset))
    };
    let planned = call.broker().queues().reset_queue(&call.session, queue, start, None).await?;
    if planned
        .iter()
        .any(|(it, _)| offset(it.partition.get()).is_some_and(|first| first < it.offset))
    {
        let problem = "the topic no longer has the first messages of the snapshot: seek to a time";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    call.broker().queues().reset_queue(&call.session, queue, start, Some(0)).await?;
    Ok(())
}

fn only_topic<'a>(mut sources: impl Iterator<Item = &'a Source>) -> Result<&'a str, CallError> {
    match sources.next() {
        Some(first) if sources.all(|other| other.topic == first.topic) => Ok(&first.topic),
        _ => Err(CallError::new(
            Code::FailedPrecondition,
            "snapshots need a subscription with one topic",
        )),
    }
}

/// Sets or removes the label of a snapshot, and removes the topic's expired snapshots.
async fn store(
    call: &Call,
    topic: &Topic,
    name: &str,
    snapshot: Option<&Snapshot>,
) -> Result<(), CallError> {
    let now = call.node.env.clock.now();
    let expired =
        stored_names(topic).filter(|other| *other != name && current(topic, other, now).is_none());
    let mut edit = TopicEdit {
        name: topic.name.clone(),
        unset: expired.map(key).collect(),
        ..TopicEdit::default()
    };
    match snapshot {
        Some(snapshot) => edit.set.extend([(key(name), snapshot.encode())]),
        None => edit.unset.push(key(name)),
    }
    call.broker().topics().alter_topic(&call.session, &edit, false).await?;
    Ok(())
}

async fn find(call: &Call, name: &str) -> Result<(Arc<Topic>, Snapshot), CallError> {
    call.refresh().await?;
    let missing =
        || CallError::new(Code::NotFound, format_args!("snapshot {name:?} does not exist"));
    lookup(call, name)?.ok_or_else(missing)
}

fn lookup(call: &Call, name: &str) -> Result<Option<(Arc<Topic>, Snapshot)>, CallError> {
    let now = call.node.env.clock.now();
    let mut topics = visible_topics(call)?.into_iter();
    Ok(topics.find_map(|topic| current(&topic, name, now).map(|snapshot| (topic, snapshot))))
}

/// Returns the topics whose labels the caller may see.
fn visible_topics(call: &Call) -> Result<Vec<Arc<Topic>>, CallError> {
    let all = call.broker().topics().topic_ids(&call.session)?.into_iter();
    let visible = all.filter(|(name, _)| topics::may_see_settings(call, name));
    Ok(visible.filter_map(|(name, _)| topics::find(call, &name).ok()).collect())
}

fn key(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Returns the names of a topic's snapshots in order, including the expired ones.
fn stored_names(topic: &Topic) -> impl Iterator<Item = &str> {
    topic.settings.keys().filter_map(|key| key.strip_prefix(PREFIX))
}

/// Returns a snapshot unless it has expired.
fn current(topic: &Topic, name: &str, now: Timestamp) -> Option<Snapshot> {
    Snapshot::decode(topic.settings.get(&key(name))?).filter(|snapshot| now < snapshot.expires_at)
}

fn describe(project: Project<'_>, name: &str, topic: &Topic, snapshot: &Snapshot) -> v1::Snapshot {
    v1::Snapshot {
        name: project.path(SNAPSHOTS, name),
        topic: project.path(TOPICS, &topic.name),
        expire_time: Some(time::to_wire(snapshot.expires_at)),
        labels: labels::decode(&snapshot.labels),
    }
}
