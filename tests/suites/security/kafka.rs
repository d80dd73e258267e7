//! The Kafka listener of a secured node.

/// Builds a request. `list[..]` adds an element to a list, and `list?[..]` to an optional one.
macro_rules! request {
    ($kind:ident: $($fields:tt)*) => {
        filled(|request: &mut $kind| { request!(@request $($fields)*); })
    };
    (@$to:ident $field:ident = $value:expr $(, $($rest:tt)*)?) => {
        $to.$field = $value;
        $(request!(@$to $($rest)*);)?
    };
    (@$to:ident $list:ident[$($fields:tt)*]) => {
        let element = append(&mut $to.$list);
        request!(@element $($fields)*);
    };
    (@$to:ident $list:ident?[$($fields:tt)*]) => {
        let element = append($to.$list.get_or_insert_default());
        request!(@element $($fields)*);
    };
}

#[path = "kafka/logins.rs"]
mod logins;
#[path = "kafka/quotas.rs"]
mod quotas;
#[path = "kafka/table.rs"]
mod table;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use duramen_auth::Operation::{self, *};
use duramen_auth::Resource::{self, Cluster};
use duramen_auth::{Acl, Change, Digest, Mode, Pattern, Permission};
use duramen_env::{Connection, Env, Net};
use duramen_record::{BatchBuilder, Compression, RecordRef};
use duramen_tests::kafka::KafkaWire;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout};

use crate::harness::Node;

const TOPIC: Resource<'_> = Resource::Topic("orders");
const QUEUE: Resource<'_> = Resource::Queue("jobs");
const SALTED_PASSWORD: Digest = Digest([7; 32]);
const WAIT: Duration = Duration::from_secs(20);

