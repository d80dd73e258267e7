//! A simulated cluster of four nodes with one partition, for scenarios that follow a script.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, GroupOptions, NodeOptions, StartOptions};
use duramen_client::{
    Client, ClientOptions, ConsumerOptions, NewTopic, Producer, ProducerRecord, Start,
};
use duramen_env::{Env, SimDisk, TokioClock};
use duramen_group::UniformSticky;
use duramen_net::Channel;
use duramen_proto::v1;
use duramen_proto::v1::admin_service_client::AdminServiceClient;
use duramen_pubsub::PushHosts;
use duramen_types::{FeatureLevel, NodeId, PartitionId, Timestamp};
use turmoil::Sim;

use crate::simulation::{EPOCH, SimError};

pub(crate) const NODES: u64 = 4;
pub(crate) const DATA: &str = "/data";
pub(crate) const TOPIC: &str = "rings";
pub(crate) const PARTITION: PartitionId = PartitionId::new(0);

/// Timeout of a request to a node.
const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(100);

/// The values of the partition's records, by offset.
pub(crate) type Records = BTreeMap<u64, String>;

/// The nodes, by their numbers.
pub(crate) type Machines = BTreeMap<u64, Rc<Machine>>;

/// A node with the state that survives its process.
pub(crate) struct Machine {
    pub(crate) disk: SimDisk,
    /// The feature level of the next process.
    pub(crate) level: Cell<FeatureLevel>,
    /// Whether a process may stop by itself without failing the run.
    pub(crate) may_stop: Cell<bool>,
    /// Why the process has stopped by itself.
    pub(crate) failure: Cell<Option<String>>,
    clock: RefCell<Option<Arc<TokioClock>>>,
    ahead_ms: Cell<i64>,
    boots: Cell<u64>,
}

impl Machine {
    fn new(disk: SimDisk) -> Self {
        Self {
            disk,
            level: Cell::new(FeatureLevel::NEWEST),
            may_stop: Cell::default(),
            failure: Cell::default(),
            clock: RefCell::default(),
            ahead_ms: Cell::default(),
            boots: Cell::default(),
        }
    }

    /// Shifts the clock. Returns the previous shift.
    pub(crate) fn set_ahead_ms(&self, ahead_ms: i64) -> i64 {
        if let Some(clock) = &*self.clock.borrow() {
            clock.set_skew_millis(ahead_ms);
        }
        self.ahead_ms.replace(ahead_ms)
    }

    async fn run(self: Rc<Self>, seed: u64, mut options: StartOptions) -> Result<(), SimError> {
        let clock = Arc::new(TokioClock::new(time()));
        clock.set_skew_millis(self.ahead_ms.get());
        self.clock.replace(Some(Arc::clone(&clock)));
        // Each process has its own seed, so that it does not repeat the ids of an earlier one.
        self.boots.set(self.boots.get() + 1);
        let seed =
            seed.wrapping_mul(31).wrapping_add(options.node.id.get() + (self.boots.get() << 32));
        options.node.level = self.level.get();
        let ended = Box::pin(serve(Env::sim(seed, &self.disk, clock), options)).await;
        if !self.may_stop.get() {
            return ended;
        }
        let reason = ended.err().map_or_else(|| "the process ended".to_owned(), |e| e.to_string());
        self.failure.set(Some(reason));
        std::future::pending().await
    }
}

/// Creates the simulation. The nodes start with its first step.
pub(crate) fn build(
    seed: u64,
    tick: Duration,
    duration_max: Duration,
    disk_reserve_bytes: u64,
) -> (Sim<'static>, Machines) {
    duramen_raft::seed_elections(seed);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(duration_max)
        .tick_duration(tick)
        .min_message_latency(Duration::from_micros(200))
        .max_message_latency(Duration::from_millis(3))
        .tcp_capacity(65_536)
        .rng_seed(seed)
        .build();
    let mut machines = Machines::new();
    for node in 1..=NODES {
        let machine = Rc::new(Machine::new(SimDisk::new(seed.wrapping_add(node))));
        machines.insert(node, Rc::clone(&machine));
        sim.host(name(node), move || {
            Rc::clone(&machine).run(seed, options(node, disk_reserve_bytes))
        });
    }
    (sim, machines)
}

