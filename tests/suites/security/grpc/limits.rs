//! Limits of messages and connections.

use duramen_broker::{BrokerError, Credential};
use duramen_net::Remote;

use super::*;
use crate::harness::CONNECTIONS_PER_USER;

#[tokio::test]
async fn health_check_rejects_long_requests() {
    let node = Node::start(Mode::Enforce).await;
    for (bytes, code) in [(1_000, Code::NotFound), (1_024, Code::OutOfRange)] {
        assert_eq!(
            connect(&node).code("/grpc.health.v1.Health/Check", "s".repeat(bytes)).await,
            code
        );
    }
}

#[tokio::test]
async fn sdk_lists_all_pages_of_acls() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let numbered = |number: usize| Acl {
        name: format!("{:04}", number / 3),
        ..acl(&(Read, [TOPIC, GROUP, QUEUE][number % 3]))
    };
    let mut acls: Vec<_> = (0..4_200).map(numbered).collect();
    acls.push(acl(&(Describe, (ResourceKind::Cluster, "kafka-cluster"))));
    for part in acls.chunks(1_000) {
        node.run("Security/AddAcls", AclList { acls: part.to_vec() }).await;
    }
    let first: ListAclsResponse = node.admin.call("Security/ListAcls", ()).await.unwrap();
    assert!(first.more);
    assert!(node.sdk().await.security().list_acls(None).await.unwrap() == acls);
}

#[tokio::test]
async fn connection_with_many_users_counts_for_each_one_with_an_open_call() {
    let node = Node::start(Mode::Enforce).await;
    let log_in = async |remote: &Remote, key: &str| {
        node.broker.gate().login(remote, Credential::Bearer(key)).await
    };
    let open = || Remote::encrypted([10, 0, 0, 1].into(), None);
    let (key, mut calls) = (node.create_user("ada").await, Vec::new());
    let remotes: Vec<_> = (0..CONNECTIONS_PER_USER).map(|_| open()).collect();
    for remote in &remotes {
        calls.push(log_in(remote, &key).await.unwrap().for_call("app"));
    }
    let names: Vec<_> = (0..20).map(|number| format!("user-{number}")).collect();
    let others = futures::future::join_all(names.iter().map(|name| node.create_user(name))).await;
    for has_call in [true, false] {
        for other in &others {
            log_in(&remotes[0], other).await.unwrap();
        }
        let refusal = log_in(&open(), &key).await.err();
        assert_eq!(matches!(refusal, Some(BrokerError::TooManyConnections { .. })), has_call);
        calls.clear();
    }
}

#[tokio::test]
async fn denial_that_cannot_match_the_cluster_is_rejected() {
    let node = GrpcNode::start(Mode::Enforce).await;
    for (name, code) in [("production", Code::InvalidArgument), ("*", Code::Ok)] {
        let acls = vec![Acl { deny: true, ..acl(&(Alter, (ResourceKind::Cluster, name))) }];
        assert_eq!(node.admin.code("Security/AddAcls", AclList { acls }).await, code);
    }
}
