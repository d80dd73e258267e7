//! `OffsetFetch`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use duramen_auth::{Operation, Resource};
use duramen_broker::BrokerError;
use duramen_group::{CommittedOffset, GroupName};
use duramen_types::TopicPartition;
use tokio::task::coop::consume_budget;

use super::groups::{Found, authorize, find};
use super::{distinct, epoch};
use crate::context::Context;
use crate::error::{code, group_code};
use crate::format::{RequestHeader, signed};
use crate::messages::*;
use crate::relay::read_at_coordinator;

pub(super) async fn offset_fetch(
    context: &Context,
    header: &RequestHeader,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if context.is_librdkafka.load(Ordering::Relaxed) && request.groups.len() <= 1 {
        return answer_librdkafka(context, header, request).await;
    }
    answer_here(context, header, request).await
}

/// Avoids `NOT_COORDINATOR` where it can, because that crashes librdkafka's admin client.
async fn answer_librdkafka(
    context: &Context,
    header: &RequestHeader,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let (group, asked) = match request.groups.first() {
        Some(only) => (&only.group_id, &only.topics),
        None => (&request.group_id, &request.topics),
    };
    let here = || answer_here(context, header, request.clone());
    let mut answer =
        read_at_coordinator(context, header, group, &request, here, lacks_coordinator).await;
    let (error_code, topics) = match answer.groups.first_mut() {
        Some(only) => (&mut only.error_code, &mut only.topics),
        None => (&mut answer.error_code, &mut answer.topics),
    };
    if ![code::NOT_COORDINATOR, code::COORDINATOR_LOADING].contains(error_code) {
        return answer;
    }
    // A consumer needs the true code to leave this node, and always names its partitions.
    if asked.is_some() {
        make_librdkafka_retry(topics);
    } else {
        *error_code = code::COORDINATOR_LOADING;
    }
    answer
}

fn lacks_coordinator(answer: &OffsetFetchResponse) -> bool {
    let error_code = answer.groups.first().map_or(answer.error_code, |only| only.error_code);
    error_code == code::NOT_COORDINATOR
}

/// After `NOT_COORDINATOR`, librdkafka finds the new coordinator, but asks it only if an offset was
/// unstable. Otherwise it never reads the partitions. Sarama needs the true code in each partition.
/// The same mark keeps it asking after `COORDINATOR_LOADING`.
fn make_librdkafka_retry(topics: &mut [OffsetFetchResponseTopic]) {
    /// Means "ask for the committed offset". After -1, librdkafka would apply `auto.offset.reset`
    /// if its assignment has changed during the request.
    const OFFSET_STORED: i64 = -1000;
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = code::UNSTABLE_OFFSET_COMMIT;
        partition.committed_offset = OFFSET_STORED;
    }
}

async fn answer_here(
    context: &Context,
    header: &RequestHeader,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if header.version < 8 {
        let OffsetFetchResponseGroup { topics, error_code, .. } =
            fetch_offsets(context, request.group_id, request.topics, request.require_stable).await;
        // Version 1 has no top-level error code, so each partition repeats it.
        return OffsetFetchResponse { topics, error_code, ..Default::default() };
    }
    let asked = distinct(request.groups, |it| it.group_id.clone());
    let mut groups = Vec::with_capacity(asked.len());
    for OffsetFetchRequestGroup { group_id, topics, .. } in asked {
        consume_budget().await;
        groups.push(fetch_offsets(context, group_id, topics, request.require_stable).await);
    }
    OffsetFetchResponse { groups, ..Default::default() }
}

async fn fetch_offsets(
    context: &Context,
    group_id: String,
    asked: Option<Vec<OffsetFetchRequestTopic>>,
    require_stable: bool,
) -> OffsetFetchResponseGroup {
    let Some(asked) = asked else {
        let (topics, error_code) =
            match read_offsets(context, &group_id, None, require_stable).await {
                Ok(found) => (all_offsets(context, &found), code::NONE),
                Err(error) => (Vec::new(), group_code(&error)),
            };
        return OffsetFetchResponseGroup { group_id, topics, error_code };
    };
    // A second look-up could find a topic whose offsets were not read.
    let named = find_named(context, &group_id, asked);
    let read = read_named(context, &group_id, &named, require_stable).await;
    let partition = |(index, id): (i32, Result<TopicPartition, i16>)| match (&read, id) {
        (Err(code), _) => committed_partition(index, None, *code),
        (Ok(found), Ok(id)) => found_partition(index, found.get(&id)),
        (Ok(_), Err(code::UNKNOWN_TOPIC_OR_PARTITION)) => {
            committed_partition(index, None, code::NONE)
        }
        (Ok(_), Err(code)) => committed_partition(index, None, code),
    };
    let mut topics = Vec::new();
    for (name, partitions) in named {
        let partitions = partitions.into_iter().map(partition).collect();
        topics.push(OffsetFetchResponseTopic { name, partitions });
    }
    let error_code = read.err().unwrap_or(code::NONE);
    OffsetFetchResponseGroup { group_id, topics, error_code }
}

