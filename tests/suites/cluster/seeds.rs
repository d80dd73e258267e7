//! Tests nodes with wiped directories. They must not found a second cluster or acknowledge records
//! without the lost data. If a majority remains, they join as new members.

use std::path::PathBuf;
use std::time::Duration;

use duramen_client::{Client, ClientOptions, ErrorCode, NewTopic, PartitionId};
use duramen_tests::processes::{Cluster, Fate, Load, LoadOptions, Outcome, eventually};
use duramen_tests::workload::{Recorder, content_of};

use super::cluster_with;

const TOPIC: &str = "rings";

/// The reason reported by a node that must not found a cluster.
const REASON: &str = "data directory is new";

/// Kills a node and moves its directory away. Returns the new place.
async fn wipe(cluster: &mut Cluster, id: u64) -> Outcome<PathBuf> {
    let node = cluster.node(id);
    node.kill().await?;
    let aside = node.dir.with_extension("aside");
    std::fs::rename(&node.dir, &aside)?;
    Ok(aside)
}

/// Restores the directory of a stopped node.
fn restore(cluster: &mut Cluster, id: u64) -> Outcome {
    let dir = &cluster.node(id).dir;
    std::fs::remove_dir_all(dir)?;
    Ok(std::fs::rename(dir.with_extension("aside"), dir)?)
}

/// Checks that every node rejects a record. Adds the outcomes to the history.
async fn refuse_all(cluster: &Cluster, history: &Recorder, attempt: &str) -> Outcome {
    for node in &cluster.nodes {
        let what = format!("{attempt} to node {}", node.id);
        let send = history.begin_send(0, 0);
        let refusal = match node.wire().produce(TOPIC, 0, &content_of(send.value, 40)).await? {
            Ok(ack) => return Err(format!("{what} was acknowledged: {ack:?}").into()),
            Err(refusal) => refusal,
        };
        let fate = match refusal.code() {
            ErrorCode::UnknownOutcome | ErrorCode::Deadline => Fate::Unknown,
            ErrorCode::Unavailable | ErrorCode::NotLeader => Fate::Failed,
            code => return Err(format!("{what}: {code:?}: {}", refusal.message).into()),
        };
        history.end_send(send, fate);
    }
    Ok(())
}

