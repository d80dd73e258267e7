//! Every call with the permissions of `docs/reference/permissions.md`. The rows run in order.

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;

use super::*;
use crate::wire::full_path;

const NEW_TOPIC: Resource = (ResourceKind::Topic, "new");
const NEW_QUEUE: Resource = (ResourceKind::Queue, "new");
const BANK: Resource = (ResourceKind::TransactionalId, "bank");

type Sent = LocalBoxFuture<'static, Result<(), Status>>;

struct Row {
    path: &'static str,
    grants: &'static [Grant],
    send: Box<dyn Fn(Wire) -> Sent>,
    /// The status with all permissions.
    allowed: Code,
}

impl Row {
    /// Marks a call that fails after it was authorized.
    fn failing(self, allowed: Code) -> Self {
        Self { allowed, ..self }
    }
}

fn row(
    path: &'static str,
    grants: &'static [Grant],
    request: impl prost::Message + Clone + Unpin + 'static,
) -> Row {
    let send = move |wire: Wire| -> Sent {
        let request = request.clone();
        Box::pin(async move {
            match path {
                "Log/ProduceStream" => first::<ProduceResponse>(&wire, path, request).await,
                "Log/FetchStream" => first::<FetchResponse>(&wire, path, request).await,
                "Log/SharedFetch" => first::<SharedFetchResponse>(&wire, path, request).await,
                "Group/Member" => first::<MemberResponse>(&wire, path, request).await,
                "Consumer/Consume" => first::<ConsumeResponse>(&wire, path, request).await,
                _ => wire.call(path, request).await,
            }
        })
    };
    Row { path, grants, send: Box::new(send), allowed: Code::Ok }
}

fn topics() -> Vec<Row> {
    let start = message!(ConsumeStart: group = "simple", topics = ["orders".to_owned()]);
    let partitions = [PartitionPosition { partition: 0, position: fetch().position }];
    let set = [("retention.ms".to_owned(), "86400000".to_owned())];
    vec![
        row(
            "Log/Publish",
            &[(Write, TOPIC)],
            message!(PublishRequest: topic = "orders", records = [record(1)]),
        ),
        row(
            "Consumer/Consume",
            &[(Read, (ResourceKind::Group, "simple")), (Read, TOPIC)],
            message!(ConsumeRequest: request = consume_request::Request::Start(start)),
        ),
        row("Log/Produce", &[(Write, TOPIC)], produce(record(1))),
        row("Log/ProduceStream", &[(Write, TOPIC)], produce(record(1))),
        row("Log/Append", &[(Write, TOPIC)], append(record(1))).failing(Code::InvalidArgument),
        row("Log/Fetch", &[(Read, TOPIC)], fetch()),
        row("Log/FetchStream", &[(Read, TOPIC)], follow()),
        row("Log/SharedFetch", &[(Read, TOPIC)], shared_fetches::start(1, "orders", 1 << 20)),
        row(
            "Log/ListOffsets",
            &[(Describe, TOPIC)],
            message!(ListOffsetsRequest: topic = "orders", partitions = partitions),
        ),
        row("Log/InitProducer", &[(Write, TOPIC)], ()),
        row("Log/InitProducer", &[(IdempotentWrite, CLUSTER)], ()),
        row("Admin/CreateTopic", &[(Create, NEW_TOPIC)], new_topic("new")),
        row(
            "Admin/AlterTopic",
            &[(AlterConfigs, NEW_TOPIC)],
            message!(AlterTopicRequest: name = "new", set = set),
        ),
        row(
            "Admin/DescribeTopic",
            &[(Describe, NEW_TOPIC)],
            message!(DescribeTopicRequest: name = "new"),
        ),
        row(
            "Admin/DeleteTopic",
            &[(Delete, NEW_TOPIC)],
            message!(DeleteTopicRequest: name = "new"),
        ),
        row("Admin/ListTopics", &[], ()),
        row(
            "Admin/MoveReplica",
            &[(Alter, CLUSTER)],
            message!(MoveReplicaRequest: topic = "orders", from = 1_u64, to = 9_u64),
        )
        .failing(Code::InvalidArgument),
        row("Admin/DescribeCluster", &[], ()),
        row("Admin/DescribeBalance", &[(Describe, CLUSTER)], ()),
        row("Admin/PauseBalance", &[(Alter, CLUSTER)], ()),
        row("Admin/ListTransactions", &[], ()),
        row(
            "Admin/AbortTransaction",
            &[(Write, (ResourceKind::TransactionalId, "billing"))],
            message!(AbortTransactionRequest: transactional_id = "billing"),
        )
        .failing(Code::InvalidArgument),
        row("Admin/KeepNode", &[(Alter, CLUSTER)], message!(KeepNodeRequest: node_id = 1_u64)),
        row("Admin/DescribeNode", &[(Describe, CLUSTER)], ()),
        row("Admin/FinalizeCluster", &[(Alter, CLUSTER)], ()),
        row("Admin/RemoveNode", &[(Alter, CLUSTER)], message!(RemoveNodeRequest: node_id = 1_u64))
            .failing(Code::InvalidArgument),
        row("Discovery/Identify", &[], ()),
    ]
}

