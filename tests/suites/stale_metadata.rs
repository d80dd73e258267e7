//! Tests that a node catches up before it refuses a change because of its copy of the metadata.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use duramen_auth::Mode;
use duramen_broker::StartOptions;
use duramen_env::{Boxed, Connection};
use duramen_net::{Acceptor, Alpn, Certificate, Channel, Handshake, Remote};
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_proto::v1::queue_service_client::QueueServiceClient;
use duramen_proto::v1::security_service_client::SecurityServiceClient;
use duramen_tests::kafka::KafkaWire;
use duramen_types::NameKind;
use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{AlterConfigsRequest, DeleteAclsRequest};
use kafka_protocol::protocol::Request;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::tier::harness::{Scene, play_with};

const NAME: &str = "orders";

/// Many round trips of the simulated network, but too short for a node to count as sick.
const LAG: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, Debug)]
enum Call {
    CreateTopic,
    AlterTopic,
    MakeTemporary,
    AddPartitions,
    DeleteTopic,
    CreateQueue,
    AlterQueue,
    DeleteQueue,
    CreateUser,
    DeleteUser,
    AddAcl,
    KafkaDeleteAcls,
    KafkaAlterConfigs,
}

/// Gives each client a certificate with this name. That of a node may do everything.
#[derive(Debug)]
struct Trusting(&'static str);

impl Handshake for Trusting {
    fn certificate_expires_at_ms(&self) -> i64 {
        i64::MAX
    }

    fn run(
        &self,
        connection: Connection,
        address: IpAddr,
        _: Alpn,
    ) -> Boxed<'_, io::Result<(Connection, Remote)>> {
        let names = vec![(NameKind::CommonName, self.0.to_owned())];
        let certificate =
            Certificate { node: (self.0 == "node1").then_some(1), names, expires_at_ms: i64::MAX };
        Box::pin(async move { Ok((connection, Remote::encrypted(address, Some(certificate)))) })
    }
}

fn secure(options: &mut StartOptions) {
    options.node.security.mode = Mode::Enforce;
    options.node.security.clients = Acceptor::default().with_handshake(Arc::new(Trusting("node1")));
}

/// Unlike the SDK, this neither retries nor knows an index of the metadata.
async fn send(scene: &Scene, node: &str, call: Call) -> Result<(), Status> {
    let channel = Channel::new(&scene.env, &format!("{node}:7650"));
    let mut admin = AdminServiceClient::new(channel.clone());
    let mut queues = QueueServiceClient::new(channel.clone());
    let mut security = SecurityServiceClient::new(channel);
    let name = NAME.to_owned();
    let set = [("lease".to_owned(), "5s".to_owned())].into();
    let topics = vec![v1::QueueTopic { topic: name.clone(), weight: 1 }];
    let queue = v1::ChangeQueueRequest { queue: name.clone(), set, topics, ..Default::default() };
    match call {
        Call::CreateTopic => {
            let request = v1::CreateTopicRequest { name, partitions: 1, ..Default::default() };
            admin.create_topic(request).await.map(drop)
        }
        Call::AlterTopic => {
            let unset = vec!["retention.ms".to_owned()];
            let request = v1::AlterTopicRequest { name, unset, ..Default::default() };
            admin.alter_topic(request).await.map(drop)
        }
        Call::MakeTemporary => {
            let set = [("label.amqp.temporary".to_owned(), "true".to_owned())].into();
            admin
                .alter_topic(v1::AlterTopicRequest { name, set, ..Default::default() })
                .await
                .map(drop)
        }
        Call::AddPartitions => {
            let request =
                v1::AddPartitionsRequest { topic: name, partitions: 2, metadata_index: 0 };
            admin.add_partitions(request).await.map(drop)
        }
        Call::DeleteTopic => admin
            .delete_topic(v1::DeleteTopicRequest { name, ..Default::default() })
            .await
            .map(drop),
        Call::CreateQueue => queues.create_queue(queue).await.map(drop),
        Call::AlterQueue => queues.alter_queue(queue).await.map(drop),
        Call::DeleteQueue => {
            queues.delete_queue(v1::DeleteQueueRequest { queue: name }).await.map(drop)
        }
        Call::CreateUser => {
            let request = v1::CreateUserRequest { name, ..Default::default() };
            security.create_user(request).await.map(drop)
        }
        Call::DeleteUser => security.delete_user(v1::DeleteUserRequest { name }).await.map(drop),
        Call::AddAcl => {
            let acl = v1::Acl {
                user: "ann".to_owned(),
                kind: v1::ResourceKind::Topic.into(),
                name,
                operation: v1::AclOperation::AlterConfigs.into(),
                ..Default::default()
            };
            security.add_acls(v1::AclList { acls: vec![acl] }).await.map(drop)
        }
        Call::KafkaDeleteAcls => delete_all_acls(scene, node).await,
        Call::KafkaAlterConfigs => reset_settings(scene, node).await,
    }
}

async fn call_kafka<R: Request>(scene: &Scene, node: &str, request: &R) -> R::Response {
    let stream = scene.env.net.connect(&format!("{node}:9092")).await.expect("the node runs");
    KafkaWire::new(stream).call(request, 1).await.expect("the node answers")
}

