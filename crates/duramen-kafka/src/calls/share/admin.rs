//! `DescribeShareGroupOffsets`, and the parts of `ListGroups`, `DeleteGroups` and
//! `IncrementalAlterConfigs` that concern share groups.

use duramen_broker::{BrokerError, QueueEdit};
use duramen_group::{GroupName, Refusal};
use duramen_metadata::Settings;
use duramen_queue::keys::{self, Retry};
use duramen_queue::{QueueError, Summary};
use tokio::task::coop::consume_budget;

use super::members::{has_members, state_name};
use super::{by_topic, create_or_alter, failure};
use crate::calls::{distinct, places};
use crate::context::Context;
use crate::error::{Failure, admin_code, code, partition_code};
use crate::format::RequestHeader;
use crate::format::signed;
use crate::messages::*;
use crate::{limits, settings};

/// Lists the queues that this node coordinates. Clients combine the lists of all nodes.
pub(crate) fn list(context: &Context) -> impl Iterator<Item = ListedGroup> {
    let groups = context.broker.groups().coordinated_queues(&context.session()).unwrap_or_default();
    groups.into_iter().map(|group| ListedGroup {
        group_id: group.to_string(),
        protocol_type: "share".to_owned(),
        group_state: state_name(context, &group),
        group_type: "share".to_owned(),
    })
}

/// Deletes a queue unless it has members, other workers or dead letters. This node must be the
/// coordinator. A queue with a retry delay was not made for Kafka's clients, and a repeated
/// deletion of a consumer group with its name must not remove it.
pub(crate) async fn delete(context: &Context, group: &GroupName) -> Result<(), BrokerError> {
    let (broker, session, name) = (&context.broker, context.session(), group.as_str());
    if broker.queues().known_queue(&session, name)?.is_some() {
        broker.metadata().refresh().await?;
    }
    let queue = broker.queues().look_up_queue(&session, name)?;
    let queue = queue
        .filter(|it| keys::RETRY.is(&it.settings, &Retry::AtOnce))
        .ok_or(BrokerError::Group(Refusal::UnknownGroup))?;
    let mut is_used = has_members(context, group);
    for (_, summary) in broker.queues().describe_queue(&session, name).await? {
        is_used |= summary.map(|it| it.leased > 0 || it.dead > 0 || !it.workers.is_empty())?;
    }
    if is_used {
        return Err(BrokerError::Group(Refusal::HasMembers));
    }
    broker.queues().delete_known_queue(&session, name, queue.id).await
}

/// Changes the settings of a group's queue. Setting a value creates a missing queue.
pub(crate) async fn configure(
    context: &Context,
    name: &str,
    (set, unset): (Settings, Vec<String>),
    validate_only: bool,
) -> Result<(), Failure> {
    let mut edit = QueueEdit { name: name.to_owned(), ..Default::default() };
    for (key, value) in set {
        edit.set.extend(settings::queue_key(&key, Some(&value))?.map(|key| (key, value)));
    }
    for key in unset {
        edit.unset.extend(settings::queue_key(&key, None)?);
    }
    let is_missing =
        matches!(context.broker.queues().known_queue(&context.session(), name), Ok(None));
    edit.dry_run = validate_only || (is_missing && edit.set.is_empty());
    create_or_alter(context, edit).await.map_err(|error| match error {
        BrokerError::Queue(QueueError::Invalid { .. } | QueueError::UnknownSetting { .. }) => {
            (code::INVALID_CONFIG, error.describe())
        }
        _ => (admin_code(&error), error.describe()),
    })
}

pub(crate) async fn describe_offsets(
    context: &Context,
    _: &RequestHeader,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let (mut groups, mut room) = (Vec::new(), limits::SHARE_DESCRIBED_PARTITIONS_MAX);
    for asked in distinct(request.groups, |it| it.group_id.clone()) {
        consume_budget().await;
        let found = find_offsets(context, &asked, &mut room).await;
        let answer = ShareOffsetsGroup { group_id: asked.group_id, ..Default::default() };
        groups.push(match found {
            Ok(topics) => ShareOffsetsGroup { topics, ..answer },
            Err((error_code, reason)) => {
                ShareOffsetsGroup { error_code, error_message: Some(reason), ..answer }
            }
        });
    }
    DescribeShareGroupOffsetsResponse { groups, ..Default::default() }
}

/// Returns the offsets of the requested partitions that the queue reads.
async fn find_offsets(
    context: &Context,
    asked: &ShareOffsetsRequestGroup,
    room: &mut usize,
) -> Result<Vec<ShareOffsetsTopic>, Failure> {
    let (broker, session) = (&context.broker, context.session());
    if broker.queues().look_up_queue(&session, &asked.group_id).map_err(failure)?.is_none() {
        return Ok(Vec::new());
    }
    if *room == 0 {
        return Err((code::INVALID_REQUEST, "describe fewer groups in one request".to_owned()));
    }
    let mut found =
        broker.queues().describe_queue(&session, &asked.group_id).await.map_err(failure)?;
    *room = room.saturating_sub(found.len());
    if let Some(only) = places(asked.topics.as_ref(), |it| (&it.topic_name, &it.partitions)) {
        found.retain(|(it, _)| only.contains(&(&*it.topic, it.id.partition.get().cast_signed())));
    }
    let mut names = broker.topics().topic_names(found.iter().map(|(source, _)| source.id.topic));
    names.retain(|_, name| context.is_topic_visible(name));
    let topics = by_topic(found.into_iter().map(|(source, summary)| (source.id, summary)), offsets);
    let topic = |(topic_id, partitions)| {
        Some(ShareOffsetsTopic { topic_name: names.remove(&topic_id)?, topic_id, partitions })
    };
    Ok(topics.filter_map(topic).collect())
}

fn offsets(partition_index: i32, summary: Result<Summary, BrokerError>) -> ShareOffsetsPartition {
    let answer = ShareOffsetsPartition { partition_index, ..Default::default() };
    match summary {
        Ok(Summary { first_offset, backlog, ready, leased, waiting, parked, .. }) => {
            let lag =
                [ready, leased, waiting, parked].into_iter().fold(backlog, u64::saturating_add);
            ShareOffsetsPartition {
                start_offset: signed(first_offset.get()),
                lag: signed(lag),
                ..answer
            }
        }
        Err(error) => ShareOffsetsPartition { error_code: partition_code(&error), ..answer },
    }
}