fn partitions() -> Vec<Row> {
    vec![
        row(
            "Admin/AddPartitions",
            &[(Alter, TOPIC)],
            message!(AddPartitionsRequest: topic = "orders", partitions = 1_u32),
        )
        .failing(Code::InvalidArgument),
        row(
            "Admin/MoveLeader",
            &[(Alter, CLUSTER)],
            message!(MoveLeaderRequest: topic = "orders", to = 1_u64),
        ),
        row(
            "Admin/DeleteRecords",
            &[(Delete, TOPIC)],
            message!(DeleteRecordsRequest: topic = "orders"),
        ),
    ]
}

fn backups() -> Vec<Row> {
    let partition = message!(BackupPartition: topic = "orders");
    let step = restore_partition_request::Step::SkipTo(5);
    vec![
        row(
            "Backup/ListCatalog",
            &[
                (Describe, CLUSTER),
                (Read, QUEUE),
                (Read, TOPIC),
                (DescribeConfigs, TOPIC),
                (Read, SECRET),
                (DescribeConfigs, SECRET),
            ],
            (),
        ),
        row(
            "Backup/ExportLedger",
            &[(Describe, CLUSTER), (Read, TOPIC), (Read, QUEUE)],
            message!(ExportLedgerRequest: partition = partition.clone(), queue = "jobs"),
        ),
        row("Backup/DescribePartition", &[(Describe, CLUSTER), (Read, TOPIC)], partition.clone()),
        row(
            "Backup/ExportObjects",
            &[(Describe, CLUSTER), (Read, TOPIC)],
            message!(ExportObjectsRequest: partition = partition.clone()),
        ),
        row("Backup/CheckObjects", &[(Alter, CLUSTER)], ()).failing(Code::InvalidArgument),
        row("Backup/ExportSecurity", &[(Alter, CLUSTER)], ()),
        row("Backup/ExportTopology", &[(Describe, CLUSTER)], ()),
        row("Backup/RestoreTopology", &[(Alter, CLUSTER)], ()),
        row("Backup/RestoreSecurity", &[(Alter, CLUSTER)], ()).failing(Code::InvalidArgument),
        row("Backup/RestoreTopic", &[(Alter, CLUSTER)], ()).failing(Code::InvalidArgument),
        row(
            "Backup/RestorePartition",
            &[(Alter, CLUSTER)],
            message!(RestorePartitionRequest: partition = partition, step = step),
        )
        .failing(Code::InvalidArgument),
    ]
}

