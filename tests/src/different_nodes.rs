//! Simulates a cluster of different nodes: each has its own disk size and clock, and one of them runs
//! an earlier version until it is upgraded.
//!
//! First, the administrative operations are performed while one of the nodes is missing, for each node
//! in turn. Then the cluster is upgraded, and the clock of a leader jumps 40 days ahead: nothing may be
//! deleted because of it. In the end, a missing node is removed for good.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{
    Client, ClusterDescription, GroupOffset, NamedPartition, NewTopic, NodeDescription,
    ProducerOptions, ProducerRecord, ReplicaMove, TopicDescription,
};
use duramen_env::Env;
use duramen_types::{FeatureLevel, NodeId, Offset};

use crate::simulation::{RunFigures, SimError, step};
use crate::small_cluster::{
    Machine, Machines, NODES, PARTITION, Records, TOPIC, build, name, produce, read_all, replicas,
    set_up,
};

/// Maximum simulated time of a run.
const DURATION_MAX: Duration = Duration::from_secs(400);

/// Maximum simulated time until an expected state is reached.
const PATIENCE: Duration = Duration::from_secs(60);

/// Free space below which a node rejects records.
const DISK_RESERVE_BYTES: u64 = 256 << 10;

/// How far the wrong clock is ahead: longer than records and consumer groups are retained.
const JUMP_MS: i64 = 40 * 24 * 60 * 60 * 1_000;

/// How long the clock is wrong: longer than the interval at which unused groups are deleted.
const WRONG_FOR: Duration = Duration::from_secs(70);

const GROUP: &str = "readers";

/// A request from the client to the driver of the simulation.
#[derive(Clone, Copy, Debug)]
enum Order {
    Stop(u64),
    Start(u64),
}

/// The state shared by the client and the driver.
struct Shared {
    machines: Machines,
    orders: RefCell<Vec<Order>>,
    /// What the client is doing.
    step: RefCell<String>,
    /// Number of acknowledged records, once the client has finished.
    acknowledged: Cell<Option<u64>>,
}

impl Shared {
    fn machine(&self, node: u64) -> &Machine {
        &self.machines[&node]
    }

    fn order(&self, order: Order) {
        self.orders.borrow_mut().push(order);
    }
}

/// Runs the scenario with a seed. Returns its simulated time and its number of records.
///
/// # Errors
/// Any failure of the run, or the violated guarantee.
pub fn run(seed: u64) -> Result<RunFigures, SimError> {
    let (mut sim, machines) =
        build(seed, Duration::from_millis(2), DURATION_MAX, DISK_RESERVE_BYTES);
    let old = 1 + seed % NODES;
    machines[&old].level.set(FeatureLevel::BASE);
    machines[&old].may_stop.set(true);
    for (node, machine) in &machines {
        machine.disk.set_capacity(Some((16 << 20) << (seed.wrapping_add(*node) % 3)));
        machine.set_ahead_ms(i64::try_from((seed.wrapping_mul(31) + node * 700) % 2_000)?);
    }
    let shared = Rc::new(Shared {
        machines,
        orders: RefCell::default(),
        step: RefCell::default(),
        acknowledged: Cell::default(),
    });
    let of_client = Rc::clone(&shared);
    sim.client("client", async move {
        let acknowledged = client(seed, old, &of_client).await?;
        of_client.acknowledged.set(Some(acknowledged));
        Ok(())
    });
    loop {
        if let Some(acknowledged) = shared.acknowledged.get() {
            let virtual_ms = u64::try_from(sim.elapsed().as_millis())?;
            return Ok(RunFigures { virtual_ms, acknowledged, ..RunFigures::default() });
        }
        step(&mut sim).map_err(|error| format!("{}: {error}", shared.step.borrow()))?;
        for order in shared.orders.take() {
            match order {
                Order::Stop(node) => {
                    sim.crash(name(node));
                    shared.machine(node).disk.kill();
                }
                Order::Start(node) => sim.bounce(name(node)),
            }
        }
    }
}

/// Returns an error with this text unless a condition is true.
fn ensure(condition: bool, text: impl FnOnce() -> String) -> Result<(), SimError> {
    if condition { Ok(()) } else { Err(text().into()) }
}

