//! Compares all messages with those of another implementation, and reads damaged ones.
//!
//! The crate `kafka-protocol` is that implementation. It cannot face clients itself: it allocates
//! what a length field asks for.

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_env::Rope;
use kafka_protocol::messages as theirs;
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use proptest::prelude::*;

use super::{DecodeError, Reader, RequestHeader, Sample, Wire, Writer, response};
use crate::api::Api;
use crate::limits;
use crate::messages::*;

fn joined(mut rope: Rope) -> Bytes {
    let mut bytes = BytesMut::new();
    while let Some(piece) = rope.pop() {
        bytes.put(piece);
    }
    bytes.freeze()
}

fn encoded(message: &impl Wire, version: i16, is_flexible: bool) -> Bytes {
    let mut to = Writer::new(version, is_flexible);
    message.write(&mut to);
    joined(to.finish())
}

/// Checks that both implementations read and write the same bytes in every version that both have.
fn compare<Ours, Theirs>(api: Api, what: &str)
where
    Ours: Wire + Default + PartialEq + std::fmt::Debug,
    Theirs: Decodable + Encodable,
{
    for version in api.versions().filter(|it| !is_only_in_java(api, *it)) {
        let is_flexible = api.is_flexible(version);
        let sample = Ours::sample(&mut Sample::new(version));
        let bytes = encoded(&sample, version, is_flexible);
        let name = format!("{} {what} {version}", api.name());
        let mut rest = bytes.clone();
        let read = Theirs::decode(&mut rest, version);
        let read = read.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(rest.is_empty(), "{name}: {} bytes are left", rest.len());
        let mut again = BytesMut::new();
        read.encode(&mut again, version).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(again, bytes, "{name}");
        let mut from = Reader::new(bytes.clone(), version, is_flexible);
        assert_eq!(Ours::read(&mut from), Ok(sample), "{name}");
        for length in 0..bytes.len() {
            let mut from = Reader::new(bytes.slice(..length), version, is_flexible);
            assert!(Ours::read(&mut from).is_err(), "{name}: only {length} bytes");
        }
        read_damaged::<Ours>(&bytes, version, is_flexible);
    }
}

/// Whether `kafka-protocol` lacks a version.
const fn is_only_in_java(api: Api, version: i16) -> bool {
    matches!(
        (api, version),
        (Api::ShareFetch | Api::ShareAcknowledge, 2) | (Api::DescribeShareGroupOffsets, 1)
    )
}

/// Kafka's Java client 4.2.0 has encoded the expected bytes.
#[test]
fn newest_fields_of_share_groups_are_those_of_the_java_client() {
    let fetch = ShareFetchRequest { max_records: 7, share_acquire_mode: 1, ..Default::default() };
    let renew = ShareAcknowledgeRequest { is_renew_ack: true, ..Default::default() };
    let renewed = ShareAcknowledgeResponse { acquisition_lock_timeout_ms: 7, ..Default::default() };
    let offsets = ShareOffsetsPartition { lag: 7, ..Default::default() };
    let messages = [
        (
            encoded(&fetch, 2, true),
            "00000000000000000000000000007fffffff00000007000000000100010100",
        ),
        (encoded(&renew, 2, true), "000000000000010100"),
        (encoded(&renewed, 2, true), "0000000000000000000007010100"),
        (encoded(&offsets, 1, true), "00000000ffffffffffffffffffffffff000000000000000700000000"),
    ];
    for (bytes, expected) in messages {
        assert_eq!(format!("{bytes:x}"), expected);
    }
}

/// Reads a message with each byte replaced by others. Errors are fine, panics are not.
fn read_damaged<Ours: Wire>(bytes: &Bytes, version: i16, is_flexible: bool) {
    for place in 0..bytes.len() {
        for byte in [0, 1, 0x7f, 0x80, 0xff] {
            let mut damaged = BytesMut::from(&bytes[..]);
            damaged[place] = byte;
            drop(Ours::read(&mut Reader::new(damaged.freeze(), version, is_flexible)));
        }
    }
}

macro_rules! compare_all {
    ($($api:ident: $request:ident, $response:ident;)*) => {
        #[test]
        fn messages_are_those_of_another_implementation() {
            let mut compared = Vec::new();
            $(
                compare::<$request, theirs::$request>(Api::$api, "request");
                compare::<$response, theirs::$response>(Api::$api, "response");
                compared.push(Api::$api);
            )*
            assert_eq!(compared, Api::ALL, "every API is compared");
        }
    };
}

