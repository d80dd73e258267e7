//! `Fetch`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::limits::FETCH_WAIT_MAX;
use duramen_broker::{BrokerError, FetchLimits, FetchTarget, Fetched, Isolation, PartitionName};
use duramen_env::Boxed;
use duramen_metadata::is_topic_name;
use duramen_types::{MetadataIndex, Offset, PartitionId, TopicId};
use tokio::time::Instant;

use super::produce::{current_leader, endpoints};
use super::{isolation, node_id, term};
use crate::context::Context;
use crate::error::{code, topic_code};
use crate::faults::{self, ResponseFault};
use crate::fetch_session::{Session, is_referral_or_error};
use crate::format::Records;
use crate::format::signed;
use crate::messages::*;
use crate::{limits, throttle};

pub(super) async fn fetch(
    context: &Context,
    version: i16,
    mut request: FetchRequest,
) -> (FetchResponse, ResponseFault) {
    let session = match prepare(context, version, &mut request) {
        Ok(session) => session,
        Err(error_code) => {
            return (FetchResponse { error_code, ..Default::default() }, ResponseFault::default());
        }
    };
    let Some(mut session) = session else {
        let topics = std::mem::take(&mut request.topics);
        let deadline = deadline(&request, topics.iter().all(|it| it.partitions.is_empty()));
        return read(context, &request, topics, deadline, Box::pin(std::future::pending())).await;
    };
    let (mut response, fault) = read_session(context, &request, &mut session).await;
    context.fetch_session.put_back(session, &mut response);
    (response, fault)
}

/// Java's consumer ends its session with a fetch without partitions, and waits for it.
fn deadline(request: &FetchRequest, is_empty: bool) -> Instant {
    let wait_ms =
        if is_empty || request.min_bytes <= 0 { 0 } else { positive(request.max_wait_ms) };
    Instant::now() + Duration::from_millis(wait_ms).min(FETCH_WAIT_MAX)
}

fn positive(number: i32) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Reads the partitions of a session that do not rest, and starts again when another one has news.
async fn read_session(
    context: &Context,
    request: &FetchRequest,
    session: &mut Session,
) -> (FetchResponse, ResponseFault) {
    let deadline = deadline(request, session.is_empty());
    loop {
        // A fetch that waits for several batches would count them again at each start.
        let topics = match request.min_bytes {
            ..=1 => session.partitions_to_read(|(id, name), asked, log_start| {
                let target = target((name, *id), asked, Isolation::Uncommitted, Arc::default());
                context
                    .broker
                    .log()
                    .watch_partition(&target, Offset::new(u64::try_from(log_start).ok()?))
            }),
            _ => session.all_partitions(),
        };
        let mut has_news = false;
        let news = Box::pin(async {
            session.wait_for_news().await;
            has_news = true;
        });
        let (response, fault) = read(context, request, topics, deadline, news).await;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        if !has_news
            || partitions.any(|it| is_referral_or_error(it) || !it.records.is_empty())
            || Instant::now() >= deadline
        {
            return (response, fault);
        }
    }
}

/// Lists each partition to read once. Returns an error code if the whole request is rejected.
fn prepare(
    context: &Context,
    version: i16,
    request: &mut FetchRequest,
) -> Result<Option<Session>, i16> {
    let partitions: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    if partitions > limits::FETCH_PARTITIONS_MAX {
        return Err(code::INVALID_REQUEST);
    }
    remove_repetitions(&mut request.topics);
    context.fetch_session.take(request, version)
}

