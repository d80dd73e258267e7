//! Clients of both protocols receive the addresses that belong to the listener that they use.

use duramen_proto::v1;
use duramen_tests::processes::{Wire as NativeWire, coordinator, eventually, refused};
use duramen_types::PartitionId;

use super::*;

const GROUP: &str = "readers";

/// Returns the addresses in a node's responses about a partition that it does not lead.
async fn native_leaders(mut wire: NativeWire) -> Outcome<Vec<String>> {
    let records = v1::RecordList::new(vec![v1::Record::default()]);
    let payload = Some(v1::produce_request::Payload::Records(records));
    let errors = [
        wire.send(v1::ProduceRequest { topic: TOPIC.into(), payload, ..Default::default() })
            .await?
            .err(),
        wire.fetch_here(TOPIC, 0, 0).await?.err(),
        wire.admin
            .delete_records(v1::DeleteRecordsRequest { topic: TOPIC.into(), ..Default::default() })
            .await
            .err()
            .and_then(|status| refused(&status).ok()),
    ];
    let hints: Option<Vec<_>> = errors.into_iter().map(|it| Some(it?.leader?.address)).collect();
    let mut addresses = hints.ok_or("a response names no leader")?;
    let nodes = wire.describe_cluster().await?.nodes;
    addresses.extend(nodes.into_iter().map(|it| it.node.unwrap().address));
    Ok(addresses)
}

/// Returns the addresses in the responses of the group's coordinator and of another node.
async fn native_coordinators(mut own: NativeWire, mut other: NativeWire) -> Outcome<Vec<String>> {
    let subscription = Some(v1::Subscription { topics: vec![TOPIC.into()], ..Default::default() });
    let join = v1::JoinGroup {
        group: GROUP.into(),
        member_id: "m".into(),
        subscription,
        ..Default::default()
    };
    let join = v1::MemberRequest { request: Some(v1::member_request::Request::Join(join)) };
    let join = || futures::stream::iter([join.clone()]);
    own.groups.member(join()).await?.into_inner().message().await?;
    let answer = other.groups.member(join()).await?.into_inner().message().await?;
    let Some(v1::member_response::Response::Error(error)) = answer.and_then(|it| it.response)
    else {
        return Err("the other node is the coordinator".into());
    };
    let found =
        other.groups.find_coordinator(v1::FindCoordinatorRequest { group: GROUP.into() }).await?;
    let described = own
        .groups
        .describe_group(v1::DescribeGroupRequest { group: GROUP.into(), after: None })
        .await?;
    let nodes = [error.leader, found.into_inner().coordinator, described.into_inner().coordinator];
    nodes.into_iter().map(|node| Ok(node.ok_or("a response names no node")?.address)).collect()
}

/// Returns the addresses in the responses of a node that does not lead the partition.
async fn kafka_addresses(mut wire: Wire) -> Outcome<Vec<String>> {
    let metadata = wire.call(MetadataRequest::default().with_topics(None), 12).await?;
    let mut by_id = fetch([0], 0);
    by_id.topics[0].topic = TopicName::default();
    by_id.topics[0].topic_id = metadata.topics.first().ok_or("no topic")?.topic_id;
    let cluster = wire.call(DescribeClusterRequest::default(), 0).await?;
    let found = wire.call(FindCoordinatorRequest::default().with_key(text(GROUP)), 3).await?;
    let produced = wire.call(produce(batch(1, None), -1), 10).await?;
    let fetched = wire.call(by_id, 16).await?;
    let mut all = Vec::from_iter((found.error_code == 0).then_some((found.host, found.port)));
    all.extend(metadata.brokers.into_iter().map(|it| (it.host, it.port)));
    all.extend(cluster.brokers.into_iter().map(|it| (it.host, it.port)));
    all.extend(produced.node_endpoints.into_iter().map(|it| (it.host, it.port)));
    all.extend(fetched.node_endpoints.into_iter().map(|it| (it.host, it.port)));
    if all.len() != 7 {
        return Err(format!("addresses are missing from {all:?}").into());
    }
    Ok(all.into_iter().map(|(host, port)| format!("{host}:{port}")).collect())
}

#[tokio::test]
async fn clients_receive_the_addresses_of_their_own_network() {
    let mut addresses = free_addresses(4).unwrap();
    let spare = addresses.split_off(2);
    let native = [0, 1].map(|at| [addresses[at].client.clone(), spare[at].client.clone()]);
    let kafka = [0, 1].map(|at| [spare[at].http.clone(), spare[at].peer.clone()]);
    let dir = tempfile::tempdir().unwrap();
    let nodes = [(0, 1), (1, 2)].map(|(at, id)| {
        let mut node = Node::new(&program(), dir.path(), id, &addresses);
        node.set_option("--external-listen", &native[at][1]);
        node.set_option("--kafka-listen", &kafka[at][0]);
        node.set_option("--kafka-external-listen", &kafka[at][1]);
        node
    });
    let cluster = Cluster::of(&program(), dir, nodes.into()).await.unwrap();
    Wire::connect(&kafka[0][1]).await.unwrap().create(TOPIC, 1).await;
    for side in [0, 1] {
        let wire = |at: usize| NativeWire::new(&native[at][side]);
        let ask = async || {
            let follower = usize::from(cluster.leader(TOPIC, PartitionId::ZERO).await?.0 == 1);
            let other = usize::from(coordinator(&cluster, GROUP).await?.0 == 1);
            let mut told = native_leaders(wire(follower)).await?;
            told.extend(native_coordinators(wire(1 - other), wire(other)).await?);
            Ok([told, kafka_addresses(Wire::connect(&kafka[follower][side]).await?).await?])
        };
        let told = Box::pin(eventually("all responses have addresses", ask)).await.unwrap();
        for (told, nodes) in told.into_iter().zip([&native, &kafka]) {
            let expected = [&nodes[0][side], &nodes[1][side]];
            assert!(told.iter().all(|it| expected.contains(&it)), "{told:?}, not {expected:?}");
        }
    }
    cluster.passed();
}
