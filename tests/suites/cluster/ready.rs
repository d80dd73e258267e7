//! A node reports that it is ready only when its partitions can be used.

use std::time::Duration;

use duramen_client::NewTopic;
use duramen_tests::processes::{Node, Outcome};
use futures::future::try_join_all;

use super::cluster_with;

/// Partitions: enough that their elections after a restart take a while.
const PARTITIONS: u32 = 60;

/// Shorter than the time that a node waits for leaderless partitions.
const SOON: Duration = Duration::from_secs(40);

/// Waits until a node is ready, and returns how many of its partitions have no leader then.
async fn leaderless_when_ready(node: &Node) -> Outcome<u32> {
    node.wait_ready().await?;
    Ok(node.wire().describe_cluster().await?.leaderless_partitions)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_nodes_are_ready_when_their_partitions_have_leaders() {
    let topic = NewTopic::new("rings").partitions(PARTITIONS);
    let (mut cluster, _client) = cluster_with(topic).await.unwrap();
    cluster.wait_in_sync("rings", 3).await.unwrap();
    cluster.kill_all().await.unwrap();
    cluster.start_all().unwrap();
    let leaderless = try_join_all(cluster.nodes.iter().map(leaderless_when_ready)).await.unwrap();
    assert_eq!(leaderless, [0, 0, 0]);

    // A restarted node finds the leaders of idle partitions, which have not changed.
    cluster.node(2).terminate().await.unwrap();
    cluster.node(2).start().unwrap();
    tokio::time::timeout(SOON, cluster.node(2).wait_ready()).await.unwrap().unwrap();
    cluster.passed();
}
