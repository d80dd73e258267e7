//! The calls of transactional producers.
//!
//! In version 2 of transactions (KIP-890), writes add their participants, and each transaction ends
//! its epoch. Clients select this with the versions of their calls.

pub(super) mod admin;

use duramen_auth::{Operation, Resource};
use duramen_broker::{BrokerError, Joined, Membership, PartitionName};
use duramen_group::classic::ClassicError;
use duramen_group::{GroupName, InstanceId, MemberId, OffsetCommit, Refusal};
use duramen_record::BatchHeader;
use duramen_transaction::{Producer, TransactionalId, Verdict};
use duramen_types::{Offset, ProducerEpoch, ProducerId};
use futures::future::join_all;

use super::groups::{Found, authorize, find};
use super::offsets::partition_name;
use super::term;
use crate::context::Context;
use crate::error::{code, coordinator_code, group_code};
use crate::format::{RequestHeader, signed};
use crate::limits;
use crate::messages::*;

/// The first versions of the calls that use version 2 of transactions.
const PRODUCE_ADDS: i16 = 12;
const OFFSET_COMMIT_ADDS: i16 = 5;
const END_RENEWS: i16 = 5;

fn producer(id: i64, epoch: i16) -> Option<Producer> {
    let epoch = ProducerEpoch::new(u16::try_from(epoch).ok()?);
    Some(Producer { id: ProducerId::new(u64::try_from(id).ok()?), epoch })
}

fn producer_fields(producer: Producer) -> (i64, i16) {
    (signed(producer.id.get()), producer.epoch.get().cast_signed())
}

/// Returns the error code, the producer id and the epoch of a response.
fn response_fields(result: Result<Producer, i16>) -> (i16, i64, i16) {
    let (id, epoch) = result.map_or((-1, -1), producer_fields);
    (result.err().unwrap_or(code::NONE), id, epoch)
}

/// Authorizes and converts the fields that identify a transactional producer.
fn identify(
    context: &Context,
    id: &str,
    producer_id: i64,
    epoch: i16,
) -> Result<(TransactionalId, Producer), i16> {
    authorize(context, Operation::Write, Resource::TransactionalId(id))?;
    let id = TransactionalId::new(id).ok_or(code::INVALID_REQUEST)?;
    Ok((id, producer(producer_id, epoch).ok_or(code::INVALID_PRODUCER_ID_MAPPING)?))
}

/// `InitProducerId` with a transactional id.
pub(super) async fn init(
    context: &Context,
    header: &RequestHeader,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let issued = async {
        let id = request.transactional_id.as_deref().and_then(TransactionalId::new);
        let id = id.ok_or(code::INVALID_REQUEST)?;
        let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
        let (session, expected) =
            (context.session(), producer(request.producer_id, request.producer_epoch));
        let issued = context
            .broker
            .transactions()
            .init_transactions(&session, &id, timeout_ms, expected)
            .await;
        issued.map_err(|error| coordinator_code(&error, header.version >= 4))
    };
    let (error_code, producer_id, producer_epoch) = response_fields(issued.await);
    InitProducerIdResponse { error_code, producer_id, producer_epoch, ..Default::default() }
}

/// Joins the partitions of a produce request to its transaction. Returns a result for each of them.
pub(super) async fn join(
    context: &Context,
    version: i16,
    id: &TransactionalId,
    topics: &[TopicProduceData],
) -> Vec<Result<Option<Joined>, BrokerError>> {
    let all =
        topics.iter().flat_map(|topic| topic.partition_data.iter().map(move |it| (topic, it)));
    let (all, mut results) = (all.collect::<Vec<_>>(), Vec::new());
    for some in all.chunks(limits::JOINS_IN_PARALLEL) {
        let mut joins = Vec::with_capacity(some.len());
        for (topic, partition) in some {
            joins.push(join_partition(context, (id, version >= PRODUCE_ADDS), topic, partition));
        }
        results.extend(join_all(joins).await);
    }
    results
}

async fn join_partition(
    context: &Context,
    (id, may_add): (&TransactionalId, bool),
    topic: &TopicProduceData,
    partition: &PartitionProduceData,
) -> Result<Option<Joined>, BrokerError> {
    // Invalid batches are rejected when they are queued.
    let header = partition.records.as_ref().and_then(|it| BatchHeader::parse(it).ok());
    let header = header.filter(|header| header.attributes.is_transactional());
    let Some(stamp) = header.and_then(|header| header.producer) else {
        context.session.authorize(Operation::Write, Resource::TransactionalId(id.as_str()))?;
        return Ok(None);
    };
    let producer = Producer { id: stamp.id, epoch: stamp.epoch };
    let name =
        PartitionName { topic_id: topic.topic_id, ..partition_name(&topic.name, partition.index) };
    let membership = Membership { id: id.clone(), producer, may_add };
    let transactions = context.broker.transactions();
    transactions.join_transaction(&context.session(), &membership, &name).await.map(Some)
}

fn find_all(
    context: &Context,
    coordinator_key: &str,
    operation: Result<Operation, i16>,
    topics: impl Iterator<Item = TransactionTopic>,
) -> Found {
    let topics = topics.map(|TransactionTopic { name, partitions }| {
        let allowed = operation.and_then(|it| authorize(context, it, Resource::Topic(&name)));
        let find =
            |index| (index, allowed.and_then(|()| find(context, coordinator_key, &name, index)));
        let partitions = partitions.into_iter().map(find).collect();
        (name, partitions)
    });
    topics.collect()
}

