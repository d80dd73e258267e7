//! Share groups. `tests/compat/java` tests version 2 of the messages, which `kafka-protocol` lacks.

use duramen_tests::processes::{Cluster, eventually};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::*;
use kafka_protocol::records::RecordBatchDecoder;

use super::{TOPIC, Wire, batch, node, nodes, produce, stored, text};

const GROUP: &str = "workers";

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

const INVALID_REQUEST: i16 = 42;
const INVALID_RECORD_STATE: i16 = 121;

/// The first offset, the last offset, and the types of an acknowledgement.
type Acknowledged<'a> = (i64, i64, &'a [i8]);

/// Connects to all nodes. The connection to node 1 is the first.
async fn connect_all(wire: &mut Wire) -> Vec<Wire> {
    let mut brokers = wire.call(MetadataRequest::default(), 12).await.unwrap().brokers;
    brokers.sort_by_key(|broker| broker.node_id);
    let mut wires = Vec::new();
    for broker in brokers {
        wires.push(Wire::connect(&format!("{}:{}", broker.host, broker.port)).await.unwrap());
    }
    wires
}

fn heartbeat(
    member: &'static str,
    epoch: i32,
    topics: &[&'static str],
) -> ShareGroupHeartbeatRequest {
    let topics = (!topics.is_empty()).then(|| topics.iter().copied().map(text).collect());
    let request = ShareGroupHeartbeatRequest::default().with_group_id(text(GROUP));
    request
        .with_member_id(text(member))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names(topics)
}

/// Starts nodes, joins the group as member "a", and then produces ten records.
async fn group(count: u16) -> (Cluster, Wire, FetchTopic) {
    let (cluster, mut wire) = nodes(count).await;
    wire.create(TOPIC, 1).await;
    let mut wires = connect_all(&mut wire).await;
    let join = async || {
        for wire in &mut wires {
            let joined = wire.call(heartbeat("a", 0, &[TOPIC]), 1).await?;
            if let Some(topic) = joined.assignment.and_then(|mut it| it.topic_partitions.pop()) {
                return Ok(FetchTopic::default().with_topic_id(topic.topic_id));
            }
        }
        Err("no node has assigned the topic".into())
    };
    let topic = eventually("the member has joined", join).await.unwrap();
    let store = async || {
        for wire in &mut wires {
            if stored(wire.call(produce(batch(10, None), -1), 9).await?).error_code == 0 {
                return Ok(());
            }
        }
        Err("no node is the leader".into())
    };
    eventually("the records are stored", store).await.unwrap();
    (cluster, wire, topic.with_partitions(vec![FetchPartition::default()]))
}

/// A share session on its own connection.
struct Session {
    wire: Wire,
    member: &'static str,
    topic: FetchTopic,
    epoch: i32,
}

impl Session {
    async fn new(wire: &Wire, member: &'static str, topic: &FetchTopic) -> Self {
        Self { wire: wire.again().await, member, topic: topic.clone(), epoch: 0 }
    }

    /// Returns the next request. Only the first one lists the partition.
    fn request(&mut self, records_max: i32) -> ShareFetchRequest {
        self.epoch += 1;
        ShareFetchRequest::default()
            .with_group_id(Some(text(GROUP)))
            .with_member_id(Some(text(self.member)))
            .with_share_session_epoch(self.epoch - 1)
            .with_max_wait_ms(15_000)
            .with_max_records(records_max)
            .with_topics(Vec::from_iter((self.epoch == 1).then(|| self.topic.clone())))
    }

    /// Returns the first offset, the last offset and the delivery count of each acquired range.
    async fn fetch(&mut self, records_max: i32) -> Vec<(i64, i64, i16)> {
        let request = self.request(records_max);
        let mut answer = self.wire.call(request, 1).await.unwrap();
        assert_eq!((answer.error_code, answer.acquisition_lock_timeout_ms), (0, 30_000));
        let fetched = answer.responses.remove(0).partitions.remove(0);
        let batches = RecordBatchDecoder::decode_all(&mut fetched.records.unwrap()).unwrap();
        let offsets = batches.iter().flat_map(|batch| &batch.records).map(|record| record.offset);
        let ranges = fetched.acquired_records.iter();
        assert!(offsets.eq(ranges.clone().flat_map(|it| it.first_offset..=it.last_offset)));
        ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)).collect()
    }

    /// Returns the error code of the partition, or else that of the request.
    async fn acknowledge(&mut self, batches: &[Acknowledged<'_>]) -> i16 {
        let batches = batches.iter().map(|&(first, last, types)| {
            let batch = AcknowledgementBatch::default().with_acknowledge_types(types.to_vec());
            batch.with_first_offset(first).with_last_offset(last)
        });
        let partition =
            AcknowledgePartition::default().with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic.topic_id);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(text(GROUP)))
            .with_member_id(Some(text(self.member)))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        self.epoch += 1;
        let answer = self.wire.call(request, 1).await.unwrap();
        answer.responses.first().map_or(answer.error_code, |it| it.partitions[0].error_code)
    }
}

