//! Nodes that restart with other addresses find each other.

use duramen_client::{NewTopic, PartitionId};
use duramen_tests::processes::{
    Cluster, Load, LoadOptions, NodeAddresses, Outcome, free_addresses,
};
use duramen_tests::workload::Recorder;

use super::cluster_with;

const TOPIC: &str = "rings";

/// Changes the addresses and seeds of a stopped node.
fn relocate(cluster: &mut Cluster, id: u64, addresses: &NodeAddresses, seeds: &[&str]) {
    let node = cluster.node(id);
    node.addresses = addresses.clone();
    node.set_option("--listen", &addresses.client);
    node.set_option("--http-listen", &addresses.http);
    node.set_option("--peer-listen", &addresses.peer);
    node.set_option("--seed", &seeds.join(","));
}

/// Produces some more records and reads all of them.
async fn check_it_serves(cluster: &Cluster, history: &Recorder) -> Outcome {
    cluster.wait_ready().await?;
    cluster.leader(TOPIC, PartitionId::new(0)).await?;
    let client = cluster.client().await?;
    let first = history.counts().acknowledged;
    let options = LoadOptions { records: 50, ..LoadOptions::default() };
    Load::resume(&client, TOPIC, options, history).complete().await?;
    assert_eq!(history.check(&client, TOPIC).await?.acknowledged, first + 50);
    cluster.wait_in_sync(TOPIC, 3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_find_each_other_when_all_have_new_addresses() {
    let (mut cluster, _client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let before: Vec<_> = cluster.nodes.iter().map(|node| node.addresses.clone()).collect();
    let history = Recorder::default();
    cluster.terminate_all().await.unwrap();

    // All nodes have new addresses, and only the first one is a seed.
    let moved = free_addresses(3).unwrap();
    for (id, addresses) in (1..).zip(&moved) {
        relocate(&mut cluster, id, addresses, &[&moved[0].client]);
    }
    cluster.start_all().unwrap();
    check_it_serves(&cluster, &history).await.unwrap();

    // Each node gets the previous address of another one.
    cluster.terminate_all().await.unwrap();
    for (id, place) in [(1, 1), (2, 2), (3, 0)] {
        relocate(&mut cluster, id, &moved[place], &[&moved[1].client]);
    }
    cluster.start_all().unwrap();
    check_it_serves(&cluster, &history).await.unwrap();

    // Only one node moves, to its first address.
    cluster.node(2).terminate().await.unwrap();
    relocate(&mut cluster, 2, &before[1], &[&moved[1].client]);
    cluster.node(2).start().unwrap();
    check_it_serves(&cluster, &history).await.unwrap();
    cluster.passed();
}
