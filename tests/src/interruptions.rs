//! Interrupts changes of a simulated cluster by power failures, while records are produced.
//!
//! The change must complete, and the stored records must be exactly the acknowledged ones. A
//! partition must never have two memberships: all nodes name the same replicas for a metadata index
//! and the same leader for an epoch, and in the end only these replicas are on the disks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use duramen_client::{
    Admin, Client, ConsumerOptions, ProducerOptions, ProducerRecord, ReplicaMove, Start,
};
use duramen_env::{CrashMode, Disk as _, Env, Random as _, SeededRandom};
use duramen_proto::v1;
use duramen_types::{NodeId, PartitionId};
use futures::future::{join_all, try_join};

use crate::simulation::SimError;
use crate::small_cluster::{DATA, Machines, NODES, TOPIC, build, name, partitions_on, set_up};

const DURATION_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
const PARTITIONS: u32 = 3;

/// A change of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node is removed.
    Remove,
    /// The preferred leader of each partition moves to another node.
    Move,
    /// The topic gets twice as many partitions.
    Grow,
}

/// What the client tells the driver.
#[derive(Debug, Default)]
struct Shared {
    has_begun: Cell<bool>,
    is_changed: Cell<bool>,
    /// Set by the driver when all nodes have power again.
    is_calm: Cell<bool>,
    is_settled: Cell<bool>,
    controller: Cell<u64>,
    leader: Cell<u64>,
}

/// Makes a change, and cuts the power of some nodes this long after its beginning. Returns how long
/// the change took.
///
/// # Errors
/// Any failure of the run, or the violated guarantee.
pub fn run(change: Change, seed: u64, cut_after: Option<Duration>) -> Result<Duration, SimError> {
    let (mut sim, machines) = build(seed, Duration::from_millis(2), DURATION_MAX, 0);
    let random = SeededRandom::new(seed);
    let removed = (change == Change::Remove).then_some(1 + random.below(NODES));
    for (node, machine) in &machines {
        machine.may_stop.set(Some(*node) == removed);
    }
    let shared = Rc::new(Shared::default());
    let script = Script { change, removed, machines: machines.clone(), shared: Rc::clone(&shared) };
    sim.client("client", async move {
        Box::pin(script.run(seed)).await.map_err(|error| error.to_string().into())
    });
    let run_until = |sim: &mut turmoil::Sim<'_>, holds: &dyn Fn(Duration) -> bool| {
        while !holds(sim.elapsed())
            && !sim.step().map_err(|error| format!("{error}: {shared:?}"))?
        {}
        Ok::<_, SimError>(sim.elapsed())
    };
    let begun = run_until(&mut sim, &|_| shared.has_begun.get())?;
    if let Some(after) = cut_after {
        let cut = run_until(&mut sim, &|now| now >= begun + after)?;
        // A leader, and each other node with a chance of one in four.
        let leader = if seed.is_multiple_of(2) { &shared.controller } else { &shared.leader };
        let victims: Vec<_> = machines
            .iter()
            .filter(|(node, _)| **node == leader.get() || random.below(4) == 0)
            .collect();
        for (node, machine) in &victims {
            sim.crash(name(**node));
            machine.disk.crash(CrashMode::KeepRandom);
            machine.disk.reopen();
        }
        let back = cut + Duration::from_millis(random.below(2_000));
        run_until(&mut sim, &|now| now >= back)?;
        for (node, _) in victims {
            sim.bounce(name(*node));
        }
    }
    shared.is_calm.set(true);
    let ended = run_until(&mut sim, &|_| shared.is_settled.get())?;
    run_until(&mut sim, &|_| false)?;
    Ok(ended.saturating_sub(begun))
}

/// The values of records, by partition and offset.
type Records = BTreeMap<(PartitionId, u64), String>;

struct Script {
    change: Change,
    removed: Option<u64>,
    machines: Machines,
    shared: Rc<Shared>,
}

impl Script {
    async fn run(&self, seed: u64) -> Result<(), SimError> {
        let (env, client) = set_up(seed).await?;
        let admin = client.admin();
        admin.add_partitions(TOPIC, PARTITIONS).await?;
        // The balancer would undo the moves.
        admin.set_balance_paused(self.change == Change::Move).await?;
        let mut acknowledged = Records::new();
        produce(&client, PARTITIONS, &mut acknowledged, |count| count >= 15).await?;
        let load =
            produce(&client, PARTITIONS, &mut acknowledged, |_| self.shared.is_settled.get());
        try_join(load, try_join(self.watch(&env), self.operate(&admin))).await?;
        produce(&client, self.partitions(), &mut acknowledged, |_| true).await?;
        let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
        let mut consumer = client.consumer(TOPIC, options).await?;
        let mut read = Records::new();
        while let Some(record) = consumer.next().await {
            let record = record?;
            let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
            read.insert((record.partition, record.offset.get()), value.into_owned());
        }
        assert_eq!(read, acknowledged);
        Ok(())
    }