/// Waits until the description of the cluster meets a condition.
async fn until_cluster(
    client: &Client,
    what: &str,
    condition: impl Fn(&ClusterDescription) -> bool,
) -> Result<ClusterDescription, SimError> {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        let found = client.admin().describe_cluster().await?;
        if condition(&found) {
            return Ok(found);
        }
        ensure(tokio::time::Instant::now() < deadline, || format!("not {what}: {found:#?}"))?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until the description of the topic meets a condition.
async fn until_topic(
    client: &Client,
    what: &str,
    condition: impl Fn(&TopicDescription) -> bool,
) -> Result<TopicDescription, SimError> {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        let found = client.admin().describe_topic(TOPIC).await?;
        if condition(&found) {
            return Ok(found);
        }
        ensure(tokio::time::Instant::now() < deadline, || format!("not {what}: {found:#?}"))?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn until_all_alive(client: &Client) -> Result<ClusterDescription, SimError> {
    let is_alive = |node: &NodeDescription| node.alive;
    until_cluster(client, "all nodes are alive", |cluster| {
        cluster.nodes.len() as u64 == NODES && cluster.nodes.iter().all(is_alive)
    })
    .await
}

async fn client(seed: u64, old: u64, shared: &Shared) -> Result<u64, SimError> {
    let (env, client) = set_up(seed).await?;
    let cluster = until_all_alive(&client).await?;
    ensure(cluster.level == 0, || format!("the old node does not support {}", cluster.level))?;
    let mut acknowledged = BTreeMap::new();
    for missing in 1..=NODES {
        stop(&client, missing, shared).await?;
        produce_many(&client, 20, &mut acknowledged).await?;
        administrate_topics(&client, missing).await?;
        administrate_groups(&client, missing).await?;
        finalize(&client, None).await?;
        shared.order(Order::Start(missing));
        until_all_alive(&client).await?;
    }
    *shared.step.borrow_mut() = format!("upgrade of node {old}");
    upgrade(&client, old, shared).await?;
    *shared.step.borrow_mut() = "wrong clock".to_owned();
    wrong_clock(&env, &client, shared, &mut acknowledged).await?;
    shrink(&client, old, shared).await?;
    read_back(&client, &acknowledged).await?;
    Ok(acknowledged.len() as u64)
}

/// Stops a node and waits until the others notice.
async fn stop(client: &Client, missing: u64, shared: &Shared) -> Result<(), SimError> {
    *shared.step.borrow_mut() = format!("without node {missing}");
    shared.order(Order::Stop(missing));
    until_cluster(client, "the node is missing", |cluster| {
        cluster.nodes.iter().any(|node| node.id.get() == missing && !node.alive)
    })
    .await
    .map(drop)
}

/// Performs the operations that need the new feature level while a node is missing: changes the number
/// of replicas, and removes the node.
async fn shrink(client: &Client, missing: u64, shared: &Shared) -> Result<(), SimError> {
    stop(client, missing, shared).await?;
    let admin = client.admin();
    for count in [1, 3] {
        admin.set_replication_factor(TOPIC, count).await?;
        until_topic(client, "replicated as wanted", |topic| {
            let found = &topic.partitions[0];
            found.replacement.is_none() && found.replicas.len() == count as usize
        })
        .await?;
    }
    admin.remove_node(NodeId::new(missing)).await?;
    until_cluster(client, "the node is removed", |cluster| {
        cluster.nodes.iter().all(|node| node.id.get() != missing)
    })
    .await
    .map(drop)
}

/// Produces records that fill segments.
async fn produce_many(
    client: &Client,
    count: usize,
    acknowledged: &mut Records,
) -> Result<(), SimError> {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    for _ in 0..count {
        produce(&producer, acknowledged).await?;
    }
    Ok(producer.close().await?)
}

async fn administrate_topics(client: &Client, missing: u64) -> Result<(), SimError> {
    let admin = client.admin();
    let name = format!("made-without-{missing}");
    let topic = NewTopic::new(&name).partitions(2).replication_factor(3);
    let topic = admin.create_topic(topic).await?;
    let producer = client.producer(&name, ProducerOptions::default()).await?;
    for partition in &topic.partitions {
        producer.send(ProducerRecord::new("first").partition(partition.id)).await?.await?;
    }
    producer.close().await?;
    let retention = BTreeMap::from([("retention.ms".to_owned(), "1day".to_owned())]);
    admin.alter_topic(&name, retention, Vec::new()).await?;
    admin.list_offsets(&name, &BTreeMap::new()).await?;
    admin.delete_topic(&name).await?;
    let listed = admin.list_topics().await?;
    ensure(listed.iter().all(|topic| topic.name != name), || format!("{name} still exists"))?;

    // The missing node's replica moves to the node without one.
    let replicas = admin.describe_topic(TOPIC).await?.partitions.remove(0).replicas;
    let from = NodeId::new(missing);
    let spare = (1..=NODES).map(NodeId::new).find(|node| !replicas.contains(node));
    if let Some(to) = spare.filter(|_| replicas.contains(&from)) {
        let wanted = ReplicaMove { topic: TOPIC.to_owned(), partition: PARTITION, from, to };
        admin.move_replica(&wanted).await?;
        until_topic(client, "the replica has moved", |topic| {
            let found = &topic.partitions[0];
            found.replacement.is_none() && !found.replicas.contains(&from)
        })
        .await?;
    }
    Ok(())
}

async fn administrate_groups(client: &Client, missing: u64) -> Result<(), SimError> {
    let groups = client.groups();
    let offset =
        |offset| GroupOffset::new(NamedPartition::new(TOPIC, PARTITION), Offset::new(offset));
    groups.reset(GROUP, &[offset(missing)], None).await?;
    let name = format!("made-without-{missing}");
    let refused = groups.commit(&name, &[offset(3)], None).await?;
    ensure(refused.is_empty(), || format!("{refused:?}"))?;
    let fence = groups.describe(&name).await?.fence;
    groups.reset(&name, &[offset(1)], Some(fence)).await?;
    let refused = groups.delete_offsets(&name, &[NamedPartition::new(TOPIC, PARTITION)]).await?;
    ensure(refused.is_empty(), || format!("{refused:?}"))?;
    groups.delete_group(&name).await?;
    let list = groups.list().await?;
    let names: Vec<_> = list.groups.iter().map(|group| group.group.as_str()).collect();
    ensure(names == [GROUP] && list.shards_missing.is_empty(), || format!("{list:?}"))
}

/// Finalizes the cluster. It must reach this level, or refuse because of a node.
async fn finalize(client: &Client, level: Option<u32>) -> Result<(), SimError> {
    match (client.admin().finalize_cluster().await, level) {
        (Ok(finalized), Some(level)) if finalized.level == level => Ok(()),
        (Err(error), None) if error.to_string().contains("finalize again") => Ok(()),
        (result, _) => Err(format!("the cluster was finalized to {result:?}").into()),
    }
}

/// Upgrades the old node and raises the feature level. Afterwards the old version must not start.
async fn upgrade(client: &Client, old: u64, shared: &Shared) -> Result<(), SimError> {
    finalize(client, None).await?;
    let machine = shared.machine(old);
    machine.level.set(FeatureLevel::NEWEST);
    let newest = FeatureLevel::NEWEST.get();
    shared.order(Order::Stop(old));
    shared.order(Order::Start(old));
    until_cluster(client, "the node is upgraded", |cluster| {
        cluster.nodes.iter().all(|node| node.level == Some(newest))
    })
    .await?;
    finalize(client, Some(newest)).await?;

    machine.level.set(FeatureLevel::BASE);
    machine.failure.take();
    shared.order(Order::Stop(old));
    shared.order(Order::Start(old));
    let deadline = tokio::time::Instant::now() + PATIENCE;
    let failure = loop {
        if let Some(failure) = machine.failure.take() {
            break failure;
        }
        ensure(tokio::time::Instant::now() < deadline, || "the old version runs".to_owned())?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    ensure(failure.contains("feature level"), || format!("the old version stopped: {failure}"))?;
    machine.level.set(FeatureLevel::NEWEST);
    shared.order(Order::Stop(old));
    shared.order(Order::Start(old));
    until_all_alive(client).await.map(drop)
}

/// Lets the clock of the partition's leader jump ahead. Another node must lead, and no record and no
/// consumer group may be deleted.
async fn wrong_clock(
    env: &Env,
    client: &Client,
    shared: &Shared,
    acknowledged: &mut Records,
) -> Result<(), SimError> {
    let clock_of = |cluster: &ClusterDescription, id: NodeId| {
        let node = cluster.nodes.iter().find(|node| node.id == id);
        node.and_then(|node| node.clock_ahead_ms)
    };
    until_cluster(client, "all clocks agree", |cluster| {
        cluster
            .nodes
            .iter()
            .all(|node| node.clock_ahead_ms.is_some_and(|ahead| ahead.abs() < 5_000))
    })
    .await?;
    let leader = NodeId::new(replicas(env).await[0]);
    let before = shared.machine(leader.get()).set_ahead_ms(JUMP_MS);
    let until = tokio::time::Instant::now() + WRONG_FOR;
    let handed_over = async {
        while replicas(env).await[0] == leader.get() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, handed_over)
        .await
        .map_err(|_| "no other node has taken over")?;
    until_cluster(client, "the wrong clock is reported", |cluster| {
        clock_of(cluster, leader).is_some_and(|ahead| ahead > JUMP_MS - 10_000)
    })
    .await?;
    while tokio::time::Instant::now() < until {
        produce_many(client, 1, acknowledged).await?;
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    read_back(client, acknowledged).await?;
    client.groups().describe(GROUP).await?;
    shared.machine(leader.get()).set_ahead_ms(before);
    until_cluster(client, "the clock is right again", |cluster| {
        clock_of(cluster, leader).is_some_and(|ahead| ahead.abs() < 5_000)
    })
    .await
    .map(drop)
}

/// Reads all records and compares them with the acknowledged ones.
async fn read_back(client: &Client, acknowledged: &Records) -> Result<(), SimError> {
    let read = read_all(client).await?;
    let first = read.keys().next().copied();
    ensure(read == *acknowledged, || {
        format!("{} records from {first:?}, not {}", read.len(), acknowledged.len())
    })
}
