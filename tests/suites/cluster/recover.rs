//! Clusters that lose a majority for good, and continue after `cluster recover`.

use std::ops::Range;

use duramen_client::{GroupOffset, NamedPartition, NewTopic, Offset, PartitionId};
use duramen_tests::processes::{Cluster, Node, Output, eventually, flip_bit};
use serde_json::{Value, json};

use super::{cluster_with, program};

const TOPIC: &str = "rings";
const ACCEPT: &str = "--accept-loss";

/// Produces one record per number.
async fn produce(cluster: &Cluster, topic: &str, numbers: Range<u64>) {
    let path = cluster.dir().join("numbers");
    std::fs::write(&path, numbers.map(|it| it.to_string() + "\n").collect::<String>()).unwrap();
    let arguments = ["produce", topic, "--file", path.to_str().unwrap()];
    cluster.tool().succeed(&arguments).await.unwrap();
}

async fn check(cluster: &Cluster, topic: &str, numbers: impl Iterator<Item = u64>) {
    let arguments = ["consume", topic, "--offset", "first"];
    let output = cluster.tool().succeed(&arguments).await.unwrap();
    let found: Vec<u64> = output.stdout.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(found, numbers.collect::<Vec<_>>());
}

/// Kills a node and takes it out of the list.
async fn take(cluster: &mut Cluster, id: u64) -> Node {
    cluster.node(id).kill().await.unwrap();
    let place = cluster.nodes.iter().position(|node| node.id == id).unwrap();
    cluster.nodes.remove(place)
}

