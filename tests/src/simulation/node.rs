//! A simulated node: its disk, its clock, and the process that uses them.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{Broker, GroupOptions, NodeOptions, StartOptions, TierOptions};
use duramen_env::store::SimStore;
use duramen_env::{CrashMode, Disk as _, Env, SimDelays, SimDisk, Tasks, TokioClock};
use duramen_group::UniformSticky;
use duramen_kafka::KafkaOptions;
use duramen_types::{FeatureLevel, NodeId, PartitionId};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, TryStreamExt as _};
use turmoil::Sim;

use super::SimError;
use super::fault::FaultKind;
use super::heap;
use super::load::Load;
use super::plan::{NodePlan, Plan};
use super::security;
use super::wires::PeerPort;
use super::world::{EPOCH, World};
use crate::tiered::tier_options;

/// Interval at which a node checks for requests of the test.
const LOOK: Duration = Duration::from_millis(100);

/// How long a stopping node waits until the others can do without it.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// How long a slow or hanging disk can delay the report of an earlier error.
const ERROR_DELAY_MAX: Duration = Duration::from_secs(12);

/// A node's data directory.
pub(super) const DATA: &str = "/data";

/// Free space below which a node rejects records.
pub(super) const DISK_RESERVE_BYTES: u64 = 256 << 10;

/// A partition whose leadership must be transferred.
#[derive(Clone, Debug)]
pub(super) struct HandOver {
    pub(super) topic: String,
    pub(super) partition: PartitionId,
}

/// A machine with the state that survives its process.
pub(super) struct Node {
    pub(super) number: u64,
    pub(super) name: String,
    pub(super) disk: SimDisk,
    pub(super) delays: SimDelays,
    plan: NodePlan,
    clock: RefCell<Option<Arc<TokioClock>>>,
    skew_ms: Cell<i64>,
    boots: Cell<u64>,
    /// The newest feature level that its next process supports.
    pub(super) level: Cell<FeatureLevel>,
    /// The store of its next process, if that is not the store of the world.
    pub(super) other_store: RefCell<Option<SimStore>>,
    /// Whether the process should hand over and stop.
    pub(super) must_stop: Cell<bool>,
    /// The end of the last fault of its disk that could make it stop by itself.
    pub(super) disk_fails_until: Cell<Option<Duration>>,
    /// Why the process stopped.
    pub(super) failure: RefCell<Option<String>>,
    /// A partition whose leadership must be transferred.
    pub(super) hand_over: RefCell<Option<HandOver>>,
    /// When the process will be restarted, or `None` while it runs.
    pub(super) down_until: Cell<Option<Duration>>,
    /// When the process was last restarted.
    pub(super) started: Cell<Duration>,
    /// The most memory that one of its processes has held at its end.
    pub(super) held_bytes_max: Cell<u64>,
}

impl Node {
    pub(super) fn new(plan: &Plan, number: u64) -> Rc<Self> {
        let seed = plan.seed.wrapping_mul(1_000).wrapping_add(number);
        let node = Rc::new(Self {
            plan: plan.node(number),
            number,
            name: Plan::node_name(number),
            disk: SimDisk::new(seed),
            delays: SimDelays::new(seed),
            clock: RefCell::default(),
            skew_ms: Cell::default(),
            boots: Cell::default(),
            // A node of an earlier version cannot join a cluster that was upgraded.
            level: Cell::new(if number <= plan.nodes { plan.level } else { FeatureLevel::NEWEST }),
            other_store: RefCell::default(),
            must_stop: Cell::default(),
            disk_fails_until: Cell::new(plan.node(number).disk_bytes.map(|_| Duration::MAX)),
            failure: RefCell::default(),
            hand_over: RefCell::default(),
            down_until: Cell::default(),
            started: Cell::default(),
            held_bytes_max: Cell::default(),
        });
        node.restore_disk_size();
        node
    }

    /// Restores the disk's original size.
    pub(super) fn restore_disk_size(&self) {
        self.disk.set_capacity(self.plan.disk_bytes);
    }

    /// Whether a fault of its disk explains that the process has stopped by itself.
    pub(super) fn may_fail(&self, now: Duration) -> bool {
        self.disk_fails_until.get().is_some_and(|end| now.saturating_sub(end) <= ERROR_DELAY_MAX)
    }

    /// Kills the process like `kill -9`. Its written data remains in the page cache.
    pub(super) fn kill(&self, sim: &mut Sim<'_>) {
        self.end_process(sim);
        self.disk.kill();
    }

