//! The messages of share groups (KIP-932).

use duramen_types::TopicId;

use super::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatResponse, LeaderIdAndEpoch, NamedTopics,
    NodeEndpoint, OwnedTopic,
};
use crate::format::{Records, messages};

pub(crate) type ShareGroupHeartbeatResponse = ConsumerGroupHeartbeatResponse;
pub(crate) type ShareGroupDescribeRequest = ConsumerGroupDescribeRequest;

messages! {
    ShareGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        rack_id: Option<String>,
        subscribed_topic_names: Option<Vec<String>>,
    }

    ShareGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedShareGroup>,
    }

    DescribedShareGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<ShareGroupMember>,
        authorized_operations: i32 = i32::MIN,
    }

    ShareGroupMember {
        member_id: String,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        assignment: NamedTopics,
    }

    ShareFetchRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
        forgotten_topics_data: Vec<OwnedTopic>,
    }

    ShareTopic {
        topic_id: TopicId,
        partitions: Vec<SharePartition>,
    }

    SharePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Vec<i8>,
    }

    ShareFetchResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchedTopic>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    ShareFetchedTopic {
        topic_id: TopicId,
        partitions: Vec<ShareFetchedPartition>,
    }

    ShareFetchedPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        acknowledge_error_code: i16,
        acknowledge_error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
        records: Records,
        acquired_records: Vec<AcquiredRecords>,
    }

    AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    ShareAcknowledgeRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
    }

    ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<AcknowledgedTopic>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    AcknowledgedTopic {
        topic_id: TopicId,
        partitions: Vec<AcknowledgedPartition>,
    }

    AcknowledgedPartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
    }

    DescribeShareGroupOffsetsRequest {
        groups: Vec<ShareOffsetsRequestGroup>,
    }

    ShareOffsetsRequestGroup {
        group_id: String,
        topics: Option<Vec<ShareOffsetsRequestTopic>>,
    }

    ShareOffsetsRequestTopic {
        topic_name: String,
        partitions: Vec<i32>,
    }

    DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<ShareOffsetsGroup>,
    }

    ShareOffsetsGroup {
        group_id: String,
        topics: Vec<ShareOffsetsTopic>,
        error_code: i16,
        error_message: Option<String>,
    }

    ShareOffsetsTopic {
        topic_name: String,
        topic_id: TopicId,
        partitions: Vec<ShareOffsetsPartition>,
    }

    ShareOffsetsPartition {
        partition_index: i32,
        start_offset: i64 = -1,
        leader_epoch: i32 = -1,
        lag: i64 [1..] = -1,
        error_code: i16,
        error_message: Option<String>,
    }

    AlterShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<ShareStartTopic>,
    }

    ShareStartTopic {
        topic_name: String,
        partitions: Vec<ShareStart>,
    }

    ShareStart {
        partition_index: i32,
        start_offset: i64,
    }

    AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<AlteredShareTopic>,
    }

    AlteredShareTopic {
        topic_name: String,
        topic_id: TopicId,
        partitions: Vec<AlteredSharePartition>,
    }

    AlteredSharePartition {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
    }
}
