//! The permissions of the schema registry's routes, and clients that misbehave.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use duramen_auth::{
    Acl, Change, Mode, Operation, Pattern, Permission, QuotaEntity, QuotaKind, ResourceKind,
    Selector,
};
use duramen_broker::{Credential, SCHEMAS_TOPIC, Session};
use duramen_http::{Api, Body, Client};
use duramen_net::{Account, Remote};
use duramen_types::MetadataIndex;
use http::Request;
use http_body_util::BodyExt as _;
use serde_json::json;

use crate::harness::Node;

/// What a route needs besides an identity.
#[derive(Clone, Copy, PartialEq)]
enum Needs {
    Nothing,
    /// Nothing, but the result lacks the subjects whose topics the caller may not describe.
    Filtered,
    Topic(Operation),
    Cluster(Operation),
}

const DESCRIBE: Needs = Needs::Topic(Operation::Describe);

/// The routes in an order in which they all succeed.
const TABLE: [(&str, Needs); 32] = [
    ("POST /subjects/{subject}/versions", Needs::Topic(Operation::Write)),
    ("GET /schemas", Needs::Filtered),
    ("GET /schemas/types", Needs::Nothing),
    ("GET /schemas/ids/{id}", DESCRIBE),
    ("GET /schemas/ids/{id}/schema", DESCRIBE),
    ("GET /schemas/ids/{id}/subjects", DESCRIBE),
    ("GET /schemas/ids/{id}/versions", DESCRIBE),
    ("GET /contexts", Needs::Nothing),
    ("GET /mode", Needs::Nothing),
    ("GET /mode/{subject}", Needs::Nothing),
    ("PUT /mode", Needs::Cluster(Operation::AlterConfigs)),
    ("DELETE /mode", Needs::Cluster(Operation::AlterConfigs)),
    ("PUT /mode/{subject}", Needs::Topic(Operation::AlterConfigs)),
    ("DELETE /mode/{subject}", Needs::Topic(Operation::AlterConfigs)),
    ("GET /subjects", Needs::Filtered),
    ("POST /subjects/{subject}", DESCRIBE),
    ("GET /subjects/{subject}/versions", DESCRIBE),
    ("GET /subjects/{subject}/versions/{version}", DESCRIBE),
    ("GET /subjects/{subject}/versions/{version}/schema", DESCRIBE),
    ("GET /subjects/{subject}/versions/{version}/referencedby", DESCRIBE),
    ("POST /compatibility/subjects/{subject}/versions", DESCRIBE),
    ("POST /compatibility/subjects/{subject}/versions/{version}", DESCRIBE),
    ("PUT /config", Needs::Cluster(Operation::AlterConfigs)),
    ("GET /config", Needs::Cluster(Operation::DescribeConfigs)),
    ("DELETE /config", Needs::Cluster(Operation::AlterConfigs)),
    ("PUT /config/{subject}", Needs::Topic(Operation::AlterConfigs)),
    ("PUT /config?normalize", Needs::Cluster(Operation::AlterConfigs)),
    ("PUT /config/{subject}?normalize", Needs::Topic(Operation::AlterConfigs)),
    ("GET /config/{subject}", DESCRIBE),
    ("DELETE /config/{subject}", Needs::Topic(Operation::AlterConfigs)),
    ("DELETE /subjects/{subject}/versions/{version}", Needs::Topic(Operation::Delete)),
    ("DELETE /subjects/{subject}?permanent=true", Needs::Topic(Operation::Delete)),
];

const SCHEMA: &str = r#"{"schema": "\"int\""}"#;

async fn send(node: &Node, caller: &Session, line: &str, body: &str) -> (u16, String) {
    let line =
        line.replace("{subject}", "orders-value").replace("{id}", "1").replace("{version}", "1");
    let (method, uri) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(uri).body(Body::from(body.to_owned()));
    let account = Account::open(node.broker.client_memory());
    let client = Client { session: Ok(caller.clone()), is_encrypted: true, account };
    let response = Api::new(true).answer(&node.broker, client, request.unwrap()).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.into()).unwrap())
}

/// Creates a user with permissions for a topic, or for the cluster.
async fn user(node: &Node, name: &str, rules: &[(Permission, Needs, &str)]) -> Session {
    let key = node.create_user(name).await;
    for &(permission, needs, topic) in rules {
        let (kind, resource, operation) = match needs {
            Needs::Cluster(operation) => (ResourceKind::Cluster, "kafka-cluster", operation),
            Needs::Topic(operation) => (ResourceKind::Topic, topic, operation),
            Needs::Nothing | Needs::Filtered => continue,
        };
        let (user, name, pattern) = (name.into(), resource.into(), Pattern::Literal);
        let acl = Acl { user, kind, name, pattern, operation, host: None, permission };
        node.broker
            .users()
            .change_access(&node.admin, Change::AddAcls([acl].into()))
            .await
            .unwrap();
    }
    let remote = Remote::encrypted([10, 0, 0, 1].into(), None);
    node.broker.gate().login(&remote, Credential::Bearer(&key)).await.unwrap()
}