/// Connects a client as soon as a node answers.
pub(crate) async fn connect(seed: u64, change: impl Fn(&mut ClientOptions)) -> (Env, Client) {
    let env = Env::sim(seed, &SimDisk::new(seed), Arc::new(TokioClock::new(time())));
    let mut options = ClientOptions::new(seeds());
    change(&mut options);
    loop {
        match Client::with_env(env.clone(), options.clone()).await {
            Ok(client) => return (env, client),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Connects a client, waits until all nodes have joined, and creates the topic.
pub(crate) async fn set_up(seed: u64) -> Result<(Env, Client), SimError> {
    set_up_replicas(seed, 3).await
}

/// Like [`set_up`], with this replication factor.
async fn set_up_replicas(seed: u64, replicas: u32) -> Result<(Env, Client), SimError> {
    let (env, client) = connect(seed, |_| ()).await;
    while client.admin().describe_cluster().await?.nodes.len() as u64 != NODES {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let topic = NewTopic::new(TOPIC)
        .replication_factor(replicas)
        .config("segment.bytes", "64KiB")
        .config("max.message.bytes", "16KiB");
    client.admin().create_topic(topic).await?;
    Ok((env, client))
}

/// Produces one record and adds it to the acknowledged ones. It is large, so that segments fill up.
pub(crate) async fn produce(
    producer: &Producer,
    acknowledged: &mut Records,
) -> Result<(), SimError> {
    let value = format!("{}-{}", acknowledged.len(), "x".repeat(3_000));
    let record = ProducerRecord::new(value.clone()).partition(PARTITION);
    let offset = producer.send(record).await?.await?.offset;
    assert!(acknowledged.insert(offset.get(), value).is_none(), "{offset} was acknowledged twice");
    Ok(())
}

/// Reads all stored records.
pub(crate) async fn read_all(client: &Client) -> Result<Records, SimError> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let mut consumer = client.consumer(TOPIC, options).await?;
    let mut read = Records::new();
    while let Some(record) = consumer.next().await {
        let record = record?;
        let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
        read.insert(record.offset.get(), value.into_owned());
    }
    Ok(read)
}

/// The host name of a simulated node.
pub(crate) fn name(node: u64) -> String {
    format!("node{node}")
}

/// The client addresses of the simulated nodes.
fn seeds() -> Vec<String> {
    (1..=NODES).map(|node| format!("{}:7650", name(node))).collect()
}

/// Returns the correct wall-clock time for a process that starts now.
fn time() -> Timestamp {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    EPOCH.saturating_add_millis(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
}

/// The options of a simulated node.
pub(crate) fn options(node: u64, disk_reserve_bytes: u64) -> StartOptions {
    StartOptions {
        node: NodeOptions {
            id: NodeId::new(node),
            dir: PathBuf::from(DATA),
            seeds: seeds(),
            client_address: format!("{}:7650", name(node)),
            peer_address: format!("{}:7652", name(node)),
            http_address: String::new(),
            external: Default::default(),
            kafka_address: String::new(),
            rack: String::new(),
            version: "sim".to_owned(),
            level: FeatureLevel::NEWEST,
            disk_reserve_bytes,
            balance_bytes_per_second: duramen_broker::limits::BALANCE_BYTES_PER_SECOND,
            files_max: usize::MAX,
            security: duramen_broker::SecurityOptions::default(),
            scale: duramen_env::Scale::FULL,
            snapshot_entries: None,
            memory: duramen_broker::MemoryBudget::default(),
            journal_bytes: Some(256 << 10),
        },
        groups: GroupOptions {
            initial_delay: Duration::ZERO,
            retention: Duration::from_secs(30 * 24 * 60 * 60),
            shards: None,
            assignor: &UniformSticky,
        },
        formats: duramen_server::FORMATS,
        compaction_bytes_per_second: duramen_broker::limits::COMPACTION_BYTES_PER_SECOND,
        tier: None,
    }
}

/// Runs one node in an environment until its power is cut.
async fn serve(env: Env, options: StartOptions) -> Result<(), SimError> {
    let broker = Broker::open(&env, options)?;
    let clients = Arc::from(env.net.listen("0.0.0.0:7650").await?);
    let peers = Arc::from(env.net.listen("0.0.0.0:7652").await?);
    let pubsub = Arc::from(env.net.listen("0.0.0.0:8085").await?);
    let azure = Arc::from(env.net.listen("0.0.0.0:10001").await?);
    let never = std::future::pending::<()>;
    let serving = duramen_grpc::serve(&env, clients, Arc::clone(&broker), never());
    let serving_pubsub = duramen_pubsub::serve(
        &env,
        pubsub,
        Arc::clone(&broker),
        PushHosts::default(),
        Box::pin(never()),
    );
    let serving_azure = duramen_azure::serve(&env, azure, Arc::clone(&broker), Box::pin(never()));
    tokio::select! {
        biased;
        ran = broker.run(peers) => ran?,
        () = serving => {}
        () = Box::pin(serving_pubsub) => {}
        () = Box::pin(serving_azure) => {}
    }
    Ok(())
}

/// Returns a node's description of the partition, with its metadata index.
pub(crate) async fn describe_on(env: &Env, node: u64) -> Option<(u64, u64, v1::Partition)> {
    let (index, partitions) = partitions_on(env, node).await?;
    Some((node, index, partitions.into_iter().next()?))
}

/// Returns a node's metadata index and its description of all partitions of the topic.
pub(crate) async fn partitions_on(env: &Env, node: u64) -> Option<(u64, Vec<v1::Partition>)> {
    let address = format!("{}:7650", name(node));
    let mut client = AdminServiceClient::new(Channel::new(env, &address));
    let request = v1::DescribeTopicRequest { name: TOPIC.to_owned(), metadata_index: 0 };
    let answer = tokio::time::timeout(DESCRIBE_TIMEOUT, client.describe_topic(request)).await;
    let reply = answer.ok()?.ok()?.into_inner();
    Some((reply.metadata_index, reply.topic?.partitions))
}

/// Returns the nodes of the replicas, the leader's first. Only a replica's node knows the leader.
pub(crate) async fn replicas(env: &Env) -> Vec<u64> {
    loop {
        for node in 1..=NODES {
            if let Some((_, _, mut partition)) = describe_on(env, node).await
                && partition.leader == node
            {
                partition.replicas.sort_by_key(|replica| *replica != node);
                return partition.replicas;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests;
