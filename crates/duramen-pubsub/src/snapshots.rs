//! Snapshots. A snapshot is a label of its topic, so it outlives its subscription and ends with the topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::Source;
use duramen_metadata::{Queue, Topic, TopicEdit};
use duramen_types::{FeatureLevel, Timestamp};
use tonic::Code;

use crate::call::Call;
use crate::error::{CallError, reject_used};
use crate::format::Snapshot;
use crate::names::{self, Project, SNAPSHOTS};
use crate::page::Page;
use crate::{labels, limits, projects, time, topics, v1};

/// Precedes the full name of a snapshot in the key of its label. Below feature level 10, it precedes
/// only the last part, and the snapshot answers in every project.
const PREFIX: &str = "label.pubsub.snapshot.";

pub(crate) async fn create(
    call: Call,
    mut request: v1::CreateSnapshotRequest,
) -> Result<v1::Snapshot, CallError> {
    let (project, queue) = projects::find_fresh::<Queue>(&call, &request.subscription).await?;
    if request.name.is_empty() {
        request.name = call.invent_name(project, SNAPSHOTS);
    }
    let (project, id) = names::parse(SNAPSHOTS, &request.name)?;
    let name = if call.level() >= FeatureLevel::TEN { &request.name } else { id };
    reject_used(&[("tags", !request.tags.is_empty())])?;
    let labels = labels::encode(&request.labels)?.unwrap_or_default();
    let now = call.node.broker.agreed_now().await?;
    if lookup(&call, &request.name, now)?.is_some() {
        let problem = format_args!("snapshot {name:?} already exists");
        return Err(CallError::new(Code::AlreadyExists, problem));
    }
    let partitions = call.broker().queues().describe_queue(&call.session, &queue.name).await?;
    let topic = topics::find(&call, only_topic(partitions.iter().map(|(source, _)| source))?)?;
    if !queue.topics.contains_key(&topic.id) {
        let problem = "the subscription's topic was deleted";
        return Err(CallError::new(Code::FailedPrecondition, problem));
    }
    let (mut offsets, mut oldest) = (Vec::new(), now);
    for (_, summary) in partitions {
        let summary = summary?;
        offsets.push(summary.first_offset);
        oldest = oldest.min(summary.oldest.unwrap_or(oldest));
    }
    let life_ms = i64::try_from(limits::WEEK.as_millis()).unwrap_or(i64::MAX);
    let snapshot = Snapshot { expires_at: oldest.saturating_add_millis(life_ms), offsets, labels };
    if snapshot.expires_at <= now {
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
    let (project, _) = names::parse(SNAPSHOTS, &request.snapshot)?;
    let (topic, name, snapshot) = find(&call, &request.snapshot).await?;
    Ok(describe(project, name, &topic, &snapshot))
}

pub(crate) async fn update(
    call: Call,
    request: v1::UpdateSnapshotRequest,
) -> Result<v1::Snapshot, CallError> {
    let wanted = request.snapshot.unwrap_or_default();
    let (project, _) = names::parse(SNAPSHOTS, &wanted.name)?;
    topics::masked(request.update_mask.as_ref(), &["labels"])?;
    let (topic, name, mut snapshot) = find(&call, &wanted.name).await?;
    snapshot.labels = labels::encode(&wanted.labels)?.unwrap_or_default();
    store(&call, &topic, name, Some(&snapshot)).await?;
    Ok(describe(project, name, &topic, &snapshot))
}

pub(crate) async fn delete(
    call: Call,
    request: v1::DeleteSnapshotRequest,
) -> Result<(), CallError> {
    let (topic, name, _) = find(&call, &request.snapshot).await?;
    store(&call, &topic, name, None).await
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListSnapshotsRequest,
) -> Result<v1::ListSnapshotsResponse, CallError> {
    let project = Project::parse(&request.project)?;
    call.refresh().await?;
    let now = call.node.broker.agreed_now().await?;
    let topics = visible_topics(&call)?;
    let all = topics.iter().flat_map(|topic| stored_names(topic).map(move |name| (name, topic)));
    let all = all.filter(|(name, _)| {
        names::parse(SNAPSHOTS, name).ok().is_none_or(|(own, _)| own == project)
    });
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
    let (project, topic) = projects::find_fresh::<Topic>(&call, &request.topic).await?;
    let name = &topic.name;
    let now = call.node.broker.agreed_now().await?;
    let topic = topics::find(&call, name)?;
    let mut page = Page::new(request.page_size, &request.page_token);
    if topics::may_see_settings(&call, name) {
        for name in stored_names(&topic) {
            page.offer(name, || current(&topic, name, now).map(|_| path(project, name)));
        }
    }
    let (snapshots, next_page_token) = page.finish();
    Ok(v1::ListTopicSnapshotsResponse { snapshots, next_page_token })
}

pub(crate) fn only_topic<'a>(
    mut sources: impl Iterator<Item = &'a Source>,
) -> Result<&'a str, CallError> {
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
    let now = call.node.broker.agreed_now().await?;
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
    call.broker().topics().alter_known_topic(&call.session, &edit, false).await?;
    Ok(())
}

/// A snapshot's topic, the name in the key of its label, and its content.
type Found<'a> = (Arc<Topic>, &'a str, Snapshot);

pub(crate) async fn find<'a>(call: &Call, path: &'a str) -> Result<Found<'a>, CallError> {
    call.refresh().await?;
    let now = call.node.broker.agreed_now().await?;
    lookup(call, path, now)?.ok_or_else(|| CallError::not_found(path))
}

fn lookup<'a>(call: &Call, path: &'a str, now: Timestamp) -> Result<Option<Found<'a>>, CallError> {
    let (_, id) = names::parse(SNAPSHOTS, path)?;
    let within = |topic: &Arc<Topic>| {
        [path, id]
            .into_iter()
            .find_map(|name| current(topic, name, now).map(|it| (Arc::clone(topic), name, it)))
    };
    Ok(visible_topics(call)?.iter().find_map(within))
}

fn path(project: Project<'_>, stored: &str) -> String {
    if names::parse(SNAPSHOTS, stored).is_ok() {
        stored.to_owned()
    } else {
        project.path(SNAPSHOTS, stored)
    }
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
        name: path(project, name),
        topic: projects::path(project, topic),
        expire_time: Some(time::to_wire(snapshot.expires_at)),
        labels: labels::decode(&snapshot.labels),
    }
}