    /// The number of partitions after the change.
    fn partitions(&self) -> u32 {
        if self.change == Change::Grow { 2 * PARTITIONS } else { PARTITIONS }
    }

    /// Requests the change once, and waits until the metadata shows its result.
    async fn operate(&self, admin: &Admin) -> Result<(), SimError> {
        let partitions = admin.describe_topic(TOPIC).await?.partitions;
        let controller = admin.describe_cluster().await?.controller;
        self.shared.controller.set(controller.ok_or("no controller")?.get());
        self.shared.has_begun.set(true);
        match self.change {
            Change::Remove => {
                let node = NodeId::new(self.removed.ok_or("no node to remove")?);
                // A removal is refused while a partition has no majority.
                while admin.remove_node(node).await.is_err() {
                    tokio::time::sleep(POLL).await;
                }
                while admin.describe_cluster().await?.nodes.iter().any(|it| it.id == node) {
                    tokio::time::sleep(POLL).await;
                }
            }
            Change::Move => {
                let moves = partitions.iter().map(|it| move_first(admin, it.id, &it.replicas));
                futures::future::try_join_all(moves).await?;
            }
            Change::Grow => drop(admin.add_partitions(TOPIC, self.partitions()).await?),
        }
        self.shared.is_changed.set(true);
        Ok(())
    }

    /// Compares what the nodes say, until the cluster has settled after the change.
    async fn watch(&self, env: &Env) -> Result<(), SimError> {
        let (mut members, mut leaders) = (BTreeMap::new(), BTreeMap::new());
        while !self.shared.is_settled.get() {
            let is_over = self.shared.is_changed.get() && self.shared.is_calm.get();
            let answers = join_all((1..=NODES).map(|node| partitions_on(env, node))).await;
            let mut whole = BTreeMap::new();
            for (node, (index, partitions)) in
                (1..).zip(answers).filter_map(|(node, it)| Some((node, it?)))
            {
                for found in partitions {
                    let known =
                        members.entry((found.id, index)).or_insert_with(|| found.replicas.clone());
                    assert_eq!(*known, found.replicas, "two memberships at index {index}");
                    assert_eq!(found.replicas.len(), 3, "{found:?}");
                    if found.leader == node {
                        let known = leaders.entry((found.id, found.leader_epoch)).or_insert(node);
                        assert_eq!(*known, node, "two leaders of {found:?}");
                        self.shared.leader.set(node);
                    }
                    if found.in_sync == found.replicas && found.replacement.is_none() {
                        whole.insert(found.id, found);
                    }
                }
            }
            self.shared.is_settled.set(is_over && self.matches_disks(&whole));
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Whether these are all partitions, and no remaining node stores any other replica.
    fn matches_disks(&self, whole: &BTreeMap<u32, v1::Partition>) -> bool {
        let dir = Path::new(DATA).join("partitions");
        let matches = self.machines.iter().all(|(node, machine)| {
            let stored = machine.disk.list(&dir).ok().filter(|_| Some(*node) != self.removed);
            let placed = whole.values().filter(|it| it.replicas.contains(node));
            placed.count() == stored.map_or(0, |entries| entries.len())
        });
        matches && whole.len() == self.partitions() as usize
    }
}

async fn move_first(
    admin: &Admin,
    partition: PartitionId,
    held: &[NodeId],
) -> Result<(), SimError> {
    let to = (1..=NODES).map(NodeId::new).find(|it| !held.contains(it)).ok_or("no spare node")?;
    admin
        .move_replica(&ReplicaMove { topic: TOPIC.to_owned(), partition, from: held[0], to })
        .await?;
    while admin.describe_topic(TOPIC).await?.partitions[partition.get() as usize].replicas[0] != to
    {
        tokio::time::sleep(POLL * 4).await;
    }
    Ok(())
}

/// Produces rounds of one record per partition, until there are enough records.
async fn produce(
    client: &Client,
    partitions: u32,
    acknowledged: &mut Records,
    is_enough: impl Fn(usize) -> bool,
) -> Result<(), SimError> {
    let producer = client.producer(TOPIC, ProducerOptions::default()).await?;
    loop {
        for partition in (0..partitions).map(PartitionId::new) {
            let value = acknowledged.len().to_string();
            let record = ProducerRecord::new(value.clone()).partition(partition);
            let offset = producer.send(record).await?.await?.offset.get();
            assert_eq!(acknowledged.insert((partition, offset), value), None, "{offset} is taken");
        }
        if is_enough(acknowledged.len()) {
            producer.close().await?;
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}
