//! An operator who looks at the cluster and changes it during the faults.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use duramen_checker::Observation;
use duramen_client::{
    Client, ClientError, NewTopic, PartitionId, PartitionOffsets, ProducerOptions, ProducerRecord,
    ReplicaMove,
};
use duramen_metadata::ConfigKey;
use duramen_types::{FeatureLevel, NodeId};

use super::{CALL_TIMEOUT, connect};
use crate::simulation::fault::FaultKind;
use crate::simulation::rng::Rng;
use crate::simulation::world::{Phase, World};

/// Records the offsets reported by the leaders. The reports of one leader epoch must never
/// decrease.
pub(super) fn observe(
    world: &World,
    topic: usize,
    offsets: &BTreeMap<PartitionId, PartitionOffsets>,
) {
    for (partition, reported) in offsets {
        let Some(key) = world.key(topic, *partition) else { continue };
        let what = Observation {
            high_watermark: Some(reported.high_watermark.get()),
            log_start: Some(reported.log_start_offset.get()),
            leader_epoch: Some(reported.leader_epoch.get()),
        };
        let start = reported.log_start_offset.get();
        let records = reported.high_watermark.get().saturating_sub(start);
        if start > 0 && !world.plan.topics[topic].may_keep_only(records) {
            world.violated(format!(
                "key {key} has {records} records from {start}, but must keep more"
            ));
        }
        let observer = u32::try_from(reported.leader_epoch.get()).unwrap_or(u32::MAX);
        world.recorder.with(|history| history.observe(observer, key, what));
    }
}

/// Sends administrative requests: lists offsets, describes, creates and deletes topics, changes their
/// configuration, and completes upgrades.
pub(super) async fn run(world: Rc<World>) {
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
        0..=2 if world.plan.level < FeatureLevel::NEWEST => {
            admin.finalize_cluster().await.map(drop)
        }
        0..=4 => match admin.list_offsets(name, &BTreeMap::new()).await {
            Ok(offsets) => {
                observe(world, topic, &offsets);
                Ok(())
            }
            Err(error) => Err(error),
        },
        5 => admin.describe_topic(name).await.map(|_| ()),
        6 => admin.describe_cluster().await.map(|_| ()),
        7 => {
            let bytes = rng.pick(&["65536", "131072", "100000"]);
            let set = BTreeMap::from([("segment.bytes".to_owned(), bytes.to_owned())]);
            admin.alter_topic(name, set, Vec::new()).await.map(|_| ())
        }
        8 => {
            *scratch += 1;
            Box::pin(create_scratch(world, client, &format!("scratch-{scratch}"))).await
        }
        _ => delete_scratch(world, client, &format!("scratch-{scratch}")).await,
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

/// Creates a topic that will be deleted, with a record for the tier.
async fn create_scratch(world: &World, client: &Client, name: &str) -> Result<(), ClientError> {
    let mut new = NewTopic::new(name).partitions(1).replication_factor(3);
    if world.has_tier() {
        new = new.config(ConfigKey::RemoteStorageEnable.name(), "true");
    }
    client.admin().create_topic(new).await?;
    let options = ProducerOptions { delivery_timeout: CALL_TIMEOUT, ..ProducerOptions::default() };
    client
        .producer(name, options)
        .await?
        .send_now(ProducerRecord::new(vec![0; 20_000]))
        .await
        .map(drop)
}

async fn delete_scratch(world: &World, client: &Client, name: &str) -> Result<(), ClientError> {
    let id = client.admin().describe_topic(name).await?.id;
    client.admin().delete_topic(name).await?;
    world.deleted.borrow_mut().push(id);
    Ok(())
}
