//! Limits and timings of backups and copies, with their reasons.

use std::time::Duration;

/// Maximum decompressed size of a batch.
pub(crate) const DECOMPRESSED_BYTES: usize = 128 << 20;

/// How often an import saves its progress.
pub(crate) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Number of partitions of a topic that an import copies at the same time.
pub(crate) const IMPORT_PARTITIONS: usize = 8;

/// The pause between the rounds of an import that follows its source.
pub(crate) const FOLLOW_PAUSE: Duration = Duration::from_secs(1);

/// Such an import ends if its rounds have failed for this long. A restart of a node takes less.
pub(crate) const FOLLOW_PATIENCE: Duration = Duration::from_secs(120);

/// Partitions or files that a backup, a restore or a check works on at the same time.
pub(crate) const BACKUP_JOBS: usize = 4;

/// Partitions that a backup asks for their state at the same time. Those without a leader share
/// their timeout.
pub(crate) const BACKUP_QUESTIONS: usize = 64;

/// How many timeouts a restore waits for uploads to free the disks: ten minutes by default.
pub(crate) const RESTORE_UPLOAD_WAITS: u32 = 20;

/// How often a catalog checks whether unavailable partitions have returned.
pub(crate) const CATALOG_OUTAGE_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of batches in one call of a backup or a restore. A larger batch is sent alone.
pub(crate) const BACKUP_CALL_BYTES: u32 = 1 << 20;

/// How often a backup repeats a step whose result the cluster has outdated, before it fails.
pub(crate) const BACKUP_ATTEMPTS: u32 = 5;

/// How often a backup checks whether the open transactions of a partition have ended.
pub(crate) const BACKUP_STABLE_INTERVAL: Duration = Duration::from_millis(100);

/// A backup names an open transaction after this wait. Most transactions end much earlier.
pub(crate) const BACKUP_QUIET_WAIT: Duration = Duration::from_secs(5);

/// A backup fails after this wait for a transaction. An abandoned one with Kafka's default timeout
/// of a minute has ended by then.
pub(crate) const BACKUP_TRANSACTION_WAIT: Duration = Duration::from_secs(75);

/// The wait with `--last-stable`. The transactions of pipelines end within nine seconds.
pub(crate) const BACKUP_LAST_STABLE_WAIT: Duration = Duration::from_secs(10);

/// A node's store gives up after seconds of throttling, and one file would fail a whole catalog.
pub(crate) const CATALOG_WRITE_RETRIES: u32 = 10;

/// A file of batches ends after this size. Each job holds one file in memory.
pub(crate) const CHUNK_BYTES: usize = 8 << 20;

/// Size of a file of a backup: more than a full chunk and the largest batch.
pub(crate) const BACKUP_FILE_BYTES_MAX: u64 = 80 << 20;

/// Size of a backup's manifest. It has room for the names of six million files, or 48 TB.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 512 << 20;

/// Exchanges or bindings in one call of a restore. The largest ones fit a small request.
pub(crate) const RESTORED_TOPOLOGY_ITEMS: usize = 15;

/// Catalogs that a tier keeps at least, so that a restore can finish while the next one is written.
pub(crate) const CATALOGS_MIN: usize = 2;

/// Catalogs that a tier keeps at most. Pruning reads each of them.
pub(crate) const CATALOGS_MAX: usize = 16;

/// The timeout of a catalog's calls, which outlasts an election.
pub(crate) const CATALOG_CALL_TIMEOUT: Duration = Duration::from_secs(30);
