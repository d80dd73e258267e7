//! Nodes with a wrong data directory: on another machine, wiped, or not mounted yet. None of them
//! harms the cluster, and each reports the problem.

use std::path::PathBuf;

use duramen_client::NewTopic;
use duramen_tests::processes::{Cluster, Node, Outcome, eventually, free_addresses};

use super::{cluster_with, program};

const TOPIC: &str = "rings";

/// Waits until a node is not ready and the reason contains this text.
async fn wait_unready(node: &Node, text: &str) -> Outcome {
    eventually(&format!("node {} says {text:?}", node.id), async || match node.health().await? {
        Err(reason) if reason.contains(text) => Ok(()),
        other => Err(format!("{other:?}").into()),
    })
    .await
}

/// Waits until a node has ended by itself, with this text in its log.
async fn wait_ended(node: &mut Node, text: &str) -> Outcome {
    let status = node.ended().await?;
    assert!(!status.success(), "{status}");
    let log = node.log()?;
    if log.contains(text) { Ok(()) } else { Err(format!("{text:?} is not in the log").into()) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_machine_with_the_id_of_a_live_node_does_not_evict_it() {
    let (mut cluster, _client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let before = cluster.node(2).wire().identify().await.unwrap();
    let home = cluster.dir().join("other-machine");
    std::fs::create_dir(&home).unwrap();
    let mut other = Node::new(&program(), &home, 2, &free_addresses(2).unwrap());
    other.set_option("--seed", &cluster.addresses().join(","));
    other.start().unwrap();
    wait_unready(&other, "give this node another --id").await.unwrap();

    // The healthy node must also keep its id while it restarts.
    cluster.node(2).terminate().await.unwrap();
    cluster.node(2).start().unwrap();
    cluster.wait_ready().await.unwrap();
    wait_unready(&other, "give this node another --id").await.unwrap();
    assert_eq!(cluster.node(2).wire().identify().await.unwrap().incarnation, before.incarnation);
    other.terminate().await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_first_node_is_not_ready_after_its_old_cluster_contacts_it() {
    let addresses = free_addresses(3).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let node = |id| {
        let mut node = Node::new(&program(), dir.path(), id, &addresses);
        node.set_option("--seed", &addresses[0].client);
        node
    };
    let nodes = (1..=3).map(node).collect();
    let mut cluster = Cluster::of(&program(), dir, nodes).await.unwrap();
    let old = cluster.node(2).wire().identify().await.unwrap().cluster_id;
    cluster.wait_voters(&[1, 2, 3]).await.unwrap();

    let node = cluster.node(1);
    node.kill().await.unwrap();
    std::fs::remove_dir_all(&node.dir).unwrap();
    node.start().unwrap();
    wait_unready(node, "Was its data directory lost?").await.unwrap();
    let refused = node.wire().describe_cluster().await.unwrap_err();
    assert!(refused.to_string().contains("created cluster"), "{refused}");

    // Follow the instructions in the message: an empty directory, and the other nodes as seeds.
    node.terminate().await.unwrap();
    std::fs::remove_dir_all(&node.dir).unwrap();
    node.set_option("--seed", &format!("{},{}", addresses[1].client, addresses[2].client));
    node.start().unwrap();
    cluster.wait_ready().await.unwrap();
    assert_eq!(cluster.node(1).wire().identify().await.unwrap().cluster_id, old);
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_late_mount_stops_and_reports_the_cause() {
    let (mut cluster, _client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let node = cluster.node(2);
    let (dir, disk) = (node.dir.clone(), node.dir.with_extension("disk"));
    let covered: PathBuf = node.dir.with_extension("covered");
    node.terminate().await.unwrap();
    std::fs::rename(&dir, &disk).unwrap();
    node.start().unwrap();
    node.wait_ready().await.unwrap();

    // The disk is mounted over the directory that the node has created.
    std::fs::rename(&dir, &covered).unwrap();
    std::fs::rename(&disk, &dir).unwrap();
    wait_ended(node, "a disk was mounted over it").await.unwrap();

    // The node joined without its disk, so the cluster has replaced the replicas on the disk.
    node.start().unwrap();
    wait_ended(node, "was the disk mounted too late?").await.unwrap();
    std::fs::rename(&dir, &disk).unwrap();
    node.start().unwrap();
    cluster.wait_ready().await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    cluster.passed();
}
