//! `ListOffsets`, `OffsetForLeaderEpoch` and `DeleteRecords`.

use duramen_broker::{BrokerError, Call, ListedOffset, OffsetReader, PartitionName, Position};
use duramen_types::{MetadataIndex, Offset, PartitionId, Timestamp, TopicId};
use tokio::task::coop::consume_budget;

use super::{epoch, isolation, term};
use crate::context::Context;
use crate::error::{code, partition_code};
use crate::faults;
use crate::format::RequestHeader;
use crate::format::signed;
use crate::messages::*;

/// Special timestamps for positions.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on the leader's own disk. Duramen has no other storage.
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in tiered storage.
const LATEST_TIERED: i64 = -5;

pub(super) async fn list_offsets(
    context: &Context,
    _: &RequestHeader,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for ListOffsetsTopic { name, partitions: asked } in request.topics {
        let mut partitions = Vec::with_capacity(asked.len());
        for asked in asked {
            consume_budget().await;
            partitions.push(list_offset(context, &name, &asked, request.isolation_level).await);
        }
        topics.push(ListOffsetsTopicResponse { name, partitions });
    }
    ListOffsetsResponse { topics, ..Default::default() }
}

async fn list_offset(
    context: &Context,
    topic: &str,
    asked: &ListOffsetsPartition,
    isolation_level: i8,
) -> ListOffsetsPartitionResponse {
    let partition_index = asked.partition_index;
    let answer = ListOffsetsPartitionResponse { partition_index, ..Default::default() };
    let position = match asked.timestamp {
        LATEST | LATEST_TIERED => Position::Last(0),
        EARLIEST | EARLIEST_LOCAL => Position::First,
        MAX_TIMESTAMP => Position::LatestTimestamp,
        timestamp if timestamp < 0 => {
            return ListOffsetsPartitionResponse {
                error_code: code::UNSUPPORTED_VERSION,
                ..answer
            };
        }
        timestamp => Position::Timestamp(Timestamp::from_millis(timestamp)),
    };
    let is_by_time = matches!(position, Position::Timestamp(_) | Position::LatestTimestamp);
    let listed = async {
        faults::refuse(context, Call::ListOffsets)?;
        let reader = open(context, topic, partition_index, asked.current_leader_epoch).await?;
        let reader = reader.with_isolation(isolation(isolation_level));
        let mut listed = reader.locate(position).await?;
        match (asked.timestamp, reader.last_tiered()) {
            (EARLIEST_LOCAL, _) => listed.offset = reader.first_local(),
            (LATEST_TIERED, Some(last)) => listed.offset = last,
            (LATEST_TIERED, None) => return Ok(None),
            _ => {}
        }
        // Clients order positions by their epochs, so an old record must not get the current one.
        let mut term = reader.epoch_at(listed.offset).await?;
        if term.is_none() && listed.offset >= listed.high_watermark {
            term = Some(listed.leader_epoch);
        }
        Ok::<_, BrokerError>(Some((listed, term)))
    };
    match listed.await {
        // No record is in a remote store.
        Ok(None) => answer,
        // There is no record with this timestamp or a later one.
        Ok(Some((ListedOffset { timestamp: None, .. }, _))) if is_by_time => answer,
        Ok(Some((listed, term))) => ListOffsetsPartitionResponse {
            offset: signed(listed.offset.get()),
            timestamp: listed.timestamp.map_or(-1, Timestamp::as_millis),
            leader_epoch: epoch(term),
            ..answer
        },
        Err(error) => ListOffsetsPartitionResponse { error_code: partition_code(&error), ..answer },
    }
}

pub(super) fn partition_name(topic: &str, partition: i32) -> PartitionName {
    PartitionName {
        topic: topic.to_owned(),
        topic_id: TopicId::NIL,
        // A negative number maps to a partition that does not exist.
        partition: PartitionId::new(u32::try_from(partition).unwrap_or(u32::MAX)),
        metadata_index: MetadataIndex::ZERO,
    }
}

/// Opens a partition that this node leads.
async fn open(
    context: &Context,
    topic: &str,
    partition: i32,
    known_epoch: i32,
) -> Result<OffsetReader, BrokerError> {
    let name = partition_name(topic, partition);
    let reader = context.broker.log().offset_reader(&context.session(), &name).await?;
    reader.check_epoch(term(known_epoch))?;
    Ok(reader)
}

pub(super) async fn offset_for_leader_epoch(
    context: &Context,
    _: &RequestHeader,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for OffsetForLeaderTopic { topic, partitions: asked } in request.topics {
        let mut partitions = Vec::with_capacity(asked.len());
        for asked in asked {
            consume_budget().await;
            partitions.push(epoch_end(context, &topic, &asked).await);
        }
        topics.push(OffsetForLeaderTopicResult { topic, partitions });
    }
    OffsetForLeaderEpochResponse { topics, ..Default::default() }
}

async fn epoch_end(
    context: &Context,
    topic: &str,
    asked: &OffsetForLeaderPartition,
) -> LeaderEpochEnd {
    let partition = asked.partition;
    let answer = LeaderEpochEnd { partition, ..Default::default() };
    let found = async {
        let reader = open(context, topic, partition, asked.current_leader_epoch).await?;
        let Some(wanted) = term(asked.leader_epoch) else { return Ok(None) };
        reader.epoch_end(wanted).await
    };
    match found.await {
        Ok(Some((term, end))) => LeaderEpochEnd {
            leader_epoch: epoch(Some(term)),
            end_offset: signed(end.get()),
            ..answer
        },
        Ok(None) => answer,
        Err(error) => LeaderEpochEnd { error_code: partition_code(&error), ..answer },
    }
}

pub(super) async fn delete_records(
    context: &Context,
    _: &RequestHeader,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for DeleteRecordsTopic { name, partitions: asked } in request.topics {
        let mut partitions = Vec::with_capacity(asked.len());
        for DeleteRecordsPartition { partition_index, offset } in asked {
            consume_budget().await;
            let partition = partition_name(&name, partition_index);
            // -1 stands for the high watermark.
            let before = match offset {
                -1 => None,
                offset => Some(Offset::new(u64::try_from(offset).unwrap_or(u64::MAX))),
            };
            let deleted = delete_before(context, &partition, before).await;
            let error_code = deleted.err().unwrap_or(code::NONE);
            let low_watermark = deleted.map_or(-1, |first| signed(first.get()));
            let result =
                DeleteRecordsPartitionResult { partition_index, low_watermark, error_code };
            partitions.push(result);
        }
        topics.push(DeleteRecordsTopicResult { name, partitions });
    }
    DeleteRecordsResponse { topics, ..Default::default() }
}

/// Refuses a compacted topic, so that a tool's button for emptying topics erases no state.
async fn delete_before(
    context: &Context,
    partition: &PartitionName,
    before: Option<Offset>,
) -> Result<Offset, i16> {
    let (log, session) = (context.broker.log(), context.session());
    if !log.allows_deletion(&session, partition).await.map_err(|it| partition_code(&it))? {
        return Err(code::POLICY_VIOLATION);
    }
    log.delete_records(&session, partition, before).await.map_err(|it| partition_code(&it))
}