compare_all! {
    Produce: ProduceRequest, ProduceResponse;
    Fetch: FetchRequest, FetchResponse;
    ListOffsets: ListOffsetsRequest, ListOffsetsResponse;
    Metadata: MetadataRequest, MetadataResponse;
    OffsetCommit: OffsetCommitRequest, OffsetCommitResponse;
    OffsetFetch: OffsetFetchRequest, OffsetFetchResponse;
    FindCoordinator: FindCoordinatorRequest, FindCoordinatorResponse;
    JoinGroup: JoinGroupRequest, JoinGroupResponse;
    Heartbeat: HeartbeatRequest, HeartbeatResponse;
    LeaveGroup: LeaveGroupRequest, LeaveGroupResponse;
    SyncGroup: SyncGroupRequest, SyncGroupResponse;
    DescribeGroups: DescribeGroupsRequest, DescribeGroupsResponse;
    ListGroups: ListGroupsRequest, ListGroupsResponse;
    SaslHandshake: SaslHandshakeRequest, SaslHandshakeResponse;
    ApiVersions: ApiVersionsRequest, ApiVersionsResponse;
    CreateTopics: CreateTopicsRequest, CreateTopicsResponse;
    DeleteTopics: DeleteTopicsRequest, DeleteTopicsResponse;
    DeleteRecords: DeleteRecordsRequest, DeleteRecordsResponse;
    InitProducerId: InitProducerIdRequest, InitProducerIdResponse;
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse;
    AddPartitionsToTxn: AddPartitionsToTxnRequest, AddPartitionsToTxnResponse;
    AddOffsetsToTxn: AddOffsetsToTxnRequest, AddOffsetsToTxnResponse;
    EndTxn: EndTxnRequest, EndTxnResponse;
    TxnOffsetCommit: TxnOffsetCommitRequest, TxnOffsetCommitResponse;
    DescribeAcls: DescribeAclsRequest, DescribeAclsResponse;
    CreateAcls: CreateAclsRequest, CreateAclsResponse;
    DeleteAcls: DeleteAclsRequest, DeleteAclsResponse;
    DescribeConfigs: DescribeConfigsRequest, DescribeConfigsResponse;
    AlterConfigs: AlterConfigsRequest, AlterConfigsResponse;
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse;
    DescribeLogDirs: DescribeLogDirsRequest, DescribeLogDirsResponse;
    SaslAuthenticate: SaslAuthenticateRequest, SaslAuthenticateResponse;
    CreatePartitions: CreatePartitionsRequest, CreatePartitionsResponse;
    DeleteGroups: DeleteGroupsRequest, DeleteGroupsResponse;
    ElectLeaders: ElectLeadersRequest, ElectLeadersResponse;
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse;
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest,
        AlterPartitionReassignmentsResponse;
    ListPartitionReassignments: ListPartitionReassignmentsRequest,
        ListPartitionReassignmentsResponse;
    OffsetDelete: OffsetDeleteRequest, OffsetDeleteResponse;
    DescribeClientQuotas: DescribeClientQuotasRequest, DescribeClientQuotasResponse;
    AlterClientQuotas: AlterClientQuotasRequest, AlterClientQuotasResponse;
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest,
        DescribeUserScramCredentialsResponse;
    AlterUserScramCredentials: AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse;
    DescribeCluster: DescribeClusterRequest, DescribeClusterResponse;
    DescribeProducers: DescribeProducersRequest, DescribeProducersResponse;
    DescribeTransactions: DescribeTransactionsRequest, DescribeTransactionsResponse;
    ListTransactions: ListTransactionsRequest, ListTransactionsResponse;
    ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse;
    ConsumerGroupDescribe: ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse;
    DescribeTopicPartitions: DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse;
    ShareGroupHeartbeat: ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse;
    ShareGroupDescribe: ShareGroupDescribeRequest, ShareGroupDescribeResponse;
    ShareFetch: ShareFetchRequest, ShareFetchResponse;
    ShareAcknowledge: ShareAcknowledgeRequest, ShareAcknowledgeResponse;
    DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsets: AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse;
}

