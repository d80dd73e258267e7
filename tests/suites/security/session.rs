//! What a session does for a listener that does nothing itself.

use std::time::Duration;

use duramen_auth::{
    Acl, Change, Mode, Operation, Pattern, Permission, QuotaEntity, QuotaKind, ResourceKind,
    Selector,
};
use duramen_broker::{
    BrokerError, Credential, FetchLimits, OutputTopic, PartitionName, PeekRequest, PlainRecord,
    Position, PrivateBatches, ProducePayload, ProduceRequest, QueueEdit, ReceiveRequest, Received,
    Session,
};
use duramen_metadata::TopicRequest;
use duramen_net::{Account, Remote};
use duramen_queue::{Outcome, Output, Take};
use duramen_types::{MetadataIndex, PartitionId, TopicId};

use crate::harness::Node;

const QUEUE: &str = "jobs";

/// Starts a node with a queue that has one message. Returns the session of a second administrator.
async fn start() -> (Node, Session) {
    let node = Node::start(Mode::Enforce).await;
    let queues = node.broker.queues();
    queues.create_queue_with_topic(&node.admin, QUEUE, Default::default()).await.unwrap();
    node.broker.log().publish(&node.admin, QUEUE, vec![record()]).await.unwrap();
    let session = log_in(&node, "ada", true).await;
    (node, session)
}

async fn log_in(node: &Node, name: &str, is_admin: bool) -> Session {
    let users = node.broker.users();
    users.create_user(&node.admin, name, None, is_admin).await.unwrap();
    let key = users.create_key(&node.admin, name, false).await.unwrap().1;
    let remote = Remote::encrypted([10, 0, 0, 1].into(), None);
    node.broker.gate().login(&remote, Credential::Bearer(key.expose())).await.unwrap()
}

fn record() -> PlainRecord {
    PlainRecord { value: Some(vec![0; 10_000].into()), ..PlainRecord::default() }
}

async fn receive(node: &Node, session: &Session) -> Result<Option<Received>, BrokerError> {
    let wait = Duration::from_secs(20);
    let take =
        Take { worker: String::new(), messages_max: 1, bytes_max: 1 << 20, wait, lease: None };
    let request = ReceiveRequest::from(take);
    let account = Account::open(node.broker.client_memory());
    node.broker.queues().receive(session, QUEUE, &request, &account).await
}

async fn call(node: &Node, session: &Session, name: &str) -> Result<(), BrokerError> {
    let (log, queues) = (node.broker.log(), node.broker.queues());
    let (topic, topic_id, partition) = (QUEUE.to_owned(), TopicId::NIL, PartitionId::new(0));
    let metadata_index = MetadataIndex::ZERO;
    match name {
        "publish" => log.publish(session, QUEUE, vec![record()]).await.map(drop),
        "produce" => {
            let request = ProduceRequest {
                topic,
                topic_id,
                partition,
                metadata_index,
                payload: ProducePayload::Records { records: vec![record()], producer: None },
                transaction: None,
                timeout: Duration::ZERO,
                refused_for: Duration::ZERO,
            };
            log.produce_anywhere(session, request).await.map(drop)
        }
        "fetch" => {
            let name = PartitionName { topic, topic_id, partition, metadata_index };
            let wanted = FetchLimits { bytes_max: 1 << 20, ..FetchLimits::default() };
            let account = Account::open(node.broker.client_memory());
            log.fetch_anywhere(
                session,
                (&name, Position::First),
                wanted,
                PrivateBatches::Hidden,
                &account,
            )
            .await
            .map(drop)
        }
        "peek" => {
            let request = PeekRequest { messages_max: 1, ..PeekRequest::default() };
            queues.peek(session, QUEUE, request).await.map(drop)
        }
        "receive" => receive(node, session).await.map(drop),
        _ => {
            let received = receive(node, &node.admin).await?.unwrap();
            let destination = OutputTopic { topic, partition: None };
            let outputs = vec![Output { destination, record: record() }];
            let receipt = received.receipt(received.taken.deliveries[0].id);
            let done = vec![(receipt, Outcome::Done { outputs, reply: None })];
            queues.settle(session, QUEUE, done).await.map(drop)
        }
    }
}

