//! The cluster, the load and the faults that a seed determines.

use std::time::Duration;

use duramen_client::Compression;

use super::fault::FaultKind;
use super::rng::Rng;
use crate::workload::queue::{JOBS, RESULTS};

/// Minimum simulated time with faults.
const FAULTS_MIN: Duration = Duration::from_secs(62);

/// Simulated time with faults for [`Load::Group`] and [`Load::Transactions`].
const SHORT_FAULTS: Duration = Duration::from_secs(25);

/// Long enough for a coordinator to fail to send a verdict, and for the next transaction to time out.
const LONG_OUTAGE: Duration = Duration::from_secs(18);

/// Retention of a queue's topic. Many messages stay open for longer, and must be carried forward.
pub(super) const QUEUE_RETENTION_MS: u64 = 3_000;

/// The plain topic of [`Load::Transactions`].
pub(super) const TRANSFERS: &str = "transfers";

/// Its number of partitions.
pub(super) const TRANSFER_PARTITIONS: u32 = 2;

/// The compacted topic of [`Load::Transactions`]. It has one partition.
pub(super) const BALANCES: &str = "balances";

/// What the clients of a run do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// They write and read many records.
    Records,
    /// They use a queue on the first topic, with outputs to the second one.
    Queue,
    /// They read few records in a group whose members, topics and offsets change. The run is short.
    Group,
    /// They write transactions to a plain and to a compacted topic. The run is short.
    Transactions,
    /// They use many features at once while settings change. Scenes replace the random faults.
    Mixed,
    /// They use exchanges, a delay queue and temporary queues through AMQP.
    Amqp,
    /// They use sessions and transactions through AMQP 1.0.
    ServiceBus,
}

impl Load {
    /// Returns the minimum simulated time with faults.
    pub(super) const fn faults_min(self) -> Duration {
        match self {
            Self::Records | Self::Queue | Self::Amqp | Self::ServiceBus => FAULTS_MIN,
            Self::Group | Self::Transactions => SHORT_FAULTS,
            Self::Mixed => Duration::ZERO,
        }
    }

    /// Returns the minimum number of effective kinds of faults in a run.
    pub(super) const fn kinds_min(self) -> usize {
        match self {
            Self::Records | Self::Queue => 5,
            Self::Group | Self::Transactions | Self::Amqp | Self::ServiceBus | Self::Mixed => 1,
        }
    }

    /// Returns the minimum number of acknowledged records in a run.
    pub(super) const fn acknowledged_min(self) -> u64 {
        match self {
            Self::Records | Self::Queue => 1_000,
            Self::Group | Self::Transactions | Self::Amqp | Self::ServiceBus => 30,
            Self::Mixed => 200,
        }
    }

    /// Returns the option that selects this load.
    pub(super) const fn option(self) -> Option<&'static str> {
        match self {
            Self::Records => None,
            Self::Queue => Some("--queue"),
            Self::Group => Some("--group"),
            Self::Transactions => Some("--transactions"),
            Self::Mixed => Some("--mixed"),
            Self::Amqp => Some("--amqp"),
            Self::ServiceBus => Some("--servicebus"),
        }
    }
}

/// The plan of one run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) nodes: u64,
    pub(super) topics: Vec<TopicPlan>,
    pub(super) producers: Vec<ProducerPlan>,
    pub(super) consumers: Vec<ConsumerPlan>,
    /// Members of a group that reads the first topic.
    pub(super) members: Vec<MemberPlan>,
    /// Whether Kafka clients write and read records. This depends on the environment variable
    /// `DURAMEN_SIM_KAFKA`.
    pub(super) has_kafka: bool,
    pub(super) load: Load,
    /// Whether the clocks of the nodes differ and jump.
    pub(super) has_wrong_clocks: bool,
    /// Maximum latency of a packet in a healthy network, in milliseconds.
    pub(super) latency_ms: u64,
    /// Number of metadata entries between two snapshots.
    pub(super) snapshot_entries: u64,
    /// The size of each node's journal. A small one is often full.
    pub(super) journal_bytes: u64,
    /// Simulated time per step of each host, in milliseconds. It determines the resolution of the
    /// network.
    pub(super) tick_ms: u64,
    pub(super) faults_for: Duration,
    pub(super) episodes: Vec<Episode>,
    /// When one host of clients cannot reach any node, so that its sessions expire.
    pub(super) isolation: Option<Episode>,
}

