//! Moves replicas between nodes under load, also while nodes crash.

use std::time::Duration;

use duramen_client::{Admin, NewTopic, NodeId, PartitionId, ReplicaMove};
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, eventually};

use super::{check_histories, program, verify_all};

const TOPIC: &str = "rings";

/// Starts four nodes and creates a topic with one partition.
async fn cluster_of_four(replicas: u32) -> Outcome<(Cluster, duramen_client::Client)> {
    let cluster = Cluster::start(&program(), 4).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).replication_factor(replicas);
    client.admin().create_topic(topic).await?;
    Ok((cluster, client))
}

/// Returns the nodes of the partition's replicas in their order.
async fn holders(admin: &Admin) -> Outcome<Vec<u64>> {
    let topic = admin.describe_topic(TOPIC).await?;
    Ok(topic.partitions[0].replicas.iter().map(|node| node.get()).collect())
}

async fn spare(admin: &Admin) -> Outcome<u64> {
    let holders = holders(admin).await?;
    Ok((1..=4).find(|node| !holders.contains(node)).ok_or("no spare node")?)
}

fn from_to(from: u64, to: u64) -> ReplicaMove {
    ReplicaMove {
        topic: TOPIC.to_owned(),
        partition: PartitionId::new(0),
        from: NodeId::new(from),
        to: NodeId::new(to),
    }
}

/// Waits until a move has been completed or cancelled.
async fn wait_over(admin: &Admin) -> Outcome {
    eventually("the move has ended", async || {
        match admin.describe_topic(TOPIC).await?.partitions[0].replacement {
            None => Ok(()),
            Some(now) => Err(format!("{now:?}").into()),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_moved_under_load_without_losing_records() {
    let (mut cluster, client) = cluster_of_four(3).await.unwrap();
    let admin = client.admin();
    let load = Load::start(&client, TOPIC, LoadOptions::default());
    load.wait_acknowledged(1, 30).await.unwrap();
    for _ in 0..3 {
        // Move the leader, which is the most difficult case.
        let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
        let to = spare(&admin).await.unwrap();
        let place = holders(&admin).await.unwrap().iter().position(|node| *node == leader);
        let moved = from_to(leader, to);
        for _ in 0..2 {
            admin.move_replica(&moved).await.unwrap();
        }
        wait_over(&admin).await.unwrap();
        let now = holders(&admin).await.unwrap();
        assert_eq!(
            now.iter().position(|node| *node == to),
            place,
            "the replica's position changed: {now:?}"
        );
        let left = cluster.node(leader);
        eventually("the old replica's files are removed", async || {
            let dirs = left.replica_dirs()?;
            if dirs.is_empty() { Ok(()) } else { Err(format!("{dirs:?}").into()) }
        })
        .await
        .unwrap();
        load.wait_acknowledged(1, 30).await.unwrap();
    }
    let history = load.finish().await.unwrap();
    history.check(&client, TOPIC).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    cluster.terminate_all().await.unwrap();
    check_histories(&verify_all(&cluster).await.unwrap());
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_continues_after_a_crash_of_leader_and_target() {
    let (mut cluster, client) = cluster_of_four(3).await.unwrap();
    let admin = client.admin();
    let load = Load::start(&client, TOPIC, LoadOptions::default());
    load.wait_acknowledged(1, 30).await.unwrap();
    for round in 0..3 {
        let (leader, _) = cluster.leader(TOPIC, PartitionId::new(0)).await.unwrap();
        let to = spare(&admin).await.unwrap();
        let from = if round == 0 { leader } else { holders(&admin).await.unwrap()[round] };
        admin.move_replica(&from_to(from, to)).await.unwrap();
        let victim = if round == 1 { to } else { leader };
        cluster.node(victim).kill().await.unwrap();
        cluster.node(victim).start().unwrap();
        wait_over(&admin).await.unwrap();
        assert!(holders(&admin).await.unwrap().contains(&to));
        cluster.node(victim).wait_ready().await.unwrap();
        cluster.wait_in_sync(TOPIC, 3).await.unwrap();
        load.wait_acknowledged(1, 30).await.unwrap();
    }
    let history = load.finish().await.unwrap();
    history.check(&client, TOPIC).await.unwrap();
    cluster.wait_in_sync(TOPIC, 3).await.unwrap();
    cluster.terminate_all().await.unwrap();
    check_histories(&verify_all(&cluster).await.unwrap());
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_to_a_stopped_node_can_be_cancelled() {
    let (mut cluster, client) = cluster_of_four(1).await.unwrap();
    let admin = client.admin();
    let options = LoadOptions { records: 100, ..LoadOptions::default() };
    let history = Load::start(&client, TOPIC, options).complete().await.unwrap();
    let from = holders(&admin).await.unwrap()[0];
    let to = spare(&admin).await.unwrap();
    cluster.node(to).kill().await.unwrap();
    admin.move_replica(&from_to(from, to)).await.unwrap();
    let second = (1..=4).find(|node| ![from, to].contains(node)).unwrap();
    let refused = admin.move_replica(&from_to(from, second)).await.unwrap_err();
    assert!(refused.to_string().contains("already being changed"), "{refused}");
    admin.cancel_move(&from_to(from, to)).await.unwrap();
    assert_eq!(holders(&admin).await.unwrap(), [from]);

    admin.move_replica(&from_to(from, second)).await.unwrap();
    wait_over(&admin).await.unwrap();
    assert_eq!(holders(&admin).await.unwrap(), [second]);
    Load::resume(&client, TOPIC, options, &history).complete().await.unwrap();
    let counts = history.check(&client, TOPIC).await.unwrap();
    assert_eq!(counts.acknowledged, 200);

    cluster.node(to).start().unwrap();
    cluster.node(to).wait_ready().await.unwrap();
    let node = cluster.node(to);
    let settled = eventually("the cancelled replica is removed", async || {
        let dirs = node.replica_dirs()?;
        if dirs.is_empty() { Ok(()) } else { Err(format!("{dirs:?}").into()) }
    });
    tokio::time::timeout(Duration::from_secs(60), settled).await.unwrap().unwrap();
    cluster.passed();
}
