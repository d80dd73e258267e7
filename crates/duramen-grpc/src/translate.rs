//! Conversion between wire messages and the broker's requests.

use bytes::Bytes;
use duramen_broker::labels::servicebus::STATUS;
use duramen_broker::{
    BrokerError, ClusterDescription, ListedOffset, PlainRecord, Position, ProducePayload, Produced,
    ReplacementDescription, ReplacementState, TopicDescription,
};
use duramen_metadata::{TopicEdit, TopicRequest};
use duramen_proto::v1;
use duramen_record::ProducerStamp;
use duramen_types::{
    FeatureLevel, MetadataIndex, NodeId, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp,
    TopicId, label,
};

use crate::error;

/// Returns the error for an invalid field.
pub(crate) fn invalid(field: &'static str, rule: &str) -> BrokerError {
    BrokerError::InvalidRequest { field, rule: rule.to_owned() }
}

/// Parses a topic id. An empty one is the nil id.
pub(crate) fn topic_id(bytes: &[u8]) -> Result<TopicId, BrokerError> {
    if bytes.is_empty() {
        return Ok(TopicId::NIL);
    }
    TopicId::from_slice(bytes).ok_or_else(|| invalid("topic_id", "must have 16 bytes or be empty"))
}

pub(crate) fn topic_id_to_wire(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

pub(crate) fn position(position: Option<v1::FetchPosition>) -> Result<Position, BrokerError> {
    use v1::fetch_position::Position as Wire;
    match position.and_then(|position| position.position) {
        Some(Wire::Offset(offset)) => Ok(Position::Offset(Offset::new(offset))),
        Some(Wire::Timestamp(time)) => Ok(Position::Timestamp(Timestamp::from_millis(time))),
        Some(Wire::First(_)) => Ok(Position::First),
        Some(Wire::Last(count)) => Ok(Position::Last(count)),
        None => Err(invalid("position", "must be an offset, a timestamp, first or last")),
    }
}

pub(crate) fn payload(request: &mut v1::ProduceRequest) -> Result<ProducePayload, BrokerError> {
    use v1::produce_request::Payload;
    match request.payload.take() {
        Some(Payload::Batches(batches)) => Ok(ProducePayload::Batches(batches)),
        Some(Payload::Records(list)) if list.is_cut() => {
            let max = duramen_proto::limits::RECORD_ITEMS_MAX;
            Err(invalid("records", &format!("can contain at most {max} records and headers")))
        }
        Some(Payload::Records(list)) => {
            if list.records.is_empty() {
                return Err(invalid("records", "must contain at least one record"));
            }
            let records = list.records.into_iter().map(record_from_wire).collect();
            Ok(ProducePayload::Records { records, producer: producer(request)? })
        }
        None => Err(invalid("payload", "must be batches or records")),
    }
}

fn producer(request: &v1::ProduceRequest) -> Result<Option<ProducerStamp>, BrokerError> {
    if request.producer_id == 0 {
        return Ok(None);
    }
    let epoch = u16::try_from(request.producer_epoch)
        .ok()
        .filter(|epoch| *epoch <= i16::MAX.unsigned_abs())
        .ok_or_else(|| invalid("producer_epoch", "must be less than 32,768"))?;
    if request.base_sequence > Sequence::MAX {
        return Err(invalid("base_sequence", "must be less than 2^31"));
    }
    Ok(Some(ProducerStamp {
        id: ProducerId::new(request.producer_id),
        epoch: ProducerEpoch::new(epoch),
        base_sequence: Sequence::new(request.base_sequence),
    }))
}

pub(crate) fn record_from_wire(record: v1::Record) -> PlainRecord {
    PlainRecord {
        key: record.key,
        value: record.value,
        headers: record.headers.into_iter().map(|header| (header.key, header.value)).collect(),
        timestamp: Timestamp::from_millis(record.timestamp),
        offset: Offset::ZERO,
    }
}

pub(crate) fn record_to_wire(record: PlainRecord) -> v1::Record {
    let headers = record.headers.into_iter();
    v1::Record {
        key: record.key,
        value: record.value,
        headers: headers.map(|(key, value)| v1::Header { key, value }).collect(),
        timestamp: record.timestamp.as_millis(),
        offset: record.offset.get(),
    }
}

pub(crate) fn ack(produced: &Produced) -> v1::ProduceAck {
    v1::ProduceAck {
        base_offset: produced.base_offset.get(),
        last_offset: produced.last_offset.get(),
        append_time: produced.append_time.as_millis(),
        leader_epoch: produced.leader_epoch.get(),
        log_start_offset: produced.log_start_offset.get(),
        duplicate: produced.duplicate,
        synced_replicas: produced.synced_replicas,
        replicas: produced.replicas,
    }
}

/// Converts a request to create a topic.
pub(crate) fn topic_request(request: v1::CreateTopicRequest) -> TopicRequest {
    TopicRequest {
        name: request.name,
        partitions: request.partitions,
        replication_factor: request.replication_factor,
        settings: request.config.into_iter().collect(),
        ..TopicRequest::default()
    }
}

/// Converts a request to change a topic.
pub(crate) fn topic_edit(request: v1::AlterTopicRequest) -> TopicEdit {
    TopicEdit {
        name: request.name,
        set: request.set.into_iter().collect(),
        unset: request.unset,
        replication_factor: request.replication_factor,
    }
}

/// Creates the response for one partition of an offset request.
pub(crate) fn listed(
    partition: u32,
    outcome: Result<ListedOffset, BrokerError>,
) -> v1::PartitionOffsets {
    match outcome {
        Ok(listed) => v1::PartitionOffsets {
            partition,
            offset: listed.offset.get(),
            log_start_offset: listed.log_start_offset.get(),
            high_watermark: listed.high_watermark.get(),
            leader_epoch: listed.leader_epoch.get(),
            compacted_offset: listed.compacted_offset.get(),
            error: None,
        },
        Err(error) => v1::PartitionOffsets {
            partition,
            error: Some(error::to_wire(&error)),
            ..v1::PartitionOffsets::default()
        },
    }
}

fn count(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Returns the labels that a description shows. They are not explicit, so that no program copies them.
pub(crate) fn shown_labels(settings: &duramen_metadata::Settings) -> Vec<v1::ConfigEntry> {
    let entry = |key: &str| {
        let value = label::without_secret(key, settings.get(key)?).to_owned();
        Some(v1::ConfigEntry { name: key.to_owned(), value, ..v1::ConfigEntry::default() })
    };
    [label::PUBSUB_NAME, label::RETIRED, label::PUSH_ENDPOINT, STATUS]
        .into_iter()
        .filter_map(entry)
        .collect()
}

pub(crate) fn topic(topic: TopicDescription) -> v1::Topic {
    let labels = if topic.config.is_empty() { Vec::new() } else { shown_labels(&topic.labels) };
    let partitions = topic.partitions.into_iter().map(|partition| v1::Partition {
        id: partition.id.get(),
        leader: partition.leader.map_or(0, |(node, _)| node.get()),
        leader_epoch: partition.leader.map_or(0, |(_, term)| term.get()),
        replicas: partition.replicas.into_iter().map(NodeId::get).collect(),
        log_start_offset: partition.offsets.map(|(start, _)| start.get()),
        high_watermark: partition.offsets.map(|(_, high_watermark)| high_watermark.get()),
        in_sync: partition.in_sync.into_iter().map(NodeId::get).collect(),
        replacement: partition.replacement.map(replacement),
        problem: partition.problem.unwrap_or_default(),
    });
    let config = topic.config.into_iter().map(|value| v1::ConfigEntry {
        name: value.name.to_owned(),
        value: value.value,
        explicit: value.explicit,
        documentation: value.documentation.to_owned(),
    });
    v1::Topic {
        name: topic.name,
        id: topic_id_to_wire(topic.id),
        replication_factor: topic.replication_factor,
        partitions: partitions.collect(),
        config: config.chain(labels).collect(),
    }
}

fn replacement(replacement: ReplacementDescription) -> v1::Replacement {
    let state = match replacement.state {
        ReplacementState::Creating => v1::ReplacementState::Creating,
        ReplacementState::CatchingUp => v1::ReplacementState::CatchingUp,
        ReplacementState::Promoting => v1::ReplacementState::Promoting,
    };
    v1::Replacement {
        from: replacement.from.get(),
        to: replacement.to.get(),
        state: state.into(),
        lag_entries: replacement.lag_entries,
    }
}

pub(crate) fn topic_reply(described: TopicDescription, index: MetadataIndex) -> v1::TopicReply {
    v1::TopicReply { topic: Some(topic(described)), metadata_index: index.get(), tier: None }
}

pub(crate) fn cluster(cluster: &ClusterDescription) -> v1::DescribeClusterResponse {
    let nodes = cluster.nodes.iter().map(|described| v1::ClusterNode {
        node: Some(error::node(&described.node)),
        peer_address: described.node.peer_address.clone(),
        version: described.node.version.clone(),
        metadata_voter: described.metadata_voter,
        alive: described.alive,
        leaders: count(described.leaders),
        replicas: count(described.replicas),
        level: described.level.map(FeatureLevel::get),
        disk_full: described.disk_full,
        leaving: described.leaving,
        clock_ahead_ms: described.clock_ahead_ms,
        sickness: described.sickness.map(|it| it.to_string()),
        copy_bytes: described.copying.bytes,
        copy_ms: described.copying.time.and_then(|it| it.as_millis().try_into().ok()),
    });
    v1::DescribeClusterResponse {
        cluster_id: Bytes::copy_from_slice(cluster.cluster.as_bytes()),
        nodes: nodes.collect(),
        this_node: cluster.this_node.get(),
        controller: cluster.controller.map_or(0, NodeId::get),
        metadata_index: cluster.metadata_index.get(),
        topics: count(cluster.topics),
        partitions: count(cluster.partitions),
        leaderless_partitions: count(cluster.leaderless),
        level: cluster.level.get(),
    }
}
