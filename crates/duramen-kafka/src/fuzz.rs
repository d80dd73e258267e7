//! The decoder of requests, for the fuzzer.

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};

use crate::api::Api;
use crate::format::{Reader, RequestHeader, Sample, Wire, Writer};
use crate::messages::*;

/// All decoders of this crate.
pub const DECODERS: &[Decoder] =
    &[Decoder { name: "kafka-request", run, seeds, seal: None, memory: MemoryLimit::MESSAGES }];

/// An operation on the request type of an API.
trait Visitor {
    type Result;

    fn visit<T: Wire + PartialEq>(self) -> Self::Result;
}

macro_rules! requests {
    ($($api:ident: $request:ident,)*) => {
        fn visit<V: Visitor>(api: Api, visitor: V) -> V::Result {
            match api { $(Api::$api => visitor.visit::<$request>(),)* }
        }
    };
}

requests! {
    Produce: ProduceRequest,
    Fetch: FetchRequest,
    ListOffsets: ListOffsetsRequest,
    Metadata: MetadataRequest,
    OffsetCommit: OffsetCommitRequest,
    OffsetFetch: OffsetFetchRequest,
    FindCoordinator: FindCoordinatorRequest,
    JoinGroup: JoinGroupRequest,
    Heartbeat: HeartbeatRequest,
    LeaveGroup: LeaveGroupRequest,
    SyncGroup: SyncGroupRequest,
    DescribeGroups: DescribeGroupsRequest,
    ListGroups: ListGroupsRequest,
    SaslHandshake: SaslHandshakeRequest,
    ApiVersions: ApiVersionsRequest,
    CreateTopics: CreateTopicsRequest,
    DeleteTopics: DeleteTopicsRequest,
    DeleteRecords: DeleteRecordsRequest,
    InitProducerId: InitProducerIdRequest,
    OffsetForLeaderEpoch: OffsetForLeaderEpochRequest,
    DescribeAcls: DescribeAclsRequest,
    CreateAcls: CreateAclsRequest,
    DeleteAcls: DeleteAclsRequest,
    DescribeConfigs: DescribeConfigsRequest,
    AlterConfigs: AlterConfigsRequest,
    AlterReplicaLogDirs: AlterReplicaLogDirsRequest,
    DescribeLogDirs: DescribeLogDirsRequest,
    SaslAuthenticate: SaslAuthenticateRequest,
    CreatePartitions: CreatePartitionsRequest,
    DeleteGroups: DeleteGroupsRequest,
    ElectLeaders: ElectLeadersRequest,
    IncrementalAlterConfigs: IncrementalAlterConfigsRequest,
    AlterPartitionReassignments: AlterPartitionReassignmentsRequest,
    ListPartitionReassignments: ListPartitionReassignmentsRequest,
    OffsetDelete: OffsetDeleteRequest,
    DescribeClientQuotas: DescribeClientQuotasRequest,
    AlterClientQuotas: AlterClientQuotasRequest,
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest,
    AlterUserScramCredentials: AlterUserScramCredentialsRequest,
    DescribeCluster: DescribeClusterRequest,
    ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest,
    ConsumerGroupDescribe: ConsumerGroupDescribeRequest,
    DescribeTopicPartitions: DescribeTopicPartitionsRequest,
    ShareGroupHeartbeat: ShareGroupHeartbeatRequest,
    ShareGroupDescribe: ShareGroupDescribeRequest,
    ShareFetch: ShareFetchRequest,
    ShareAcknowledge: ShareAcknowledgeRequest,
    DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest,
    AlterShareGroupOffsets: AlterShareGroupOffsetsRequest,
    AddPartitionsToTxn: AddPartitionsToTxnRequest,
    AddOffsetsToTxn: AddOffsetsToTxnRequest,
    EndTxn: EndTxnRequest,
    TxnOffsetCommit: TxnOffsetCommitRequest,
    DescribeProducers: DescribeProducersRequest,
    DescribeTransactions: DescribeTransactionsRequest,
    ListTransactions: ListTransactionsRequest,
}

fn written(message: &impl Wire, api: Api, version: i16) -> Bytes {
    let mut to = Writer::new(version, api.is_flexible(version));
    message.write(&mut to);
    let (mut message, mut bytes) = (to.finish(), BytesMut::new());
    while let Some(piece) = message.pop() {
        bytes.put(piece);
    }
    bytes.freeze()
}

struct RoundTrip(Api, i16, Reader);

impl Visitor for RoundTrip {
    type Result = Verdict;

    fn visit<T: Wire + PartialEq>(self) -> Verdict {
        let Self(api, version, mut message) = self;
        let Ok(request) = T::read(&mut message) else { return Verdict::Refused };
        let bytes = written(&request, api, version);
        let again = T::read(&mut Reader::new(bytes, version, api.is_flexible(version)));
        if again.is_ok_and(|again| again == request) {
            Verdict::Accepted
        } else {
            Verdict::Broken("the request changes when it is encoded and decoded again")
        }
    }
}

fn run(bytes: &[u8]) -> Verdict {
    let read = RequestHeader::read(Bytes::copy_from_slice(bytes));
    let Ok((header, message)) = read else { return Verdict::Refused };
    let api = Api::from_key(header.api).filter(|api| api.versions().contains(&header.version));
    let Some(api) = api else { return Verdict::Refused };
    visit(api, RoundTrip(api, header.version, message))
}

struct Seed(Api, i16);

impl Visitor for Seed {
    type Result = Vec<u8>;

    fn visit<T: Wire + PartialEq>(self) -> Vec<u8> {
        let Self(api, version) = self;
        let mut frame = BytesMut::new();
        frame.put_i16(api.key());
        frame.put_i16(version);
        frame.put_i32(7);
        frame.put_i16(-1);
        if api.is_flexible(version) {
            frame.put_u8(0);
        }
        frame.put(written(&T::sample(&mut Sample::new(version)), api, version));
        frame.to_vec()
    }
}

/// Returns a request of each API in each version, without the length prefix.
#[must_use]
pub fn requests() -> Vec<Vec<u8>> {
    let versions = |api: &Api| {
        let api = *api;
        api.versions().map(move |version| visit(api, Seed(api, version)))
    };
    Api::ALL.iter().flat_map(versions).collect()
}

/// Returns a request of each API in its first and its last version.
fn seeds() -> Vec<Vec<u8>> {
    let versions = |api: &Api| {
        let api = *api;
        let (first, last) = api.versions().into_inner();
        [first, last].map(|version| visit(api, Seed(api, version)))
    };
    Api::ALL.iter().flat_map(versions).collect()
}