/// Fails if it finds none.
async fn delete_all_acls(scene: &Scene, node: &str) -> Result<(), Status> {
    const ANY: i8 = 1;
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let result = call_kafka(scene, node, &request).await.filter_results.remove(0);
    if result.matching_acls.is_empty() {
        Err(Status::unknown(format!("{result:?}")))
    } else {
        Ok(())
    }
}

async fn reset_settings(scene: &Scene, node: &str) -> Result<(), Status> {
    const TOPIC: i8 = 2;
    let topic =
        AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(NAME.into());
    let request = AlterConfigsRequest::default().with_resources(vec![topic]);
    let result = call_kafka(scene, node, &request).await.responses.remove(0);
    if result.error_code == 0 { Ok(()) } else { Err(Status::unknown(format!("{result:?}"))) }
}

/// Sends a call to a node that has not seen the `missed` ones yet.
async fn send_behind(scene: &Scene, missed: &[Call], call: Call) -> Result<(), Status> {
    let others = ["node1", "node2", "node3"];
    others.iter().for_each(|it| turmoil::hold(*it, "node4"));
    for change in missed {
        // Some calls wait for all nodes after their commit.
        let sent = tokio::time::timeout(LAG, send(scene, "node1", *change)).await;
        assert!(!matches!(sent, Ok(Err(_))), "{change:?}: {sent:?}");
    }
    let arrival = async {
        sleep(LAG).await;
        others.iter().for_each(|it| turmoil::release(*it, "node4"));
    };
    let (result, ()) = tokio::join!(send(scene, "node4", call), arrival);
    result
}

/// Checks that a call succeeds on a node that has seen the `known` calls, but not the `missed` ones.
fn succeeds_behind(known: &'static [Call], missed: &'static [Call], call: Call) {
    let script = async move |scene: &Scene| {
        for earlier in known {
            send(scene, "node4", *earlier).await.expect("the cluster is healthy");
        }
        let result = send_behind(scene, missed, call).await;
        assert!(result.is_ok(), "{call:?} after {missed:?}: {result:?}");
        if matches!(call, Call::DeleteTopic | Call::DeleteQueue | Call::DeleteUser) {
            assert!(send(scene, "node4", call).await.is_err(), "{call:?} has had no effect");
        }
    };
    play_with(4, secure, script);
}

#[test]
fn topic_that_was_just_created_can_be_changed_and_deleted() {
    for call in [Call::DeleteTopic, Call::AlterTopic, Call::AddPartitions, Call::KafkaAlterConfigs]
    {
        succeeds_behind(&[], &[Call::CreateTopic], call);
    }
}

#[test]
fn user_that_was_just_created_can_be_deleted() {
    succeeds_behind(&[], &[Call::CreateUser], Call::DeleteUser);
}

#[test]
fn filter_deletes_an_acl_that_was_just_added() {
    succeeds_behind(&[], &[Call::AddAcl], Call::KafkaDeleteAcls);
}

#[test]
fn name_that_was_just_freed_can_be_used() {
    succeeds_behind(&[Call::CreateTopic], &[Call::DeleteTopic], Call::CreateTopic);
    succeeds_behind(
        &[Call::CreateTopic, Call::CreateQueue],
        &[Call::DeleteQueue],
        Call::CreateQueue,
    );
}

#[test]
fn name_means_the_topic_that_was_just_created_again() {
    for call in [Call::DeleteTopic, Call::AlterTopic] {
        succeeds_behind(&[Call::CreateTopic], &[Call::DeleteTopic, Call::CreateTopic], call);
    }
}

#[test]
fn name_means_the_queue_that_was_just_created_again() {
    for call in [Call::DeleteQueue, Call::AlterQueue] {
        succeeds_behind(
            &[Call::CreateTopic, Call::CreateQueue],
            &[Call::DeleteQueue, Call::CreateQueue],
            call,
        );
    }
}

#[test]
fn existing_topic_is_reported_without_a_majority() {
    let script = async |scene: &Scene| {
        send(scene, "node1", Call::CreateTopic).await.unwrap();
        turmoil::partition("node1", "node2");
        turmoil::partition("node1", "node3");
        let asked = Instant::now();
        for _ in 0..20 {
            let refusal = send(scene, "node1", Call::CreateTopic).await.unwrap_err();
            assert_eq!(refusal.code(), tonic::Code::AlreadyExists);
        }
        assert!(asked.elapsed() < Duration::from_secs(3), "only the first call waits");
    };
    play_with(3, |_| (), script);
}

#[test]
fn label_that_lets_a_node_delete_a_new_topic_needs_the_right_to_delete() {
    let configure = |options: &mut StartOptions| {
        secure(options);
        if options.node.id.get() == 4 {
            options.node.security.clients =
                Acceptor::default().with_handshake(Arc::new(Trusting("ann")));
        }
    };
    let script = async |scene: &Scene| {
        send(scene, "node1", Call::AddAcl).await.unwrap();
        let refusal =
            send_behind(scene, &[Call::CreateTopic], Call::MakeTemporary).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::PermissionDenied, "{refusal:?}");
        send(scene, "node4", Call::AlterTopic).await.unwrap();
    };
    play_with(4, configure, script);
}
