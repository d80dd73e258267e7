//! Every API without an identity, with a wrong one, without each permission, and with all of them.

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::*;

const GROUP: Resource<'_> = Resource::Group("readers");
const NEW_TOPIC: Resource<'_> = Resource::Topic("new");

/// The APIs that need no identity. The tests of logins cover them.
const OPEN: [i16; 3] =
    [SaslHandshakeRequest::KEY, ApiVersionsRequest::KEY, SaslAuthenticateRequest::KEY];

/// Sends a request, and returns the response as text.
type Call = Box<dyn Fn(&mut Wire) -> LocalBoxFuture<'_, io::Result<String>>>;

struct Case {
    api: i16,
    call: Call,
    needs: Vec<Grant>,
    /// The error code with all permissions.
    allowed: i16,
    /// The result without one of them; by default, the error code for its resource.
    denied: Option<Denial>,
}

enum Denial {
    Code(i16),
    Hides(&'static str),
}

fn case<R>(version: i16, needs: &[Grant], request: R) -> Case
where
    R: Request<Response: Debug> + Clone + 'static,
{
    let call: Call = Box::new(move |wire| {
        let request = request.clone();
        async move { Ok(format!("{:?}", wire.call(&request, version).await?)) }.boxed_local()
    });
    Case { api: R::KEY, call, needs: needs.to_vec(), allowed: 0, denied: None }
}

impl Case {
    fn answers(self, allowed: i16) -> Self {
        Self { allowed, ..self }
    }

