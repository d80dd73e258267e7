//! The cluster, the loads and the faults that a seed determines.
//!
//! A seed leaves most loads and many kinds of faults out. With all of them in each run, frequent
//! faults would keep the cluster from the states that rare ones need.

mod clients;
mod faults;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use duramen_broker::MemoryBudget;
use duramen_env::Scale;
use duramen_types::FeatureLevel;

pub(super) use self::clients::{
    BULK_BYTES_PER_SECOND, BULK_VALUE_BYTES, ConsumerPlan, MemberPlan, ProducerPlan,
};
pub(super) use self::faults::{Episode, Sickness};
pub(super) use self::topics::{
    BALANCES, BULK, COPIES, CREDITS, DEAD_TASKS, DEBITS, EVENTS, GUARDED, PROBES,
    QUEUE_RETENTION_MS, SESSION_JOBS, SESSION_RESULTS, STEP_COUNTS, STEP_PARTITIONS, STEPS, TASKS,
    TRANSFER_PARTITIONS, TRANSFERS, TopicPlan,
};
use super::load::{Load, Preset};
use super::rng::Rng;

/// The feature levels of the earlier releases.
const RELEASED: [FeatureLevel; 3] = [FeatureLevel::BASE, FeatureLevel::SIX, FeatureLevel::THIRTEEN];

/// The plan of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) loads: BTreeSet<Load>,
    pub(super) nodes: u64,
    /// The number of racks; 0 if the nodes name none.
    pub(super) racks: u64,
    /// The level of the founders until their upgrade.
    pub(super) level: FeatureLevel,
    pub(super) scale: Scale,
    pub(super) memory: MemoryBudget,
    /// Whether a topic has hundreds of partitions.
    pub(super) is_wide: bool,
    /// The interval of uploads and catalogs, if the nodes have a tier.
    pub(super) tier_interval: Option<Duration>,
    pub(super) tier_cache_bytes: u64,
    pub(super) object_bytes: u64,
    /// Number of metadata entries between two snapshots.
    pub(super) snapshot_entries: u64,
    /// The size of each node's journal. A small one is often full.
    pub(super) journal_bytes: u64,
    /// Maximum latency of a packet in a healthy network, in milliseconds.
    pub(super) latency_ms: u64,
    /// Simulated time per step of each host, in milliseconds. It determines the resolution of the
    /// network.
    pub(super) tick_ms: u64,
    pub(super) topics: Vec<TopicPlan>,
    /// The recorder knows all writes and reads of this many topics. They come first.
    pub(super) recorded: usize,
    pub(super) producers: Vec<ProducerPlan>,
    pub(super) consumers: Vec<ConsumerPlan>,
    /// Members of a group that reads the first topic.
    pub(super) members: Vec<MemberPlan>,
    /// Whether the clocks of the nodes differ and jump.
    pub(super) has_wrong_clocks: bool,
    /// Whether a topic has one replica, so that it is unavailable while its coordinator works.
    pub(super) has_sole_replicas: bool,
    pub(super) faults_for: Duration,
    pub(super) episodes: Vec<Episode>,
    /// When one host of clients cannot reach any node, so that its sessions expire.
    pub(super) isolation: Option<Episode>,
    /// A fault that affects all nodes at once, until the faults end.
    pub(super) common_fault: Option<Episode>,
    pub(super) sickness: Option<Sickness>,
    /// A second cluster is restored from the bucket as it was this long after the faults began.
    pub(super) lost_at: Option<Duration>,
    /// A run with fewer acknowledgements has tested too little.
    pub(super) acknowledged_min: u64,
    /// The same for the kinds of faults that have had an effect.
    pub(super) kinds_min: usize,
}

/// How a node differs from the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodePlan {
    /// How far its clock is ahead, in milliseconds.
    pub(super) ahead_ms: i64,
    /// The size of its disk until the faults end. `None` means unlimited.
    pub(super) disk_bytes: Option<u64>,
}

impl Plan {
    /// Creates the plan of a seed.
    pub(super) fn draw(seed: u64, preset: &Preset) -> Self {
        let mut plan = Self { seed, loads: draw_loads(seed, preset), ..Self::default() };
        plan.draw_cluster();
        if plan.has(Load::Mixed) {
            // With five nodes, the majority of a partition can run without that of the metadata.
            plan.nodes = 5;
            plan.racks = 0;
            plan.tier_interval = seed.is_multiple_of(2).then_some(Duration::from_secs(1));
            plan.acknowledged_min = 200;
            plan.kinds_min = 1;
        } else if !plan.has(Load::DifferentNodes) {
            plan.draw_faults(preset);
            plan.draw_topics();
            plan.draw_clients();
        }
        plan
    }

