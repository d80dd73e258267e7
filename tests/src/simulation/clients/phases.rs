//! Controls a run: creates the topics, and after the faults checks that all partitions work again,
//! that the replicas converge, and that a new consumer can read all records.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use duramen_broker::limits::PROMOTE_WAIT;
use duramen_client::{Client, NewTopic, ProducerOptions, ReplacementState};
use duramen_types::{FeatureLevel, NodeId};

use super::super::load::Load;
use super::super::plan::BULK;
use super::super::witness::{METADATA, group_name};
use super::super::world::{CONVERGE_WITHIN, KeyName, Phase, World};
use super::super::{SimError, second_life};
use super::admin::observe;
use super::kafka::transactions;
use super::{RETRY, amqp, backlog, connect, queue, rights, servicebus, together, writer};
use crate::workload::{Reader, Writer};

/// How long the load continues after the faults if too few records have been acknowledged.
const LOAD_ON_WITHIN: Duration = Duration::from_secs(20);

/// Controls the run until the end of the simulation.
pub(super) async fn run(world: Rc<World>) {
    let Some(client) = connect(&world, 1).await else { return };
    if let Err(reason) = create_topics(&world, &client).await {
        return world.violated(format!("the run did not start: {reason}"));
    }
    world.unready.replace(world.plan.loads.clone());
    let loads = together(world.plan.loads.iter().map(|load| run_load(&world, &client, *load)));
    futures::future::join(Box::pin(pace_loads(&world, &client)), loads).await;
    wait_for_clients(&world).await;
    converge(&world, &client).await;
    world.enter(Phase::Reading);
    if world.plan.has(Load::Backlog)
        && let Some(topic) = world.plan.topic(BULK)
    {
        // Each partition gets a record that is not uploaded yet.
        probe(Rc::clone(&world), topic).await;
        if let Err(error) = Box::pin(backlog::run_at_rest(&world, &client)).await {
            return world.violated(error);
        }
    }
    read_all(&world, &client).await;
    if let Err(error) = Box::pin(second_life::read_first_cluster(&world, &client)).await {
        world.violated(error);
    }
}

/// Runs a load from its set-up to its own checks.
async fn run_load(world: &World, client: &Client, load: Load) {
    match load {
        Load::Queue => {
            if let Err(error) = Box::pin(queue::run(world, client)).await {
                world.violated(error.to_string());
            }
        }
        Load::Settings => Box::pin(super::settings::run(world, client)).await,
        Load::Clouds => Box::pin(super::clouds::run(world, client)).await,
        Load::Backlog => Box::pin(backlog::run(world, client)).await,
        Load::Transactions => Box::pin(transactions::run(world, client)).await,
        Load::Amqp => Box::pin(amqp::run(world)).await,
        Load::ServiceBus => Box::pin(servicebus::run(world, client)).await,
        Load::Rights => Box::pin(rights::run(world, client)).await,
        Load::Appends => Box::pin(super::appends::run(world, client)).await,
        Load::NativeTransactions => Box::pin(super::transactions::run(world, client)).await,
        Load::Steps => Box::pin(super::steps::run(world, client)).await,
        // Their clients start by themselves.
        Load::Records
        | Load::Kafka
        | Load::Bulk
        | Load::Group
        | Load::Mixed
        | Load::DifferentNodes => world.begin(load).await,
    }
}

/// Starts the faults when all loads are ready, and ends the loads when the cluster has healed.
async fn pace_loads(world: &Rc<World>, client: &Client) {
    wait_for_loads(&world.unready).await;
    world.enter(Phase::Faults);
    world.reached(Phase::Healing).await;
    serve_again(world).await;
    world.served_after.set(Some(world.now().saturating_sub(world.healed_at.get())));
    let finalize = async || -> Result<(), SimError> {
        client.admin().finalize_cluster().await?;
        let level = client.admin().describe_cluster().await?.level;
        if level == FeatureLevel::NEWEST.get() {
            Ok(())
        } else {
            Err(format!("the level is {level}").into())
        }
    };
    if world.plan.level < FeatureLevel::NEWEST
        && let Err(error) = world.insist("finish the upgrade", finalize).await
    {
        return world.violated(error);
    }
    extend_load(world).await;
    wait_for_loads(&world.unfinished).await;
    world.enter(Phase::Draining);
}