fn groups() -> Vec<Row> {
    let partitions = [message!(TopicPartition: topic = "orders")];
    vec![
        row(
            "Group/FindCoordinator",
            &[(Describe, GROUP)],
            message!(FindCoordinatorRequest: group = "billing"),
        ),
        row("Group/ListGroups", &[], ()),
        row(
            "Group/DescribeGroup",
            &[(Describe, GROUP)],
            message!(DescribeGroupRequest: group = "billing"),
        ),
        row(
            "Group/ResetOffsets",
            &[(Read, GROUP), (Read, TOPIC)],
            message!(ResetOffsetsRequest: group = "billing", offsets = commit().offsets),
        ),
        row(
            "Group/DeleteOffsets",
            &[(Delete, GROUP), (Read, TOPIC)],
            message!(DeleteOffsetsRequest: group = "billing", partitions = partitions),
        ),
        row("Group/CommitOffsets", &[(Read, GROUP), (Read, TOPIC)], commit()),
        row(
            "Group/CommitWithOutputs",
            &[(Read, GROUP), (Read, TOPIC), (Write, SECRET)],
            commit_with_output(1),
        )
        .failing(Code::FailedPrecondition),
        row("Group/Member", &[(Read, GROUP), (Describe, TOPIC)], join(&["orders"], "")),
        row(
            "Group/RemoveMember",
            &[(Read, GROUP)],
            message!(RemoveMemberRequest: group = "billing", member_id = "m"),
        ),
        row(
            "Group/DeleteGroup",
            &[(Delete, GROUP)],
            message!(DeleteGroupRequest: group = "billing"),
        ),
    ]
}

fn transactions() -> Vec<Row> {
    let offsets = message!(AddOffsetsRequest:
        handle = unknown_handle(), group = "billing", offsets = commit().offsets);
    let commit = message!(CommitTransactionRequest: handle = unknown_handle());
    let roll_back = message!(RollbackTransactionRequest: handle = unknown_handle());
    let init = message!(InitTransactionsRequest: transactional_id = "bank");
    let fenced = [
        row("Transaction/AddRecords", &[(Write, BANK), (Write, TOPIC)], add_records(record(1))),
        row("Transaction/AddOffsets", &[(Write, BANK), (Read, GROUP), (Read, TOPIC)], offsets),
        row("Transaction/CommitTransaction", &[(Write, BANK)], commit),
        row("Transaction/RollbackTransaction", &[(Write, BANK)], roll_back),
    ];
    let mut rows = vec![row("Transaction/InitTransactions", &[(Write, BANK)], init)];
    rows.extend(fenced.map(|row| row.failing(Code::FailedPrecondition)));
    rows
}

fn messages() -> Vec<Row> {
    let id = message!(MessageId: topic = "orders");
    vec![
        row("Queue/Receive", &[(Read, QUEUE)], receive()),
        row("Queue/Settle", &[(Read, QUEUE)], message!(SettleRequest: queue = "jobs")),
        row(
            "Queue/Request",
            &[(Write, TOPIC)],
            message!(RequestRequest: topic = "orders", record = record(1), timeout_ms = 50_u32),
        )
        .failing(Code::DeadlineExceeded),
        row(
            "Queue/Peek",
            &[(Read, QUEUE)],
            message!(PeekRequest: queue = "jobs", state = MessageState::Ready),
        ),
        row("Queue/Explain", &[(Read, QUEUE)], message!(ExplainRequest: queue = "jobs")),
        row(
            "Queue/Cancel",
            &[(Alter, QUEUE)],
            message!(CancelRequest: queue = "jobs", message = id),
        ),
        row(
            "Queue/StartJob",
            &[(Alter, QUEUE)],
            message!(StartJobRequest: queue = "jobs", dry_run = true),
        ),
        row(
            "Queue/StartJob",
            &[(Alter, QUEUE), (Read, QUEUE)],
            message!(StartJobRequest: queue = "jobs", filter = "header.a == 'b'", dry_run = true),
        ),
        row(
            "Queue/StartJob",
            &[(Alter, QUEUE), (Read, QUEUE), (Write, SECRET)],
            message!(StartJobRequest: queue = "jobs", to_topic = "secret", dry_run = true),
        ),
        row("Queue/StopJob", &[(Alter, QUEUE)], message!(StopJobRequest: queue = "jobs")),
    ]
}

