//! Stopping and starting nodes: handing over, waiting for a majority, health, and the return of
//! leaders.

use std::path::Path;

use duramen_client::{NewTopic, PartitionId};
use duramen_tests::processes::{
    Cluster, Load, LoadOptions, Node, Outcome, Tool, eventually, free_addresses,
};
use tokio::net::UnixDatagram;

use super::{cluster_with, program};

const TOPIC: &str = "rings";
const PARTITIONS: u32 = 6;

async fn wait_logged(node: &Node, text: &str) -> Outcome {
    eventually(text, async || node.log()?.contains(text).then_some(()).ok_or_else(|| "no".into()))
        .await
}

/// Sends SIGTERM and waits for a clean exit. Returns what the node logged meanwhile.
async fn stop(node: &mut Node) -> Outcome<String> {
    node.clear_log()?;
    node.ask_to_end()?;
    assert!(node.ended().await?.success());
    node.log()
}

async fn wait_preferred_leaders(cluster: &Cluster) -> Outcome {
    eventually("the preferred replicas lead", async || {
        let partitions = cluster.nodes[0].wire().describe_topic(TOPIC).await?.partitions;
        let misplaced = partitions.iter().find(|it| it.replicas.first() != Some(&it.leader));
        misplaced.map_or(Ok(()), |partition| Err(format!("{partition:?}").into()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaderships_leave_a_stopping_node_and_return_after_its_restart() {
    let (mut cluster, client) =
        cluster_with(NewTopic::new(TOPIC).partitions(PARTITIONS)).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    // The other half of the partitions is idle.
    let pause = std::time::Duration::from_millis(20);
    let load =
        Load::start(&client, TOPIC, LoadOptions { partitions: 3, pause, ..LoadOptions::default() });
    load.wait_acknowledged(3, 5).await.unwrap();
    let stopped = cluster.node(1).wire().describe_cluster().await.unwrap().controller;
    let log = stop(cluster.node(stopped)).await.unwrap();
    assert!(log.contains("handed leaderships over") && !log.contains("anyway"), "{log}");
    let other = cluster.node(stopped % 3 + 1);
    assert_ne!(other.wire().describe_cluster().await.unwrap().controller, stopped);
    for partition in other.wire().describe_topic(TOPIC).await.unwrap().partitions {
        assert_ne!(partition.leader, stopped, "{partition:?}");
    }

    cluster.node(stopped).start().unwrap();
    cluster.wait_ready().await.unwrap();
    wait_preferred_leaders(&cluster).await.unwrap();
    load.wait_acknowledged(3, 5).await.unwrap();
    let counts = load.finish().await.unwrap().check(&client, TOPIC).await.unwrap();
    assert_eq!((counts.refused, counts.unknown_stored, counts.unknown_unseen), (0, 0, 0));

    // The nodes of a cluster that stops as a whole do not wait for each other.
    cluster.nodes.iter().try_for_each(Node::ask_to_end).unwrap();
    for node in &mut cluster.nodes {
        assert!(node.ended().await.unwrap().success());
        assert!(!node.log().unwrap().contains("stopping anyway:"));
    }
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_waits_to_stop_until_a_lagging_replica_has_caught_up() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    // Node 3 misses records and then cannot store them, although it answers.
    cluster.node(3).terminate().await.unwrap();
    cluster.node(3).set_option("--disk-reserve-bytes", &(1_u64 << 50).to_string());
    let options = LoadOptions { window: 1, records: 100, ..LoadOptions::default() };
    Load::start(&client, TOPIC, options).complete().await.unwrap();
    cluster.node(3).start().unwrap();
    eventually("the leader reaches node 3", async || {
        let node = &cluster.nodes[2];
        let reason = node.health().await?.expect_err("a lagging node is ready");
        if reason.contains("have not caught up") { Ok(()) } else { Err(reason.into()) }
    })
    .await
    .unwrap();

    // The follower learns only from the leader that it is needed.
    let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
    let follower = 3 - leader;
    cluster.node(follower).ask_to_end().unwrap();
    wait_logged(cluster.node(follower), "waiting to stop").await.unwrap();
    assert!(cluster.node(follower).health().await.unwrap().is_err());
    assert!(cluster.node(3).health().await.unwrap().is_err());
    cluster.node(3).kill().await.unwrap();
    cluster.node(3).set_option("--disk-reserve-bytes", "0");
    cluster.node(3).set_option("--stop-wait", "1s");
    cluster.node(3).start().unwrap();
    assert!(cluster.node(follower).ended().await.unwrap().success());
    assert!(!cluster.node(follower).log().unwrap().contains("stopping anyway:"));

    // The wait ends after `stop_wait`, or with a second signal.
    cluster.node(3).wait_ready().await.unwrap();
    assert!(stop(cluster.node(3)).await.unwrap().contains("stopping anyway:"));
    cluster.node(3).start().unwrap();
    cluster.node(3).wait_ready().await.unwrap();
    eventually("the remaining nodes are connected", async || {
        let nodes = cluster.node(leader).wire().describe_cluster().await?.nodes;
        if nodes.iter().filter(|it| it.alive).count() == 2 { Ok(()) } else { Err("no".into()) }
    })
    .await
    .unwrap();
    cluster.node(leader).ask_to_end().unwrap();
    wait_logged(cluster.node(leader), "waiting to stop").await.unwrap();
    assert!(stop(cluster.node(leader)).await.unwrap().contains("stopping now"));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_is_ready_only_when_it_can_replace_another_node() {
    let (mut cluster, client) =
        cluster_with(NewTopic::new(TOPIC).partitions(PARTITIONS)).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    let node = cluster.node(3);
    node.terminate().await.unwrap();
    std::fs::remove_dir_all(&node.dir).unwrap();
    node.start().unwrap();
    node.wait_ready().await.unwrap();
    cluster.node(1).kill().await.unwrap();
    let load = Load::start(
        &client,
        TOPIC,
        LoadOptions { partitions: PARTITIONS, ..LoadOptions::default() },
    );
    load.wait_acknowledged(PARTITIONS, 1).await.unwrap();
    load.finish().await.unwrap();
    // This needs a majority of the metadata group.
    client.admin().delete_topic(TOPIC).await.unwrap();
    cluster.passed();
}

/// Returns a node that forms a cluster by itself, and is not started yet.
fn single_node(home: &Path) -> Outcome<(Node, Tool)> {
    Ok((Node::new(&program(), home, 1, &free_addresses(1)?), Tool::new(&program(), &[], home)))
}

#[tokio::test]
async fn node_is_live_and_stops_on_a_signal_while_it_opens_its_data() {
    let home = tempfile::tempdir().unwrap();
    let (mut node, tool) = single_node(home.path()).unwrap();
    // Opening a named pipe blocks like a disk that hangs.
    std::fs::create_dir(&node.dir).unwrap();
    let mut mkfifo = tokio::process::Command::new("mkfifo");
    assert!(mkfifo.arg(node.dir.join("identity.json")).status().await.unwrap().success());
    node.start().unwrap();
    let http = format!("--http-listen={}", node.addresses.http);
    assert_eq!(
        tool.succeed(&["health", &http, "--live", "--wait=30s"]).await.unwrap().stdout,
        "live\n"
    );
    let output = tool.run(&["health", &http, "--json"]).await.unwrap();
    assert_eq!(output.code, Some(1));
    assert_eq!(output.json_lines().unwrap()[0]["ready"], false);
    stop(&mut node).await.unwrap();
    assert_eq!(tool.run(&["health", &http, "--live"]).await.unwrap().code, Some(1));
}

async fn wait_notified(socket: &UnixDatagram, state: &str) -> Outcome {
    eventually(state, async || {
        let mut buffer = vec![0; 4096];
        let bytes = socket.recv(&mut buffer).await?;
        let message = String::from_utf8_lossy(&buffer[..bytes]).into_owned();
        assert!(message.contains("STATUS="), "{message}");
        if message.lines().any(|line| line == state) { Ok(()) } else { Err(message.into()) }
    })
    .await
}

#[tokio::test]
async fn secured_node_reports_to_systemd_and_to_the_health_command() {
    let home = tempfile::tempdir().unwrap();
    let (mut node, tool) = single_node(home.path()).unwrap();
    let [certs, notify, config] =
        ["certs", "notify", "config"].map(|name| home.path().join(name).display().to_string());
    let (client, http) = (node.addresses.client.clone(), node.addresses.http.clone());
    let host = format!("1={}", client.rsplit_once(':').unwrap().0);
    tool.succeed(&["certs", "create", "--dir", &certs, "--node", &host]).await.unwrap();
    let file = format!("tls_dir = '{certs}/node-1'\nlisten = '{client}'\nhttp_listen = '{http}'");
    std::fs::write(&config, file).unwrap();
    let socket = UnixDatagram::bind(&notify).unwrap();
    node.set_option("--config", &config);
    node.set_launcher(vec!["env".to_owned(), format!("NOTIFY_SOCKET={notify}")]);
    node.start().unwrap();
    wait_notified(&socket, "READY=1").await.unwrap();
    assert_eq!(tool.succeed(&["health", "--config", &config]).await.unwrap().stdout, "ready\n");
    stop(&mut node).await.unwrap();
    wait_notified(&socket, "STOPPING=1").await.unwrap();
}
