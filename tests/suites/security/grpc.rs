//! The gRPC listener of a secured node.

#[path = "grpc/backups.rs"]
mod backups;
#[path = "grpc/floods.rs"]
mod floods;
#[path = "grpc/levels.rs"]
mod levels;
#[path = "grpc/limits.rs"]
mod limits;
#[path = "grpc/logins.rs"]
mod logins;
#[path = "grpc/quotas.rs"]
mod quotas;
#[path = "grpc/shared_fetches.rs"]
mod shared_fetches;
#[path = "grpc/table.rs"]
mod table;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_auth::Mode;
use duramen_proto::v1::AclOperation::*;
use duramen_proto::v1::*;
use tokio::time::{Instant, interval};
use tonic::{Code, Status};

use crate::harness::Node;
use crate::wire::{WAIT, Wire, code, message, next};

type Resource = (ResourceKind, &'static str);
type Grant = (AclOperation, Resource);

const CLUSTER: Resource = (ResourceKind::Cluster, "");
const TOPIC: Resource = (ResourceKind::Topic, "orders");
const SECRET: Resource = (ResourceKind::Topic, "secret");
const GROUP: Resource = (ResourceKind::Group, "billing");
const QUEUE: Resource = (ResourceKind::Queue, "jobs");

/// A node with the topics `orders` and `secret`, the queue `jobs` and the user `ada`.
struct GrpcNode {
    node: Node,
    /// All three clients share a connection, so none may inherit the identity of another.
    anonymous: Wire,
    admin: Wire,
    ada: Wire,
}

impl GrpcNode {
    async fn start(mode: Mode) -> Self {
        Self::on(Node::start(mode).await).await
    }

    async fn on(node: Node) -> Self {
        let anonymous = connect(&node);
        let (_, key) = node.broker.users().create_key(&node.admin, "admin", false).await.unwrap();
        let admin = anonymous.with_token(key.expose());
        let ada = anonymous.with_token(&node.create_user("ada").await);
        let this = Self { node, anonymous, admin, ada };
        for topic in ["orders", "secret"] {
            this.run("Admin/CreateTopic", new_topic(topic)).await;
        }
        this.run("Queue/CreateQueue", new_queue("jobs", ("start", "earliest"))).await;
        this.run("Group/CommitOffsets", commit()).await;
        this
    }

    /// Calls as the administrator, and retries while a new partition has no leader.
    async fn run(&self, path: &str, request: impl prost::Message + Clone + 'static) {
        let (end, mut retries) = (Instant::now() + WAIT, interval(Duration::from_millis(20)));
        while let Err(status) = self.admin.call::<()>(path, request.clone()).await {
            assert!(
                status.code() == Code::Unavailable && retries.tick().await < end,
                "{path}: {status}"
            );
        }
    }

    /// Connects the SDK as `ada`.
    async fn sdk(&self) -> duramen_client::Client {
        let env = duramen_env::Env {
            net: Arc::new(self.node.client(Some("ada"))),
            ..duramen_env::Env::real()
        };
        let options = duramen_client::ClientOptions::new([&self.node.grpc_address]);
        duramen_client::Client::with_env(env, options).await.unwrap()
    }

    /// Replaces the permissions of `ada`.
    async fn allow_only(&self, grants: &[Grant]) {
        let old: AclList = self.admin.call("Security/ListAcls", ()).await.unwrap();
        if !old.acls.is_empty() {
            self.run("Security/RemoveAcls", old).await;
        }
        if !grants.is_empty() {
            self.run("Security/AddAcls", AclList { acls: grants.iter().map(acl).collect() }).await;
        }
    }

    /// Produces a record to `orders`, and receives the next message as `ada`.
    async fn receipt(&self, record: Record) -> Bytes {
        self.run("Log/Produce", produce(record)).await;
        let mut received: ReceiveResponse =
            self.ada.call("Queue/Receive", receive()).await.unwrap();
        received.messages.remove(0).receipt
    }
}

fn connect(node: &Node) -> Wire {
    Wire::new(Arc::new(node.client(None)), &node.grpc_address)
}

fn acl(&(operation, (kind, name)): &Grant) -> Acl {
    message!(Acl: user = "ada", operation = operation, kind = kind, name = name)
}

fn new_topic(name: &str) -> CreateTopicRequest {
    message!(CreateTopicRequest: name = name, partitions = 1_u32)
}

fn new_queue(name: &str, (setting, value): (&str, &str)) -> ChangeQueueRequest {
    let topics = [QueueTopic { topic: "orders".into(), weight: 1 }];
    let set = [(setting.to_owned(), value.to_owned())];
    message!(ChangeQueueRequest: queue = name, topics = topics, set = set)
}

fn record(bytes: usize) -> Record {
    message!(Record: value = Bytes::from(vec![7; bytes]))
}

fn produce(record: Record) -> ProduceRequest {
    let payload = produce_request::Payload::Records(RecordList::new(vec![record]));
    message!(ProduceRequest: topic = "orders", payload = payload)
}

/// Returns an append without a producer id, which is invalid once it is authorized and counted.
fn append(record: Record) -> AppendRequest {
    message!(AppendRequest: produce = produce(record), expected_offset = 0_u64)
}

/// Returns a handle that the coordinator has not issued.
fn unknown_handle() -> TransactionHandle {
    message!(TransactionHandle: transactional_id = "bank", producer_id = u64::from(u32::MAX))
}

fn add_records(record: Record) -> AddRecordsRequest {
    message!(AddRecordsRequest: handle = unknown_handle(), produce = produce(record))
}

fn fetch() -> FetchRequest {
    let first = message!(FetchPosition: position = fetch_position::Position::First(true));
    message!(FetchRequest: topic = "orders", position = first)
}

fn follow() -> FetchStreamRequest {
    message!(FetchStreamRequest: start = fetch(), credit_bytes = u32::MAX)
}

fn commit() -> CommitOffsetsRequest {
    let offset = message!(OffsetCommit: partition = message!(TopicPartition: topic = "orders"));
    message!(CommitOffsetsRequest: group = "billing", offsets = [offset])
}

/// Returns a request of a member that does not exist.
fn commit_with_output(bytes: usize) -> CommitWithOutputsRequest {
    let partition = message!(TopicPartition: topic = "orders");
    let offsets = [message!(AdvancedOffset: partition = partition, to_offset = 1_u64)];
    let outputs = [message!(Output: topic = "secret", record = record(bytes))];
    let request = message!(CommitWithOutputsRequest: offsets = offsets, outputs = outputs);
    CommitWithOutputsRequest { group: "billing".into(), member_id: "other".into(), ..request }
}

fn join(topics: &[&str], pattern: &str) -> MemberRequest {
    let topics = topics.iter().map(|name| (*name).to_owned()).collect();
    let subscription = Subscription { topics, pattern: pattern.into() };
    let join = message!(JoinGroup: group = "billing", member_id = "m", subscription = subscription);
    message!(MemberRequest: request = member_request::Request::Join(join))
}

fn receive() -> ReceiveRequest {
    message!(ReceiveRequest: queue = "jobs", max_wait_ms = 20_000_u32)
}

fn settle(settlement: Settlement) -> SettleRequest {
    message!(SettleRequest: queue = "jobs", settlements = [settlement])
}

fn settle_with_output(receipt: Bytes) -> SettleRequest {
    let output = message!(Output: topic = "secret", record = record(1));
    settle(message!(Settlement: receipt = receipt, outputs = [output]))
}

/// Returns the typed error of a failed call.
fn typed(status: &Status) -> Error {
    let trailer = status.metadata().get_bin(ERROR_TRAILER).ok_or(status).unwrap();
    prost::Message::decode(trailer.to_bytes().unwrap()).unwrap()
}

/// A response of a stream, which may contain an error.
trait Streamed: prost::Message + Default {
    fn error(self) -> Option<Error>;
}

impl Streamed for ProduceResponse {
    fn error(self) -> Option<Error> {
        if let produce_response::Result::Error(error) = self.result? { Some(error) } else { None }
    }
}

impl Streamed for ConsumeResponse {
    fn error(self) -> Option<Error> {
        None
    }
}

impl Streamed for FetchResponse {
    fn error(self) -> Option<Error> {
        if let fetch_response::Data::Error(error) = self.data? { Some(error) } else { None }
    }
}

impl Streamed for MemberResponse {
    fn error(self) -> Option<Error> {
        if let member_response::Response::Error(error) = self.response? {
            Some(error)
        } else {
            None
        }
    }
}

/// Returns the outcome of the first message of a stream.
async fn first<U: Streamed>(
    wire: &Wire,
    path: &str,
    request: impl prost::Message + Unpin + 'static,
) -> Result<(), Status> {
    match next::<U>(&mut wire.open(path, vec![request]).await?).await?.error() {
        Some(error) if error.code() == ErrorCode::Denied => {
            Err(Status::permission_denied(error.message))
        }
        Some(error) => Err(Status::unknown(error.message)),
        None => Ok(()),
    }
}

#[tokio::test]
async fn id_of_a_topic_gives_no_access() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(All, TOPIC), (All, GROUP)]).await;
    let describe = message!(DescribeTopicRequest: name = "secret");
    let reply: TopicReply = node.admin.call("Admin/DescribeTopic", describe).await.unwrap();
    let id = reply.topic.unwrap().id;
    for (name, expected) in [("", ErrorCode::Denied), ("orders", ErrorCode::UnknownTopicId)] {
        let write =
            ProduceRequest { topic: name.into(), topic_id: id.clone(), ..produce(record(1)) };
        let read = FetchRequest { topic: name.into(), topic_id: id.clone(), ..fetch() };
        let delete = message!(DeleteTopicRequest: name = name, id = id.clone());
        for result in [
            node.ada.call::<()>("Log/Produce", write).await,
            node.ada.call("Log/Fetch", read).await,
            node.ada.call("Admin/DeleteTopic", delete).await,
        ] {
            let error = typed(&result.unwrap_err());
            assert!(error.code() == expected && !error.message.contains("secret"), "{error:?}");
        }
    }
    let mut commit = commit();
    commit.offsets[0].partition.as_mut().unwrap().topic_id = id;
    assert_eq!(node.ada.code("Group/CommitOffsets", commit).await, Code::PermissionDenied);
}