fn find_named(context: &Context, group: &str, asked: Vec<OffsetFetchRequestTopic>) -> Found {
    let mut named = Found::new();
    for topic in distinct(asked, |it| it.name.clone()) {
        let allowed = authorize(context, Operation::Describe, Resource::Topic(&topic.name));
        let mut partitions = Vec::new();
        for index in distinct(topic.partition_indexes, |index| *index) {
            let id = allowed.and_then(|()| find(context, group, &topic.name, index));
            partitions.push((index, id));
        }
        named.push((topic.name, partitions));
    }
    named
}

/// Reads the offsets of the partitions that exist. Fails if this node cannot tell which do, because a
/// consumer that gets no offset applies `auto.offset.reset`.
async fn read_named(
    context: &Context,
    group: &str,
    named: &Found,
    require_stable: bool,
) -> Result<Offsets, i16> {
    let mut ids = BTreeSet::new();
    for (_, id) in named.iter().flat_map(|(_, partitions)| partitions) {
        match *id {
            Ok(id) => drop(ids.insert(id)),
            Err(code @ (code::NOT_COORDINATOR | code::COORDINATOR_LOADING)) => return Err(code),
            Err(_) => {}
        }
    }
    let read = read_offsets(context, group, Some(&ids), require_stable).await;
    read.map_err(|error| group_code(&error))
}

/// The committed offsets of a group. `None` stands for one that an open transaction may change.
type Offsets = BTreeMap<TopicPartition, Option<CommittedOffset>>;

async fn read_offsets(
    context: &Context,
    group: &str,
    partitions: Option<&BTreeSet<TopicPartition>>,
    require_stable: bool,
) -> Result<Offsets, BrokerError> {
    let Some(group) = GroupName::new(group) else { return Ok(Offsets::new()) };
    let (broker, session) = (&context.broker, context.session());
    // In this order, the offsets include each transaction that has ended before the first call.
    let unstable = match require_stable {
        true => broker.groups().unstable_offsets(&session, &group).await?,
        false => BTreeSet::new(),
    };
    let committed = broker.groups().committed_offsets(&session, &group, partitions).await?;
    let committed = committed.into_iter().map(|(id, offset)| (id, Some(offset)));
    Ok(committed.chain(unstable.into_iter().map(|id| (id, None))).collect())
}

fn found_partition(
    index: i32,
    found: Option<&Option<CommittedOffset>>,
) -> OffsetFetchResponsePartition {
    match found {
        Some(None) => committed_partition(index, None, code::UNSTABLE_OFFSET_COMMIT),
        found => committed_partition(index, found.and_then(Option::as_ref), code::NONE),
    }
}

fn committed_partition(
    partition_index: i32,
    committed: Option<&CommittedOffset>,
    error_code: i16,
) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: committed.map_or(-1, |it| signed(it.offset.get())),
        committed_leader_epoch: epoch(committed.and_then(|it| it.leader_epoch)),
        metadata: Some(committed.map(|it| it.metadata.to_string()).unwrap_or_default()),
        error_code,
    }
}

/// Returns all offsets of a group whose topics exist.
fn all_offsets(context: &Context, found: &Offsets) -> Vec<OffsetFetchResponseTopic> {
    let names = context.broker.topics().topic_names(found.keys().map(|id| id.topic));
    let mut topics: BTreeMap<&String, Vec<OffsetFetchResponsePartition>> = BTreeMap::new();
    for (id, committed) in found {
        if let (Some(name), Ok(index)) = (names.get(&id.topic), i32::try_from(id.partition.get())) {
            let partition = found_partition(index, Some(committed));
            topics.entry(name).or_default().push(partition);
        }
    }
    let topic = |(name, partitions): (&String, _)| OffsetFetchResponseTopic {
        name: name.clone(),
        partitions,
    };
    topics.into_iter().map(topic).collect()
}