#[test]
fn headers_are_those_of_another_implementation() {
    for (api, version) in [(Api::Metadata, 8), (Api::Metadata, 9), (Api::ApiVersions, 3)] {
        let header_version = if api.is_flexible(version) { 2 } else { 1 };
        let header = theirs::RequestHeader::default()
            .with_request_api_key(api.key())
            .with_request_api_version(version)
            .with_correlation_id(7)
            .with_client_id(Some(StrBytes::from_static_str("me")));
        let mut bytes = BytesMut::new();
        header.encode(&mut bytes, header_version).unwrap();
        bytes.put_u8(9);
        let (read, mut message) = RequestHeader::read(bytes.freeze()).unwrap();
        let client_id = Some("me".to_owned());
        let expected = RequestHeader { api: api.key(), version, correlation_id: 7, client_id };
        assert_eq!(read, expected);
        assert_eq!(message.number(), Ok([9]), "the message begins there");
        let mut frame = joined(response(&read, api, &9_i8));
        let length = usize::try_from(i32::from_be_bytes(*frame.first_chunk().unwrap())).unwrap();
        assert_eq!(length, frame.len() - 4);
        let mut rest = frame.split_off(4);
        let header_version = i16::from(api.is_flexible(version) && api != Api::ApiVersions);
        let header = theirs::ResponseHeader::decode(&mut rest, header_version).unwrap();
        assert_eq!((header.correlation_id, &rest[..]), (7, &[9][..]));
    }
}

#[test]
fn length_fields_allocate_no_more_than_the_message_justifies() {
    // A list of a billion topics in 16 bytes.
    let mut bytes = BytesMut::new();
    bytes.put_i32(1_000_000_000);
    bytes.put_bytes(0, 12);
    let read = MetadataRequest::read(&mut Reader::new(bytes.freeze(), 1, false));
    assert_eq!(read, Err(DecodeError::Truncated));
    // A list of empty topics that fits, but would take 50 times its size in memory.
    let count = limits::FRAME_BYTES_MAX - 100;
    let mut bytes = BytesMut::new();
    bytes.put_i32(i32::try_from(count).unwrap());
    bytes.put_bytes(0, count);
    let read = MetadataRequest::read(&mut Reader::new(bytes.freeze(), 1, false));
    assert_eq!(read, Err(DecodeError::TooManyElements));
}

#[test]
fn elements_of_a_request_count_with_the_name_before_them() {
    use crate::limits::{ANSWER_BYTES_MAX, ANSWER_BYTES_PER_ELEMENT};
    let name = "n".repeat(ANSWER_BYTES_PER_ELEMENT);
    let most = ANSWER_BYTES_MAX / (2 * name.len());
    let answers = [1, most, most + 1].map(|count| {
        let bytes = [encoded(&name, 0, true), encoded(&vec![0_i32; count], 0, true)].concat();
        let mut from = Reader::new(bytes.into(), 0, true);
        String::read(&mut from).unwrap();
        Vec::<i32>::read(&mut from).unwrap();
        from.answer_bytes()
    });
    assert_eq!(answers, [Ok(None), Ok(Some(ANSWER_BYTES_MAX)), Err(DecodeError::TooCostly)]);
}

#[test]
fn unknown_tagged_fields_and_trailing_bytes_are_skipped() {
    let mut bytes = BytesMut::from(&encoded(&HeartbeatRequest::default(), 4, true)[..]);
    assert_eq!(bytes.last(), Some(&0), "the number of tagged fields");
    bytes.truncate(bytes.len() - 1);
    bytes.put_slice(&[2, 99, 3, 1, 2, 3, 100, 0, 55, 55]);
    let read = HeartbeatRequest::read(&mut Reader::new(bytes.freeze(), 4, true));
    assert_eq!(read, Ok(HeartbeatRequest::default()));
}

#[test]
fn tagged_field_of_a_later_version_is_skipped() {
    let state = ReplicaState { replica_id: 3, replica_epoch: 3 };
    let request = FetchRequest { replica_state: state, ..FetchRequest::default() };
    // Version 14 differs only by this field and the id at its start.
    let bytes = [encoded(&-1_i32, 14, true), encoded(&request, 15, true)].concat();
    let read = FetchRequest::read(&mut Reader::new(bytes.into(), 14, true));
    assert_eq!(read, Ok(FetchRequest::default()));
}

#[test]
fn long_text_is_cut_where_its_length_has_sixteen_bits() {
    let text = "é".repeat(20_000);
    let bytes = encoded(&text, 0, false);
    assert_eq!(bytes.len(), 2 + 32_766);
    let read = String::read(&mut Reader::new(bytes, 0, false)).unwrap();
    assert!(text.starts_with(&read));
    assert_eq!(String::read(&mut Reader::new(encoded(&text, 0, true), 0, true)), Ok(text));
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>, version in 0..14_i16) {
        let frame = Bytes::from(bytes);
        drop(RequestHeader::read(frame.clone()));
        for is_flexible in [false, true] {
            let from = || Reader::new(frame.clone(), version, is_flexible);
            drop((ProduceRequest::read(&mut from()), FetchRequest::read(&mut from())));
            drop((JoinGroupRequest::read(&mut from()), SyncGroupRequest::read(&mut from())));
            drop((ConsumerSubscription::read(&mut from()), ConsumerAssignment::read(&mut from())));
        }
    }
}
