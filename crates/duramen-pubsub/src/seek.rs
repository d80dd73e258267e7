//! Seeks to a time or a snapshot.

use std::time::Duration;

use duramen_broker::Source;
use duramen_broker::limits::CLOCK_TOLERANCE;
use duramen_metadata::{Queue, Topic};
use duramen_queue::Start;
use duramen_types::label::is_set;
use duramen_types::{Offset, Timestamp, TopicPartition};
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::labels::{CREATED, RETAIN_ACKED, RETENTION};
use crate::snapshots::{self, only_topic};
use crate::v1::seek_request::Target;
use crate::{projects, subscriptions, time, v1};

pub(crate) async fn seek(
    call: Call,
    request: v1::SeekRequest,
) -> Result<v1::SeekResponse, CallError> {
    let (_, queue) = projects::find_fresh::<Queue>(&call, &request.subscription).await?;
    match request.target {
        Some(Target::Time(wire)) => seek_time(&call, &queue, time::from_wire(wire)).await?,
        Some(Target::Snapshot(name)) => seek_snapshot(&call, &queue.name, &name).await?,
        None => return Err(CallError::invalid("target", "must be a time or a snapshot")),
    }
    Ok(v1::SeekResponse {})
}

/// Whether a topic keeps messages for replays. Those of other protocols always do.
fn retains(topic: &Topic) -> bool {
    !projects::has_project(topic) || topic.settings.contains_key(RETENTION)
}

async fn seek_time(call: &Call, queue: &Queue, time: Timestamp) -> Result<(), CallError> {
    let queues = call.broker().queues();
    let session = &call.session;
    let name = &queue.name;
    let created =
        queue.settings.get(CREATED).and_then(|it| it.parse().ok()).map(Timestamp::from_millis);
    let replays_all = subscriptions::topics_of(call, queue)?.iter().all(|it| retains(it));
    let created = created.filter(|_| !replays_all);
    if created.is_some() && !is_set(&queue.settings, RETAIN_ACKED) {
        return Ok(queues.skip_messages(session, name, time).await?);
    }
    let mut starts = queues.find_since(session, name, time).await?;
    // A later start cannot be before the subscription, whose first messages may be in the tier.
    let is_near =
        |created: &Timestamp| Duration::from_millis(time.millis_since(*created)) < CLOCK_TOLERANCE;
    if let Some(created) = created.filter(is_near) {
        for (partition, first) in first_offsets(call, name, created).await? {
            starts.entry(partition).and_modify(|start| *start = first.max(*start));
        }
    }
    // A partition without a start was added during this call.
    let start = |source: &Source| starts.get(&source.id).copied().map(Start::Offset);
    queues.reset_queue(session, name, start, Some(0)).await?;
    Ok(())
}

/// Returns the first message that a subscription has had in each partition.
async fn first_offsets(
    call: &Call,
    name: &str,
    created: Timestamp,
) -> Result<Vec<(TopicPartition, Offset)>, CallError> {
    let queues = call.broker().queues();
    let session = &call.session;
    let planned = queues.reset_queue(session, name, |_| Some(Start::Time(created)), None).await?;
    let described = queues.describe_queue(session, name).await?;
    let mut offsets = Vec::new();
    for ((source, summary), (first, _)) in described.into_iter().zip(planned) {
        // The leader's clock may be behind that of the creation, but no open message may be skipped.
        offsets.push((source.id, summary?.first_offset.min(first.offset)));
    }
    Ok(offsets)
}

async fn seek_snapshot(call: &Call, queue: &str, name: &str) -> Result<(), CallError> {
    let (topic, _, snapshot) = snapshots::find(call, name).await?;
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
