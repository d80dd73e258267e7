//! `ShareFetch` and `ShareAcknowledge`.
//!
//! The broker forwards calls to the leaders, so the listener does not redirect clients after a
//! leader change. Clients would discard their pending acknowledgements if it did.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, OutputTopic, Receipt, ReceiveRequest, Received};
use duramen_env::panics::lock;
use duramen_group::GroupName;
use duramen_queue::limits::LEASE_MIN;
use duramen_queue::{Outcome, Policy, Settled, Take};
use duramen_types::{PartitionId, TopicId, TopicPartition};
use futures::future::join_all;

use super::{by_topic, member_key};
use crate::context::Context;
use crate::error::code;
use crate::format::{Records, RequestHeader};
use crate::messages::*;
use crate::share::{Acknowledgement, MemberKey, acquired_ranges, build_batches};
use crate::{limits, throttle};

/// Special values of the epoch in a request.
const OPENS: i32 = 0;
const CLOSES: i32 = -1;

/// The outcome of the messages of a closed session. Their leases expire, which counts as a failure.
/// Unlike a retry, this lets the queue isolate a message that crashes its workers.
const ABANDONED: Outcome<OutputTopic> = Outcome::Extend(Some(LEASE_MIN));

/// The partitions of a request, each with its acknowledgements.
type Listed = BTreeMap<TopicPartition, Vec<AcknowledgementBatch>>;

pub(crate) async fn fetch(
    context: &Context,
    _: &RequestHeader,
    request: ShareFetchRequest,
) -> ShareFetchResponse {
    let refused = |error_code| ShareFetchResponse { error_code, ..Default::default() };
    try_fetch(context, request).await.unwrap_or_else(refused)
}

async fn try_fetch(
    context: &Context,
    request: ShareFetchRequest,
) -> Result<ShareFetchResponse, i16> {
    let key = member_key(request.group_id.as_deref(), request.member_id.as_deref())?;
    authorize(context, &key.0)?;
    let (epoch, listed) = (request.share_session_epoch, listed(request.topics)?);
    let forgotten = forgotten(&request.forgotten_topics_data)?;
    if epoch == OPENS && listed.values().any(|batches| !batches.is_empty()) {
        return Err(code::INVALID_REQUEST);
    }
    let partitions = {
        let mut sessions = lock(&context.share.sessions);
        match epoch {
            OPENS => sessions.open(&key, context.session.name(), context.connection)?,
            _ => sessions.advance(
                &key,
                context.session.name(),
                (epoch != CLOSES).then_some(epoch),
            )?,
        }
        sessions.update_partitions(&key, listed.keys().copied(), &forgotten)?
    };
    let session = SessionCall::new(context, key);
    let codes = session.acknowledge(listed, epoch).await;
    let mut results: BTreeMap<_, _> = codes.keys().map(|id| (*id, Default::default())).collect();
    // Clients request no records if they only acknowledge, or only change the partitions.
    if epoch != CLOSES
        && !request.is_renew_ack
        && request.max_records > 0
        && throttle::may_fetch(context)
    {
        // The limit is never exceeded, which satisfies both acquire modes (KIP-1206).
        let take = Take {
            worker: session.key.1.as_str().to_owned(),
            messages_max: usize::try_from(request.max_records).unwrap_or(0),
            bytes_max: usize::try_from(request.max_bytes).unwrap_or(0),
            wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
            lease: None,
        };
        results.extend(session.receive(take, partitions).await);
    }
    for (id, result) in &mut results {
        result.acknowledge_error_code = codes.get(id).copied().unwrap_or(code::NONE);
    }
    let partition = |partition_index, it| ShareFetchedPartition { partition_index, ..it };
    let topic = |(topic_id, partitions)| ShareFetchedTopic { topic_id, partitions };
    Ok(ShareFetchResponse {
        acquisition_lock_timeout_ms: session.lease_ms(),
        responses: by_topic(results, partition).map(topic).collect(),
        ..Default::default()
    })
}

pub(crate) async fn acknowledge(
    context: &Context,
    _: &RequestHeader,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let refused = |error_code| ShareAcknowledgeResponse { error_code, ..Default::default() };
    try_acknowledge(context, request).await.unwrap_or_else(refused)
}