/// How a node differs from the others.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodePlan {
    /// How far its clock is ahead, in milliseconds.
    pub(super) ahead_ms: i64,
    /// The size of its disk until the faults end. `None` means unlimited.
    pub(super) disk_bytes: Option<u64>,
    /// Whether it runs an earlier version until its first restart.
    pub(super) starts_old: bool,
}

/// A topic.
#[derive(Clone, Debug)]
pub(super) struct TopicPlan {
    pub(super) name: String,
    pub(super) partitions: u32,
    pub(super) replication: u32,
    pub(super) settings: Vec<(&'static str, String)>,
}

/// A producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerPlan {
    pub(super) topic: usize,
    /// Mean delay between two records, in milliseconds.
    pub(super) pause_ms: u64,
    /// Maximum number of records in flight.
    pub(super) window: usize,
    pub(super) value_bytes: usize,
    pub(super) batch_bytes: usize,
    pub(super) requests_in_flight: usize,
    pub(super) compression: Compression,
    pub(super) delivery_timeout: Duration,
}

/// A consumer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConsumerPlan {
    pub(super) topic: usize,
    /// Percentage of polls that are followed by a jump to another position.
    pub(super) seek_percent: u64,
    /// Number of polls after which the consumer is replaced.
    pub(super) polls: u64,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberPlan {
    /// Number of records between two commits.
    pub(super) commit_every: u64,
    /// Number of records after which the member leaves or crashes.
    pub(super) lives: u64,
    pub(super) session: Duration,
}

/// A fault with its time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Episode {
    /// Time since the beginning of the faults.
    pub(super) at: Duration,
    pub(super) lasts: Duration,
    pub(super) kind: FaultKind,
}

impl Plan {
    /// Creates the plan of a seed, with faults of these kinds only.
    pub(super) fn draw(seed: u64, kinds: &[FaultKind]) -> Self {
        let rng = Rng::new(seed, 1);
        let nodes = if rng.percent(20) { 5 } else { 3 };
        let topics = draw_topics(&rng, nodes);
        let producers = (0..rng.of(2..=4)).map(|_| draw_producer(&rng, topics.len())).collect();
        let consumers = (0..rng.of(2..=3)).map(|_| ConsumerPlan {
            topic: rng.place(topics.len()),
            seek_percent: rng.pick(&[0, 0, 1]),
            polls: rng.pick(&[100, 1_000, u64::MAX]),
        });
        let consumers = consumers.collect();
        let members = draw_members(&Rng::new(seed, 4));
        let faults_for = FAULTS_MIN + Duration::from_millis(rng.of(0..=12_000));
        let latency_ms = rng.of(1..=8);
        let snapshot_entries = rng.of(8..=40);
        let tick_ms = rng.pick(&[1, 2, 2, 4]);
        let episodes = draw_episodes(seed, kinds, faults_for);
        Self {
            seed,
            nodes,
            topics,
            producers,
            consumers,
            members,
            has_kafka: std::env::var_os("DURAMEN_SIM_KAFKA").is_some(),
            load: Load::Records,
            has_wrong_clocks: true,
            latency_ms,
            snapshot_entries,
            journal_bytes: Rng::new(seed, 77).pick(&[32 << 10, 256 << 10, 1 << 20]),
            tick_ms,
            faults_for,
            episodes,
            isolation: None,
        }
    }