    /// Cuts the power. Without a mode, the disk has already lost its power.
    pub(super) fn cut_power(&self, sim: &mut Sim<'_>, mode: Option<CrashMode>) {
        self.end_process(sim);
        self.disk.cancel_crash();
        if let Some(mode) = mode {
            self.disk.crash(mode);
        }
        self.disk.reopen();
    }

    fn end_process(&self, sim: &mut Sim<'_>) {
        // The disk, the store and the histories outlast the process, so they do not count.
        let held = heap::freed_by(|| sim.crash(self.name.as_str()));
        self.held_bytes_max.update(|most| most.max(held));
        self.failure.take();
    }

    /// Removes the data directory. The process must have ended.
    pub(super) fn wipe(&self) -> std::io::Result<()> {
        self.disk.remove_dir_all(DATA.as_ref())?;
        self.disk.sync_dir(Path::new("/"))
    }

    pub(super) fn id(&self) -> NodeId {
        NodeId::new(self.number)
    }

    pub(super) fn is_up(&self) -> bool {
        self.down_until.get().is_none() && self.failure.borrow().is_none()
    }

    /// Returns how often the process was started.
    pub(super) fn boots(&self) -> u64 {
        self.boots.get()
    }

    pub(super) const fn skew_ms(&self) -> i64 {
        self.skew_ms.get()
    }

    /// Shifts the wall clock, in addition to the node's permanent clock offset.
    pub(super) fn set_skew_ms(&self, skew: i64) {
        self.skew_ms.set(skew);
        if let Some(clock) = &*self.clock.borrow() {
            clock.set_skew_millis(skew + self.plan.ahead_ms);
        }
    }

    /// Creates the environment for a new process.
    fn env(&self, world: &World) -> Env {
        let boot = self.boots.get() + 1;
        self.boots.set(boot);
        self.must_stop.set(false);
        let started = i64::try_from(world.now().as_millis()).unwrap_or(i64::MAX);
        let clock = Arc::new(TokioClock::new(EPOCH.saturating_add_millis(started)));
        clock.set_skew_millis(self.skew_ms.get() + self.plan.ahead_ms);
        *self.clock.borrow_mut() = Some(Arc::clone(&clock));
        // Every process needs different random numbers, because a node with a wiped directory must
        // get a new identity.
        let seed = world.plan.seed.wrapping_mul(31).wrapping_add(self.number).rotate_left(20);
        let env = Env::sim(seed.wrapping_add(boot), &self.disk, clock);
        Env {
            tasks: Tasks::delayed(self.delays.clone()),
            net: security::net(world, &self.name),
            ..env
        }
    }

    fn options(&self, world: &World) -> StartOptions {
        let plan = &world.plan;
        let store = self.other_store.borrow().clone().unwrap_or_else(|| world.store.clone());
        StartOptions {
            node: NodeOptions {
                id: self.id(),
                dir: PathBuf::from(DATA),
                seeds: plan.seeds_of(self.number),
                client_address: format!("{}:7650", self.name),
                peer_address: format!("{}:7652", self.name),
                http_address: String::new(),
                external: Default::default(),
                kafka_address: if plan.serves_kafka() {
                    format!("{}:9092", self.name)
                } else {
                    String::new()
                },
                rack: plan.rack(self.number),
                version: "sim".to_owned(),
                level: self.level.get(),
                disk_reserve_bytes: DISK_RESERVE_BYTES,
                balance_bytes_per_second: 0,
                files_max: 4_096,
                security: security::options(plan),
                scale: plan.scale,
                snapshot_entries: Some(plan.snapshot_entries),
                memory: plan.memory,
                journal_bytes: Some(plan.journal_bytes),
            },
            groups: GroupOptions {
                initial_delay: Duration::ZERO,
                retention: Duration::from_secs(30 * 24 * 60 * 60),
                // Two shards suffice to test several. Each is an additional Raft group on every node.
                shards: Some(2),
                assignor: &UniformSticky,
            },
            formats: duramen_server::FORMATS,
            compaction_bytes_per_second: duramen_broker::limits::COMPACTION_BYTES_PER_SECOND,
            tier: plan.tier_interval.map(|interval| TierOptions {
                interval,
                cache_bytes: plan.tier_cache_bytes,
                object_bytes: plan.object_bytes,
                ..tier_options(&store)
            }),
        }
    }
}