/// Takes a node out as soon as it has this many records of the only topic with records.
async fn take_with(cluster: &mut Cluster, id: u64, records: u64) -> Node {
    let (tool, dir) = (cluster.tool(), cluster.node(id).dir.join("partitions"));
    eventually("the node has all records", async || {
        let found = tool.verify(&[&dir]).await?.findings;
        let has_all = found.iter().any(|it| it.records == records);
        if has_all { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await
    .unwrap();
    take(cluster, id).await
}

async fn start(cluster: &mut Cluster, nodes: impl IntoIterator<Item = Node>) {
    cluster.nodes.extend(nodes);
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
}

async fn recover(cluster: &Cluster, nodes: &[&Node], more: &[&str]) -> Output {
    let mut arguments = vec!["cluster", "recover", "--json"];
    arguments.extend(nodes.iter().map(|node| node.dir.to_str().unwrap()));
    arguments.extend(more);
    cluster.tool().run(&arguments).await.unwrap()
}

fn report(output: &Output) -> Value {
    assert_eq!(output.code, Some(0), "{output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

fn check_refused(output: &Output, reason: &str) {
    assert!(output.code == Some(1) && output.stderr.contains(reason), "{output:?}");
}

/// Returns the best node and the first offset at risk, for a topic's partitions without a majority.
fn risks(report: &Value, topic: &str) -> Value {
    let all = report["at_risk"].as_array().unwrap().iter().filter(|it| it["topic"] == topic);
    all.map(|it| json!([it["node"], it["from_offset"]])).collect()
}

async fn check_exits(node: &mut Node, reason: &str) {
    assert_eq!(node.ended().await.unwrap().code(), Some(1));
    let log = node.log().unwrap();
    assert!(log.contains(reason), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_survivor_of_three_continues_and_rejects_the_lost_nodes() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    produce(&cluster, TOPIC, 0..10).await;
    let lost = ["--lost", "2,3", ACCEPT];
    check_refused(&recover(&cluster, &[&cluster.nodes[0]], &lost).await, "stop its node");
    let mut one = take_with(&mut cluster, 1, 10).await;
    check_refused(&recover(&cluster, &[&one], &lost).await, "accepts connections");
    produce(&cluster, TOPIC, 10..20).await;
    let unknown_producer = client.new_producer_id().await.unwrap();
    let mut others = [take(&mut cluster, 2).await, take(&mut cluster, 3).await];
    let only_three = ["--lost", "3", ACCEPT];
    check_refused(&recover(&cluster, &[&one], &only_three).await, "node 2 is not accounted for");
    check_refused(&recover(&cluster, &[&one, &others[0]], &only_three).await, "nothing to recover");

    let shown = report(&recover(&cluster, &[&one], &lost[..2]).await);
    assert_eq!(risks(&shown, TOPIC), json!([[1, 10]]));
    assert_eq!(report(&recover(&cluster, &[&one], &lost[..2]).await), shown);
    // The last step fails, so that the next attempt repeats all others.
    let obstacle = one.dir.join("identity.json.new");
    std::fs::create_dir(&obstacle).unwrap();
    check_refused(&recover(&cluster, &[&one], &lost).await, "could not write");
    std::fs::remove_dir(&obstacle).unwrap();
    one.start().unwrap();
    check_exits(&mut one, "was interrupted").await;
    assert_eq!(report(&recover(&cluster, &[&one], &lost).await)["at_risk"], shown["at_risk"]);

    // The lost nodes return first. They are a majority and have longer logs.
    others.iter_mut().for_each(|node| node.start().unwrap());
    others[0].wait_ready().await.unwrap();
    start(&mut cluster, [one]).await;
    for node in &mut others {
        check_exits(node, "no longer a member").await;
        std::fs::remove_dir_all(&node.dir).unwrap();
    }
    produce(&cluster, TOPIC, 20..25).await;
    let producer = cluster.client().await.unwrap().new_producer_id().await.unwrap();
    assert!(producer.get() > unknown_producer.get() + 1_000_000);

    start(&mut cluster, others).await;
    cluster.wait_voters(&[1, 2, 3]).await.unwrap();
    wait_replicas(&cluster, 3).await;
    take(&mut cluster, 1).await;
    check(&cluster, TOPIC, (0..10).chain(20..25)).await;
    cluster.passed();
}

async fn wait_replicas(cluster: &Cluster, count: usize) {
    let admin = cluster.client().await.unwrap().admin();
    eventually("the topic has its replicas", async || {
        let found = admin.describe_topic(TOPIC).await?.partitions.remove(0);
        if found.replicas.len() == count { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_survivors_of_five_continue_from_the_longer_log() {
    let mut cluster = Cluster::start(&program(), 5).await.unwrap();
    let admin = cluster.client().await.unwrap().admin();
    admin.create_topic(NewTopic::new(TOPIC).replication_factor(5)).await.unwrap();
    produce(&cluster, TOPIC, 0..10).await;
    let short = take_with(&mut cluster, 1, 10).await;
    produce(&cluster, TOPIC, 10..20).await;
    let long = take_with(&mut cluster, 2, 20).await;
    cluster.kill_all().await.unwrap();
    cluster.nodes.clear();

    let path = cluster.dir().join("plan");
    let apply = ["--lost", "3,4,5", "--plan", path.to_str().unwrap(), ACCEPT];
    assert_eq!(report(&recover(&cluster, &[&short], &apply[..4]).await)["next_node"], 2);
    check_refused(&recover(&cluster, &[&short], &apply).await, "node 2 is not accounted for");
    check_refused(&recover(&cluster, &[&long], &apply).await, "node 2 is not in the plan");
    let shown = report(&recover(&cluster, &[&long], &apply[..4]).await);
    assert_eq!(risks(&shown, TOPIC), json!([[2, 20]]));
    for node in [&short, &long, &long] {
        assert_eq!(report(&recover(&cluster, &[node], &apply).await)["applied"], true);
    }
    start(&mut cluster, [short, long]).await;
    wait_replicas(&cluster, 2).await;
    produce(&cluster, TOPIC, 20..25).await;
    check(&cluster, TOPIC, 0..25).await;
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_without_a_survivor_restarts_empty_and_others_lose_nothing() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    client.admin().create_topic(NewTopic::new("single").replication_factor(1)).await.unwrap();
    for topic in [TOPIC, "single"] {
        produce(&cluster, topic, 0..10).await;
        let offset =
            GroupOffset::new(NamedPartition::new(topic, PartitionId::ZERO), Offset::new(7));
        assert!(client.groups().commit("mill", &[offset], None).await.unwrap().is_empty());
    }
    let (lost, _) = cluster.leader("single", PartitionId::ZERO).await.unwrap();
    cluster.kill_all().await.unwrap();
    cluster.nodes.retain(|node| node.id != lost);

    let survivors: Vec<_> = cluster.nodes.iter().collect();
    let done = report(&recover(&cluster, &survivors, &["--lost", &lost.to_string(), ACCEPT]).await);
    assert_eq!((risks(&done, TOPIC), risks(&done, "single")), (json!([]), json!([[null, 0]])));
    assert!(done["metadata_at_risk_after_ms"].is_null(), "{done}");
    start(&mut cluster, []).await;
    wait_replicas(&cluster, 2).await;
    check(&cluster, TOPIC, 0..10).await;
    produce(&cluster, "single", 10..20).await;
    check(&cluster, "single", 10..20).await;
    let offsets = cluster.client().await.unwrap().groups().export("mill").await.unwrap();
    let mut offsets: Vec<_> = offsets.iter().map(|it| (it.topic.as_str(), it.offset)).collect();
    offsets.sort_unstable();
    assert_eq!(offsets, [(TOPIC, 7), ("single", 0)]);
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_node_continues_with_its_segments_after_the_loss_of_its_journal() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.admin().create_topic(NewTopic::new(TOPIC).replication_factor(1)).await.unwrap();
    produce(&cluster, TOPIC, 0..10).await;
    cluster.node(1).terminate().await.unwrap();
    start(&mut cluster, []).await;
    produce(&cluster, TOPIC, 10..20).await;
    let mut one = take(&mut cluster, 1).await;
    check_refused(&recover(&cluster, &[&one], &[]).await, "nothing to recover");
    // That survey has synced all records in their segments.
    std::fs::write(one.dir.join("journal"), "damaged").unwrap();
    one.start().unwrap();
    check_exits(&mut one, "duramen cluster recover").await;

    let shown = report(&recover(&cluster, &[&one], &[]).await);
    assert_eq!(risks(&shown, TOPIC), json!([[1, 20]]));
    assert!(one.dir.join("journal").exists());
    report(&recover(&cluster, &[&one], &[ACCEPT]).await);
    let mut entries = std::fs::read_dir(&one.dir).unwrap().map(|entry| entry.unwrap().path());
    assert!(
        entries.any(|aside| aside.join("journal").exists()) && !one.dir.join("journal").exists()
    );
    start(&mut cluster, [one]).await;
    produce(&cluster, TOPIC, 20..30).await;
    check(&cluster, TOPIC, 0..30).await;
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_node_keeps_the_records_before_the_damage_in_its_journal() {
    const OTHER: &str = "other";
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let client = cluster.client().await.unwrap();
    for topic in [TOPIC, OTHER] {
        client.admin().create_topic(NewTopic::new(topic).replication_factor(1)).await.unwrap();
    }
    // In turns, because a log that is written alone does not use the journal.
    for number in 0..3 {
        produce(&cluster, OTHER, number..number + 1).await;
        produce(&cluster, TOPIC, number..number + 1).await;
    }
    let one = take(&mut cluster, 1).await;
    let (tool, journal) = (cluster.tool(), one.dir.join("journal"));
    let dump = ["dump", "--json", journal.to_str().unwrap()];
    let mut frames = tool.succeed(&dump).await.unwrap().json_lines().unwrap();
    let position = |frame: &Value| frame["position"].as_u64().unwrap();
    let data = frames.iter().filter(|frame| frame["kind"] == "data");
    let last = data.map(position).max().unwrap();
    flip_bit(&journal, last + 100).unwrap();

    let dumped = tool.run(&dump).await.unwrap();
    check_refused(&dumped, "is damaged at byte");
    frames.retain(|frame| position(frame) != last);
    assert_eq!(dumped.json_lines().unwrap(), frames);
    let verified = tool.run(&["verify", one.dir.to_str().unwrap()]).await.unwrap();
    assert_eq!(verified.stdout.matches("is damaged at byte").count(), 1, "{verified:?}");

    let shown = report(&recover(&cluster, &[&one], &[ACCEPT]).await);
    assert_eq!([risks(&shown, TOPIC), risks(&shown, OTHER)], [json!([[1, 2]]), json!([[1, 3]])]);
    start(&mut cluster, [one]).await;
    check(&cluster, TOPIC, 0..2).await;
    check(&cluster, OTHER, 0..3).await;
    cluster.passed();
}