async fn try_acknowledge(
    context: &Context,
    request: ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, i16> {
    let key = member_key(request.group_id.as_deref(), request.member_id.as_deref())?;
    authorize(context, &key.0)?;
    let (epoch, listed) = (request.share_session_epoch, listed(request.topics)?);
    lock(&context.share.sessions).advance(
        &key,
        context.session.name(),
        (epoch != CLOSES).then_some(epoch),
    )?;
    let session = SessionCall::new(context, key);
    let codes = session.acknowledge(listed, epoch).await;
    let partition = |partition_index, error_code| AcknowledgedPartition {
        partition_index,
        error_code,
        ..Default::default()
    };
    let topic = |(topic_id, partitions)| AcknowledgedTopic { topic_id, partitions };
    Ok(ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: session.lease_ms(),
        responses: by_topic(codes, partition).map(topic).collect(),
        ..Default::default()
    })
}

/// Authorizes the use of a session. After a temporary error, the client opens a new one.
fn authorize(context: &Context, group: &GroupName) -> Result<(), i16> {
    context.authorize(Operation::Read, Resource::Queue(group.as_str())).map_err(|error| match error
    {
        BrokerError::Denied { .. } => code::GROUP_AUTHORIZATION_FAILED,
        _ => code::SHARE_SESSION_NOT_FOUND,
    })
}

/// Ends the sessions of a closed connection. If the node stops, their deliveries have not failed.
pub(crate) async fn close_share_sessions(context: &Context, is_stopping: bool) {
    let closed = lock(&context.share.sessions).disconnect(context.connection);
    let outcome = if is_stopping { Outcome::Release } else { ABANDONED };
    let calls = closed.iter().map(|(group, held)| return_messages(context, group, held, &outcome));
    drop(tokio::time::timeout(limits::STOP_WAIT, join_all(calls)).await);
}

/// Settles messages that no client will acknowledge. If this fails, their leases expire.
async fn return_messages(
    context: &Context,
    group: &GroupName,
    receipts: &[Receipt],
    outcome: &Outcome<OutputTopic>,
) {
    if receipts.is_empty() {
        return;
    }
    let settlements = receipts.iter().map(|receipt| (*receipt, outcome.clone())).collect();
    if let Err(error) =
        context.broker.queues().settle(&context.session(), group.as_str(), settlements).await
    {
        tracing::debug!(%group, %error, "could not return the messages of a share session");
    }
}

/// A request with a valid epoch.
struct SessionCall<'a> {
    context: &'a Context,
    key: MemberKey,
    /// The queue's lease; `None` if this node does not know the queue.
    lease: Option<Duration>,
}

impl<'a> SessionCall<'a> {
    fn new(context: &'a Context, key: MemberKey) -> Self {
        let queue =
            context.broker.queues().known_queue(&context.session(), key.0.as_str()).ok().flatten();
        let policy = queue.and_then(|queue| Policy::parse(&queue.name, &queue.settings).ok());
        Self { context, key, lease: policy.map(|policy| policy.lease) }
    }

    fn lease_ms(&self) -> i32 {
        i32::try_from(self.lease.unwrap_or_default().as_millis()).unwrap_or(i32::MAX)
    }

    /// Applies acknowledgements, and closes the session after its last request. Returns an error
    /// code for each partition.
    async fn acknowledge(&self, listed: Listed, epoch: i32) -> BTreeMap<TopicPartition, i16> {
        let sessions = &self.context.share.sessions;
        let (mut codes, mut found) = (BTreeMap::new(), Vec::new());
        for (id, batches) in listed {
            codes.insert(id, lock(sessions).find(&self.key, id, &batches, &mut found));
        }
        if !found.is_empty() {
            codes.extend(self.settle(found).await);
        }
        if epoch == CLOSES {
            let held = lock(sessions).close(&self.key);
            return_messages(self.context, &self.key.0, &held, &ABANDONED).await;
        }
        codes
    }

    /// Settles deliveries, and returns the partitions with an error.
    async fn settle(
        &self,
        found: Vec<(Receipt, Acknowledgement)>,
    ) -> BTreeMap<TopicPartition, i16> {
        let outcome = |acknowledgement| match acknowledgement {
            Acknowledgement::Accept => Outcome::DONE,
            Acknowledgement::Release => Outcome::Retry { delay: None, error: String::new() },
            Acknowledgement::Reject => Outcome::Reject { error: String::new() },
            Acknowledgement::Renew => Outcome::Extend(self.lease),
        };
        let settlements = found.iter().map(|&(receipt, it)| (receipt, outcome(it))).collect();
        let (broker, session) = (&self.context.broker, self.context.session());
        let results = match broker.queues().settle(&session, self.key.0.as_str(), settlements).await
        {
            Ok(results) => results,
            Err(BrokerError::UnknownQueue { .. }) => vec![Settled::LeaseLost; found.len()],
            // The session keeps the receipts, so that the client can retry.
            Err(error) => {
                return found.iter().map(|(it, _)| (it.partition, share_code(&error))).collect();
            }
        };
        let (mut errors, mut settled) = (BTreeMap::new(), Vec::with_capacity(found.len()));
        for ((receipt, acknowledgement), result) in found.into_iter().zip(results) {
            let renews = acknowledgement == Acknowledgement::Renew;
            let is_ok = result == Settled::Accepted || (result == Settled::AlreadyEnded && !renews);
            if !is_ok {
                errors.insert(receipt.partition, code::INVALID_RECORD_STATE);
            }
            settled.push((receipt, self.lease.filter(|_| renews && is_ok)));
        }
        lock(&self.context.share.sessions).settled(&self.key, &settled);
        errors
    }