    fn or_else(self, denial: Denial) -> Self {
        Self { denied: Some(denial), ..self }
    }
}

fn records() -> Vec<Case> {
    let list = request!(ListOffsetsRequest:
        topics[name = text("orders"), partitions[timestamp = -1]]);
    let epoch = request!(OffsetForLeaderEpochRequest:
        topics[topic = text("orders"), partitions[leader_epoch = 1]]);
    let delete = request!(DeleteRecordsRequest:
        topics[name = text("orders"), partitions[offset = 0]]);
    let init = request!(InitProducerIdRequest: transactional_id = None);
    vec![
        case(9, &[(Write, TOPIC)], produce(-1, 10)),
        case(12, &[(Read, TOPIC)], fetch()),
        case(7, &[(Describe, TOPIC)], list),
        case(4, &[(Describe, TOPIC)], epoch),
        case(2, &[(Delete, TOPIC)], delete),
        case(4, &[(IdempotentWrite, Cluster)], init.clone()),
        case(4, &[(Write, TOPIC)], init).or_else(Denial::Code(31)),
    ]
}

fn topics() -> Vec<Case> {
    let partitions = request!(DescribeTopicPartitionsRequest: topics[name = text("orders")]);
    let create = request!(CreateTopicsRequest:
        topics[name = text("new"), num_partitions = 1, replication_factor = 1]);
    let add = request!(CreatePartitionsRequest:
        topics[name = text("new"), count = 2, assignments = None]);
    let delete = request!(DeleteTopicsRequest: topic_names = vec![text("new")]);
    vec![
        case(12, &[(Describe, TOPIC)], metadata()),
        case(12, &[(Describe, TOPIC)], metadata().with_topics(None))
            .or_else(Denial::Hides("orders")),
        case(0, &[(Describe, TOPIC)], partitions),
        case(
            7,
            &[(Create, NEW_TOPIC), (DescribeConfigs, NEW_TOPIC)],
            create.clone().with_validate_only(true),
        ),
        case(4, &[(Create, NEW_TOPIC)], create),
        case(3, &[(Alter, NEW_TOPIC)], add),
        case(5, &[(Delete, NEW_TOPIC)], delete),
    ]
}

fn settings() -> Vec<Case> {
    let describe = |kind, name| {
        request!(DescribeConfigsRequest:
        resources[resource_type = kind, resource_name = text(name)])
    };
    let alter = request!(AlterConfigsRequest:
        resources[resource_type = 2, resource_name = text("orders")]);
    let reset = |kind, name, key| {
        request!(IncrementalAlterConfigsRequest:
        resources[resource_type = kind, resource_name = text(name), configs[name = text(key),
        config_operation = 1]])
    };
    vec![
        case(4, &[(DescribeConfigs, TOPIC)], describe(2, "orders")),
        case(4, &[(DescribeConfigs, Cluster)], describe(4, "")),
        case(4, &[(DescribeConfigs, QUEUE), (Describe, QUEUE)], describe(32, "jobs")),
        case(2, &[(AlterConfigs, TOPIC)], alter),
        case(1, &[(AlterConfigs, TOPIC)], reset(2, "orders", "retention.ms")),
        case(1, &[(AlterConfigs, Cluster)], reset(4, "", "log.retention.ms")),
        case(
            1,
            &[(AlterConfigs, QUEUE), (Describe, QUEUE), (Read, TOPIC)],
            reset(32, "jobs", "lease"),
        ),
    ]
}

fn cluster() -> Vec<Case> {
    let elect = request!(ElectLeadersRequest:
        topic_partitions?[topic = text("orders"), partitions = vec![0]]);
    let cancel = request!(AlterPartitionReassignmentsRequest:
        topics[name = text("orders"), partitions[replicas = None]]);
    let place = request!(AlterReplicaLogDirsRequest:
        dirs[path = text("data"), topics[name = text("orders"), partitions = vec![0]]]);
    vec![
        case(1, &[], DescribeClusterRequest::default()),
        case(2, &[(Alter, Cluster)], place),
        case(4, &[(Describe, Cluster)], DescribeLogDirsRequest::default()),
        case(0, &[(Alter, Cluster)], elect.clone()).answers(84),
        case(2, &[(Alter, Cluster)], elect).answers(84),
        case(0, &[(Alter, Cluster)], cancel).answers(85),
        case(0, &[(Describe, Cluster)], ListPartitionReassignmentsRequest::default()),
        case(3, &[(Alter, Cluster)], create_acl()),
        case(3, &[(Describe, Cluster)], describe_acls()),
        case(3, &[(Alter, Cluster)], delete_acls()),
        case(1, &[(AlterConfigs, Cluster)], set_quota("bob", "request_rate", 5.0)),
        case(1, &[(DescribeConfigs, Cluster)], DescribeClientQuotasRequest::default()),
        case(0, &[(Alter, Cluster)], set_credential()),
        case(0, &[(Describe, Cluster)], DescribeUserScramCredentialsRequest::default()),
    ]
}

fn groups() -> Vec<Case> {
    let group = || text::<GroupId>("readers");
    let commit = request!(OffsetCommitRequest:
        group_id = group(), topics[name = text("orders"), partitions[committed_offset = 0]]);
    let offsets = request!(OffsetFetchRequest:
        group_id = group(), topics?[name = text("orders"), partition_indexes = vec![0]]);
    let forget = request!(OffsetDeleteRequest:
        group_id = group(), topics[name = text("orders"), partitions[partition_index = 0]]);
    let describes = [(Describe, GROUP), (Describe, TOPIC)];
    vec![
        case(3, &[(Describe, GROUP)], request!(FindCoordinatorRequest: key = text("readers"))),
        case(8, &[(Read, GROUP), (Read, TOPIC)], commit.clone()),
        case(7, &describes, offsets.clone()),
        case(7, &describes, offsets.with_topics(None)).or_else(Denial::Hides("orders")),
        case(5, &[(Describe, GROUP)], ListGroupsRequest::default())
            .or_else(Denial::Hides("readers")),
        case(5, &[(Describe, GROUP)], request!(DescribeGroupsRequest: groups = vec![group()])),
        case(0, &[(Delete, GROUP), (Read, TOPIC)], forget),
        case(2, &[(Read, GROUP), (Read, TOPIC)], commit),
        case(2, &[(Delete, GROUP)], request!(DeleteGroupsRequest: groups_names = vec![group()])),
    ]
}

fn members() -> Vec<Case> {
    let (group, modern) = (|| text::<GroupId>("readers"), Resource::Group("modern"));
    let join = request!(JoinGroupRequest:
        group_id = group(), session_timeout_ms = 10_000, protocol_type = text("test"),
        protocols[name = text("test")]);
    let sync = request!(SyncGroupRequest: group_id = group(), member_id = text("unknown"));
    let beat = request!(HeartbeatRequest: group_id = group(), member_id = text("unknown"));
    let leave = request!(LeaveGroupRequest: group_id = group(), member_id = text("unknown"));
    let subscribe = request!(ConsumerGroupHeartbeatRequest:
        group_id = text("modern"), subscribed_topic_names = Some(vec![text("orders")]));
    let describe = request!(ConsumerGroupDescribeRequest: group_ids = vec![text("modern")]);
    vec![
        case(3, &[(Read, GROUP)], join),
        case(3, &[(Read, GROUP)], sync).answers(25),
        case(3, &[(Read, GROUP)], beat).answers(25),
        case(2, &[(Read, GROUP)], leave).answers(25),
        case(0, &[(Read, modern), (Describe, TOPIC)], subscribe),
        case(0, &[(Describe, modern), (Describe, TOPIC)], describe)
            .or_else(Denial::Hides("orders")),
    ]
}

fn share_groups() -> Vec<Case> {
    let join = request!(ShareGroupHeartbeatRequest:
        group_id = text("jobs"), member_id = text("one"),
        subscribed_topic_names = Some(vec![text("orders")]));
    let describe = request!(ShareGroupDescribeRequest: group_ids = vec![text("jobs")]);
    let offsets = request!(DescribeShareGroupOffsetsRequest:
        groups[group_id = text("jobs"), topics = None]);
    let open = request!(ShareFetchRequest:
        group_id = Some(text("jobs")), member_id = Some(text("one")));
    let settle = request!(ShareAcknowledgeRequest:
        group_id = Some(text("jobs")), member_id = Some(text("one")), share_session_epoch = 1);
    let delete = request!(DeleteGroupsRequest: groups_names = vec![text("jobs")]);
    let reset = request!(AlterShareGroupOffsetsRequest:
        group_id = text("idle"), topics[topic_name = text("orders"), partitions[start_offset = 0]]);
    let idle = Resource::Queue("idle");
    let describes = [(Describe, QUEUE), (Describe, TOPIC)];
    vec![
        case(1, &[(Read, QUEUE), (Create, QUEUE), (Read, TOPIC)], join.clone()),
        case(1, &[(Read, QUEUE), (Describe, TOPIC)], join),
        case(1, &[(Describe, QUEUE)], describe.clone()),
        case(1, &describes, describe).or_else(Denial::Hides("orders")),
        case(0, &[(Describe, QUEUE)], offsets.clone()),
        case(0, &describes, offsets).or_else(Denial::Hides("orders")),
        case(1, &[(Read, QUEUE)], open),
        case(1, &[(Read, QUEUE)], settle),
        case(2, &[(Delete, QUEUE)], delete).answers(68),
        case(0, &[(Alter, idle), (Create, idle), (Read, TOPIC)], reset.clone()),
        case(0, &[(Alter, idle), (Read, TOPIC)], reset),
    ]
}

/// The producer id is wrong, so the coordinator rejects the calls that are authorized.
fn transactions() -> Vec<Case> {
    let (id, resource) =
        (|| text::<TransactionalId>("billing"), Resource::TransactionalId("billing"));
    let (writes, other) = ((Write, resource), ProducerId(i64::MAX));
    let find = request!(FindCoordinatorRequest: key = text("billing"), key_type = 1);
    let init = request!(InitProducerIdRequest: transactional_id = Some(id()), transaction_timeout_ms = 9_000);
    let partitions = request!(AddPartitionsToTxnRequest: v3_and_below_transactional_id = id(),
        v3_and_below_producer_id = other, v3_and_below_topics[name = text("orders"), partitions = vec![0]]);
    let offsets = request!(AddOffsetsToTxnRequest: transactional_id = id(), producer_id = other,
        group_id = text("readers"));
    let commit = request!(TxnOffsetCommitRequest: transactional_id = id(), producer_id = other,
        group_id = text("readers"), topics[name = text("orders"), partitions[committed_offset = 0]]);
    let end = request!(EndTxnRequest: transactional_id = id(), producer_id = other);
    let describe = request!(DescribeTransactionsRequest: transactional_ids = vec![id()]);
    let producers = request!(DescribeProducersRequest: topics[name = text("orders"), partition_indexes = vec![0]]);
    vec![
        case(3, &[(Describe, resource)], find),
        case(4, &[writes], init),
        case(9, &[writes, (Write, TOPIC)], produce(-1, 10).with_transactional_id(Some(id()))),
        case(3, &[writes, (Write, TOPIC)], partitions).answers(49),
        case(3, &[writes, (Read, GROUP)], offsets).answers(49),
        case(3, &[writes, (Read, GROUP), (Read, TOPIC)], commit).answers(49),
        case(5, &[writes], end).answers(49),
        case(0, &[(Describe, resource)], describe),
        case(1, &[(Describe, resource)], ListTransactionsRequest::default())
            .or_else(Denial::Hides("billing")),
        case(0, &[(Read, TOPIC)], producers),
    ]
}

/// Later cases use the topics, groups and queues of earlier ones.
fn cases() -> Vec<Case> {
    [
        records(),
        topics(),
        cluster(),
        groups(),
        members(),
        share_groups(),
        settings(),
        transactions(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

#[test]
fn every_api_has_a_case() {
    let served = duramen_kafka::fuzz::requests();
    let served: BTreeSet<_> = served.iter().map(|it| i16::from_be_bytes([it[0], it[1]])).collect();
    assert_eq!(served, cases().iter().map(|case| case.api).chain(OPEN).collect());
}

#[tokio::test]
async fn no_api_answers_without_a_valid_identity() {
    let node = KafkaNode::start(Mode::Enforce).await;
    for Case { api, call, .. } in cases() {
        assert!(is_closed(call(&mut node.connect().await).await), "API {api}");
        let mut wire = node.connect().await;
        assert_eq!(
            log_in(&mut wire, "OAUTHBEARER", &bearer("", &format!("{}0", node.key)))
                .await
                .error_code,
            58
        );
        assert!(is_closed(call(&mut wire).await), "API {api}");
    }
}

/// Repeats a call while its partition or its coordinator starts.
async fn answer(case: &Case, wire: &mut Wire) -> String {
    let deadline = Instant::now() + WAIT;
    loop {
        let answer = (case.call)(wire).await.unwrap();
        if !matches!(error_code(&answer), 5 | 6 | 14..=16) || Instant::now() > deadline {
            return answer;
        }
    }
}

#[tokio::test]
async fn every_api_needs_exactly_the_documented_permissions() {
    let node = KafkaNode::start(Mode::Enforce).await;
    let (mut wire, mut wrong) = (node.ada().await, Vec::new());
    for case in cases() {
        for missing in &case.needs {
            // Describe must not suffice in place of another operation.
            let weaker = (missing.0 != Describe).then_some((Describe, missing.1));
            let others: Vec<_> =
                case.needs.iter().copied().filter(|it| it != missing).chain(weaker).collect();
            node.allow_only(&others).await;
            let answer = answer(&case, &mut wire).await;
            let is_denied = match (&case.denied, missing.1) {
                (Some(Denial::Hides(name)), _) => !answer.contains(name),
                (Some(Denial::Code(code)), _) => error_code(&answer) == *code,
                (None, Resource::Topic(_)) => error_code(&answer) == 29,
                (None, Cluster) => error_code(&answer) == 31,
                (None, Resource::TransactionalId(_)) => error_code(&answer) == 53,
                (None, _) => error_code(&answer) == 30,
            };
            wrong.extend((!is_denied).then(|| format!("without {missing:?}: {answer}")));
        }
        node.allow_only(&case.needs).await;
        let answer = answer(&case, &mut wire).await;
        let is_hidden = matches!(case.denied, Some(Denial::Hides(name)) if !answer.contains(name));
        if is_hidden || error_code(&answer) != case.allowed {
            wrong.push(format!("with {:?}: {answer}", case.needs));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
