//! A node joins, fills by itself, is removed, and tries to come back.

use duramen_client::NewTopic;
use duramen_tests::processes::{
    Cluster, Load, LoadOptions, Node, Outcome, eventually, free_addresses,
};
use serde_json::{Value, json};

use super::{cluster_with, program};

const TOPIC: &str = "rings";

async fn ask(cluster: &Cluster, command: &str) -> Outcome<Value> {
    let arguments: Vec<&str> = command.split(' ').chain(["--json"]).collect();
    Ok(serde_json::from_str(&cluster.tool().succeed(&arguments).await?.stdout)?)
}

/// Waits until a field of the objects in an array of a command's output has these values.
async fn wait(cluster: &Cluster, command: &str, field: &str, values: Value) -> Outcome {
    eventually(&format!("{command} shows {field} {values}"), async || {
        let shown = ask(cluster, command).await?;
        let objects = shown.get("moves").unwrap_or(&shown["nodes"]).as_array().ok_or("no array")?;
        let found: Value = objects.iter().map(|object| object[field].clone()).collect();
        if found == values { Ok(()) } else { Err(shown.to_string().into()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn new_node_fills_by_itself_and_stays_out_after_its_removal() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC).partitions(4)).await.unwrap();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    assert_eq!(ask(&cluster, "cluster balance --pause").await.unwrap()["paused"], true);
    let mut new = Node::new(&program(), cluster.dir(), 4, &free_addresses(4).unwrap());
    new.set_option("--seed", &cluster.addresses().join(","));
    new.start().unwrap();
    wait(&cluster, "cluster balance --plan", "to", json!([4, 4, 4])).await.unwrap();
    ask(&cluster, "cluster balance --resume").await.unwrap();
    wait(&cluster, "node list", "replicas", json!([3, 3, 3, 3])).await.unwrap();
    wait(&cluster, "node list", "leaders", json!([1, 1, 1, 1])).await.unwrap();
    wait(&cluster, "cluster moves", "kind", json!([])).await.unwrap();

    // One replica of node 4 can only go to node 3, so the removal cannot end without that node.
    cluster.node(3).kill().await.unwrap();
    ask(&cluster, "node remove 4 --no-wait").await.unwrap();
    wait(&cluster, "node list", "leaving", json!([false, false, false, true])).await.unwrap();
    ask(&cluster, "node remove 4 --cancel").await.unwrap();
    wait(&cluster, "node list", "leaving", json!([false, false, false, false])).await.unwrap();
    cluster.node(3).start().unwrap();
    ask(&cluster, "node remove 4").await.unwrap();
    new.ended().await.unwrap();

    new.clear_log().unwrap();
    new.start().unwrap();
    assert!(!new.ended().await.unwrap().success());
    assert!(new.log().unwrap().contains("with an empty directory"));
    std::fs::remove_dir_all(&new.dir).unwrap();
    new.start().unwrap();
    wait(&cluster, "node list", "node", json!([1, 2, 3, 4])).await.unwrap();
    cluster.nodes.push(new);
    assert_eq!(history.check(&client, TOPIC).await.unwrap().acknowledged, 100);
    cluster.passed();
}
