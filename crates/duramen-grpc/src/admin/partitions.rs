//! The administrative calls that change partitions.

use duramen_broker::{Broker, BrokerError, PartitionName, Session};
use duramen_metadata::PartitionsRequest;
use duramen_proto::v1;
use duramen_types::{MetadataIndex, NodeId, Offset, PartitionId, TopicId};

use crate::translate;

pub(super) async fn add_partitions(
    broker: &Broker,
    session: &Session,
    request: v1::AddPartitionsRequest,
) -> Result<v1::AddPartitionsResponse, BrokerError> {
    broker.topics().wait_for_metadata(session, MetadataIndex::new(request.metadata_index)).await?;
    let (name, total) = (request.topic, request.partitions);
    let request = PartitionsRequest { name, total, ..PartitionsRequest::default() };
    let index = broker.topics().add_partitions(session, request, false).await?;
    Ok(v1::AddPartitionsResponse { metadata_index: index.get() })
}

pub(super) async fn move_leader(
    broker: &Broker,
    session: &Session,
    request: v1::MoveLeaderRequest,
) -> Result<v1::MoveLeaderResponse, BrokerError> {
    let name = PartitionName {
        topic: request.topic,
        topic_id: TopicId::NIL,
        partition: PartitionId::new(request.partition),
        metadata_index: MetadataIndex::new(request.metadata_index),
    };
    let index = broker.admin().move_leader(session, &name, NodeId::new(request.to)).await?;
    Ok(v1::MoveLeaderResponse { metadata_index: index.get() })
}

pub(super) async fn delete_records(
    broker: &Broker,
    session: &Session,
    request: v1::DeleteRecordsRequest,
) -> Result<v1::DeleteRecordsResponse, BrokerError> {
    let name = PartitionName {
        topic: request.topic,
        topic_id: translate::topic_id(&request.topic_id)?,
        partition: PartitionId::new(request.partition),
        metadata_index: MetadataIndex::new(request.metadata_index),
    };
    let first =
        broker.log().delete_records(session, &name, Some(Offset::new(request.before))).await?;
    let index = broker.topics().wait_for_metadata(session, name.metadata_index).await?;
    Ok(v1::DeleteRecordsResponse { log_start_offset: first.get(), metadata_index: index.get() })
}
