//! Groups whose members send each request at a chosen moment.

use bytes::{BufMut as _, BytesMut};
use duramen_tests::processes::{Cluster, eventually};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_protocol_subscription::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable as _, Encodable as _, StrBytes};

use super::{TOPIC, Wire, nodes, text};

const GROUP: &str = "readers";

/// Longer than any test, so that no timeout resolves a stalled group.
const TIMEOUT_MS: i32 = 300_000;

const COORDINATOR_LOADING: i16 = 14;
const REBALANCE_IN_PROGRESS: i16 = 27;

/// Starts a node that coordinates the group, and creates a topic with two partitions.
async fn coordinator() -> (Cluster, Wire) {
    let (cluster, mut wire) = nodes(1).await;
    wire.create(TOPIC, 2).await;
    wait_for_coordinator(&mut wire).await;
    (cluster, wire)
}

async fn wait_for_coordinator(wire: &mut Wire) {
    let request = FindCoordinatorRequest::default().with_key(text(GROUP));
    let is_found = async || wire.call(request.clone(), 3).await.unwrap().error_code == 0;
    until("the group has a coordinator", is_found).await;
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let attempt = async || if holds().await { Ok(()) } else { Err("not yet".into()) };
    eventually(what, attempt).await.unwrap();
}

fn heartbeat(member: &'static str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    let request = ConsumerGroupHeartbeatRequest::default().with_group_id(text(GROUP));
    request.with_member_id(text(member)).with_member_epoch(epoch)
}

fn join(member: &'static str, topics: &[&'static str]) -> ConsumerGroupHeartbeatRequest {
    heartbeat(member, 0)
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_subscribed_topic_names(Some(topics.iter().copied().map(text).collect()))
        .with_topic_partitions(Some(Vec::new()))
}

/// A member with `group.protocol=consumer`. Like real clients, it reports only changes.
struct Consumer {
    next: ConsumerGroupHeartbeatRequest,
    owned: Vec<TopicPartitions>,
}

impl Consumer {
    async fn join(wire: &mut Wire, request: ConsumerGroupHeartbeatRequest) -> Self {
        let mut consumer = Self { next: request, owned: Vec::new() };
        consumer.beat(wire).await;
        consumer
    }

    /// Sends a heartbeat. Returns the number of assigned partitions.
    async fn beat(&mut self, wire: &mut Wire) -> usize {
        let answer = wire.call(self.next.clone(), 1).await.unwrap();
        assert_eq!(answer.error_code, 0, "{answer:?}");
        self.next = heartbeat("", answer.member_epoch).with_member_id(answer.member_id.unwrap());
        if let Some(assignment) = answer.assignment {
            let topics = assignment.topic_partitions.into_iter().map(|it| {
                TopicPartitions::default().with_topic_id(it.topic_id).with_partitions(it.partitions)
            });
            let before = std::mem::replace(&mut self.owned, topics.collect());
            self.next.topic_partitions = (before != self.owned).then(|| self.owned.clone());
        }
        self.owned.iter().map(|topic| topic.partitions.len()).sum()
    }
}

async fn describe(wire: &mut Wire) -> consumer_group_describe_response::DescribedGroup {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(GROUP)]);
    wire.call(request, 0).await.unwrap().groups.remove(0)
}

async fn wait_for_state(wire: &mut Wire, state: &str) {
    until(state, async || describe(wire).await.group_state.as_str() == state).await;
}

/// A member of the classic protocol with a cooperative assignor.
#[derive(Default)]
struct Classic {
    id: StrBytes,
    generation: i32,
}