fn sessions() -> Vec<Row> {
    const CARTS: Resource = (ResourceKind::Queue, "carts");
    let lock = || message!(SessionLock: queue = "carts", key = "a", token = 1_u64);
    vec![
        row(
            "Queue/CreateQueue",
            &[(Create, CARTS), (Read, TOPIC)],
            new_queue("carts", ("sessions", "on")),
        ),
        row(
            "Session/AcceptSession",
            &[(Read, CARTS)],
            message!(AcceptSessionRequest: queue = "carts", key = lock().key, token = 1_u64),
        ),
        row(
            "Session/ReceiveFromSession",
            &[(Read, CARTS)],
            message!(ReceiveFromSessionRequest: lock = lock()),
        ),
        row("Session/RenewSession", &[(Read, CARTS)], message!(RenewSessionRequest: lock = lock())),
        row(
            "Session/SetSessionState",
            &[(Read, CARTS)],
            message!(SetSessionStateRequest: lock = lock()),
        ),
        row(
            "Session/GetSessionState",
            &[(Read, CARTS)],
            message!(GetSessionStateRequest: lock = lock()),
        ),
        row(
            "Session/ReleaseSession",
            &[(Read, CARTS)],
            message!(ReleaseSessionRequest: lock = lock()),
        ),
        row(
            "Session/ListSessions",
            &[(Read, CARTS)],
            message!(ListSessionsRequest: queue = "carts"),
        ),
        row("Session/PeekSession", &[(Read, CARTS)], message!(PeekSessionRequest: queue = "carts")),
    ]
}

fn queues() -> Vec<Row> {
    let set = [("lease".to_owned(), "9s".to_owned())];
    let topics = [QueueTopic { topic: "secret".into(), weight: 1 }];
    vec![
        row(
            "Queue/CreateQueue",
            &[(Create, NEW_QUEUE), (Read, TOPIC), (Write, SECRET)],
            new_queue("new", ("dead.letters", "secret")),
        ),
        row(
            "Queue/AlterQueue",
            &[(AlterConfigs, NEW_QUEUE), (Read, TOPIC), (Write, SECRET)],
            message!(ChangeQueueRequest: queue = "new", set = set),
        ),
        row(
            "Queue/DeleteQueue",
            &[(Delete, NEW_QUEUE)],
            message!(DeleteQueueRequest: queue = "new"),
        ),
        row("Queue/ListQueues", &[], ()),
        row(
            "Queue/DescribeQueue",
            &[(Describe, QUEUE)],
            message!(DescribeQueueRequest: queue = "jobs"),
        ),
        row(
            "Queue/ResetQueue",
            &[(Alter, QUEUE), (Read, TOPIC)],
            message!(ResetQueueRequest: queue = "jobs", to = reset_queue_request::To::Latest(true)),
        ),
        row(
            "Queue/AlterQueue",
            &[(Alter, QUEUE), (Read, TOPIC), (Read, SECRET)],
            message!(ChangeQueueRequest: queue = "jobs", topics = topics),
        ),
    ]
}

