//! Simulated nodes with one store and one topic. The value of a record follows from its offset.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_broker::{Broker, StartOptions, TierStatus};
use duramen_client::{
    Client, ClientError, ClientOptions, ConsumerOptions, NewTopic, ProducerOptions, ProducerRecord,
    Start,
};
use duramen_env::store::{SimStore, StoreFaults};
use duramen_env::{Env, Random as _, SeededRandom, SimDisk, TokioClock};
use duramen_kafka::KafkaOptions;
use duramen_tests::simulation::SimError;
use duramen_tests::tiered::{Probe, View, node_options};
use duramen_types::{NodeId, PartitionId, Timestamp, TopicPartition};
use tokio::time::{Instant, sleep};

pub(super) const TOPIC: &str = "rings";
pub(super) const FIRST: PartitionId = PartitionId::new(0);
const EPOCH: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const TICK: Duration = Duration::from_millis(5);
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) struct Scene {
    pub(crate) env: Env,
    pub(crate) client: Client,
    pub(super) store: SimStore,
    pub(super) probe: Rc<Probe>,
    pub(super) disks: Vec<SimDisk>,
    ids: RefCell<Vec<TopicPartition>>,
}

/// Runs a script on a topic with one partition.
pub(super) fn play(nodes: usize, script: impl AsyncFnOnce(&Scene) + 'static) {
    play_with(
        nodes,
        |_| (),
        async move |scene: &Scene| {
            scene.create(1, &[]).await.unwrap();
            Box::pin(script(scene)).await;
        },
    );
}

/// Runs a script without a topic, and then checks the bucket.
pub(crate) fn play_with(
    nodes: usize,
    change: fn(&mut StartOptions),
    script: impl AsyncFnOnce(&Scene) + 'static,
) {
    duramen_raft::seed_elections(1);
    let mut sim = turmoil::Builder::new()
        .simulation_duration(4 * PATIENCE)
        .tick_duration(TICK)
        .max_message_latency(TICK)
        .tcp_capacity(65_536)
        .rng_seed(1)
        .build();
    let (store, probe) = (SimStore::new(1), Rc::new(Probe::default()));
    let disks: Vec<SimDisk> = (1..=nodes as u64).map(SimDisk::new).collect();
    for (node, disk) in (1_u64..).zip(disks.clone()) {
        let (store, probe) = (store.clone(), Rc::clone(&probe));
        sim.host(format!("node{node}"), move || {
            let mut options = node_options(node, nodes, &store);
            change(&mut options);
            Box::pin(serve(disk.clone(), options, Rc::clone(&probe)))
        });
    }
    sim.client("client", async move {
        let env = Env::sim(0, &SimDisk::new(0), Arc::new(TokioClock::new(EPOCH)));
        let options = ClientOptions::new(node_options(1, nodes, &store).node.seeds);
        let client = loop {
            if let Ok(client) = Client::with_env(env.clone(), options.clone()).await
                && client.admin().describe_cluster().await.is_ok_and(|it| it.nodes.len() == nodes)
            {
                break client;
            }
            sleep(10 * TICK).await;
        };
        client.admin().set_balance_paused(true).await.unwrap();
        let scene = Scene { env, client, store, probe, disks, ids: RefCell::default() };
        Box::pin(script(&scene)).await;
        Box::pin(scene.check_bucket()).await;
        Ok(())
    });
    sim.run().unwrap();
}

async fn serve(disk: SimDisk, options: StartOptions, probe: Rc<Probe>) -> Result<(), SimError> {
    let node = options.node.id.get();
    let env = Env::sim(node, &disk, Arc::new(TokioClock::new(EPOCH)));
    let broker = Broker::open(&env, options)?;
    let clients = Arc::from(env.net.listen("0.0.0.0:7650").await?);
    let peers = Arc::from(env.net.listen("0.0.0.0:7652").await?);
    let kafka = Arc::from(env.net.listen("0.0.0.0:9092").await?);
    let grpc =
        duramen_grpc::serve(&env, clients, Arc::clone(&broker), std::future::pending::<()>());
    let kafka = duramen_kafka::serve(
        &env,
        kafka,
        Arc::clone(&broker),
        KafkaOptions::default(),
        Box::pin(std::future::pending()),
    );
    tokio::select! {
        biased;
        ran = broker.run(peers) => ran?,
        () = grpc => {}
        () = kafka => {}
        () = probe.answer(node, &broker) => {}
    }
    Err("a node has stopped".into())
}

/// Returns 4,000 bytes that cannot be compressed.
pub(super) fn value(offset: u64) -> Bytes {
    let random = SeededRandom::new(offset);
    (0..500).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

pub(super) fn timestamp(offset: u64) -> Timestamp {
    EPOCH.saturating_add_millis(offset.cast_signed())
}

/// Lets simulated time pass.
pub(super) async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Checks a condition in every step, so that a fault can follow it at once.
pub(super) async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(TICK).await;
    }
}