/// Returns the code of each partition. `result` applies to those that were found.
fn codes(found: Found, result: Result<(), i16>) -> Vec<OffsetCommitResponseTopic> {
    let partition = |(partition_index, id): (i32, Result<_, i16>)| OffsetCommitResponsePartition {
        partition_index,
        error_code: id.and(result).err().unwrap_or(code::NONE),
    };
    let topics = found.into_iter().map(|(name, partitions)| OffsetCommitResponseTopic {
        name,
        partitions: partitions.into_iter().map(partition).collect(),
    });
    topics.collect()
}

pub(super) async fn add_partitions(
    context: &Context,
    header: &RequestHeader,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let who =
        identify(context, &request.transactional_id, request.producer_id, request.producer_epoch);
    let operation = who.as_ref().map(|_| Operation::Write).map_err(|code| *code);
    let found = find_all(context, &request.transactional_id, operation, request.topics.into_iter());
    let ids: Result<Vec<_>, _> = found.iter().flat_map(|(_, all)| all).map(|(_, id)| *id).collect();
    let result = match (who, ids) {
        (Ok(who), Ok(ids)) => {
            let added = context
                .broker
                .transactions()
                .add_transaction_partitions(&context.session(), who, ids)
                .await;
            added.map_err(|error| coordinator_code(&error, header.version >= 2))
        }
        _ => Err(code::OPERATION_NOT_ATTEMPTED),
    };
    AddPartitionsToTxnResponse { topics: codes(found, result), ..Default::default() }
}

pub(super) async fn add_offsets(
    context: &Context,
    header: &RequestHeader,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let added = async {
        let who = identify(
            context,
            &request.transactional_id,
            request.producer_id,
            request.producer_epoch,
        )?;
        let group = GroupName::new(&request.group_id).ok_or(code::INVALID_GROUP_ID)?;
        let added = context
            .broker
            .transactions()
            .add_transaction_group(&context.session(), who, &group)
            .await;
        added.map_err(|error| coordinator_code(&error, header.version >= 2))
    };
    AddOffsetsToTxnResponse {
        error_code: added.await.err().unwrap_or(code::NONE),
        ..Default::default()
    }
}

pub(super) async fn end(
    context: &Context,
    header: &RequestHeader,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let ended = async {
        let who = identify(
            context,
            &request.transactional_id,
            request.producer_id,
            request.producer_epoch,
        )?;
        let verdict = if request.committed { Verdict::Commit } else { Verdict::Abort };
        let renews = header.version >= END_RENEWS;
        let ended = context
            .broker
            .transactions()
            .end_transaction(&context.session(), who, verdict, renews)
            .await;
        ended.map_err(|error| coordinator_code(&error, header.version >= 2))
    };
    let (error_code, producer_id, producer_epoch) = response_fields(ended.await);
    EndTxnResponse { error_code, producer_id, producer_epoch, ..Default::default() }
}

pub(super) async fn commit_offsets(
    context: &Context,
    header: &RequestHeader,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let who =
        identify(context, &request.transactional_id, request.producer_id, request.producer_epoch);
    let allowed = who
        .as_ref()
        .map_err(|code| *code)
        .and_then(|_| authorize(context, Operation::Read, Resource::Group(&request.group_id)));
    let topics = request.topics.iter().map(|topic| TransactionTopic {
        name: topic.name.clone(),
        partitions: topic.partitions.iter().map(|it| it.partition_index).collect(),
    });
    let mut found = find_all(context, &request.group_id, allowed.map(|()| Operation::Read), topics);
    let mut offsets = Vec::new();
    let asked = request.topics.iter().flat_map(|topic| &topic.partitions);
    for (asked, (_, id)) in asked.zip(found.iter_mut().flat_map(|(_, all)| all)) {
        match (*id, u64::try_from(asked.committed_offset)) {
            (Ok(partition), Ok(offset)) => offsets.push(OffsetCommit {
                partition,
                offset: Offset::new(offset),
                leader_epoch: term(asked.committed_leader_epoch),
                metadata: asked.committed_metadata.clone().unwrap_or_default().into(),
            }),
            (Ok(_), Err(_)) => *id = Err(code::OFFSET_OUT_OF_RANGE),
            (Err(_), _) => {}
        }
    }
    let staged = async {
        let (id, producer) = who?;
        let membership = Membership { id, producer, may_add: header.version >= OFFSET_COMMIT_ADDS };
        let group = GroupName::new(&request.group_id).ok_or(code::INVALID_GROUP_ID)?;
        let member = MemberId::new(&request.member_id);
        let instance = request.group_instance_id.as_deref().and_then(InstanceId::new);
        let (session, sender) =
            (context.session(), (member.as_ref(), instance.as_ref(), request.generation_id));
        for part in offsets.chunks(duramen_broker::limits::COMMIT_OFFSETS_MAX) {
            let staged = context.broker.transactions().stage_offsets(
                &session,
                (&membership, &group),
                sender,
                part.to_vec(),
            );
            staged.await.map_err(|error| stage_code(&error))?;
        }
        Ok(())
    };
    let result = staged.await;
    TxnOffsetCommitResponse { topics: codes(found, result), ..Default::default() }
}

const fn stage_code(error: &BrokerError) -> i16 {
    match error {
        // Producers treat the usual code as fatal.
        BrokerError::Classic(ClassicError::Rebalancing) => code::COORDINATOR_LOADING,
        BrokerError::Group(Refusal::UnknownGroup) => code::ILLEGAL_GENERATION,
        _ => group_code(error),
    }
}
