//! Combines what the nodes report about tiered topics.

#![expect(missing_docs, reason = "the reports have the fields of `TierReport` in admin.proto")]

use std::time::Duration;

use duramen_proto::v1;
use indicatif::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What one node knows about tiered topics.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TierReport {
    pub has_store: bool,
    pub disk_full_in_ms: Option<u64>,
    pub partitions: Vec<PartitionTierJson>,
    pub store_error: Option<String>,
    pub read_error: Option<String>,
    pub catalog: Option<CatalogReport>,
}

/// The state of the catalogs, according to the node that writes them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CatalogReport {
    pub age_ms: Option<u64>,
    pub overdue: bool,
    pub last_error: Option<String>,
    pub stale_partitions: u32,
}

/// The tier of a topic. Sizes and `disk_full_in_ms` need the permission to describe the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TierJson {
    /// The estimated time until the first disk is full if nothing more is uploaded, up to a year.
    pub disk_full_in_ms: Option<u64>,
    /// The partitions whose leaders have answered.
    pub partitions: Vec<PartitionTierJson>,
}

/// Where the records of a tiered partition are, according to its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionTierJson {
    pub topic: String,
    pub partition: u32,
    /// The first offset on disk.
    pub local_start_offset: u64,
    /// One past the last uploaded record.
    pub tier_end_offset: u64,
    pub local_bytes: Option<u64>,
    /// Some of these bytes are also on disk.
    pub tier_bytes: Option<u64>,
    /// An estimate of the bytes that are not uploaded.
    pub pending_bytes: Option<u64>,
    /// The age of the oldest record that is not uploaded.
    pub pending_age_ms: Option<u64>,
    /// Why the last upload or deletion failed.
    pub last_error: Option<String>,
    pub paused: bool,
    /// Whether there is an error, or an upload is long overdue.
    pub stalled: bool,
}

impl From<v1::TierReport> for TierReport {
    fn from(told: v1::TierReport) -> Self {
        let partitions = told.partitions.into_iter().map(|it| PartitionTierJson {
            topic: it.topic,
            partition: it.partition,
            local_start_offset: it.local_start_offset,
            tier_end_offset: it.tier_end_offset,
            local_bytes: it.local_bytes,
            tier_bytes: it.tier_bytes,
            pending_bytes: it.pending_bytes,
            pending_age_ms: it.pending_age_ms,
            last_error: it.last_error,
            paused: it.paused,
            stalled: it.stalled,
        });
        Self {
            has_store: told.has_store,
            disk_full_in_ms: told.disk_full_in_ms,
            partitions: partitions.collect(),
            store_error: told.store_error,
            read_error: told.read_error,
            catalog: told.catalog.map(|it| CatalogReport {
                age_ms: it.age_ms,
                overdue: it.overdue,
                last_error: it.last_error,
                stale_partitions: it.stale_partitions,
            }),
        }
    }
}

impl TierJson {
    /// Combines the reports about one topic. Of two leaders, the one that has uploaded more counts.
    pub fn merge(reports: Vec<TierReport>) -> Option<Self> {
        if reports.is_empty() {
            return None;
        }
        let disk_full_in_ms = reports.iter().filter_map(|it| it.disk_full_in_ms).min();
        let mut partitions: Vec<_> = reports.into_iter().flat_map(|it| it.partitions).collect();
        partitions.sort_by_key(|it| (it.partition, std::cmp::Reverse(it.tier_end_offset)));
        partitions.dedup_by_key(|it| it.partition);
        Some(Self { disk_full_in_ms, partitions })
    }
}

/// Formats milliseconds in one rounded unit.
pub fn rough_time(ms: u64) -> String {
    HumanDuration(Duration::from_millis(ms)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_leader_and_fullest_disk_count() {
        let report = |partition, tier_end_offset, disk_full_in_ms| {
            let led = PartitionTierJson { partition, tier_end_offset, ..Default::default() };
            TierReport { disk_full_in_ms, partitions: vec![led], ..TierReport::default() }
        };
        let reports = vec![report(1, 5, None), report(0, 3, Some(9)), report(1, 7, Some(8))];
        let merged = TierJson::merge(reports).unwrap();
        let ends: Vec<_> = merged.partitions.iter().map(|it| it.tier_end_offset).collect();
        assert_eq!((ends, merged.disk_full_in_ms), (vec![3, 7], Some(8)));
        assert_eq!(TierJson::merge(Vec::new()), None);
    }
}
