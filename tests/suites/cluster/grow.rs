//! Clusters that grow, lose machines for good, get new ones and shrink.

use duramen_client::{
    Client, GroupOffset, NamedPartition, NewTopic, NodeId, Offset, PartitionId, TopicDescription,
};
use duramen_tests::processes::{
    Cluster, Load, LoadOptions, Node, NodeAddresses, Outcome, eventually, free_addresses,
};

use super::{cluster_with, program};

const TOPIC: &str = "rings";

/// The internal topic with all consumer groups.
const GROUPS_TOPIC: &str = "__duramen_groups";

/// Consumer groups: enough that most shards have some.
const GROUPS: u64 = 32;

/// Commits a different offset for each group.
async fn commit(client: &Client) -> Outcome {
    for group in 0..GROUPS {
        let partition = NamedPartition::new(TOPIC, PartitionId::ZERO);
        let offset = GroupOffset::new(partition, Offset::new(group + 1));
        let refused = client.groups().commit(&format!("group-{group}"), &[offset], None).await?;
        assert!(refused.is_empty(), "{refused:?}");
    }
    Ok(())
}

/// Checks that every group has the offset that it committed.
async fn check_groups(client: &Client) -> Outcome {
    for group in 0..GROUPS {
        let name = format!("group-{group}");
        let found = eventually(&format!("{name} is described"), async || {
            Ok(client.groups().describe(&name).await?)
        })
        .await?;
        let committed = found.partitions.first().and_then(|found| found.committed.as_ref());
        assert_eq!(committed.map(|found| found.offset), Some(Offset::new(group + 1)), "{name}");
    }
    Ok(())
}

/// Runs a command that must fail for this reason.
async fn refuse(cluster: &Cluster, arguments: &[&str], reason: &str) {
    let refused = cluster.tool().run(arguments).await.unwrap();
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains(reason), "{refused:?}");
}

/// Waits until each partition of a topic has its replicas on exactly these nodes.
async fn wait_replicas(client: &Client, topic: &str, nodes: &[u64]) -> Outcome {
    let places = |found: &TopicDescription| -> Vec<Vec<u64>> {
        let nodes = |replicas: &[NodeId]| {
            let mut nodes: Vec<u64> = replicas.iter().map(|node| node.get()).collect();
            nodes.sort_unstable();
            nodes
        };
        found.partitions.iter().map(|found| nodes(&found.replicas)).collect()
    };
    eventually(&format!("{topic} is on the nodes {nodes:?}"), async || {
        let found = places(&client.admin().describe_topic(topic).await?);
        if found.iter().all(|found| found == nodes) {
            Ok(())
        } else {
            Err(format!("{found:?}").into())
        }
    })
    .await
}

/// Kills a node and deletes its data. The cluster does not know that it will not return.
async fn lose(cluster: &mut Cluster, id: u64) -> Outcome {
    cluster.node(id).kill().await?;
    let place = cluster.nodes.iter().position(|node| node.id == id);
    let lost = cluster.nodes.remove(place.ok_or("no such node")?);
    Ok(std::fs::remove_dir_all(lost.dir)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn grown_cluster_survives_the_loss_of_its_first_node() {
    let addresses = free_addresses(4).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().to_owned();
    let node = |id, seed: &NodeAddresses| {
        let mut node = Node::new(&program(), &home, id, &addresses);
        node.set_option("--seed", &seed.client);
        node
    };
    let first = node(1, &addresses[0]);
    let mut cluster = Cluster::of(&program(), dir, vec![first]).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.admin().create_topic(NewTopic::new(TOPIC)).await.unwrap();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    commit(&client).await.unwrap();
    refuse(&cluster, &["topic", "alter", TOPIC, "--replicas", "3"], "there are only 1").await;

    cluster.nodes.extend([node(2, &addresses[0]), node(3, &addresses[0])]);
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    for _ in 0..2 {
        cluster.tool().succeed(&["topic", "alter", TOPIC, "--replicas", "3"]).await.unwrap();
    }
    cluster.wait_voters(&[1, 2, 3]).await.unwrap();
    for topic in [TOPIC, GROUPS_TOPIC] {
        wait_replicas(&client, topic, &[1, 2, 3]).await.unwrap();
        cluster.wait_in_sync(topic, 3).await.unwrap();
    }

    // The first machine is lost, and another one takes its place.
    lose(&mut cluster, 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    check_groups(&client).await.unwrap();
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    refuse(&cluster, &["node", "remove", "1"], "add a node first").await;
    cluster.nodes.push(node(4, &addresses[1]));
    cluster.node(4).start().unwrap();
    cluster.node(4).wait_ready().await.unwrap();
    cluster.tool().succeed(&["node", "remove", "1"]).await.unwrap();
    cluster.wait_ready().await.unwrap();
    cluster.wait_voters(&[2, 3, 4]).await.unwrap();
    for topic in [TOPIC, GROUPS_TOPIC] {
        wait_replicas(&client, topic, &[2, 3, 4]).await.unwrap();
    }

    // Remove the leader of the metadata group. It hands over its replicas and stops.
    cluster.tool().succeed(&["topic", "alter", TOPIC, "--replicas", "1"]).await.unwrap();
    let controller = client.admin().describe_cluster().await.unwrap().controller;
    let gone = controller.unwrap().get();
    cluster.tool().succeed(&["node", "remove", &gone.to_string()]).await.unwrap();
    let status = cluster.node(gone).ended().await.unwrap();
    assert!(!status.success(), "{status}");
    assert!(cluster.node(gone).log().unwrap().contains("no longer a member of the cluster"));
    cluster.nodes.retain(|node| node.id != gone);
    cluster.wait_ready().await.unwrap();
    let client = cluster.client().await.unwrap();
    check_groups(&client).await.unwrap();
    assert_eq!(history.check(&client, TOPIC).await.unwrap().acknowledged, 200);
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn two_of_three_machines_are_replaced_one_after_the_other() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    let home = cluster.dir().to_owned();
    for lost in [1, 2] {
        lose(&mut cluster, lost).await.unwrap();
        let addresses = free_addresses(5).unwrap();
        let mut new = Node::new(&program(), &home, lost + 3, &addresses);
        new.set_option("--seed", &cluster.addresses().join(","));
        new.start().unwrap();
        new.wait_ready().await.unwrap();
        cluster.nodes.push(new);
        // The new node takes over the vote without any command.
        cluster.wait_voters(&[lost + 1, lost + 2, lost + 3]).await.unwrap();
        cluster.tool().succeed(&["node", "remove", &lost.to_string()]).await.unwrap();
    }
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    let client = cluster.client().await.unwrap();
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    assert_eq!(history.check(&client, TOPIC).await.unwrap().acknowledged, 200);
    cluster.passed();
}