async fn wait_for_loads(loads: &RefCell<BTreeSet<Load>>) {
    while !loads.borrow().is_empty() {
        tokio::time::sleep(RETRY / 4).await;
    }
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
        for (key, value) in &topic.settings {
            new = new.config(key.name(), value);
        }
        let made =
            world.insist("create a topic", async || admin.ensure_topic(new.clone()).await).await?;
        world.note(format_args!(
            "the topic {} is {}, from key {}",
            made.name,
            made.id,
            world.first_key(at)
        ));
        let keys = made.partitions.iter().map(|partition| KeyName {
            topic: at,
            id: made.id,
            partition: partition.id,
        });
        world.keys.borrow_mut().extend(keys);
    }
    Ok(())
}

/// Sends records to every partition until each has acknowledged one.
async fn serve_again(world: &Rc<World>) {
    let probes = (0..world.plan.recorded).map(|topic| probe(Rc::clone(world), topic));
    futures::future::join_all(probes).await;
}

/// Lets the load continue for a while if the faults left too little time for it.
async fn extend_load(world: &World) {
    world.entered.set(world.now());
    let until = world.now() + LOAD_ON_WITHIN;
    while world.acknowledged.get() < world.plan.acknowledged_min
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
        if world.now() > began + CONVERGE_WITHIN + world.promotion_wait.get() {
            return world.violated(format!("replicas did not converge: {}", behind.join("; ")));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    world.converged_after.set(Some(world.now().saturating_sub(world.healed_at.get())));
}

/// Describes the groups whose replicas are missing or have different ends.
async fn differing(world: &World, client: &Client) -> Vec<String> {
    let mut differing = Vec::new();
    if let Some(damage) = world.unfound_flip() {
        differing.push(format!("a flipped bit was not detected in {damage}"));
    }
    let members = (1..=world.members.get()).map(NodeId::new).collect();
    let mut groups = vec![(METADATA.to_owned(), members)];
    // These include the group shards, and the topics that the loads have created.
    let topics = match client.admin().list_topics().await {
        Ok(topics) => topics,
        Err(error) => return vec![format!("could not list the topics: {error}")],
    };
    for name in world.plan.topics.iter().map(|it| it.name.as_str()) {
        if !topics.iter().any(|it| it.name == name) {
            differing.push(format!("{name} is not listed"));
        }
    }
    for topic in topics {
        let planned = world.plan.topic(&topic.name);
        for partition in topic.partitions {
            let group = group_name(topic.id, partition.id);
            if let Some(replacement) = partition.replacement {
                let may_be_lost =
                    replacement.from != replacement.to && world.wiped.get() == Some(replacement.to);
                if may_be_lost && replacement.state == ReplacementState::Promoting {
                    world.promotion_wait.set(PROMOTE_WAIT);
                }
                differing.push(format!("a replica of {group} is being replaced: {replacement:?}"));
            }
            if let Some(key) = planned.and_then(|at| world.key(at, partition.id)) {
                world.assignment.borrow_mut().insert(key, partition.replicas.clone());
            }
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
    for (at, topic) in world.plan.recorded_topics().iter().enumerate() {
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
    let batches = match reader.read_all(client, name, Duration::from_secs(10)).await {
        Ok(batches) => batches,
        Err(error) => {
            world.note(format_args!("the final read failed: {error}"));
            return false;
        }
    };
    let mut seen = BTreeSet::new();
    for batch in &batches {
        seen.extend(batch.views().map(|view| (batch.partition(), view.offset.get())));
    }
    match client.admin().list_offsets(name, &BTreeMap::new()).await {
        Ok(offsets) => {
            observe(world, topic, &offsets);
            // The history shows a gap only if a later record was read.
            for (partition, kept) in &offsets {
                let mut all = kept.log_start_offset.get()..kept.high_watermark.get();
                if let Some(offset) = all.find(|it| !seen.contains(&(*partition, *it))) {
                    world.violated(format!("the final read lacks {name}-{partition}/{offset}"));
                }
            }
            true
        }
        Err(_) => false,
    }
}