/// Runs the process of a node. The future never completes: if the process stops, it stores the
/// reason and waits for the supervisor, because its background tasks would otherwise continue.
pub(super) async fn run(world: Rc<World>, node: Rc<Node>) -> Result<(), SimError> {
    let env = node.env(&world);
    let ended = Box::pin(serve(&world, &node, &env)).await;
    let reason =
        ended.err().map_or_else(|| "the process ended".to_owned(), |error| full_text(&*error));
    *node.failure.borrow_mut() = Some(reason);
    std::future::pending().await
}

async fn serve(world: &World, node: &Node, env: &Env) -> Result<(), SimError> {
    let broker = Broker::open(env, node.options(world))?;
    let _process = world.processes.add(&broker);
    let clients = Arc::from(env.net.listen("0.0.0.0:7650").await?);
    let listener = env.net.listen("0.0.0.0:7652").await?;
    let peers = Arc::new(PeerPort { listener, wire: world.wires.to(&node.name) });
    let serving =
        duramen_grpc::serve(env, clients, Arc::clone(&broker), std::future::pending::<()>());
    let kafka = async {
        if !world.plan.serves_kafka() {
            return std::future::pending().await;
        }
        let listener = Arc::from(env.net.listen("0.0.0.0:9092").await?);
        let (broker, options) = (Arc::clone(&broker), KafkaOptions::default());
        duramen_kafka::serve(env, listener, broker, options, Box::pin(std::future::pending()))
            .await;
        Ok::<(), std::io::Error>(())
    };
    let amqp = async {
        if ![Load::Amqp, Load::ServiceBus, Load::Rights].into_iter().any(|it| world.plan.has(it)) {
            return std::future::pending().await;
        }
        let listener = Arc::from(env.net.listen("0.0.0.0:5672").await?);
        duramen_amqp::serve(
            env,
            listener,
            Arc::clone(&broker),
            Default::default(),
            duramen_servicebus::guest(env, &broker, false),
            Box::pin(std::future::pending()),
        )
        .await;
        Ok::<(), std::io::Error>(())
    };
    let is_mixed = world.plan.has(Load::Mixed);
    let catalogs = async {
        // The scenes need times in which nothing changes the metadata, as a catalog does.
        if !is_mixed {
            Box::pin(duramen_server::write_catalogs_inline(
                env,
                &broker,
                &format!("{}:7650", node.name),
            ))
            .await;
        }
        Ok(())
    };
    let probe = async {
        if is_mixed && world.has_tier() {
            world.probe.answer(node.number, &broker).await;
        }
        Ok(())
    };
    // Each part has its own waker here. In a `select`, each event would poll all of them.
    let parts: Vec<LocalBoxFuture<'_, std::io::Result<()>>> = vec![
        Box::pin(serving.map(Ok)),
        Box::pin(kafka),
        Box::pin(amqp),
        Box::pin(super::management::serve(&world.plan, env, &broker)),
        Box::pin(super::registry::serve(&world.plan, env, &broker)),
        Box::pin(super::clouds::serve(&world.plan, env, &broker)),
        Box::pin(catalogs),
        Box::pin(probe),
        Box::pin(obey(world, node, &broker).map(Ok)),
    ];
    tokio::select! {
        biased;
        ran = broker.run(peers) => ran?,
        served = FuturesUnordered::from_iter(parts).try_collect::<()>() => served?,
    }
    Ok(())
}

/// Stops the node, or transfers the leadership of partitions, on request.
async fn obey(world: &World, node: &Node, broker: &Broker) {
    loop {
        tokio::time::sleep(LOOK).await;
        if node.must_stop.get() {
            broker.prepare_stop(Some(STOP_WAIT)).await;
            broker.stop();
            return;
        }
        let Some(request) = node.hand_over.borrow_mut().take() else { continue };
        let Ok(caller) = security::operator(broker) else { continue };
        let (name, HandOver { topic, partition }) = (&node.name, request);
        match broker.admin().hand_over(&caller, Some((&topic, partition))).await {
            Ok(moved) if moved.iter().any(|(_, is_done)| *is_done) => {
                world.tally.borrow_mut().count(FaultKind::Transfer, true);
                world.note(format_args!("{name} handed {topic}-{partition} over"));
            }
            kept => world.note(format_args!("{name} still leads {topic}-{partition}: {kept:?}")),
        }
    }
}

fn full_text(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