    /// Creates the plan of a seed for a queue. Only every third seed has wrong clocks, because they
    /// hide deliveries that are a few seconds early.
    pub(super) fn draw_queue(seed: u64, kinds: &[FaultKind]) -> Self {
        let has_wrong_clocks = seed.is_multiple_of(3) || kinds == [FaultKind::Clock];
        let mut kinds = kinds.to_vec();
        kinds.retain(|kind| has_wrong_clocks || *kind != FaultKind::Clock);
        let topic = |name: &str, partitions, settings: &[(&'static str, u64)]| {
            let settings =
                [("max.message.bytes", 60_000), ("segment.bytes", 65_536)].iter().chain(settings);
            let settings = settings.map(|(key, value)| (*key, value.to_string())).collect();
            TopicPlan { name: name.to_owned(), partitions, replication: 3, settings }
        };
        let retention = [("retention.ms", QUEUE_RETENTION_MS), ("retention.hold.bytes", 0)];
        let partitions = Rng::new(seed, 6).pick(&[1, 1, 2]);
        Self {
            topics: vec![topic(JOBS, partitions, &retention), topic(RESULTS, 1, &[])],
            producers: Vec::new(),
            consumers: Vec::new(),
            members: Vec::new(),
            has_kafka: false,
            load: Load::Queue,
            has_wrong_clocks,
            ..Self::draw(seed, &kinds)
        }
    }

    /// Creates the plan of a seed for sessions, which need one partition. No record expires.
    pub(super) fn draw_servicebus(seed: u64, kinds: &[FaultKind]) -> Self {
        let mut plan = Self { load: Load::ServiceBus, ..Self::draw_queue(seed, kinds) };
        plan.topics[0] = TopicPlan { name: JOBS.to_owned(), ..plan.topics[1].clone() };
        plan
    }

    /// Creates the plan of a seed for a changing group. Its clients create further topics.
    pub(super) fn draw_group(seed: u64, kinds: &[FaultKind]) -> Self {
        let rng = Rng::new(seed, 7);
        let settings =
            vec![("max.message.bytes", "60000".to_owned()), ("segment.bytes", "65536".to_owned())];
        let topic =
            TopicPlan { name: "topic-0".to_owned(), partitions: 2, replication: 3, settings };
        let producer = ProducerPlan {
            pause_ms: 200,
            value_bytes: 400,
            compression: Compression::None,
            ..draw_producer(&rng, 1)
        };
        let isolation = Episode {
            at: Duration::from_millis(rng.of(2_000..=18_000)),
            lasts: Duration::from_millis(rng.of(3_000..=8_000)),
            kind: rng.pick(&[FaultKind::CutMinority, FaultKind::Hold]),
        };
        Self {
            // Replicas can move only if there is a spare node.
            nodes: if rng.percent(10) { 5 } else { 3 },
            topics: vec![topic],
            producers: vec![producer],
            consumers: Vec::new(),
            members: Vec::new(),
            has_kafka: false,
            load: Load::Group,
            tick_ms: 5,
            isolation: kinds.contains(&isolation.kind).then_some(isolation),
            faults_for: SHORT_FAULTS,
            episodes: draw_episodes(seed, kinds, SHORT_FAULTS),
            ..Self::draw(seed, kinds)
        }
    }

    /// Creates the plan of a seed for transactions and compaction. In every tenth seed, the plain
    /// topic has one replica, so that participants are unavailable while their coordinator works.
    pub(super) fn draw_transactions(seed: u64, kinds: &[FaultKind]) -> Self {
        let topic = |name: &str, partitions, settings: &[(&'static str, &str)]| {
            let sizes = [("max.message.bytes", "60000"), ("segment.bytes", "65536")];
            let settings = sizes.iter().chain(settings).map(|it| (it.0, it.1.to_owned()));
            TopicPlan {
                name: name.to_owned(),
                partitions,
                replication: 3,
                settings: settings.collect(),
            }
        };
        let compaction = [
            ("cleanup.policy", "compact"),
            ("max.compaction.lag.ms", Rng::new(seed, 8).pick(&["1", "1", "3000"])),
            ("delete.retention.ms", "0"),
        ];
        let mut plan = Self {
            topics: vec![
                topic(TRANSFERS, TRANSFER_PARTITIONS, &[]),
                topic(BALANCES, 1, &compaction),
            ],
            producers: Vec::new(),
            load: Load::Transactions,
            ..Self::draw_group(seed, kinds)
        };
        if seed.is_multiple_of(10) && kinds.contains(&FaultKind::CutLeader) {
            plan.topics[0].replication = 1;
            plan.episodes.retain(|episode| !destroys_data(episode.kind));
            let at = Duration::from_millis(Rng::new(seed, 9).of(500..=2_500));
            plan.episodes.retain(|episode| episode.at > at + LONG_OUTAGE);
            plan.episodes.insert(0, Episode { at, lasts: LONG_OUTAGE, kind: FaultKind::CutLeader });
        }
        plan
    }

    /// Creates the plan of a seed for mixed features. With five nodes, the majority of a partition
    /// can run without that of the metadata.
    pub(super) fn draw_mixed(seed: u64) -> Self {
        Self {
            nodes: 5,
            topics: Vec::new(),
            producers: Vec::new(),
            load: Load::Mixed,
            has_wrong_clocks: false,
            faults_for: Duration::ZERO,
            ..Self::draw_group(seed, &[])
        }
    }

    /// Whether the nodes have a Kafka listener.
    pub(super) fn serves_kafka(&self) -> bool {
        self.has_kafka || matches!(self.load, Load::Transactions | Load::Mixed)
    }

    /// Returns how a node differs from the others. At most one node has a small disk, because a
    /// partition needs the disks of a majority.
    pub(super) fn node(&self, number: u64) -> NodePlan {
        let of_cluster = Rng::new(self.seed, 5);
        let has_small_disk = of_cluster.percent(30) && of_cluster.of(1..=self.nodes) == number;
        let rng = Rng::new(self.seed, 1_000 + number);
        let ahead_ms = i64::try_from(rng.of(0..=3_000)).unwrap_or(0) - 1_500;
        NodePlan {
            ahead_ms: if self.has_wrong_clocks { ahead_ms } else { 0 },
            disk_bytes: (has_small_disk && self.load != Load::Mixed).then(|| rng.of(4..=12) << 20),
            // A node of an earlier version cannot join a cluster that was upgraded.
            starts_old: number <= self.nodes
                && rng.percent(15)
                && matches!(self.load, Load::Records | Load::Group),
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
        if self.load == Load::Mixed && node > self.nodes {
            return vec![format!("{}:7650", Self::node_name(node))];
        }
        self.seeds()
    }
}

fn draw_topics(rng: &Rng, nodes: u64) -> Vec<TopicPlan> {
    let count = rng.of(1..=2);
    let topics = (0..count).map(|number| {
        let mut settings = vec![
            ("max.message.bytes", "60000".to_owned()),
            ("segment.bytes", rng.pick(&[65_536, 131_072]).to_string()),
        ];
        if rng.percent(30) {
            settings.push(("retention.bytes", rng.of(100_000..=400_000).to_string()));
        }
        if rng.percent(10) {
            settings.push(("segment.ms", rng.of(3_000..=15_000).to_string()));
        }
        let replication = if nodes == 5 && rng.percent(50) { 5 } else { 3 };
        TopicPlan {
            name: format!("topic-{number}"),
            partitions: u32::try_from(rng.of(1..=4 / count)).unwrap_or(1),
            replication,
            settings,
        }
    });
    topics.collect()
}

/// Returns the members of a consumer group, or none in half of the runs.
fn draw_members(rng: &Rng) -> Vec<MemberPlan> {
    let count = if rng.percent(50) { rng.of(2..=3) } else { 0 };
    let session = Duration::from_millis(rng.of(3_000..=9_000));
    let member = |_| MemberPlan {
        commit_every: rng.of(1..=40),
        lives: rng.pick(&[60, 300, u64::MAX]),
        session,
    };
    (0..count).map(member).collect()
}

fn draw_producer(rng: &Rng, topics: usize) -> ProducerPlan {
    ProducerPlan {
        topic: rng.place(topics),
        pause_ms: rng.of(20..=70),
        window: rng.pick(&[1, 8, 32, 100]),
        value_bytes: rng.pick(&[16, 100, 400, 1_000]),
        batch_bytes: rng.pick(&[500, 4_000, 50_000]),
        requests_in_flight: rng.pick(&[1, 2, 5, 5]),
        compression: rng.pick(&[
            Compression::None,
            Compression::None,
            Compression::Lz4,
            Compression::Zstd,
            Compression::Snappy,
            Compression::Gzip,
        ]),
        delivery_timeout: Duration::from_secs(rng.pick(&[4, 15, 40])),
    }
}

/// Chooses a sequence of faults, some of them overlapping, with quiet periods. Every kind occurs
/// before any is repeated.
fn draw_episodes(seed: u64, kinds: &[FaultKind], faults_for: Duration) -> Vec<Episode> {
    let rng = Rng::new(seed, 2);
    let mut episodes = Vec::new();
    let mut menu = Vec::new();
    let mut at = Duration::from_millis(rng.of(500..=2_500));
    while at + Duration::from_secs(2) < faults_for && !kinds.is_empty() {
        if menu.is_empty() {
            menu = kinds.to_vec();
            rng.shuffle(&mut menu);
        }
        let Some(kind) = menu.pop() else { break };
        if is_once(kind) && episodes.iter().any(|done: &Episode| excludes(done.kind, kind)) {
            at += Duration::from_millis(rng.of(100..=500));
            continue;
        }
        let lasts = match rng.of(0..=9) {
            0..=3 => rng.of(200..=1_200),
            4..=7 => rng.of(1_200..=4_000),
            _ => rng.of(4_000..=9_000),
        };
        let lasts = Duration::from_millis(lasts);
        episodes.push(Episode { at, lasts, kind });
        at += match rng.of(0..=9) {
            // Overlaps with this fault.
            0..=3 => Duration::from_millis(rng.of(100..=1_500)),
            4..=7 => lasts + Duration::from_millis(rng.of(300..=2_000)),
            _ => lasts + Duration::from_millis(rng.of(2_000..=5_000)),
        };
    }
    episodes
}

/// Returns whether the fault may occur only once per run. A cluster grows by at most one node. At
/// most one disk may lose durable data, because acknowledged records survive only while a majority
/// of a partition's replicas keep theirs.
fn is_once(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Join | FaultKind::Wipe | FaultKind::BitFlip)
}

fn excludes(done: FaultKind, kind: FaultKind) -> bool {
    done == kind || (destroys_data(done) && destroys_data(kind))
}

fn destroys_data(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Wipe | FaultKind::BitFlip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_plan_has_enough_time_and_kinds_of_faults() {
        for seed in 0..200 {
            let plan = Plan::draw(seed, &FaultKind::ALL);
            assert!(plan.faults_for >= FAULTS_MIN);
            let mut kinds: Vec<_> = plan.episodes.iter().map(|episode| episode.kind).collect();
            kinds.sort();
            kinds.dedup();
            assert!(kinds.len() >= 8, "seed {seed} has {} kinds", kinds.len());
            let of = |kind| plan.episodes.iter().filter(|one| one.kind == kind).count();
            assert!(of(FaultKind::Wipe) + of(FaultKind::BitFlip) <= 1);
            assert!(of(FaultKind::Join) <= 1);
            assert!(plan.topics.iter().map(|topic| topic.partitions).sum::<u32>() <= 4);
        }
    }

    #[test]
    fn plans_contain_only_the_selected_kinds() {
        let plan = Plan::draw(3, &[FaultKind::Kill]);
        assert!(plan.episodes.iter().all(|episode| episode.kind == FaultKind::Kill));
        assert!(Plan::draw(3, &[]).episodes.is_empty());
    }
}
