//! openraft's configuration. Groups only differ in how many entries they keep below a snapshot.

use std::sync::Arc;

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::limits;

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the configuration of partitions. Their snapshot is the state at the log start, and it is
/// only built when retention moves the log start.
pub(crate) fn partition() -> Result<Arc<Config>, ConfigError> {
    Ok(Arc::new(base().validate()?))
}

/// Returns the configuration of groups with a state machine. Their snapshot is the full state after
/// the last applied entry. The replica requests one about every `snapshot_entries` entries
/// (`Replica::note_growth`) and keeps up to a fifth of them below it, for followers that lag a
/// little.
pub(crate) fn state_machine(snapshot_entries: u64) -> Result<Arc<Config>, ConfigError> {
    let config = Config { max_in_snapshot_log_to_keep: entries_kept(snapshot_entries), ..base() };
    Ok(Arc::new(config.validate()?))
}

/// The entries that a state machine keeps below its snapshot.
pub(crate) fn entries_kept(snapshot_entries: u64) -> u64 {
    limits::ENTRIES_KEPT_BEHIND_SNAPSHOT.min(snapshot_entries / 5)
}

fn base() -> Config {
    Config {
        cluster_name: "duramen".to_owned(),
        heartbeat_interval: millis(limits::HEARTBEAT_INTERVAL),
        // openraft's own elections are disabled. Only the maximum timeout matters: it is the
        // leader's lease.
        election_timeout_min: millis(limits::LEADER_LEASE) - 1,
        election_timeout_max: millis(limits::LEADER_LEASE),
        // The shared ticker sends heartbeats. None is needed shortly after replication was
        // acknowledged.
        heartbeat_min_interval: Some(120),
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // Otherwise, all former leaders would campaign at a start, past the queue of elections.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        quorum_loss_probe_interval: None,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        // The log reader limits the size in bytes.
        max_payload_entries: limits::APPEND_ENTRIES,
        max_append_entries: Some(limits::APPEND_ENTRIES),
        broadcast_submitted_on_append: Some(true),
        api_channel_size: Some(limits::API_CHANNEL),
        notification_channel_size: Some(4_096),
        state_machine_channel_size: Some(256),
        install_snapshot_timeout: millis(limits::CALL_TIMEOUT),
        backoff: Some("50ms 100ms 200ms 400ms 800ms 1s".to_owned()),
        ..Config::default()
    }
}
