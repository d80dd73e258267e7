//! The topics of a plan, and their settings.

use std::collections::BTreeMap;

use duramen_metadata::ConfigKey;
use duramen_types::FeatureLevel;

use super::{BULK_VALUE_BYTES, Load, Plan, Rng};
use crate::workload::queue::{JOBS, RESULTS};

/// Retention of a queue's topic. Many messages stay open for longer, and must be carried forward.
pub(crate) const QUEUE_RETENTION_MS: u64 = 3_000;

/// The plain topic of [`Load::Transactions`].
pub(crate) const TRANSFERS: &str = "transfers";

/// Its number of partitions.
pub(crate) const TRANSFER_PARTITIONS: u32 = 2;

/// The compacted topic of [`Load::Transactions`]. It has one partition.
pub(crate) const BALANCES: &str = "balances";

/// The topic of [`Load::Bulk`].
pub(crate) const BULK: &str = "bulk";

/// The topic with the sessions of [`Load::ServiceBus`].
pub(crate) const SESSION_JOBS: &str = "session-jobs";

/// The topic for its outputs.
pub(crate) const SESSION_RESULTS: &str = "session-results";

/// The topic and the queue of [`Load::Settings`].
pub(crate) const TASKS: &str = "tasks";

/// The topic for its dead letters.
pub(crate) const DEAD_TASKS: &str = "dead-tasks";

/// The topics of [`Load::Rights`].
pub(crate) const GUARDED: [&str; 3] = ["guarded-0", "guarded-1", "guarded-2"];

/// The topic of [`Load::Appends`]. It has one partition.
pub(crate) const EVENTS: &str = "appended-events";

/// The topics of [`Load::NativeTransactions`]. A group copies each partition of the first to the
/// same one of the last.
pub(crate) const DEBITS: &str = "debits";
pub(crate) const CREDITS: &str = "credits";
pub(crate) const COPIES: &str = "copied-debits";

/// The topic and the queue of [`Load::Steps`].
pub(crate) const STEPS: &str = "steps";

/// Its number of partitions.
pub(crate) const STEP_PARTITIONS: u32 = 3;

/// The topic for its outputs. It has one partition.
pub(crate) const STEP_COUNTS: &str = "step-counts";

/// The topic on which progress is measured while a node is sick.
pub(crate) const PROBES: &str = "probes";

/// No timestamp of a run is further from a node's time.
const CENTURY_MS: u64 = 100 * 365 * 86_400_000;

/// The most that a batch and a frame add to a record.
const RECORD_OVERHEAD_BYTES: usize = 250;

/// A topic.
#[derive(Clone, Debug)]
pub(crate) struct TopicPlan {
    pub(crate) name: String,
    pub(crate) partitions: u32,
    pub(crate) replication: u32,
    pub(crate) settings: BTreeMap<ConfigKey, String>,
}

impl TopicPlan {
    fn new(name: &str, partitions: u32) -> Self {
        Self { name: name.to_owned(), partitions, replication: 3, settings: BTreeMap::new() }
            .with(ConfigKey::MaxMessageBytes, 60_000)
            .with(ConfigKey::SegmentBytes, 65_536)
    }

    fn with(mut self, key: ConfigKey, value: impl ToString) -> Self {
        self.settings.insert(key, value.to_string());
        self
    }

    fn keeping_all(mut self) -> Self {
        self.settings.remove(&ConfigKey::RetentionBytes);
        self.settings.remove(&ConfigKey::RetentionMs);
        self
    }

    pub(crate) fn number(&self, key: ConfigKey) -> Option<u64> {
        self.settings.get(&key)?.parse().ok()
    }

    pub(crate) fn is_tiered(&self) -> bool {
        self.settings.contains_key(&ConfigKey::RemoteStorageEnable)
    }

    /// Whether retention may delete records during a run.
    pub(crate) fn is_limited(&self) -> bool {
        self.number(ConfigKey::RetentionBytes).or(self.number(ConfigKey::RetentionMs)).is_some()
    }

    /// Whether the settings allow that a partition has only this many of its newest records.
    pub(crate) fn may_keep_only(&self, records: u64) -> bool {
        match self.number(ConfigKey::RetentionBytes) {
            Some(bytes) if self.name == BULK && self.number(ConfigKey::RetentionMs).is_none() => {
                records * (BULK_VALUE_BYTES + RECORD_OVERHEAD_BYTES) as u64 >= bytes
            }
            _ => self.is_limited(),
        }
    }
}

