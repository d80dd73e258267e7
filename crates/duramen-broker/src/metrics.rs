//! The names of the broker's metrics, and functions for recording them.

pub(crate) mod store;

use std::time::Duration;

use duramen_group::GroupName;
pub use duramen_node::metrics::{CLOCK_AHEAD_SECONDS, CLOCK_RIGHT, DISK_FREE_BYTES, REPLACED};
use duramen_proto::v1::PartitionTier;
use duramen_queue::Summary;
use duramen_raft::{RaftGroup, StepDone};
use duramen_transaction::Verdict;
use duramen_types::{PartitionId, Timestamp};

/// Duration of produce requests in seconds, from arrival to acknowledgement.
pub const PRODUCE_SECONDS: &str = "duramen_produce_seconds";
/// Bytes of acknowledged batches.
pub const PRODUCE_BYTES: &str = "duramen_produce_bytes_total";
/// Number of acknowledged records.
pub const PRODUCE_RECORDS: &str = "duramen_produce_records_total";
/// Bytes of fetched batches.
pub const FETCH_BYTES: &str = "duramen_fetch_bytes_total";
/// Bytes read from logs for fetches, including those read again after a wait for more.
pub const READ_BYTES: &str = "duramen_read_bytes_total";
/// Number of audit events by kind, including those that the audit log omits.
pub const AUDIT_EVENTS: &str = "duramen_audit_events_total";
/// Number of requests and responses that a quota has delayed, by the kind of quota.
pub const THROTTLED: &str = "duramen_throttled_total";
/// High watermark by topic and partition.
pub const HIGH_WATERMARK: &str = "duramen_high_watermark";
/// Log start offset by topic and partition.
pub const LOG_START_OFFSET: &str = "duramen_log_start_offset";
/// Size of a replica's segments in bytes, by topic and partition.
pub const LOG_BYTES: &str = "duramen_log_bytes";
/// Bytes that are waiting or in flight in a partition's produce queue.
pub const QUEUE_BYTES: &str = "duramen_produce_queue_bytes";
/// Number of replicas that are not participating because they are lost or damaged.
pub const REPLICAS_OUT: &str = "duramen_replicas_out";
/// Number of partition replicas that neither hear a leader nor lead with a majority.
pub const REPLICAS_WITHOUT_LEADER: &str = "duramen_replicas_without_leader";
/// Number of partitions that this node leads and that have a replica out of sync.
pub const PARTITIONS_UNDER_REPLICATED: &str = "duramen_partitions_under_replicated";
/// Number of other nodes that this node reaches.
pub const PEERS_UP: &str = "duramen_peers_up";
/// Number of other nodes that this node does not reach.
pub const PEERS_DOWN: &str = "duramen_peers_down";

/// Number of replicas that are being replaced, in partitions that this node leads.
pub const REPLACEMENTS: &str = "duramen_replacements";

/// Number of times that retention was due and could not trim.
pub const RETENTION_FAILURES: &str = "duramen_retention_failures_total";

pub(crate) fn retention_failed() {
    metrics::counter!(RETENTION_FAILURES).increment(1);
}

/// Bytes that compaction has read or decompressed.
pub const COMPACTION_READ_BYTES: &str = "duramen_compaction_read_bytes_total";
/// Bytes by which compaction has shrunk the logs.
pub const COMPACTION_FREED_BYTES: &str = "duramen_compaction_freed_bytes_total";
/// Number of rounds of compaction that have failed.
pub const COMPACTION_FAILURES: &str = "duramen_compaction_failures_total";
/// The offset up to which a replica has compacted its log, by topic and partition.
pub const COMPACTED_OFFSET: &str = "duramen_compacted_offset";

pub(crate) fn compacted(step: &StepDone) {
    metrics::counter!(COMPACTION_READ_BYTES).increment(step.read_bytes);
    metrics::counter!(COMPACTION_FREED_BYTES).increment(step.freed_bytes);
}

