//! Tests what new users start first: the example configuration, the SDK's examples and `duramen
//! dev`.

use std::collections::BTreeMap;
use std::path::Path;

use duramen_tests::processes::{
    Cluster, Node, NodeAddresses, Outcome, Tool, eventually, free_addresses, get,
};
use rustix::process::Signal;

use super::dev::{Dev, kill, pid, wait_gone};
use crate::program;

/// Returns the example configuration of a node with other ports, because `dev` may hold its own.
fn configuration(node: u64, all: &[NodeAddresses]) -> Outcome<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../deploy/duramen-{node}.toml"));
    let mut text = std::fs::read_to_string(file)?;
    for (port, free) in [7650, 7660, 7670].into_iter().zip(all) {
        text = text.replace(&format!("127.0.0.1:{port}"), &free.client);
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn example_configuration_and_sdk_examples_work() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    // Kafka's default port is the first one of the next node, so leave that node out.
    let all: Vec<_> = free_addresses(6).unwrap().into_iter().step_by(2).collect();
    for (id, addresses) in (1..).zip(all.clone()) {
        let data = dir.path().join(id.to_string()).display().to_string();
        let file = format!("{data}.toml");
        std::fs::write(&file, configuration(id, &all).unwrap()).unwrap();
        let arguments = ["--config".to_owned(), file, "--dir".to_owned(), data];
        let identity = (id, addresses);
        nodes.push(Node::with_arguments(&program(), dir.path(), identity, arguments.to_vec()));
    }
    let cluster = Cluster::of(&program(), dir, nodes).await.unwrap();

    let example = |path: &str| Tool::new(Path::new(path), &cluster.addresses(), cluster.dir());
    let admin = example(env!("CARGO_BIN_EXE_example-admin"));
    admin.succeed(&["create", "rings", "3"]).await.unwrap();
    let sent = ["oak:1", "elm:1", "oak:2", "ash:1", "oak:3"];
    let produce = [&["rings"][..], &sent].concat();
    let produced = example(env!("CARGO_BIN_EXE_example-produce")).succeed(&produce).await.unwrap();
    assert_eq!(produced.stdout.lines().count(), sent.len());
    let consumed =
        example(env!("CARGO_BIN_EXE_example-consume")).succeed(&["rings"]).await.unwrap();
    assert_eq!(consumed.stdout.lines().count(), sent.len(), "{}", consumed.stdout);
    let described = admin.succeed(&[]).await.unwrap().stdout;
    assert!(described.contains("rings") && described.contains("node 3"), "{described}");
    admin.succeed(&["delete", "rings"]).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_starts_restarts_and_stops_its_nodes() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(home.path(), &[]).unwrap();
    let mut nodes = BTreeMap::new();
    for _ in 0..3 {
        let event = dev.event("node").await.unwrap();
        nodes.insert(event["node"].as_u64().unwrap(), event);
    }
    assert_eq!(nodes.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    dev.event("ready").await.unwrap();

    // A killed node is restarted automatically with the same addresses and directory.
    kill(pid(&nodes[&2]), Signal::KILL).unwrap();
    assert_eq!(dev.event("exit").await.unwrap()["node"], 2);
    let again = dev.event("node").await.unwrap();
    assert_ne!(pid(&again), pid(&nodes[&2]));
    for field in ["node", "grpc", "http", "dir"] {
        assert_eq!(again[field], nodes[&2][field]);
    }
    let http = again["http"].as_str().unwrap().to_owned();
    eventually("the node is ready again", async || match get(&http, "/health/ready").await? {
        (200, _) => Ok(()),
        (_, reason) => Err(reason.into()),
    })
    .await
    .unwrap();
    nodes.insert(2, again);

    dev.end().await.unwrap();
    for event in nodes.values() {
        wait_gone(pid(event)).await.unwrap();
        let dir = event["dir"].as_str().unwrap();
        assert!(!Path::new(dir).exists(), "{dir} was not removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_stop_when_dev_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data").display().to_string();
    let mut dev = Dev::start(home.path(), &["--nodes", "1", "--dir", &data]).unwrap();
    let node = dev.event("node").await.unwrap();
    dev.event("ready").await.unwrap();
    dev.signal(Signal::KILL).unwrap();
    dev.ended().await.unwrap();
    wait_gone(pid(&node)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_shuts_down_cleanly_after_two_requests() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let node = cluster.node(1);
    // A supervisor that stops everything closes the pipe and sends the signal at the same time.
    node.close_stdin();
    node.terminate().await.unwrap();
    cluster.passed();
}
