//! Translates a node's report about itself.

use duramen_broker::{DeadLetterReport, NodeDiagnosis, PartitionReport};
use duramen_proto::v1;
use duramen_types::NodeId;

pub(crate) fn node(
    report: NodeDiagnosis,
    tier: Option<v1::TierReport>,
) -> v1::DescribeNodeResponse {
    let narrow = |number| u64::try_from(number).unwrap_or(u64::MAX);
    let topics = report.topics.into_iter().map(|(name, partitions)| v1::TopicReport {
        name,
        partitions: partitions.into_iter().map(partition).collect(),
    });
    let setting = |DeadLetterReport { queue, setting, refusal }| v1::DeadLetterReport {
        queue,
        setting,
        refusal,
    };
    v1::DescribeNodeResponse {
        uptime_ms: narrow(report.uptime.as_millis()),
        has_metadata_leader: report.has_metadata_leader,
        balance_paused: report.balance_paused,
        disk_free_bytes: report.disk_free_bytes,
        disk_reserve_bytes: report.disk_reserve_bytes,
        disk_growth_bytes_per_day: report.disk_growth_bytes_per_day,
        unsuitable_file_system: report.unsuitable_file_system.map(str::to_owned),
        sync_p99_us: report.sync_p99.map(|time| narrow(time.as_micros())),
        replicas_max: report.replicas_max,
        certificate_expires_in_ms: report.certificate_expires_in_ms,
        unreachable_nodes: ids(report.unreachable_nodes),
        topics: topics.collect(),
        has_slow_links: report.has_slow_links,
        has_hidden_topics: report.has_hidden_topics,
        unenforced_settings: report.unenforced_settings,
        dead_letter_settings: report.dead_letter_settings.into_iter().map(setting).collect(),
        tier,
    }
}

fn partition(report: PartitionReport) -> v1::PartitionReport {
    v1::PartitionReport {
        id: report.id.get(),
        replicas: ids(report.replicas),
        in_sync: ids(report.in_sync),
        problem: report.problem.unwrap_or_default(),
        bytes: report.bytes,
        produced_records: report.traffic.produced_records,
        produced_bytes: report.traffic.produced_bytes,
        read_bytes: report.traffic.read_bytes,
    }
}

fn ids(nodes: Vec<NodeId>) -> Vec<u64> {
    nodes.into_iter().map(NodeId::get).collect()
}