#[tokio::test]
async fn calls_with_messages_count_against_quotas_unless_the_listener_counts_them() {
    // A node runs until the test ends, and fails if its directory is deleted before.
    let mut nodes = Vec::new();
    for name in ["publish", "produce", "settle", "fetch", "peek", "receive"] {
        let (node, session) = start().await;
        node.broker.log().publish(&node.admin, QUEUE, vec![record(); 2]).await.unwrap();
        let entity = QuotaEntity { user: Selector::Named("ada".into()), client_id: Selector::All };
        let rates = [QuotaKind::ProduceBytes, QuotaKind::FetchBytes].map(|it| (it, Some(10)));
        let change = Change::SetQuotas(entity, rates.into());
        node.broker.users().change_access(&node.admin, change).await.unwrap();
        let in_debt = || [session.writes(), session.reads()].map(|it| !it.debt().is_zero());

        call(&node, &session.self_metered(), name).await.unwrap();
        assert_eq!(in_debt(), [false; 2], "{name}");
        call(&node, &session, name).await.unwrap();
        let writes = ["publish", "produce", "settle"].contains(&name);
        assert_eq!(in_debt(), [writes, !writes], "{name}");
        // A settlement is never rejected, because its lease could expire.
        let is_throttled =
            matches!(call(&node, &session, name).await, Err(BrokerError::Throttled(_)));
        assert_eq!(is_throttled, name != "settle", "{name}");
        nodes.push(node);
    }
}

#[tokio::test]
async fn waiting_receive_ends_when_its_user_is_deleted() {
    let (node, session) = start().await;
    receive(&node, &session).await.unwrap().unwrap();
    let deleting = node.broker.users().change_access(&node.admin, Change::DeleteUser("ada".into()));
    let (received, deleted) = tokio::join!(receive(&node, &session), deleting);
    deleted.unwrap();
    assert!(matches!(received, Err(BrokerError::Unauthenticated { .. })), "{received:?}");
}

#[tokio::test]
async fn deleted_queue_keeps_another_topic_with_the_label_of_its_own() {
    let (node, _) = start().await;
    let (queues, admin) = (node.broker.queues(), &node.admin);
    let settings = queues.known_topic(admin, QUEUE).unwrap().unwrap().settings.clone();
    let archive = TopicRequest { name: "archive".into(), settings, ..Default::default() };
    node.broker.topics().create_topic(admin, archive, false).await.unwrap();
    let edit =
        QueueEdit { name: QUEUE.into(), topics: vec![("archive".into(), 1)], ..Default::default() };
    queues.alter_queue(admin, edit).await.unwrap();
    queues.delete_queue_with_topic(admin, QUEUE).await.unwrap();
    let exists = |name| queues.known_topic(admin, name).unwrap().is_some();
    assert_eq!([QUEUE, "archive"].map(exists), [false, true]);
}

#[tokio::test]
async fn queue_for_a_leftover_topic_needs_the_permission_to_delete_it() {
    let (node, _) = start().await;
    let labels = [("label.created-for-queue", "left"), ("label.amqp.temporary", "true")];
    let settings = labels.map(|(key, value)| (key.into(), value.into())).into();
    let left = TopicRequest { name: "left".into(), settings, ..Default::default() };
    node.broker.topics().create_topic(&node.admin, left, false).await.unwrap();
    let session = log_in(&node, "bob", false).await;
    let allow = |(operation, kind)| Acl {
        user: "bob".into(),
        kind,
        name: "left".into(),
        pattern: Pattern::Literal,
        operation,
        host: None,
        permission: Permission::Allow,
    };
    let acls = [(Operation::All, ResourceKind::Queue), (Operation::Read, ResourceKind::Topic)];
    let change = Change::AddAcls(acls.map(allow).into());
    node.broker.users().change_access(&node.admin, change).await.unwrap();
    let created =
        node.broker.queues().create_queue_with_topic(&session, "left", Default::default());
    let error = created.await.unwrap_err().to_string();
    assert!(error.contains("no permission for delete"), "{error}");
}
