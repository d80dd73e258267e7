//! Controls a run: creates the topics, and after the faults checks that all partitions work again,
//! that the replicas converge, and that a new consumer can read all records.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use duramen_checker::Observation;
use duramen_client::{
    Client, NewTopic, PartitionId, PartitionOffsets, ProducerOptions, ReplicaMove,
};
use duramen_types::NodeId;

use super::super::fault::FaultKind;
use super::super::plan::Load;
use super::super::rng::Rng;
use super::super::witness::METADATA;
use super::super::world::{CONVERGE_WITHIN, KeyName, Phase, World};
use super::kafka::transactions;
use super::{RETRY, connect, writer};
use crate::workload::{Reader, Writer};

/// How long the load continues after the faults if too few records have been acknowledged.
const LOAD_ON_WITHIN: Duration = Duration::from_secs(20);

/// Controls the run until the end of the simulation.
pub(super) async fn run(world: Rc<World>) {
    let Some(client) = connect(&world, 1).await else { return };
    if let Err(reason) = create_topics(&world, &client).await {
        return world.violated(format!("the run did not start: {reason}"));
    }
    if world.plan.load == Load::Queue {
        if let Err(error) = Box::pin(super::queue::run(&world, &client)).await {
            return world.violated(error.to_string());
        }
        wait_for_clients(&world).await;
        return converge(&world, &client).await;
    }
    if world.plan.load == Load::ServiceBus {
        Box::pin(super::servicebus::run(&world, &client)).await;
        wait_for_clients(&world).await;
        return converge(&world, &client).await;
    }
    if world.plan.load == Load::Amqp {
        Box::pin(super::amqp::run(&world)).await;
        wait_for_clients(&world).await;
        return converge(&world, &client).await;
    }
    world.enter(Phase::Faults);
    if world.plan.load == Load::Transactions {
        let load = async {
            world.reached(Phase::Healing).await;
            extend_load(&world).await;
            world.enter(Phase::Draining);
        };
        futures::future::join(load, Box::pin(transactions::run(&world, &client))).await;
        wait_for_clients(&world).await;
        return converge(&world, &client).await;
    }
    world.reached(Phase::Healing).await;
    serve_again(&world).await;
    world.served_after.set(Some(world.now().saturating_sub(world.healed_at.get())));
    extend_load(&world).await;
    world.enter(Phase::Draining);
    wait_for_clients(&world).await;
    converge(&world, &client).await;
    world.enter(Phase::Reading);
    read_all(&world, &client).await;
}

/// Waits for all nodes and creates the topics.
async fn create_topics(world: &World, client: &Client) -> Result<(), String> {
    let admin = client.admin();
    let nodes = usize::try_from(world.plan.nodes).unwrap_or(0);
    while admin.describe_cluster().await.map_or(0, |cluster| cluster.nodes.len()) < nodes {
        if world.is_violated() {
            return Ok(());
        }
        tokio::time::sleep(RETRY).await;
    }
    for (at, topic) in world.plan.topics.iter().enumerate() {
        let new = NewTopic::new(&topic.name).partitions(topic.partitions);
        let mut new = new.replication_factor(topic.replication);
        for (name, value) in &topic.settings {
            new = new.config(*name, value);
        }
        let made = admin.create_topic(new).await.map_err(|error| error.to_string())?;
        let keys = made.partitions.iter().map(|partition| KeyName {
            topic: at,
            id: made.id,
            partition: partition.id,
        });
        world.keys.borrow_mut().extend(keys);
    }
    let (nodes, producers) = (world.plan.nodes, world.plan.producers.len());
    let keys = world.keys.borrow().len();
    world.note(format_args!("{nodes} nodes, {keys} partitions, {producers} producers"));
    Ok(())
}

/// Sends records to every partition until each has acknowledged one.
async fn serve_again(world: &Rc<World>) {
    let probes = (0..world.plan.topics.len()).map(|topic| probe(Rc::clone(world), topic));
    futures::future::join_all(probes).await;
}

/// Lets the load continue for a while if the faults left too little time for it.
async fn extend_load(world: &World) {
    world.entered.set(world.now());
    let until = world.now() + LOAD_ON_WITHIN;
    while world.acknowledged.get() < world.plan.load.acknowledged_min()
        && world.now() < until
        && !world.is_violated()
    {
        tokio::time::sleep(RETRY).await;
    }
}