#[tokio::test]
async fn outputs_and_replies_need_the_permission_of_the_worker() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let headers = [message!(Header: key = "reply-to", value = Bytes::from("secret"))];
    let request = message!(Record: headers = headers);
    let reply = |receipt, bytes| {
        settle(Settlement { receipt, reply: Some(Box::new(record(bytes))), ..Default::default() })
    };
    node.allow_only(&[(Read, QUEUE)]).await;
    let receipt = node.receipt(request.clone()).await;
    let output = settle_with_output(receipt.clone());
    assert_eq!(node.ada.code("Queue/Settle", output).await, Code::PermissionDenied);
    node.ada.code("Queue/Settle", reply(receipt, 2)).await;

    // Outputs are stored in order, so a forbidden one would be the first record.
    node.allow_only(&[(Read, QUEUE), (Write, SECRET)]).await;
    let receipt = node.receipt(request).await;
    assert_eq!(node.ada.code("Queue/Settle", reply(receipt, 3)).await, Code::Ok);
    let read =
        FetchRequest { topic: "secret".into(), min_bytes: 1, max_wait_ms: 20_000, ..fetch() };
    let fetched: FetchResponse = node.admin.call("Log/Fetch", read).await.unwrap();
    let Some(fetch_response::Data::Records(list)) = fetched.data else { panic!("no records") };
    assert_eq!(list.records[0].value, record(3).value);
}