#[tokio::test]
async fn every_route_of_the_registry_needs_its_permission_and_no_other() {
    use Permission::{Allow, Deny};
    let routes: BTreeSet<_> =
        Api::routes().map(|(method, path)| format!("{method} {path}")).collect();
    let rows = TABLE.map(|(line, _)| line.split('?').next().unwrap().to_owned());
    assert_eq!(routes, rows.into(), "every route needs a row");
    let node = Node::start(Mode::Enforce).await;
    for (number, (line, needs)) in TABLE.into_iter().enumerate() {
        let body = match line {
            _ if line.starts_with("PUT /mode") => r#"{"mode": "READONLY"}"#,
            _ if line.ends_with("normalize") => r#"{"normalize": true}"#,
            _ if line.starts_with("PUT") => r#"{"compatibility": "FULL"}"#,
            _ => SCHEMA,
        };
        assert_eq!(
            send(&node, &node.broker.gate().anonymous([0; 4].into()), line, body).await.0,
            401,
            "{line}"
        );
        let needed = if needs == Needs::Filtered { DESCRIBE } else { needs };
        let all = [Needs::Topic, Needs::Cluster].map(|kind| (Allow, kind(Operation::All), "*"));
        let rules = [all[0], all[1], (Deny, needed, "orders")];
        let denied = user(&node, &format!("denied{number}"), &rules).await;
        let (status, text) = send(&node, &denied, line, body).await;
        match needs {
            Needs::Nothing => assert_eq!(status, 200, "{line}"),
            Needs::Filtered => assert_eq!((status, text.as_str()), (200, "[]"), "{line}"),
            _ => assert_eq!(status, 403, "{line}: {text}"),
        }
        assert!(line.contains("{subject}") || !text.contains("orders"), "{line}: {text}");
        let allowed = user(&node, &format!("allowed{number}"), &[(Allow, needed, "orders")]).await;
        let (status, text) = send(&node, &allowed, line, body).await;
        assert_eq!(status, 200, "{line}: {text}");
        assert!(needs != Needs::Filtered || text.contains("orders-value"), "{line}: {text}");
    }
}

#[tokio::test]
async fn references_and_shared_ids_do_not_reveal_other_subjects() {
    let node = Node::start(Mode::Enforce).await;
    let rules = [(Permission::Allow, Needs::Topic(Operation::Write), "orders")];
    let writer = user(&node, "writer", &rules).await;
    for (caller, subject) in [(&node.admin, "hidden"), (&writer, "orders-key")] {
        let result =
            send(&node, caller, &format!("POST /subjects/{subject}/versions"), SCHEMA).await;
        assert_eq!(result.1, r#"{"id":1}"#);
    }
    assert_eq!(
        send(&node, &writer, "GET /schemas/ids/1/subjects", "").await.1,
        r#"["orders-key"]"#
    );
    let references = json!([{"name": "n", "subject": "hidden", "version": 1}]);
    let body = json!({"schema": "\"long\"", "references": references}).to_string();
    for (line, _) in TABLE.iter().filter(|(line, _)| line.starts_with("POST")) {
        assert_eq!(send(&node, &writer, line, &body).await.0, 403, "{line}");
    }
}

#[tokio::test]
async fn requests_to_the_registry_count_against_the_quota() {
    let node = Node::start(Mode::Enforce).await;
    let caller = user(&node, "greedy", &[]).await;
    let entity = QuotaEntity { user: Selector::Each, client_id: Selector::All };
    let change = Change::SetQuotas(entity, [(QuotaKind::Requests, Some(1))].into());
    node.broker.users().change_access(&node.admin, change).await.unwrap();
    let sending = (0..20).map(|_| send(&node, &caller, "GET /mode", ""));
    let statuses: BTreeSet<_> =
        futures::future::join_all(sending).await.iter().map(|it| it.0).collect();
    assert_eq!(statuses, [200, 429].into());
}

#[tokio::test]
async fn abandoned_registration_does_not_share_its_id_with_the_next_one() {
    let node = Node::start(Mode::Enforce).await;
    let register = async |text: String| {
        let body =
            json!({"schema": format!("option go_package = '{text}';"), "schemaType": "PROTOBUF"})
                .to_string();
        send(&node, &node.admin, "POST /subjects/s/versions", &body).await
    };
    let mut acknowledged = 0;
    for round in 0..40 {
        assert_eq!(register(format!("patient {round}")).await.0, 200);
        // Each round abandons a request at another step.
        let (mut abandoned, mut steps) = (Box::pin(register(format!("hasty {round}"))), round % 5);
        let answered = poll_fn(|context| match abandoned.as_mut().poll(context) {
            Poll::Pending if steps > 0 => {
                steps -= 1;
                Poll::Pending
            }
            result => Poll::Ready(result.is_ready()),
        });
        acknowledged += 1 + usize::from(answered.await);
    }
    assert_eq!(register("last".into()).await.0, 200);
    let versions = send(&node, &node.admin, "GET /subjects/s/versions", "").await.1;
    let versions = serde_json::from_str::<Vec<u32>>(&versions).unwrap().len();
    assert!(versions > acknowledged + 1, "no abandoned request was stored");
    let topic =
        node.broker.topics().describe_topic(&node.admin, SCHEMAS_TOPIC, MetadataIndex::ZERO).await;
    let end = topic.unwrap().0.partitions[0].offsets.unwrap().1;
    assert_eq!(end.get(), 3 * versions as u64, "a registration has replaced another one");
}

#[tokio::test]
async fn owner_of_a_subject_cannot_choose_ids() {
    let node = Node::start(Mode::Enforce).await;
    let owner =
        user(&node, "owner", &[(Permission::Allow, Needs::Topic(Operation::All), "orders")]).await;
    assert_eq!(send(&node, &owner, "PUT /mode/{subject}", r#"{"mode": "import"}"#).await.0, 200);
    let (line, body) = ("POST /subjects/{subject}/versions", r#"{"schema": "\"int\"", "id": 77}"#);
    assert_eq!(send(&node, &owner, line, body).await.0, 403);
    assert_eq!(send(&node, &node.admin, line, body).await, (200, r#"{"id":77}"#.into()));
}
