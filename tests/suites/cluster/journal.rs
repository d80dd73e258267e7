//! The journal of real nodes: after a kill, for the tools, and when it is damaged or lost.

use std::collections::BTreeSet;
use std::path::Path;

use duramen_client::{Client, NewTopic};
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, eventually, flip_bit};

use super::{check_histories, cluster_with, verify_all};

const TOPIC: &str = "ledgers";
const PARTITIONS: u32 = 4;

async fn under_load() -> Outcome<(Cluster, Client, Load)> {
    let (cluster, client) = cluster_with(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    let options = LoadOptions { partitions: PARTITIONS, ..LoadOptions::default() };
    let load = Load::start(&client, TOPIC, options);
    Ok((cluster, client, load))
}

/// Returns the frames that `dump` shows in the journal of a data directory.
async fn frames(cluster: &Cluster, dir: &Path) -> Outcome<Vec<serde_json::Value>> {
    let path = dir.join("journal").display().to_string();
    cluster.tool().succeed(&["dump", "--json", &path]).await?.json_lines()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_in_the_journal_survive_a_kill_and_are_seen_by_the_tools() {
    let (mut cluster, client, load) = under_load().await.unwrap();
    load.wait_acknowledged(PARTITIONS, 30).await.unwrap();
    // A journal that is being written does not look damaged.
    for _ in 0..5 {
        frames(&cluster, &cluster.nodes[0].dir).await.unwrap();
    }
    cluster.kill_all().await.unwrap();

    let verified = verify_all(&cluster).await.unwrap();
    check_histories(&verified);
    let dir = cluster.node(1).dir.clone();
    let frames = frames(&cluster, &dir).await.unwrap();
    let replicas: BTreeSet<_> = frames.iter().map(|it| it["replica"].as_str().unwrap()).collect();
    assert!(!replicas.is_empty());
    for replica in replicas {
        let last = frames.iter().rfind(|frame| frame["replica"] == replica).unwrap();
        let found = verified.findings.iter().find(|it| it.dir.to_string_lossy().ends_with(replica));
        assert!(found.unwrap().indexes.1 > last["index"].as_u64().unwrap(), "{found:?} {last}");
    }

    cluster.start_all().unwrap();
    load.wait_acknowledged(PARTITIONS, 10).await.unwrap();
    load.finish().await.unwrap().check(&client, TOPIC).await.unwrap();
    cluster.terminate_all().await.unwrap();
    assert!(cluster.nodes.iter().all(|node| !node.dir.join("journal").exists()));
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_damaged_or_lost_journal_gets_new_replicas() {
    let (mut cluster, client, load) = under_load().await.unwrap();
    let dir = cluster.node(2).dir.clone();
    let journal = dir.join("journal");
    for is_lost in [false, true] {
        cluster.wait_in_sync(TOPIC, 3).await.unwrap();
        load.wait_acknowledged(PARTITIONS, 30).await.unwrap();
        let replicas = cluster.node(2).replica_dirs().unwrap();
        cluster.node(2).kill().await.unwrap();
        if is_lost {
            std::fs::remove_file(&journal).unwrap();
        } else {
            let position = frames(&cluster, &dir).await.unwrap()[0]["position"].as_u64().unwrap();
            flip_bit(&journal, position + 100).unwrap();
        }
        let verified =
            cluster.tool().verify(&[&dir.join("partitions"), &dir.join("metadata")]).await.unwrap();
        let problem = if is_lost { "could not find the journal" } else { "is damaged at byte" };
        for finding in verified.findings {
            let is_reported = finding.problems.iter().any(|it| it.contains(problem));
            assert_eq!(is_reported, finding.partition != "metadata", "{finding:?}");
        }
        cluster.node(2).clear_log().unwrap();
        cluster.node(2).start().unwrap();
        cluster.node(2).wait_ready().await.unwrap();
        let node = cluster.node(2);
        assert!(node.log().unwrap().contains("damaged or lost: journal"));
        eventually("the replicas are replaced", async || {
            let dirs = node.replica_dirs()?;
            let is_new =
                dirs.len() == replicas.len() && dirs.iter().all(|it| !replicas.contains(it));
            if is_new { Ok(()) } else { Err(format!("{dirs:?}").into()) }
        })
        .await
        .unwrap();
        cluster.wait_voters(&[1, 2, 3]).await.unwrap();
    }
    load.finish().await.unwrap().check(&client, TOPIC).await.unwrap();
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_of_a_replaced_replica_do_not_stay_in_the_journal() {
    let (mut cluster, _client, load) = under_load().await.unwrap();
    load.wait_acknowledged(PARTITIONS, 30).await.unwrap();
    cluster.node(2).kill().await.unwrap();
    load.finish().await.unwrap();
    assert!(!frames(&cluster, &cluster.nodes[1].dir).await.unwrap().is_empty());
    let lost = cluster.node(2).replica_dirs().unwrap();
    lost.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    let node = cluster.node(2);
    node.start().unwrap();
    eventually("the lost replicas are forgotten", async || {
        let removed = node.log()?.matches("a replaced replica was removed").count();
        if removed == lost.len() { Ok(()) } else { Err(format!("{removed} removed").into()) }
    })
    .await
    .unwrap();
    node.terminate().await.unwrap();
    assert!(!node.dir.join("journal").exists());
    cluster.passed();
}