type Wire = KafkaWire<Connection>;
type Grant = (Operation, Resource<'static>);

/// A node with the topic `orders` and the user `ada`.
struct KafkaNode {
    node: Node,
    /// The user's API key.
    key: String,
}

impl std::ops::Deref for KafkaNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl KafkaNode {
    async fn start(mode: Mode) -> Self {
        let node = Node::start(mode).await;
        let topic = duramen_metadata::TopicRequest {
            name: "orders".into(),
            partitions: 1,
            ..Default::default()
        };
        node.broker.topics().create_topic(&node.admin, topic, false).await.unwrap();
        Self { key: node.create_user("ada").await, node }
    }

    async fn connect(&self) -> Wire {
        self.open(&self.client(None).without_http2()).await
    }

    async fn connect_as(&self, user: &str) -> Wire {
        self.open(&self.client(Some(user)).without_http2()).await
    }

    async fn connect_plaintext(&self) -> Wire {
        self.open(&*Env::real().net).await
    }

    async fn open(&self, net: &dyn Net) -> Wire {
        KafkaWire::new(net.connect(&self.kafka_address).await.unwrap())
    }

    async fn ada(&self) -> Wire {
        let mut wire = self.connect().await;
        assert_eq!(log_in(&mut wire, "PLAIN", &format!("\0ada\0{}", self.key)).await.error_code, 0);
        wire
    }

    fn acls_of(&self, user: &str) -> BTreeSet<Acl> {
        let access = self.broker.users().access(&self.admin, Describe).unwrap();
        access.acls().iter().filter(|acl| acl.user == user).cloned().collect()
    }

    /// Replaces the permissions of `ada`.
    async fn allow_only(&self, grants: &[Grant]) {
        let new = grants.iter().map(|grant| acl("ada", *grant)).collect();
        for change in [Change::RemoveAcls(self.acls_of("ada")), Change::AddAcls(new)] {
            self.broker.users().change_access(&self.admin, change).await.unwrap();
        }
    }
}

fn acl(user: &str, (operation, resource): Grant) -> Acl {
    let ((kind, name), pattern, permission) =
        (resource.parts(), Pattern::Literal, Permission::Allow);
    Acl { user: user.into(), kind, name: name.into(), pattern, operation, host: None, permission }
}

fn filled<T: Default>(fill: impl FnOnce(&mut T)) -> T {
    let mut value = T::default();
    fill(&mut value);
    value
}

fn append<T: Default>(list: &mut Vec<T>) -> &mut T {
    list.push(T::default());
    list.last_mut().unwrap()
}

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Returns the first error code in the text of a response, or 0.
fn error_code(response: &str) -> i16 {
    let fields = response.split("error_code: ").skip(1);
    fields
        .map(|rest| rest.split_once([',', ' ']).unwrap().0.parse::<i16>().unwrap())
        .find(|code| *code != 0)
        .unwrap_or(0)
}

async fn code_of(wire: &mut Wire, request: &impl Request<Response: Debug>, version: i16) -> i16 {
    error_code(&format!("{:?}", wire.call(request, version).await.unwrap()))
}

fn is_closed<T>(result: io::Result<T>) -> bool {
    result.is_err_and(|error| error.kind() != io::ErrorKind::InvalidData)
}

fn handshake(name: &str) -> SaslHandshakeRequest {
    request!(SaslHandshakeRequest: mechanism = text(name))
}

fn bearer(acts_as: &str, token: &str) -> String {
    format!("n,{acts_as},\x01auth=Bearer {token}\x01\x01")
}

async fn send_token(wire: &mut Wire, token: &str) -> SaslAuthenticateResponse {
    let request = request!(SaslAuthenticateRequest: auth_bytes = token.to_owned().into());
    wire.call(&request, 2).await.unwrap()
}

async fn log_in(wire: &mut Wire, mechanism: &str, token: &str) -> SaslAuthenticateResponse {
    assert_eq!(code_of(wire, &handshake(mechanism), 1).await, 0);
    send_token(wire, token).await
}

fn produce(acks: i16, bytes: usize) -> ProduceRequest {
    let (mut batch, value) = (BatchBuilder::new(Compression::None), vec![0; bytes]);
    let timestamp = Env::real().clock.now();
    batch
        .append(RecordRef { key: None, value: Some(&value), timestamp }, std::iter::empty())
        .unwrap();
    let batch = batch.finish(None).unwrap();
    request!(ProduceRequest:
        acks = acks, timeout_ms = 20_000, topic_data[name = text("orders"),
        partition_data[records = Some(batch)]])
}

fn fetch() -> FetchRequest {
    request!(FetchRequest:
        topics[topic = text("orders"), partitions[partition_max_bytes = 1 << 20]])
}

fn metadata() -> MetadataRequest {
    request!(MetadataRequest: topics?[name = Some(text("orders"))])
}

fn create_acl() -> CreateAclsRequest {
    request!(CreateAclsRequest:
        creations[resource_type = 3, resource_name = text("queue:jobs"),
        principal = text("User:bob"), host = text("*"), operation = 3, permission_type = 3])
}

fn describe_acls() -> DescribeAclsRequest {
    request!(DescribeAclsRequest:
        resource_type_filter = 3, resource_name_filter = None, principal_filter = None,
        host_filter = None, operation = 1, permission_type = 1)
}

fn delete_acls() -> DeleteAclsRequest {
    request!(DeleteAclsRequest:
        filters[resource_type_filter = 3, resource_name_filter = None, principal_filter = None,
        host_filter = None, operation = 1, permission_type = 1])
}

fn set_quota(user: &str, key: &str, rate: f64) -> AlterClientQuotasRequest {
    let mut request = request!(AlterClientQuotasRequest:
        entries[entity[entity_type = text("user"), entity_name = Some(text(user))]]);
    let change = append(&mut request.entries[0].ops);
    (change.key, change.value) = (text(key), rate);
    request
}

fn set_credential() -> AlterUserScramCredentialsRequest {
    request!(AlterUserScramCredentialsRequest:
        upsertions[name = text("carol"), mechanism = 1, iterations = 4096, salt = "salt".into(),
        salted_password = SALTED_PASSWORD.0.to_vec().into()])
}

#[tokio::test]
async fn fetch_with_a_replica_id_needs_the_permission_to_read() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(ClusterAction, Cluster), (Describe, TOPIC)]).await;
    for id in [1, 2, -2] {
        assert_eq!(
            code_of(&mut node.ada().await, &fetch().with_replica_id(BrokerId(id)), 12).await,
            29
        );
    }
}

#[tokio::test]
async fn metadata_shows_only_the_callers_operations_and_topic_names() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(Write, TOPIC)]).await;
    let mut wire = node.ada().await;
    let answer =
        wire.call(&metadata().with_include_topic_authorized_operations(true), 12).await.unwrap();
    assert_eq!(answer.topics[0].topic_authorized_operations, (1 << 4) | (1 << 8));
    node.allow_only(&[]).await;
    let id = answer.topics[0].topic_id;
    let find = request!(MetadataRequest: topics?[name = None, topic_id = id]);
    let delete = request!(DeleteTopicsRequest: topics[name = None, topic_id = id]);
    for answer in
        [format!("{:?}", wire.call(&find, 12).await), format!("{:?}", wire.call(&delete, 6).await)]
    {
        assert!(error_code(&answer) == 29 && !answer.contains("orders"), "{answer}");
    }
}