async fn start_offset(wire: &mut Wire) -> Option<i64> {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text(GROUP));
    let request =
        DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)]);
    Some(wire.call(request, 0).await.unwrap().groups[0].topics.first()?.partitions[0].start_offset)
}

/// Sets start offsets. Returns the error code of each partition, or else that of the request.
async fn alter(wire: &mut Wire, starts: &[(&'static str, i32, i64)]) -> Result<Vec<i16>, i16> {
    let topics = starts.chunk_by(|one, next| one.0 == next.0).map(|starts| {
        let partitions = starts.iter().map(|&(_, index, offset)| {
            let partition = AlterShareGroupOffsetsRequestPartition::default();
            partition.with_partition_index(index).with_start_offset(offset)
        });
        let topic = AlterShareGroupOffsetsRequestTopic::default();
        topic.with_topic_name(text(starts[0].0)).with_partitions(partitions.collect())
    });
    let request = AlterShareGroupOffsetsRequest::default().with_group_id(text(GROUP));
    let answer = wire.call(request.with_topics(topics.collect()), 0).await.unwrap();
    let codes = answer.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
    if answer.error_code == 0 { Ok(codes.collect()) } else { Err(answer.error_code) }
}

#[tokio::test]
async fn offsets_of_a_group_without_members_move_in_both_directions() {
    let (cluster, mut wire, topic) = group(1).await;
    let mut session = Session::new(&wire, "a", &topic).await;
    assert_eq!(session.fetch(10).await, [(0, 9, 1)]);
    assert_eq!(session.acknowledge(&[(0, 5, &[ACCEPT]), (6, 9, &[RELEASE])]).await, 0);
    assert_eq!(alter(&mut wire, &[(TOPIC, 0, 2)]).await, Err(68), "NON_EMPTY_GROUP");
    wire.call(heartbeat("a", -1, &[]), 1).await.unwrap();
    assert_eq!(alter(&mut wire, &[(TOPIC, 0, 2), (TOPIC, 0, 3)]).await, Err(INVALID_REQUEST));
    for offset in [-1, 11, i64::MAX] {
        let codes = alter(&mut wire, &[(TOPIC, 0, offset)]).await;
        assert_eq!(codes, Ok(vec![1]), "OFFSET_OUT_OF_RANGE");
    }
    assert_eq!(start_offset(&mut wire).await, Some(6));
    for offset in [10, 2] {
        let starts = [(TOPIC, -1, 0), (TOPIC, 0, offset), (TOPIC, 1, 0), ("missing", 0, 0)];
        assert_eq!(alter(&mut wire, &starts).await, Ok(vec![3, 0, 3, 3]));
        assert_eq!(start_offset(&mut wire).await, Some(offset));
    }
    assert_eq!(session.fetch(10).await, [(2, 9, 1)]);
    cluster.passed();
}

#[tokio::test]
async fn offsets_can_be_set_before_the_first_member_joins() {
    let (cluster, mut wire) = node().await;
    assert_eq!(stored(wire.call(produce(batch(10, None), -1), 9).await.unwrap()).error_code, 0);
    let set = async || match alter(&mut wire, &[(TOPIC, 0, 7)]).await {
        Err(16) => Err("NOT_COORDINATOR".into()),
        codes => Ok(codes),
    };
    assert_eq!(eventually("the group has a coordinator", set).await.unwrap(), Ok(vec![0]));
    let joined = wire.call(heartbeat("a", 0, &[TOPIC]), 1).await.unwrap().assignment.unwrap();
    let topic = FetchTopic::default().with_topic_id(joined.topic_partitions[0].topic_id);
    let topic = topic.with_partitions(vec![FetchPartition::default()]);
    assert_eq!(Session::new(&wire, "a", &topic).await.fetch(10).await, [(7, 9, 1)]);
    cluster.passed();
}

#[tokio::test]
async fn members_share_a_partition_and_only_released_records_return() {
    let (cluster, mut wire, topic) = group(1).await;
    let mut one = Session::new(&wire, "a", &topic).await;
    let mut other = Session::new(&wire, "b", &topic).await;
    assert_eq!(one.fetch(5).await, [(0, 4, 1)]);
    assert_eq!(other.fetch(2).await, [(5, 6, 1)]);
    assert_eq!(other.acknowledge(&[(0, 4, &[ACCEPT])]).await, INVALID_RECORD_STATE);
    assert_eq!(one.acknowledge(&[(0, 4, &[ACCEPT, RELEASE, REJECT, RENEW, ACCEPT])]).await, 0);
    assert_eq!(other.acknowledge(&[(5, 6, &[RELEASE])]).await, 0);
    assert_eq!(other.fetch(100).await, [(1, 1, 2), (5, 6, 2), (7, 9, 1)]);
    assert_eq!(other.acknowledge(&[(1, 1, &[ACCEPT]), (5, 9, &[ACCEPT])]).await, 0);
    assert_eq!(start_offset(&mut wire).await, Some(3));
    assert_eq!(one.acknowledge(&[(3, 3, &[ACCEPT])]).await, 0);
    assert_eq!(start_offset(&mut wire).await, Some(10));
    cluster.passed();
}

#[tokio::test]
async fn closed_sessions_and_connections_return_their_records() {
    let (cluster, wire, topic) = group(1).await;
    let mut closing = Session::new(&wire, "a", &topic).await;
    assert_eq!(closing.fetch(10).await, [(0, 9, 1)]);
    closing.epoch = -1;
    assert_eq!(closing.acknowledge(&[(0, 6, &[ACCEPT])]).await, 0);
    closing.epoch = 1;
    assert_eq!(closing.acknowledge(&[]).await, 122, "SHARE_SESSION_NOT_FOUND");
    let mut crashing = Session::new(&wire, "b", &topic).await;
    assert_eq!(crashing.fetch(10).await, [(7, 9, 2)]);
    drop(crashing);
    let fetched = Session::new(&wire, "c", &topic).await.fetch(10).await;
    assert_eq!(fetched, [(7, 7, 3)], "a record that may crash its workers is delivered alone");
    cluster.passed();
}

#[tokio::test]
async fn invalid_acknowledgements_and_epochs_are_rejected() {
    let (cluster, mut wire, topic) = group(1).await;
    let mut session = Session::new(&wire, "a", &topic).await;
    assert_eq!(session.fetch(5).await, [(0, 4, 1)]);
    let invalid: [&[Acknowledged<'_>]; 6] = [
        &[(3, 2, &[ACCEPT])],
        &[(i64::MIN, i64::MAX, &[ACCEPT])],
        &[(0, i64::MAX, &[ACCEPT, ACCEPT])],
        &[(0, 0, &[])],
        &[(0, 1, &[ACCEPT, 9])],
        &[(0, 2, &[ACCEPT]), (2, 4, &[ACCEPT])],
    ];
    for batches in invalid {
        assert_eq!(session.acknowledge(batches).await, INVALID_REQUEST, "{batches:?}");
    }
    session.epoch -= 1;
    assert_eq!(session.acknowledge(&[(0, 4, &[ACCEPT])]).await, 123, "INVALID_SHARE_SESSION_EPOCH");
    assert_eq!(start_offset(&mut wire).await, Some(0));
    assert_eq!(session.acknowledge(&[(0, i64::MAX, &[ACCEPT])]).await, INVALID_RECORD_STATE);
    assert_eq!(start_offset(&mut wire).await, Some(5), "only the session's records are accepted");
    let forgotten =
        ForgottenTopic::default().with_topic_id(topic.topic_id).with_partitions(vec![0]);
    for request in
        [session.request(0), session.request(5).with_forgotten_topics_data(vec![forgotten])]
    {
        let answer = session.wire.call(request, 1).await.unwrap();
        assert_eq!((answer.error_code, answer.responses.len()), (0, 0));
    }
    cluster.passed();
}

#[tokio::test]
async fn session_continues_after_the_leader_is_killed() {
    let (mut cluster, mut wire, topic) = group(3).await;
    let (leader, _) = cluster.leader(TOPIC, duramen_types::PartitionId::new(0)).await.unwrap();
    let mut follower = connect_all(&mut wire).await.remove(usize::from(leader == 1));
    let find = async || start_offset(&mut follower).await.ok_or_else(|| "not yet".into());
    eventually("the follower knows the queue", find).await.unwrap();
    let mut session = Session::new(&follower, "a", &topic).await;
    assert_eq!(session.fetch(10).await, [(0, 9, 1)]);
    cluster.node(leader).kill().await.unwrap();
    let acknowledge =
        async || match session.acknowledge(&[(0, 8, &[ACCEPT]), (9, 9, &[RELEASE])]).await {
            6 => Err("NOT_LEADER_OR_FOLLOWER".into()),
            code => Ok(code),
        };
    assert_eq!(eventually("a new leader answers", acknowledge).await.unwrap(), 0);
    assert_eq!(session.fetch(10).await, [(9, 9, 2)]);
    cluster.passed();
}

#[tokio::test]
async fn members_are_assigned_new_topics_and_prevent_deletion() {
    let (cluster, mut wire, _) = group(1).await;
    // This member comes from another coordinator.
    let unknown = wire.call(heartbeat("b", 7, &[]), 1).await.unwrap();
    assert_eq!(unknown.error_code, 25, "UNKNOWN_MEMBER_ID");
    let joined = wire.call(heartbeat("b", 7, &["oaks"]), 1).await.unwrap();
    assert_eq!((joined.member_epoch, joined.assignment.unwrap().topic_partitions.len()), (8, 0));
    wire.create("oaks", 2).await;
    // The member repeats its heartbeat as if the first response was lost.
    for _ in 0..2 {
        let answer = wire.call(heartbeat("b", 8, &[]), 1).await.unwrap();
        assert_eq!(answer.assignment.unwrap().topic_partitions[0].partitions, [0, 1]);
    }
    let unchanged = wire.call(heartbeat("b", 9, &[]), 1).await.unwrap();
    assert_eq!((unchanged.member_epoch, unchanged.assignment), (9, None));

    let describe = ShareGroupDescribeRequest::default().with_group_ids(vec![text(GROUP)]);
    assert_eq!(wire.call(describe.clone(), 1).await.unwrap().groups[0].members.len(), 2);
    let list = async || {
        wire.call(ListGroupsRequest::default(), 5).await?.groups.pop().ok_or_else(|| "none".into())
    };
    let listed = eventually("the group is listed", list).await.unwrap();
    assert_eq!((&*listed.group_type, &*listed.group_state), ("share", "Stable"));
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![text(GROUP)]);
    for (member, code) in [("a", 68), ("b", 0)] {
        wire.call(heartbeat(member, -1, &[]), 1).await.unwrap();
        assert_eq!(wire.call(delete.clone(), 2).await.unwrap().results[0].error_code, code);
    }
    let deleted = wire.call(describe, 1).await.unwrap();
    assert_eq!(deleted.groups[0].error_code, 69, "GROUP_ID_NOT_FOUND");
    cluster.passed();
}

#[tokio::test]
async fn settings_of_a_limited_number_of_groups_are_described() {
    let (cluster, mut wire) = node().await;
    let group = DescribeConfigsResource::default()
        .with_resource_type(32)
        .with_configuration_keys(Some(vec![text("share.record.lock.duration.ms")]));
    let groups = (0..=2_000).map(|it| group.clone().with_resource_name(it.to_string().into()));
    let request = DescribeConfigsRequest::default().with_resources(groups.collect());
    let results = wire.call(request, 4).await.unwrap().results;
    assert_eq!(results[1_999].configs[0].value.as_deref(), Some("30000"));
    assert_eq!(results[2_000].error_code, INVALID_REQUEST);
    cluster.passed();
}