#[tokio::test]
async fn pattern_needs_all_topics_that_it_could_match() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let acls = vec![acl(&(Read, GROUP)), Acl { prefixed: true, ..acl(&(Read, TOPIC)) }];
    node.run("Security/AddAcls", AclList { acls }).await;
    let subscribe =
        |pattern| first::<MemberResponse>(&node.ada, "Group/Member", join(&[], pattern));
    for pattern in [".*", "orders|secret", "orders?.*", "(?i)orders"] {
        assert_eq!(code(subscribe(pattern).await), Code::PermissionDenied, "{pattern}");
    }
    subscribe("orders.*").await.unwrap();
}

#[tokio::test]
async fn lists_show_only_what_the_caller_may_describe() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let all = [TOPIC, GROUP, QUEUE].map(|resource| (Describe, resource));
    for grants in [&[][..], &all] {
        node.allow_only(grants).await;
        let topics: ListTopicsResponse = node.ada.call("Admin/ListTopics", ()).await.unwrap();
        let groups: ListGroupsResponse = node.ada.call("Group/ListGroups", ()).await.unwrap();
        let queues: ListQueuesResponse = node.ada.call("Queue/ListQueues", ()).await.unwrap();
        let mut names: Vec<_> = topics.topics.into_iter().map(|it| it.name).collect();
        names.extend(groups.groups.into_iter().map(|it| it.group));
        names.extend(queues.queues.into_iter().map(|it| it.name));
        assert_eq!(names, grants.iter().map(|(_, (_, name))| *name).collect::<Vec<_>>());
    }
}