#[tokio::test]
async fn kafka_tools_manage_the_acls_of_queues() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(Alter, Cluster)]).await;
    let mut wire = node.ada().await;
    assert_eq!(code_of(&mut wire, &create_acl(), 3).await, 0);
    assert_eq!(node.acls_of("bob"), [acl("bob", (Read, QUEUE))].into());
    let listed = wire.call(&describe_acls(), 3).await.unwrap().resources;
    assert_eq!((listed.len(), &*listed[0].resource_name), (1, "queue:jobs"));
    for (filters, code, left) in [(1_001, 42, 1), (1_000, 0, 0)] {
        let delete = delete_acls().with_filters(vec![delete_acls().filters.remove(0); filters]);
        assert_eq!((code_of(&mut wire, &delete, 3).await, node.acls_of("bob").len()), (code, left));
    }
}

#[tokio::test]
async fn withdrawal_ends_waiting_calls_and_idle_connections() {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(Read, TOPIC)]).await;
    let (mut waiting, mut idle) = (node.ada().await, node.ada().await);
    waiting.send(&fetch().with_min_bytes(1).with_max_wait_ms(60_000), 12).await.unwrap();
    timeout(Duration::from_millis(1_500), waiting.frame()).await.unwrap_err();
    node.allow_only(&[]).await;
    assert!(is_closed(timeout(WAIT, waiting.frame()).await.unwrap()));
    assert_eq!(code_of(&mut idle, &fetch(), 12).await, 29);
    node.broker.users().change_access(&node.admin, Change::DeleteUser("ada".into())).await.unwrap();
    assert!(is_closed(timeout(WAIT, idle.frame()).await.unwrap()));
}

/// Starts a node where `ada` has a quota of 1,000 bytes per second.
async fn with_quota(key: &str) -> (KafkaNode, Wire) {
    let node = KafkaNode::start(Mode::Enforce).await;
    node.allow_only(&[(All, TOPIC), (AlterConfigs, Cluster)]).await;
    let mut wire = node.ada().await;
    assert_eq!(code_of(&mut wire, &set_quota("ada", key, 1_000.0), 1).await, 0);
    (node, wire)
}

#[tokio::test]
async fn producer_is_delayed_without_acknowledgements_and_on_new_connections() {
    let (node, mut wire) = with_quota("producer_byte_rate").await;
    let started = Instant::now();
    wire.send(&produce(0, 2_000), 9).await.unwrap();
    wire.call(&metadata(), 12).await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert!(wire.call(&produce(-1, 2_000), 9).await.unwrap().throttle_time_ms > 0);
    let answer = node.ada().await.call(&produce(-1, 10), 9).await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(3));
    assert_eq!(answer.responses[0].partition_responses[0].base_offset, 2);
}

#[tokio::test]
async fn consumer_above_its_quota_gets_no_records_on_new_connections() {
    let (node, mut wire) = with_quota("consumer_byte_rate").await;
    assert_eq!(code_of(&mut wire, &produce(-1, 100_000), 9).await, 0);
    for topics in [1, 0] {
        let answer = node.ada().await.call(&fetch(), 12).await.unwrap();
        assert_eq!((answer.responses.len(), answer.throttle_time_ms), (topics, 10_000));
    }
}

#[tokio::test]
async fn waiting_fetches_do_not_evade_a_quota() {
    let (node, mut wire) = with_quota("consumer_byte_rate").await;
    let mut waiting = [node.ada().await, node.ada().await, node.ada().await];
    let poll = fetch().with_min_bytes(1).with_max_wait_ms(20_000);
    let mut polls =
        Box::pin(futures::future::join_all(waiting.iter_mut().map(|wire| wire.call(&poll, 12))));
    timeout(Duration::from_millis(500), &mut polls).await.unwrap_err();
    assert_eq!(code_of(&mut wire, &produce(-1, 100_000), 9).await, 0);
    assert_eq!(polls.await.into_iter().flat_map(|answer| answer.unwrap().responses).count(), 1);
}