impl Scene {
    pub(super) async fn create(
        &self,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Result<(), ClientError> {
        let new = NewTopic::new(TOPIC)
            .partitions(partitions)
            .replication_factor(if self.disks.len() == 1 { 1 } else { 3 })
            .config("segment.bytes", "64KiB")
            .config("segment.ms", "1000")
            .config("max.message.bytes", "16KiB")
            .config("remote.storage.enable", "true")
            .config("local.retention.ms", "1000");
        let new = settings.iter().fold(new, |new, (key, it)| new.config(*key, *it));
        let topic = self.client.admin().create_topic(new).await?.id;
        let ids =
            (0..partitions).map(|it| TopicPartition { topic, partition: PartitionId::new(it) });
        self.ids.replace(ids.collect());
        Ok(())
    }

    pub(super) async fn set(&self, key: &str, value: &str) -> Result<(), ClientError> {
        let set = BTreeMap::from([(key.to_owned(), value.to_owned())]);
        self.client.admin().alter_topic(TOPIC, set, Vec::new()).await.map(drop)
    }

    pub(super) fn delay(&self, millis: u64) {
        let delay = Duration::from_millis(millis);
        self.store.set_faults(StoreFaults {
            delay,
            hang: Duration::from_secs(3_600),
            ..StoreFaults::default()
        });
    }

    pub(super) async fn write(&self, offsets: Range<u64>) {
        self.write_to(0..1, offsets).await;
    }

    pub(super) async fn write_to(&self, partitions: Range<u32>, offsets: Range<u64>) {
        let producer = self.client.producer(TOPIC, ProducerOptions::default()).await.unwrap();
        for partition in partitions.map(PartitionId::new) {
            for offset in offsets.clone() {
                let record = ProducerRecord::new(value(offset))
                    .partition(partition)
                    .timestamp(timestamp(offset));
                assert_eq!(producer.send_now(record).await.unwrap().offset.get(), offset);
            }
        }
    }

    /// Writes records, and waits until they have left all disks.
    pub(super) async fn write_cold(&self, offsets: Range<u64>) {
        self.write(offsets.clone()).await;
        self.cool(offsets.end).await;
    }

    pub(super) async fn cool(&self, end: u64) {
        self.reach(|it| it.local_start_offset.get() >= end).await;
    }

    /// Reads the first partition and checks the values. Returns the offsets.
    pub(super) async fn read(&self, start: Start) -> Vec<u64> {
        let options =
            ConsumerOptions::default().partitions([FIRST]).start(start).until_high_watermark();
        let mut consumer = self.client.consumer(TOPIC, options).await.unwrap();
        let mut offsets = Vec::new();
        while let Some(record) = consumer.next().await.transpose().unwrap() {
            assert_eq!(record.value, Some(value(record.offset.get())));
            offsets.push(record.offset.get());
        }
        offsets
    }

    pub(super) async fn assert_has(&self, offsets: Range<u64>) {
        assert_eq!(self.read(Start::First).await, offsets.collect::<Vec<_>>());
    }

    /// Wakes the partitions, so that their leaders have a lease. Returns their ids.
    pub(super) async fn wake(&self) -> Vec<TopicPartition> {
        let ids = self.ids.borrow().clone();
        if !ids.is_empty() {
            self.client.admin().list_offsets(TOPIC, &BTreeMap::new()).await.unwrap();
        }
        ids
    }

    pub(super) async fn views(&self) -> Vec<View> {
        let ids = self.ids.borrow().clone();
        self.probe.ask(&ids).await
    }

    /// Waits until a condition holds for all replicas of the first partition.
    pub(super) async fn reach(&self, holds: impl Fn(&TierStatus) -> bool) {
        let (started, id) = (Instant::now(), self.ids.borrow()[0]);
        loop {
            let replicas = self.probe.ask(&[id]).await.remove(0).replicas;
            if replicas.len() == self.disks.len().min(3) && replicas.values().all(&holds) {
                return;
            }
            assert!(started.elapsed() < PATIENCE, "{replicas:?}");
        }
    }

    pub(super) async fn leader(&self) -> u64 {
        loop {
            if let Some((node, _)) = self.probe.ask(&self.wake().await).await.remove(0).leader {
                return node;
            }
        }
    }

    pub(super) async fn elect(&self, node: u64) {
        self.client.admin().move_leader(TOPIC, FIRST, NodeId::new(node)).await.unwrap();
    }

    pub(super) async fn change_leader(&self) {
        self.elect(self.leader().await % 3 + 1).await;
    }

    /// Checks that all listed objects are sound, and waits until no others remain.
    pub(super) async fn check_bucket(&self) {
        self.delay(0);
        self.store.apply_late_writes();
        let started = Instant::now();
        loop {
            let unlisted = self.probe.audit(&self.store, &self.wake().await).await.unwrap();
            if unlisted.is_empty() {
                return;
            }
            assert!(started.elapsed() < PATIENCE, "no list has {unlisted:?}");
            pass(1).await;
        }
    }
}