async fn read(
    context: &Context,
    request: &FetchRequest,
    topics: Vec<FetchTopic>,
    deadline: Instant,
    interrupted: Boxed<'_>,
) -> (FetchResponse, ResponseFault) {
    if !throttle::may_fetch(context) {
        return Default::default();
    }
    let isolation = isolation(request.isolation_level);
    let rack = &Arc::from(request.rack_id.as_str());
    let targets = topics.iter().flat_map(|FetchTopic { topic, topic_id, partitions }| {
        partitions.iter().map(move |it| target((topic, *topic_id), it, isolation, Arc::clone(rack)))
    });
    let targets: Vec<FetchTarget> = targets.collect();
    let wanted = FetchLimits {
        bytes_max: positive(request.max_bytes).max(1),
        bytes_min: positive(request.min_bytes),
        wait_max: deadline.saturating_duration_since(Instant::now()),
    };
    let (fetched, fault) = faults::fetch_many(context, targets, wanted, interrupted).await;
    let batches = fetched.iter().flatten().flat_map(|part| &part.batches);
    if !throttle::admit_fetched(context, batches.map(bytes::Bytes::len).sum()) {
        return (FetchResponse::default(), fault);
    }
    let node_endpoints =
        endpoints(context.side, fetched.iter().filter_map(|part| part.as_ref().err()));
    let reads_committed = isolation == Isolation::Committed;
    let mut fetched = fetched.into_iter();
    let topics = topics.into_iter().map(|FetchTopic { topic, topic_id, partitions }| {
        let answers = partitions.iter().zip(&mut fetched);
        let partitions = answers
            .map(|(asked, fetched)| partition(asked.partition, topic_id, fetched, reads_committed))
            .collect();
        FetchableTopicResponse { topic, topic_id, partitions }
    });
    let responses = topics.collect();
    (FetchResponse { responses, node_endpoints, ..Default::default() }, fault)
}

/// Keeps the first occurrence of each partition. Clients may list a topic several times.
fn remove_repetitions(topics: &mut [FetchTopic]) {
    let mut seen = BTreeMap::<_, BTreeSet<_>>::new();
    for FetchTopic { topic, topic_id, partitions } in topics {
        let seen = seen.entry((*topic_id, topic.as_str())).or_default();
        partitions.retain(|asked| seen.insert(asked.partition));
    }
}

fn target(
    (name, topic_id): (&str, TopicId),
    asked: &FetchPartition,
    isolation: Isolation,
    rack: Arc<str>,
) -> FetchTarget {
    // A negative number maps to a partition that does not exist.
    let partition = PartitionId::new(u32::try_from(asked.partition).unwrap_or(u32::MAX));
    FetchTarget {
        partition: PartitionName {
            // An invalid name can be long, and would be copied for each partition.
            topic: if is_topic_name(name) { name.to_owned() } else { String::new() },
            topic_id,
            partition,
            metadata_index: MetadataIndex::ZERO,
        },
        isolation,
        rack,
        leader_epoch: term(asked.current_leader_epoch),
        // A negative offset maps to `u64::MAX`, which is also out of range.
        offset: Offset::new(u64::try_from(asked.fetch_offset).unwrap_or(u64::MAX)),
        bytes_max: u64::try_from(asked.partition_max_bytes).unwrap_or(0).max(1),
    }
}

fn partition(
    partition_index: i32,
    topic_id: TopicId,
    fetched: Result<Fetched, BrokerError>,
    reads_committed: bool,
) -> PartitionData {
    match fetched {
        Ok(fetched) => {
            let aborted = fetched.stability.aborted.iter().map(|range| AbortedTransaction {
                producer_id: signed(range.producer.get()),
                first_offset: signed(range.first_offset.get()),
            });
            let mut aborted: Vec<_> = aborted.collect();
            aborted.sort_unstable_by_key(|it| it.first_offset);
            PartitionData {
                partition_index,
                high_watermark: signed(fetched.stability.high_watermark.get()),
                last_stable_offset: signed(fetched.stability.last_stable_offset.get()),
                log_start_offset: signed(fetched.log_start_offset.get()),
                aborted_transactions: reads_committed.then_some(aborted),
                preferred_read_replica: fetched.nearer_node.map_or(-1, node_id),
                records: Records::charged(fetched.batches, fetched.charge),
                ..Default::default()
            }
        }
        Err(error) => PartitionData {
            partition_index,
            error_code: topic_code(&error, topic_id),
            high_watermark: -1,
            aborted_transactions: reads_committed.then(Vec::new),
            current_leader: current_leader(&error),
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_topic_name_is_not_compared_for_each_partition() {
        let partitions = vec![FetchPartition::default(); 50_000];
        let topic = FetchTopic { topic: "x".repeat(4 << 20), partitions, ..Default::default() };
        let mut topics = [topic.clone(), topic];
        let started = Instant::now();
        remove_repetitions(&mut topics);
        assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
        assert_eq!(topics.map(|topic| topic.partitions.len()), [1, 0]);
    }
}