impl Plan {
    pub(super) fn draw_topics(&mut self) {
        let rng = &Rng::new(self.seed, 6);
        let mut topics = Vec::new();
        if self.has(Load::Group) {
            topics.push(self.draw_topic(rng, "topic-0", 2).keeping_all());
        }
        if self.has(Load::Records) {
            topics.push(self.draw_topic(rng, "records-0", rng.pick(&[1, 2, 3, 4])));
            if self.is_wide {
                topics.push(self.draw_topic(rng, "records-1", rng.pick(&[120, 250])));
            } else if rng.percent(50) {
                topics.push(self.draw_topic(rng, "records-1", rng.pick(&[1, 2])));
            }
        }
        if self.has(Load::Bulk) {
            topics.push(self.draw_topic(rng, BULK, rng.pick(&[1, 1, 2, 6])));
        }
        self.recorded = topics.len();
        if self.has(Load::Queue) {
            let jobs = TopicPlan::new(JOBS, rng.pick(&[1, 1, 2]))
                .with(ConfigKey::RetentionMs, QUEUE_RETENTION_MS)
                .with(ConfigKey::RetentionHoldBytes, 0);
            topics.extend([jobs, TopicPlan::new(RESULTS, 1)]);
        }
        if self.has(Load::Settings) {
            topics.push(self.draw_topic(rng, TASKS, rng.pick(&[1, 1, 2])).keeping_all());
            topics.push(TopicPlan::new(DEAD_TASKS, 1));
        }
        if self.has(Load::Transactions) {
            let mut transfers = self.draw_topic(rng, TRANSFERS, TRANSFER_PARTITIONS).keeping_all();
            if self.has_sole_replicas {
                transfers.replication = 1;
            }
            if transfers.is_tiered() {
                // This load writes too little to exceed a larger local retention.
                transfers = transfers.with(ConfigKey::LocalRetentionBytes, 10_000);
            }
            let balances = TopicPlan::new(BALANCES, 1)
                .with(ConfigKey::CleanupPolicy, "compact")
                .with(ConfigKey::MaxCompactionLagMs, rng.pick(&[1, 1, 3_000]))
                .with(ConfigKey::DeleteRetentionMs, 0);
            topics.extend([transfers, balances]);
        }
        if self.has(Load::ServiceBus) {
            // Before feature level 14, sessions need one partition.
            topics.extend(
                [SESSION_JOBS, SESSION_RESULTS]
                    .map(|name| self.draw_topic(rng, name, 1).keeping_all()),
            );
        }
        if self.has(Load::Rights) {
            topics.extend(GUARDED.map(|name| self.draw_topic(rng, name, 1).keeping_all()));
        }
        if self.sickness.is_some() || topics.is_empty() {
            topics.push(TopicPlan::new(PROBES, 3));
        }
        if self.has(Load::Appends) {
            topics.push(self.draw_topic(rng, EVENTS, 1).keeping_all());
        }
        if self.has(Load::NativeTransactions) {
            for (name, partitions) in [(DEBITS, 2), (CREDITS, 1), (COPIES, 2)] {
                topics.push(self.draw_topic(rng, name, partitions).keeping_all());
            }
        }
        if self.has(Load::Steps) {
            topics.push(self.draw_topic(rng, STEPS, STEP_PARTITIONS).keeping_all());
            topics.push(self.draw_topic(rng, STEP_COUNTS, 1).keeping_all());
        }
        self.topics = topics;
    }

    fn draw_topic(&self, rng: &Rng, name: &str, partitions: u32) -> TopicPlan {
        let mut topic = TopicPlan::new(name, partitions);
        if self.nodes == 5 && rng.percent(50) {
            topic.replication = 5;
        }
        // Catalogs need a tiered topic, so all of these topics are tiered if there is a tier.
        for key in ConfigKey::ALL {
            let (percent, value) = self.draw_setting(rng, key);
            if rng.percent(percent) {
                topic.settings.insert(key, value);
            }
        }
        topic
    }

    /// Returns the share of topics with a setting in percent, and a value. The match names every key,
    /// so a new one does not compile without values.
    fn draw_setting(&self, rng: &Rng, key: ConfigKey) -> (u64, String) {
        let if_tiered = |percent: u64| if self.tier_interval.is_some() { percent } else { 0 };
        let newer = if self.level >= FeatureLevel::THIRTEEN { 15 } else { 0 };
        let number = |least: u64, most: u64| rng.of(least..=most).to_string();
        match key {
            ConfigKey::SegmentBytes => (50, "131072".to_owned()),
            ConfigKey::SegmentMs => (10, number(3_000, 15_000)),
            ConfigKey::MaxMessageBytes => (20, number(60_000, 65_000)),
            ConfigKey::RetentionBytes => {
                (50, number(100_000, rng.pick(&[400_000, 400_000, 2_000_000])))
            }
            ConfigKey::RetentionMs => (10, number(8_000, 20_000)),
            ConfigKey::RetentionHoldBytes => (2 * newer, rng.pick(&["0", "100000"]).to_owned()),
            ConfigKey::RemoteStorageEnable => (if_tiered(100), "true".to_owned()),
            ConfigKey::LocalRetentionBytes => (if_tiered(60), number(0, 100_000)),
            ConfigKey::LocalRetentionMs => (if_tiered(60), number(1_000, 8_000)),
            ConfigKey::RemoteLogCopyDisable => (if_tiered(5), "true".to_owned()),
            ConfigKey::RemoteLogDeleteOnDisable => (if_tiered(20), "true".to_owned()),
            ConfigKey::CompressionType => (newer, rng.pick(&["producer", "zstd"]).to_owned()),
            ConfigKey::MessageTimestampType => (newer, "LogAppendTime".to_owned()),
            ConfigKey::MessageTimestampAfterMaxMs | ConfigKey::MessageTimestampBeforeMaxMs => {
                (newer, CENTURY_MS.to_string())
            }
            // These topics are not compacted, so the following settings must have no effect.
            ConfigKey::CleanupPolicy => (newer, "delete".to_owned()),
            ConfigKey::MinCleanableDirtyRatio => (newer, "0.01".to_owned()),
            ConfigKey::DeleteRetentionMs | ConfigKey::MinCompactionLagMs => {
                (newer, number(0, 1_000))
            }
            ConfigKey::MaxCompactionLagMs => (newer, number(1_000, 3_000)),
        }
    }
}