impl Classic {
    async fn join(&mut self, wire: &mut Wire, keeps: &[i32]) {
        let owned = TopicPartition::default().with_topic(text(TOPIC)).with_partitions(keeps.into());
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(vec![text(TOPIC)])
            .with_owned_partitions(vec![owned]);
        let mut metadata = BytesMut::new();
        metadata.put_i16(1);
        subscription.encode(&mut metadata, 1).unwrap();
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("custom-cooperative"))
            .with_metadata(metadata.freeze());
        let request = JoinGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let answer = wire.call(request, 3).await.unwrap();
        assert_eq!(answer.error_code, 0);
        (self.id, self.generation) = (answer.member_id, answer.generation_id);
    }

    /// Assigns partitions to a member. Only the group's leader can do this.
    async fn assign(&self, wire: &mut Wire, member: &Self, partitions: &[i32]) {
        let topic = consumer_protocol_assignment::TopicPartition::default()
            .with_topic(text(TOPIC))
            .with_partitions(partitions.into());
        let assignment =
            ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]);
        let mut message = BytesMut::new();
        message.put_i16(0);
        assignment.encode(&mut message, 0).unwrap();
        let assigned = SyncGroupRequestAssignment::default()
            .with_member_id(member.id.clone())
            .with_assignment(message.freeze());
        let request = SyncGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(vec![assigned]);
        assert_eq!(wire.call(request, 2).await.unwrap().error_code, 0);
    }

    /// Returns the assigned partitions.
    async fn sync(&self, wire: &mut Wire) -> Vec<i32> {
        let request = SyncGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation);
        let answer = wire.call(request, 2).await.unwrap();
        assert_eq!(answer.error_code, 0);
        let Some(mut message) = answer.assignment.get(2..) else { return Vec::new() };
        let assignment = ConsumerProtocolAssignment::decode(&mut message, 0).unwrap();
        assignment.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect()
    }

    async fn beat(&self, wire: &mut Wire) -> i16 {
        let request = HeartbeatRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation);
        wire.call(request, 2).await.unwrap().error_code
    }
}

#[tokio::test]
async fn partition_that_a_member_never_received_is_released_without_its_report() {
    let (cluster, mut wire) = coordinator().await;
    let mut a = Consumer::join(&mut wire, join("a", &[TOPIC])).await;
    until("a reads", async || a.beat(&mut wire).await == 2).await;
    a.beat(&mut wire).await;
    let mut b = Consumer::join(&mut wire, join("b", &[TOPIC])).await;
    wait_for_state(&mut wire, "Reconciling").await;
    assert_eq!([a.beat(&mut wire).await, b.beat(&mut wire).await], [1, 0], "a has not reported");
    assert_eq!([a.beat(&mut wire).await, b.beat(&mut wire).await], [1, 1]);
    wire.call(heartbeat("b", -1), 1).await.unwrap();
    until("a reads both again", async || a.beat(&mut wire).await == 2).await;
    a.next.subscribed_topic_names = Some(vec![text(TOPIC), text("oaks")]);
    a.beat(&mut wire).await;
    // Between two heartbeats of a, the new partition is granted to it and revoked.
    wire.create("oaks", 1).await;
    let is_granted =
        async || describe(&mut wire).await.members[0].assignment.topic_partitions.len() == 2;
    until("the partition is granted", is_granted).await;
    let mut c = Consumer::join(&mut wire, join("c", &["oaks"])).await;
    wait_for_state(&mut wire, "Reconciling").await;
    assert_eq!([a.beat(&mut wire).await, a.beat(&mut wire).await], [2, 2]);
    assert_eq!(c.beat(&mut wire).await, 1);
    cluster.passed();
}

#[tokio::test]
async fn member_that_joins_again_gets_its_new_subscription() {
    let (cluster, mut wire) = coordinator().await;
    Consumer::join(&mut wire, join("a", &["oaks"])).await;
    Consumer::join(&mut wire, join("a", &[TOPIC])).await;
    let member = describe(&mut wire).await.members.remove(0);
    assert_eq!(member.subscribed_topic_names, [text::<TopicName>(TOPIC)]);
    cluster.passed();
}

#[tokio::test]
async fn requested_assignor_is_used_also_after_a_restart() {
    let (mut cluster, mut wire) = coordinator().await;
    let topics = ["oaks", "pines"];
    for topic in topics {
        wire.create(topic, 1).await;
    }
    let request = join("a", &topics).with_server_assignor(Some(text("range")));
    let mut a = Consumer::join(&mut wire, request).await;
    cluster.kill_all().await.unwrap();
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    let mut wire = wire.again().await;
    wait_for_coordinator(&mut wire).await;
    Consumer::join(&mut wire, join("b", &topics)).await;
    until("assigned", async || describe(&mut wire).await.group_state.as_str() != "Assigning").await;
    assert_eq!(a.beat(&mut wire).await, 2, "partitions with the same number stay together");
    assert_eq!(describe(&mut wire).await.assignor_name.as_str(), "range");
    cluster.passed();
}