    /// Leases messages of one of the partitions.
    async fn receive(
        &self,
        mut take: Take,
        partitions: BTreeSet<TopicPartition>,
    ) -> Option<(TopicPartition, ShareFetchedPartition)> {
        let Context { broker, account, share, .. } = self.context;
        let first = *partitions.first()?;
        take.messages_max = take.messages_max.min(lock(&share.sessions).room(&self.key));
        if take.messages_max == 0 || self.lease.is_none() {
            tokio::time::sleep(take.wait.min(limits::SHARE_FETCH_PAUSE)).await;
            return None;
        }
        let request = ReceiveRequest { partitions: Some(partitions), ..take.into() };
        match broker
            .queues()
            .receive(&self.context.session(), self.key.0.as_str(), &request, account)
            .await
        {
            Ok(received) => self.deliver(received?).await,
            // An error of one partition is enough for the client to refresh its metadata.
            Err(error) => {
                let (error_code, error_message) = (share_code(&error), Some(error.describe()));
                Some((
                    first,
                    ShareFetchedPartition { error_code, error_message, ..Default::default() },
                ))
            }
        }
    }

    /// Stores the receipts of leased messages in the session, and converts the messages.
    async fn deliver(
        &self,
        mut received: Received,
    ) -> Option<(TopicPartition, ShareFetchedPartition)> {
        // Batches cannot have the order of priorities.
        received.taken.deliveries.sort_by_key(|delivery| delivery.id.offset);
        let deliveries = &received.taken.deliveries;
        // If this fails, the leases expire until the record is a dead letter.
        let batches = build_batches(deliveries)?;
        let receipts: Vec<_> = deliveries.iter().map(|it| received.receipt(it.id)).collect();
        if !throttle::admit_fetched(self.context, batches.len())
            || !lock(&self.context.share.sessions).hold(&self.key, &receipts, received.taken.lease)
        {
            return_messages(self.context, &self.key.0, &receipts, &Outcome::Release).await;
            return None;
        }
        let fetched = ShareFetchedPartition {
            acquired_records: acquired_ranges(deliveries),
            records: Records::charged(vec![batches], Some(received.charge.into())),
            ..Default::default()
        };
        Some((received.source.id, fetched))
    }
}

/// Returns the code of a partition's error. Java consumers fail on most other codes.
const fn share_code(error: &BrokerError) -> i16 {
    match error {
        BrokerError::Denied { .. } => code::TOPIC_AUTHORIZATION_FAILED,
        _ => code::NOT_LEADER_OR_FOLLOWER,
    }
}

/// Merges the occurrences of each partition in a request.
fn listed(topics: Vec<ShareTopic>) -> Result<Listed, i16> {
    check_count(topics.iter().map(|topic| topic.partitions.len()).sum())?;
    let mut listed = Listed::new();
    for ShareTopic { topic_id, partitions } in topics {
        for SharePartition { partition_index, acknowledgement_batches: batches } in partitions {
            listed.entry(partition_id(topic_id, partition_index)).or_default().extend(batches);
        }
    }
    Ok(listed)
}

fn forgotten(topics: &[OwnedTopic]) -> Result<BTreeSet<TopicPartition>, i16> {
    check_count(topics.iter().map(|topic| topic.partitions.len()).sum())?;
    let ids = topics.iter().flat_map(|OwnedTopic { topic_id, partitions }| {
        partitions.iter().map(|index| partition_id(*topic_id, *index))
    });
    Ok(ids.collect())
}

const fn check_count(partitions: usize) -> Result<(), i16> {
    if partitions > limits::FETCH_PARTITIONS_MAX { Err(code::INVALID_REQUEST) } else { Ok(()) }
}

/// A negative number maps to a partition that does not exist.
const fn partition_id(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionId::new(index.cast_unsigned()) }
}