fn security() -> Vec<Row> {
    let acls = AclList { acls: vec![acl(&(Read, TOPIC))] };
    vec![
        row("Security/WhoAmI", &[], ()),
        row("Security/CreateUser", &[(Alter, CLUSTER)], message!(CreateUserRequest: name = "bob")),
        row(
            "Security/SetPassword",
            &[(Alter, CLUSTER)],
            message!(SetPasswordRequest: name = "bob", password = "sapwood1"),
        ),
        row("Security/ListUsers", &[(Describe, CLUSTER)], ()),
        row("Security/CreateKey", &[(Alter, CLUSTER)], message!(CreateKeyRequest: user = "bob")),
        row(
            "Security/DeleteKey",
            &[(Alter, CLUSTER)],
            message!(DeleteKeyRequest: id = "0".repeat(16)),
        )
        .failing(Code::NotFound),
        row("Security/DeleteUser", &[(Alter, CLUSTER)], message!(DeleteUserRequest: name = "bob")),
        row("Security/AddAcls", &[(Alter, CLUSTER)], acls.clone()),
        row("Security/RemoveAcls", &[(Alter, CLUSTER)], acls),
        row("Security/ListAcls", &[(Describe, CLUSTER)], ()),
        row(
            "Security/TestAcl",
            &[(Describe, CLUSTER)],
            message!(TestAclRequest: user = "bob", kind = CLUSTER.0, operation = Alter),
        ),
        row(
            "Security/SetQuota",
            &[(AlterConfigs, CLUSTER)],
            message!(Quota: user = "bob", requests = 5_u64),
        ),
        row("Security/ListQuotas", &[(DescribeConfigs, CLUSTER)], ()),
    ]
}

fn rows() -> impl Iterator<Item = Row> {
    [backups(), topics(), partitions(), groups(), messages(), sessions(), queues(), security()]
        .into_iter()
        .flatten()
        .chain(transactions())
}

/// Returns all permissions on the same resource that do not include this one.
fn near_misses((missing, resource): Grant) -> impl Iterator<Item = Grant> {
    let others = [Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
    let includes = move |other| {
        other == missing
            || matches!(
                (other, missing),
                (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
            )
    };
    others.into_iter().filter(move |other| !includes(*other)).map(move |other| (other, resource))
}

#[test]
fn every_call_has_a_row() {
    let set: prost_types::FileDescriptorSet = prost::Message::decode(FILE_DESCRIPTOR_SET).unwrap();
    let defined = set.file.iter().flat_map(|file| &file.service).flat_map(|service| {
        service.method.iter().map(|it| format!("/duramen.v1.{}/{}", service.name(), it.name()))
    });
    let listed: BTreeSet<_> = rows().map(|row| full_path(row.path).to_owned()).collect();
    assert_eq!(listed, defined.collect());
}

#[tokio::test]
async fn every_call_needs_exactly_its_documented_permissions() {
    let node = GrpcNode::start(Mode::Enforce).await;
    let wrong = node.anonymous.with_token("dmk_0000000000000000_00");
    let others = [
        row("/grpc.health.v1.Health/Check", &[], ()),
        row("/grpc.health.v1.Health/Watch", &[], ()),
        row("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &[], ())
            .failing(Code::InvalidArgument),
        row("/unknown.Service/Call", &[], ()).failing(Code::Unimplemented),
    ];
    let (mut cells, mut failures) = (0, Vec::new());
    for row in rows().chain(others) {
        let mut check = async |wire: &Wire, case: &str, expected| {
            let result = (row.send)(wire.clone()).await;
            cells += 1;
            if code(result.clone()) != expected {
                failures.push(format!(
                    "{} {case}: {:?}",
                    row.path,
                    result.map_err(|it| it.to_string())
                ));
            }
        };
        let refused = if row.path.contains("Health") { Code::Ok } else { Code::Unauthenticated };
        check(&node.anonymous, "without an identity", refused).await;
        check(&wrong, "with a wrong key", refused).await;
        for missing in row.grants {
            let rest = row.grants.iter().copied().filter(|grant| grant != missing);
            node.allow_only(&rest.chain(near_misses(*missing)).collect::<Vec<_>>()).await;
            check(&node.ada, &format!("without {missing:?}"), Code::PermissionDenied).await;
        }
        node.allow_only(row.grants).await;
        check(&node.ada, "with its permissions", row.allowed).await;
    }
    println!("gRPC: {cells} cells");
    assert!(failures.is_empty(), "{failures:#?}");
}