#[tokio::test]
async fn instance_id_is_in_use_until_its_member_leaves() {
    let (cluster, mut wire) = coordinator().await;
    let join = |member| join(member, &[TOPIC]).with_instance_id(Some(text("host")));
    let mut a = Consumer::join(&mut wire, join("a")).await;
    assert_eq!(wire.call(join("b"), 1).await.unwrap().error_code, 111, "UNRELEASED_INSTANCE_ID");
    a.beat(&mut wire).await;
    wire.call(heartbeat("a", -2), 1).await.unwrap();
    Consumer::join(&mut wire, join("b")).await;
    cluster.passed();
}

#[tokio::test]
async fn instance_id_stays_in_use_when_the_coordinator_changes() {
    let (mut cluster, mut wire) = coordinator().await;
    let join = |member| join(member, &[TOPIC]).with_instance_id(Some(text("host")));
    let mut a = Consumer::join(&mut wire, join("a")).await;
    cluster.kill_all().await.unwrap();
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    let mut wire = wire.again().await;
    until("the group has a coordinator", async || describe(&mut wire).await.error_code == 0).await;
    assert_eq!(wire.call(join("b"), 1).await.unwrap().error_code, COORDINATOR_LOADING);
    a.beat(&mut wire).await;
    assert_eq!(wire.call(join("b"), 1).await.unwrap().error_code, 111, "UNRELEASED_INSTANCE_ID");
    cluster.passed();
}

#[tokio::test]
async fn classic_member_joins_again_after_a_revocation_between_join_and_sync() {
    let (cluster, mut wire) = coordinator().await;
    Consumer::join(&mut wire, join("idle", &["oaks"])).await;
    let mut classic = Classic::default();
    classic.join(&mut wire, &[]).await;
    wait_for_state(&mut wire, "Stable").await;
    let mut new = Consumer::join(&mut wire, join("new", &[TOPIC])).await;
    wait_for_state(&mut wire, "Reconciling").await;
    let kept = classic.sync(&mut wire).await;
    assert_eq!(classic.beat(&mut wire).await, REBALANCE_IN_PROGRESS);
    classic.join(&mut wire, &kept).await;
    assert_eq!(new.beat(&mut wire).await, 1);
    cluster.passed();
}

#[tokio::test]
async fn cooperative_members_keep_their_partitions_when_the_protocol_changes() {
    let (cluster, mut wire) = coordinator().await;
    let mut other = wire.again().await;
    let (mut a, mut b) = (Classic::default(), Classic::default());
    a.join(&mut wire, &[]).await;
    tokio::join!(b.join(&mut other, &[]), async {
        until("b joins", async || a.beat(&mut wire).await == REBALANCE_IN_PROGRESS).await;
        a.join(&mut wire, &[]).await;
    });
    a.assign(&mut wire, &b, &[0, 1]).await;
    assert_eq!(b.sync(&mut other).await, [0, 1]);
    let refused = wire.call(join("new", &[TOPIC]), 1).await.unwrap();
    assert_eq!(refused.error_code, COORDINATOR_LOADING);
    // Only b reads partitions when the group changes its protocol.
    tokio::join!(a.join(&mut wire, &[]), b.join(&mut other, &[0, 1]));
    assert_eq!(a.sync(&mut wire).await, [0; 0], "b has not released a partition");
    wait_for_state(&mut wire, "Reconciling").await;
    let kept = b.sync(&mut wire).await;
    b.join(&mut wire, &kept).await;
    assert_eq!(a.sync(&mut wire).await, [1 - kept[0]]);
    cluster.passed();
}