async fn probe(world: Rc<World>, topic: usize) {
    let mut left: Vec<u32> = Vec::new();
    for (at, key) in world.keys.borrow().iter().enumerate() {
        if key.topic == topic {
            left.extend(u32::try_from(at));
        }
    }
    world.unserved.borrow_mut().extend(&left);
    let name = world.plan.topics[topic].name.clone();
    while !left.is_empty() && !world.is_violated() {
        let number = 10 + u64::try_from(topic).unwrap_or(0);
        let Some(client) = connect(&world, number).await else { return };
        let timeout = Duration::from_secs(5);
        let options = ProducerOptions { delivery_timeout: timeout, ..ProducerOptions::default() };
        let Ok(producer) = client.producer(&name, options).await else {
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let writer = writer(&world, topic, producer, 100);
        let probed = left.iter().map(|key| probe_one(&world, &writer, *key));
        let served = futures::future::join_all(probed).await;
        left = left.iter().zip(served).filter(|(_, ok)| !ok).map(|(key, _)| *key).collect();
        let mut unserved = world.unserved.borrow_mut();
        unserved.retain(|key| world.keys.borrow()[*key as usize].topic != topic);
        unserved.extend(&left);
    }
}

async fn probe_one(world: &World, writer: &Writer, key: u32) -> bool {
    let partition = world.keys.borrow()[key as usize].partition;
    let (_, result) = writer.send(partition).await.await;
    result.inspect_err(|error| world.note(format_args!("probe of {key} failed: {error}"))).is_ok()
}

/// Waits until all clients have finished.
async fn wait_for_clients(world: &World) {
    while world.producing.get() + world.consuming.get() > 0 && !world.is_violated() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until all replacements are complete and all replicas of every group are synced up to the
/// same index.
async fn converge(world: &World, client: &Client) {
    let began = world.now();
    loop {
        let behind = differing(world, client).await;
        if behind.is_empty() || world.is_violated() {
            break;
        }
        if world.now() > began + CONVERGE_WITHIN {
            return world.violated(format!("replicas did not converge: {}", behind.join("; ")));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    world.converged_after.set(Some(world.now().saturating_sub(world.healed_at.get())));
}

/// Describes the groups whose replicas are missing or have different ends.
async fn differing(world: &World, client: &Client) -> Vec<String> {
    let mut differing = Vec::new();
    if let Some(file) = world.unfound_flip() {
        differing.push(format!("the flipped bit in {} was not detected", file.display()));
    }
    let members = (1..=world.members.get()).map(NodeId::new).collect();
    let mut groups = vec![(METADATA.to_owned(), members)];
    for (at, topic) in world.plan.topics.iter().enumerate() {
        let described = match client.admin().describe_topic(&topic.name).await {
            Ok(described) => described,
            Err(error) => return vec![format!("could not describe {}: {error}", topic.name)],
        };
        for partition in described.partitions {
            let Some(key) = world.key(at, partition.id) else { continue };
            let group = world.keys.borrow()[key as usize].group();
            if let Some(replacement) = partition.replacement {
                differing.push(format!("a replica of {group} is being replaced: {replacement:?}"));
            }
            world.assignment.borrow_mut().insert(key, partition.replicas.clone());
            groups.push((group, partition.replicas));
        }
    }
    let witness = world.witness.borrow();
    for (group, nodes) in groups {
        let replicas = witness.replicas(&group);
        let ends: Vec<_> =
            nodes.iter().map(|node| (*node, replicas.get(node).map(|(_, end)| *end))).collect();
        let first = ends.first().and_then(|(_, end)| *end);
        if first.is_none() || ends.iter().any(|(_, end)| *end != first) {
            differing.push(format!("{group} ends at {ends:?}"));
        }
    }
    differing
}

/// Reads every partition from its first record to its high watermark, then requests its offsets.
async fn read_all(world: &World, client: &Client) {
    for (at, topic) in world.plan.topics.iter().enumerate() {
        while !read(world, client, at, &topic.name).await && !world.is_violated() {
            tokio::time::sleep(RETRY).await;
        }
    }
    while !world.plan.members.is_empty()
        && !super::member::check_offsets(world, client).await
        && !world.is_violated()
    {
        tokio::time::sleep(RETRY).await;
    }
}

async fn read(world: &World, client: &Client, topic: usize, name: &str) -> bool {
    let reader = Reader::new(&world.recorder, world.first_key(topic));
    if let Err(error) = reader.read_all(client, name, Duration::from_secs(10)).await {
        world.note(format_args!("the final read failed: {error}"));
        return false;
    }
    match client.admin().list_offsets(name, &BTreeMap::new()).await {
        Ok(offsets) => {
            observe(world, topic, &offsets);
            true
        }
        Err(_) => false,
    }
}

/// Records the offsets reported by the leaders. The reports of one leader epoch must never
/// decrease.
fn observe(world: &World, topic: usize, offsets: &BTreeMap<PartitionId, PartitionOffsets>) {
    for (partition, reported) in offsets {
        let Some(key) = world.key(topic, *partition) else { continue };
        let what = Observation {
            high_watermark: Some(reported.high_watermark.get()),
            log_start: Some(reported.log_start_offset.get()),
            leader_epoch: Some(reported.leader_epoch.get()),
        };
        let settings = &world.plan.topics[topic].settings;
        let is_limited = settings.iter().any(|(name, _)| name.starts_with("retention."));
        if reported.log_start_offset.get() > 0 && !is_limited {
            let start = reported.log_start_offset;
            world.violated(format!("key {key} starts at {start}, but no record is old enough"));
        }
        let observer = u32::try_from(reported.leader_epoch.get()).unwrap_or(u32::MAX);
        world.recorder.with(|history| history.observe(observer, key, what));
    }
}

/// Sends administrative requests: lists offsets, describes, creates and deletes topics, changes their
/// configuration, and completes upgrades.
pub(super) async fn run_admin(world: Rc<World>) {
    let rng = Rng::new(world.plan.seed, 300);
    world.reached(Phase::Faults).await;
    if let Some(client) = connect(&world, 2).await {
        let mut scratch = 0;
        while !world.is_load_over() {
            tokio::time::sleep(Duration::from_millis(rng.of(200..=2_000))).await;
            move_wanted(&world, &client, &rng).await;
            administrate(&world, &client, &rng, &mut scratch).await;
        }
    }
    world.consuming.set(world.consuming.get() - 1);
}

async fn administrate(world: &World, client: &Client, rng: &Rng, scratch: &mut u32) {
    let admin = client.admin();
    let topic = rng.place(world.plan.topics.len());
    let name = &world.plan.topics[topic].name;
    let done = match rng.of(0..=9) {
        0..=4 => match admin.list_offsets(name, &BTreeMap::new()).await {
            Ok(offsets) => {
                observe(world, topic, &offsets);
                Ok(())
            }
            Err(error) => Err(error),
        },
        5 => admin.describe_topic(name).await.map(|_| ()),
        6 if rng.percent(50) => admin.finalize_cluster().await.map(|_| ()),
        6 => admin.describe_cluster().await.map(|_| ()),
        7 => {
            let bytes = rng.pick(&["65536", "131072", "100000"]);
            let set = BTreeMap::from([("segment.bytes".to_owned(), bytes.to_owned())]);
            admin.alter_topic(name, set, Vec::new()).await.map(|_| ())
        }
        8 => {
            *scratch += 1;
            let new = NewTopic::new(format!("scratch-{scratch}")).partitions(1);
            admin.create_topic(new.replication_factor(3)).await.map(|_| ())
        }
        _ => admin.delete_topic(&format!("scratch-{scratch}")).await,
    };
    if let Err(error) = done {
        world.note(format_args!("an administrative request failed: {error}"));
    }
}

/// Starts a move of a replica, if one is requested and a node without a replica of the partition
/// exists.
async fn move_wanted(world: &World, client: &Client, rng: &Rng) {
    if world.moves_wanted.take() == 0 || world.is_at_least(Phase::Healing) {
        return;
    }
    let admin = client.admin();
    let topic = &world.plan.topics[rng.place(world.plan.topics.len())].name;
    let (Ok(described), Ok(cluster)) =
        (admin.describe_topic(topic).await, admin.describe_cluster().await)
    else {
        return;
    };
    let partition = &described.partitions[rng.place(described.partitions.len())];
    let free: Vec<NodeId> = cluster
        .nodes
        .iter()
        .map(|node| node.id)
        .filter(|node| !partition.replicas.contains(node))
        .collect();
    if free.is_empty() || partition.replicas.is_empty() {
        return;
    }
    let from = match partition.leader {
        Some(leader) if rng.percent(50) => leader,
        _ => rng.pick(&partition.replicas),
    };
    let to = rng.pick(&free);
    let request = ReplicaMove { topic: topic.clone(), partition: partition.id, from, to };
    match admin.move_replica(&request).await {
        Ok(_) => {
            let is_leader = partition.leader == Some(from);
            world.tally.borrow_mut().count(FaultKind::Move, is_leader);
            world.note(format_args!("{topic}-{} moves from {from} to {to}", partition.id));
        }
        Err(error) => world.note(format_args!("a move was rejected: {error}")),
    }
}