/// Checks that the wiped nodes wait, report the reason, and belong to the old cluster or to none.
async fn check_they_wait(cluster: &mut Cluster, cluster_id: &[u8]) -> Outcome {
    for id in [1, 2] {
        let node = cluster.node(id);
        eventually(&format!("node {id} reports why it waits"), async || {
            match node.health().await? {
                Err(reason) if reason.contains(REASON) => Ok(()),
                other => Err(format!("{other:?}").into()),
            }
        })
        .await?;
        eventually(&format!("the log of node {id} contains the reason"), async || {
            if node.log()?.contains(REASON) { Ok(()) } else { Err("it does not contain it".into()) }
        })
        .await?;
        let found = node.wire().identify().await?.cluster_id;
        assert!(found.is_empty() || found == cluster_id, "node {id} belongs to another cluster");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_wiped_seeds_of_three_do_not_found_a_second_cluster() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    let cluster_id = cluster.node(3).wire().identify().await.unwrap().cluster_id;

    for id in [1, 2] {
        wipe(&mut cluster, id).await.unwrap();
        cluster.node(id).clear_log().unwrap();
    }
    cluster.start_all().unwrap();
    check_they_wait(&mut cluster, &cluster_id).await.unwrap();
    refuse_all(&cluster, &history, "with one remaining member").await.unwrap();

    // The wiped nodes must also wait while the last member is down, and after its restart.
    cluster.node(3).kill().await.unwrap();
    check_they_wait(&mut cluster, &cluster_id).await.unwrap();
    cluster.node(3).start().unwrap();
    eventually("node 3 responds", async || {
        let found = cluster.node(3).wire().identify().await?.cluster_id;
        if found == cluster_id { Ok(()) } else { Err("it belongs to another cluster".into()) }
    })
    .await
    .unwrap();
    check_they_wait(&mut cluster, &cluster_id).await.unwrap();
    refuse_all(&cluster, &history, "with a restarted member").await.unwrap();

    // After the directories have been restored, as the message suggests, no records are lost.
    for id in [1, 2] {
        cluster.node(id).terminate().await.unwrap();
        restore(&mut cluster, id).unwrap();
    }
    cluster.start_all().unwrap();
    cluster.wait_ready().await.unwrap();
    cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
    history.check(&client, TOPIC).await.unwrap();
    cluster.passed();
}

/// Returns the live voters of the metadata group that node 1 knows.
async fn voters(cluster: &mut Cluster) -> Outcome<Vec<u64>> {
    let known = cluster.node(1).wire().describe_cluster().await?.nodes;
    let voters = known.into_iter().filter(|node| node.metadata_voter && node.alive);
    Ok(voters.filter_map(|known| known.node.map(|node| node.id)).collect())
}

/// Checks that the wiped node has joined with a new incarnation.
async fn check_it_joined(cluster: &mut Cluster, old: u64, replicas: &[PathBuf]) -> Outcome {
    let node = cluster.node(2);
    node.wait_ready().await?;
    let incarnation = node.wire().identify().await?.incarnation;
    assert_ne!(incarnation, old, "a wiped directory is a new incarnation");
    eventually("the lost replica is replaced", async || {
        let dirs = node.replica_dirs()?;
        let out = node.metric("duramen_replicas_out").await?;
        let is_none_out = out.is_some_and(|count| count.abs() < f64::EPSILON);
        let is_said = node.log()?.contains("a replica is out of service");
        if dirs.len() == replicas.len() && is_none_out && is_said {
            return Ok(());
        }
        Err(format!("{dirs:?}; duramen_replicas_out is {out:?}; logged: {is_said}").into())
    })
    .await?;
    let dirs = node.replica_dirs()?;
    assert!(
        dirs.iter().all(|dir| !replicas.contains(dir)),
        "a replica in {dirs:?} was recreated under its old id"
    );
    cluster.wait_in_sync(TOPIC, 3).await?;
    let node = cluster.node(2);
    assert!(node.replica_dirs()?.iter().all(|dir| !replicas.contains(dir)));
    eventually("the new incarnation votes in the metadata group", async || {
        let voters = voters(cluster).await?;
        if voters == [1, 2, 3] { Ok(()) } else { Err(format!("{voters:?}").into()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_joins_as_a_new_member() {
    let (mut cluster, client) = cluster_with(NewTopic::new(TOPIC)).await.unwrap();
    let load = Load::start(&client, TOPIC, LoadOptions::default());
    load.wait_acknowledged(1, 30).await.unwrap();
    let old = cluster.node(2).wire().identify().await.unwrap();
    let replicas = cluster.node(2).replica_dirs().unwrap();
    assert_eq!(replicas.len(), 1);

    wipe(&mut cluster, 2).await.unwrap();
    cluster.node(2).clear_log().unwrap();
    cluster.node(2).start().unwrap();
    check_it_joined(&mut cluster, old.incarnation, &replicas).await.unwrap();
    load.wait_acknowledged(1, 30).await.unwrap();
    let cluster_id = cluster.node(2).wire().identify().await.unwrap().cluster_id;
    assert_eq!(cluster_id, old.cluster_id);

    // Check that it really votes: without node 3, its vote is needed for a majority.
    cluster.node(3).kill().await.unwrap();
    let others = cluster.addresses().into_iter().take(2);
    let request_timeout = Duration::from_secs(5);
    let options = ClientOptions { request_timeout, ..ClientOptions::new(others) };
    let other = Client::connect(options).await.unwrap();
    eventually("two of three voters create a topic", async || {
        let topic = NewTopic::new("later").replication_factor(2);
        match other.admin().create_topic(topic).await {
            // An earlier attempt may have succeeded.
            Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error.into()),
            _ => Ok(()),
        }
    })
    .await
    .unwrap();
    cluster.node(3).start().unwrap();
    cluster.node(3).wait_ready().await.unwrap();
    load.wait_acknowledged(1, 30).await.unwrap();
    let history = load.finish().await.unwrap();
    history.check(&client, TOPIC).await.unwrap();
    cluster.passed();
}