    fn draw_cluster(&mut self) {
        let rng = Rng::new(self.seed, 1);
        self.nodes = if rng.percent(20) { 5 } else { 3 };
        self.racks = rng.pick(&[0, 0, 2, 3]);
        let level = if rng.percent(30) { rng.pick(&RELEASED) } else { FeatureLevel::NEWEST };
        self.level = self.loads.iter().map(|load| load.level()).fold(level, FeatureLevel::max);
        self.is_wide = self.has(Load::Records) && rng.percent(4);
        let counts = if self.is_wide { rng.pick(&[1, 8]) } else { rng.pick(&[1, 32, 32, 128]) };
        let bytes =
            if self.has(Load::Bulk) { rng.pick(&[64, 256]) } else { rng.pick(&[1, 64, 256]) };
        let divisor = |value: usize| NonZeroUsize::new(value).unwrap_or(NonZeroUsize::MIN);
        self.scale = Scale { counts: divisor(counts), bytes: divisor(bytes) };
        self.memory = MemoryBudget::new(rng.pick(&[1, 4]) * MemoryBudget::BYTES_MIN);
        let has_history = [Load::Records, Load::Bulk, Load::Transactions, Load::Settings]
            .into_iter()
            .any(|it| self.has(it));
        // Only a restore from the tier separates transactions from their markers.
        let percent = if self.has(Load::Transactions) { 80 } else { 60 };
        if has_history
            && self.level >= FeatureLevel::THIRTEEN
            && !self.is_wide
            && rng.percent(percent)
        {
            self.tier_interval = Some(Duration::from_secs(rng.pick(&[3, 6])));
        }
        self.snapshot_entries = rng.of(8..=40);
        self.journal_bytes = rng.pick(&[32 << 10, 256 << 10, 1 << 20]);
        self.latency_ms = rng.of(1..=8);
        let is_fine = self.has(Load::Records) || self.has(Load::Queue);
        self.tick_ms = if is_fine { rng.pick(&[1, 2, 4, 4]) } else { 5 };
        let is_tight = self.has(Load::Mixed) || rng.percent(50);
        self.tier_cache_bytes = if is_tight { 1 << 20 } else { self.memory.tier_cache_bytes() };
        self.object_bytes = 16 << 10;
        let rare_percent = if self.has(Load::Transactions) { 5 } else { 30 };
        if self.tier_interval.is_some() && rng.percent(rare_percent) {
            // As in real clusters, the last records of a quiet partition then wait for long.
            self.tier_interval = Some(Duration::from_secs(20));
            self.object_bytes = 2 << 20;
        }
    }

    pub(super) fn has(&self, load: Load) -> bool {
        self.loads.contains(&load)
    }

    /// Whether the nodes have a Kafka listener.
    pub(super) fn serves_kafka(&self) -> bool {
        let is_probed = self.sickness.is_some() && self.level >= Load::Kafka.level();
        is_probed
            || [Load::Kafka, Load::Transactions, Load::Clouds, Load::Mixed]
                .into_iter()
                .any(|it| self.has(it))
    }

    pub(super) fn recorded_topics(&self) -> &[TopicPlan] {
        &self.topics[..self.recorded]
    }

    /// Returns the position of a topic.
    pub(super) fn topic(&self, name: &str) -> Option<usize> {
        self.topics.iter().position(|topic| topic.name == name)
    }

    /// Returns the rack of a node or client.
    pub(super) fn rack(&self, number: u64) -> String {
        number.checked_rem(self.racks).map(|rack| format!("rack{rack}")).unwrap_or_default()
    }

    /// Returns how a node differs from the others. At most one node has a small disk or is sick,
    /// because a partition needs the disks of a majority.
    pub(super) fn node(&self, number: u64) -> NodePlan {
        let of_cluster = Rng::new(self.seed, 5);
        let has_small_disk = of_cluster.percent(30)
            && of_cluster.of(1..=self.nodes) == number
            && self.sickness.is_none()
            && !self.is_wide
            && !self.has(Load::Mixed);
        let rng = Rng::new(self.seed, 1_000 + number);
        let ahead_ms = i64::try_from(rng.of(0..=3_000)).unwrap_or(0) - 1_500;
        NodePlan {
            ahead_ms: if self.has_wrong_clocks { ahead_ms } else { 0 },
            disk_bytes: has_small_disk.then(|| rng.of(4..=12) << 20),
        }
    }

    /// Returns the name of a node.
    pub(super) fn node_name(node: u64) -> String {
        format!("node{node}")
    }

    /// Returns the client addresses of the founding nodes.
    pub(super) fn seeds(&self) -> Vec<String> {
        (1..=self.nodes).map(|node| format!("{}:7650", Self::node_name(node))).collect()
    }

    /// Returns the seeds of a node. With [`Load::Mixed`], each further node founds its own cluster.
    pub(super) fn seeds_of(&self, node: u64) -> Vec<String> {
        if self.has(Load::Mixed) && node > self.nodes {
            return vec![format!("{}:7650", Self::node_name(node))];
        }
        self.seeds()
    }
}

fn draw_loads(seed: u64, preset: &Preset) -> BTreeSet<Load> {
    let rng = Rng::new(seed, 10);
    let mut loads = preset.loads.clone();
    if *preset == Preset::default() && rng.percent(5) {
        loads.insert(if rng.percent(85) { Load::Mixed } else { Load::DifferentNodes });
    }
    if loads.is_empty() {
        let mut menu: Vec<Load> =
            Load::ALL.iter().copied().filter(|load| !load.is_scripted()).collect();
        // These loads are light, so they join the others instead of replacing one.
        let light = [Load::Appends, Load::NativeTransactions, Load::Steps];
        menu.retain(|load| !light.contains(load));
        rng.shuffle(&mut menu);
        for load in menu.into_iter().take(rng.pick(&[1, 1, 1, 2, 2, 3])) {
            if loads.iter().all(|other| other.goes_with(load)) {
                loads.insert(load);
            }
        }
        loads.extend(light.into_iter().filter(|_| rng.percent(12)));
    }
    loads.extend(loads.clone().into_iter().filter_map(Load::base));
    loads
}