pub(crate) fn compaction_failed() {
    metrics::counter!(COMPACTION_FAILURES).increment(1);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn replacements(count: usize) {
    metrics::gauge!(REPLACEMENTS).set(count as f64);
}

pub(crate) fn produced(bytes: usize, records: u32, took: Duration) {
    metrics::counter!(PRODUCE_BYTES).increment(bytes as u64);
    metrics::counter!(PRODUCE_RECORDS).increment(u64::from(records));
    metrics::histogram!(PRODUCE_SECONDS).record(took);
}

pub(crate) fn read(bytes: usize) {
    metrics::counter!(READ_BYTES).increment(bytes as u64);
}

pub(crate) fn fetched(bytes: usize) {
    metrics::counter!(FETCH_BYTES).increment(bytes as u64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn replicas_without_leader(count: usize) {
    metrics::gauge!(REPLICAS_WITHOUT_LEADER).set(count as f64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn partitions_under_replicated(count: usize) {
    metrics::gauge!(PARTITIONS_UNDER_REPLICATED).set(count as f64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn peers(up: usize, down: usize) {
    metrics::gauge!(PEERS_UP).set(up as f64);
    metrics::gauge!(PEERS_DOWN).set(down as f64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn replicas_out(count: usize) {
    metrics::gauge!(REPLICAS_OUT).set(count as f64);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn partition(
    topic: &str,
    partition: PartitionId,
    group: &RaftGroup,
    queued_bytes: usize,
) {
    let labels = [("topic", topic.to_owned()), ("partition", partition.to_string())];
    let progress = *group.progress().borrow();
    metrics::gauge!(HIGH_WATERMARK, &labels).set(progress.high_watermark.get() as f64);
    metrics::gauge!(LOG_START_OFFSET, &labels).set(progress.log_start_offset.get() as f64);
    metrics::gauge!(LOG_BYTES, &labels).set(group.log_bytes() as f64);
    metrics::gauge!(QUEUE_BYTES, &labels).set(queued_bytes as f64);
    if let offset @ 1.. = group.clean_offset().get() {
        metrics::gauge!(COMPACTED_OFFSET, &labels).set(offset as f64);
    }
}

/// Escapes a name that a client has chosen. The exporter takes a backslash before another one, or
/// before a quote, for an escape.
pub(crate) fn label(name: &str) -> String {
    name.replace('\\', r"\\")
}

/// Number of uncommitted records, by group, topic and partition.
pub const GROUP_LAG_RECORDS: &str = "duramen_group_lag_records";
/// Time since the first of them was appended, in seconds.
pub const GROUP_LAG_SECONDS: &str = "duramen_group_lag_seconds";
/// Number of consumer groups, by shard that this node coordinates.
pub const CONSUMER_GROUPS: &str = "duramen_consumer_groups";

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn group_lag(
    group: &GroupName,
    topic: &str,
    partition: PartitionId,
    records: u64,
    millis: u64,
) {
    let labels = [
        ("group", label(&group.to_string())),
        ("topic", topic.to_owned()),
        ("partition", partition.to_string()),
    ];
    metrics::gauge!(GROUP_LAG_RECORDS, &labels).set(records as f64);
    metrics::gauge!(GROUP_LAG_SECONDS, &labels).set(millis as f64 / 1_000.0);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn groups(shard: PartitionId, count: usize) {
    metrics::gauge!(CONSUMER_GROUPS, "shard" => shard.to_string()).set(count as f64);
}

/// Number of transactions that this node has finished with a commit as their coordinator.
pub const TRANSACTIONS_COMMITTED: &str = "duramen_transactions_committed_total";
/// Number of transactions that it has finished with an abort.
pub const TRANSACTIONS_ABORTED: &str = "duramen_transactions_aborted_total";
/// Number of transactions that it has aborted after their timeout.
pub const TRANSACTIONS_TIMED_OUT: &str = "duramen_transactions_timed_out_total";
/// Number of transactions that it coordinates and that have not finished.
pub const TRANSACTIONS_OPEN: &str = "duramen_transactions_open";
/// Age of the oldest of them in seconds, or 0.
pub const TRANSACTION_OLDEST_SECONDS: &str = "duramen_transaction_oldest_seconds";

pub(crate) fn transaction_finished(verdict: Verdict) {
    match verdict {
        Verdict::Commit => metrics::counter!(TRANSACTIONS_COMMITTED).increment(1),
        Verdict::Abort => metrics::counter!(TRANSACTIONS_ABORTED).increment(1),
    }
}

pub(crate) fn transaction_timed_out() {
    metrics::counter!(TRANSACTIONS_TIMED_OUT).increment(1);
}

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn open_transactions(count: usize, oldest_ms: u64) {
    metrics::gauge!(TRANSACTIONS_OPEN).set(count as f64);
    metrics::gauge!(TRANSACTION_OLDEST_SECONDS).set(oldest_ms as f64 / 1_000.0);
}

/// Number of examined messages, by queue, topic, partition and state.
pub const QUEUE_MESSAGES: &str = "duramen_queue_messages";
/// Number of records that a queue has not examined yet.
pub const QUEUE_BACKLOG_RECORDS: &str = "duramen_queue_backlog_records";
/// Age of the next message to deliver, in seconds.
pub const QUEUE_OLDEST_SECONDS: &str = "duramen_queue_oldest_seconds";
/// Number of messages that have ended since the queue was created, by reason.
pub const QUEUE_ENDED: &str = "duramen_queue_ended_messages";
/// Size of the unsent outputs, by topic and partition.
pub const QUEUE_OUTBOX_BYTES: &str = "duramen_queue_outbox_bytes";
/// Number of messages that this node has leased to workers.
pub const QUEUE_DELIVERIES: &str = "duramen_queue_deliveries_total";
/// Number of replies that did not reach a waiting request.
pub const QUEUE_LATE_REPLIES: &str = "duramen_queue_late_replies_total";

/// Reports a ledger. The labels are its queue, topic and partition.
#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn queue(labels: &[(&'static str, String); 3], summary: &Summary, now: Timestamp) {
    let with = |key, value: &str| [&labels[..], &[(key, value.to_owned())]].concat();
    let Summary { ready, leased, waiting, dead, parked, .. } = *summary;
    let states = ["ready", "leased", "waiting", "dead", "parked"];
    for (state, count) in states.into_iter().zip([ready, leased, waiting, dead, parked]) {
        metrics::gauge!(QUEUE_MESSAGES, &with("state", state)).set(count as f64);
    }
    for (end, count) in summary.ended.iter().filter(|(_, count)| *count > 0) {
        metrics::gauge!(QUEUE_ENDED, &with("reason", end.name())).set(count as f64);
    }
    let age_ms = summary.oldest.map_or(0, |oldest| now.millis_since(oldest));
    metrics::gauge!(QUEUE_OLDEST_SECONDS, labels).set(age_ms as f64 / 1_000.0);
    metrics::gauge!(QUEUE_BACKLOG_RECORDS, labels).set(summary.backlog as f64);
    metrics::gauge!(QUEUE_OUTBOX_BYTES, &labels[1..]).set(summary.outbox_bytes as f64);
}

pub(crate) fn delivered(messages: usize) {
    metrics::counter!(QUEUE_DELIVERIES).increment(messages as u64);
}

pub(crate) fn late_reply() {
    metrics::counter!(QUEUE_LATE_REPLIES).increment(1);
}

/// Bytes in the tier, by topic and partition.
pub const TIER_BYTES: &str = "duramen_tier_bytes";
/// Bytes that are not uploaded, by topic and partition.
pub const TIER_PENDING_BYTES: &str = "duramen_tier_pending_bytes";
/// Age of the oldest record that is not uploaded, or 0.
pub const TIER_PENDING_SECONDS: &str = "duramen_tier_pending_seconds";
/// Number of partitions that this node leads and whose uploads fail or are overdue.
pub const TIER_PARTITIONS_STALLED: &str = "duramen_tier_partitions_stalled";
/// Estimated time until the disk is full if nothing more is uploaded.
pub const TIER_DISK_FULL_SECONDS: &str = "duramen_tier_disk_full_seconds";

#[expect(clippy::cast_precision_loss, reason = "gauge values stay far below 2^53")]
pub(crate) fn partition_tier(tier: &PartitionTier) {
    let labels = [("topic", tier.topic.clone()), ("partition", tier.partition.to_string())];
    let age = Duration::from_millis(tier.pending_age_ms.unwrap_or(0));
    metrics::gauge!(TIER_BYTES, &labels).set(tier.tier_bytes.unwrap_or(0) as f64);
    metrics::gauge!(TIER_PENDING_BYTES, &labels).set(tier.pending_bytes.unwrap_or(0) as f64);
    metrics::gauge!(TIER_PENDING_SECONDS, &labels).set(age.as_secs_f64());
}

pub(crate) fn tier(stalled: u32, disk_full_in_ms: Option<u64>) {
    metrics::gauge!(TIER_PARTITIONS_STALLED).set(f64::from(stalled));
    if let Some(ms) = disk_full_in_ms {
        metrics::gauge!(TIER_DISK_FULL_SECONDS).set(Duration::from_millis(ms).as_secs_f64());
    }
}