/// The client kafkajs resets a group in this way.
#[tokio::test]
async fn commit_of_a_negative_offset_removes_the_committed_offset() {
    let (cluster, mut wire) = coordinator().await;
    let epoch = Consumer::join(&mut wire, join("a", &[TOPIC])).await.next.member_epoch;
    let cases =
        [("a", 5, 0, 5), ("a", -1, 0, -1), ("a", 6, 0, 6), ("b", -2, 25, 6), ("a", -2, 0, -1)];
    for (member, offset, code, committed) in cases {
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(text(TOPIC));
        let request = OffsetCommitRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(text(member))
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        assert_eq!(wire.call(request, 9).await.unwrap().topics[0].partitions[0].error_code, code);
        let request = OffsetFetchRequest::default().with_group_id(text(GROUP)).with_topics(None);
        let found = wire.call(request, 7).await.unwrap().topics;
        assert_eq!(found.first().map_or(-1, |it| it.partitions[0].committed_offset), committed);
    }
    cluster.passed();
}

#[tokio::test]
async fn list_of_groups_fails_while_a_shard_has_no_coordinator() {
    let (mut cluster, mut wire) = nodes(3).await;
    wait_for_coordinator(&mut wire).await;
    let mut code = async || wire.call(ListGroupsRequest::default(), 4).await.unwrap().error_code;
    until("the list is complete", async || code().await == 0).await;
    for id in [2, 3] {
        cluster.node(id).kill().await.unwrap();
    }
    until("the list fails", async || code().await == COORDINATOR_LOADING).await;
    cluster.passed();
}

#[tokio::test]
async fn group_keeps_its_type_when_its_last_member_leaves() {
    let (cluster, mut wire) = coordinator().await;
    let mut a = Consumer::join(&mut wire, join("a", &[TOPIC])).await;
    until("a reads", async || a.beat(&mut wire).await == 2).await;
    wire.call(heartbeat("a", -1), 1).await.unwrap();
    let group = wire.call(ListGroupsRequest::default(), 5).await.unwrap().groups.remove(0);
    assert_eq!([group.group_state.as_str(), group.group_type.as_str()], ["Empty", "consumer"]);
    cluster.passed();
}

#[tokio::test]
async fn list_of_groups_shows_a_rebalance_in_progress() {
    let (cluster, mut wire) = coordinator().await;
    let mut member = Classic::default();
    member.join(&mut wire, &[]).await;
    member.sync(&mut wire).await;
    member.join(&mut wire, &[]).await;
    let group = wire.call(ListGroupsRequest::default(), 5).await.unwrap().groups.remove(0);
    assert_eq!(group.group_state.as_str(), "CompletingRebalance");
    cluster.passed();
}

#[tokio::test]
async fn node_without_a_replica_of_the_shard_names_the_real_coordinator() {
    let (mut cluster, mut wire) = nodes(4).await;
    wait_for_coordinator(&mut wire).await;
    // After this, some shards are not led by their first replica.
    cluster.node(2).terminate().await.unwrap();
    cluster.node(2).start().unwrap();
    cluster.wait_ready().await.unwrap();
    let groups = (0..64).map(|number| StrBytes::from_string(format!("group-{number}")));
    let request = FindCoordinatorRequest::default().with_coordinator_keys(groups.collect());
    until("all nodes name the same coordinators", async || {
        let mut answers = Vec::new();
        for node in wire.call(MetadataRequest::default(), 12).await.unwrap().brokers {
            let mut other = Wire::connect(&format!("{}:{}", node.host, node.port)).await.unwrap();
            answers.push(other.call(request.clone(), 4).await.unwrap().coordinators);
        }
        answers == vec![answers[0].clone(); 4] && answers[0].iter().all(|it| it.error_code == 0)
    })
    .await;
    cluster.passed();
}

#[tokio::test]
async fn failed_commit_is_reported_for_each_entry_of_a_repeated_topic() {
    const INVALID_GROUP_ID: i16 = 24;
    let (cluster, mut wire) = coordinator().await;
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text(TOPIC))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default().with_topics(vec![topic; 2]);
    let topics = wire.call(request, 7).await.unwrap().topics;
    let codes: Vec<_> = topics.iter().map(|topic| topic.partitions[0].error_code).collect();
    assert_eq!(codes, [INVALID_GROUP_ID; 2]);
    cluster.passed();
}
