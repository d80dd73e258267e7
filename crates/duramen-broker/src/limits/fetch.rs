//! Limits of reading records.

use std::time::Duration;

/// Entries that a search by timestamp opens if compaction has removed the records that it looks for.
pub const TIMESTAMP_SEARCH_ENTRIES_MAX: u32 = 1_000;

/// Bytes that one fetch may request.
pub const FETCH_BYTES_MAX: u64 = 16 << 20;

/// Bytes that a fetch returns if it does not specify a size.
pub const FETCH_BYTES_DEFAULT: u64 = 1 << 20;

/// A fetch waits until its client's connection has room for at least this many bytes. Reading less
/// is not worth the effort.
pub const FETCH_BYTES_MIN: usize = 4 << 10;

/// Bytes of empty batches that one fetch passes in search of records: more than a million entries,
/// in about a second. Only a log whose entries are not removed yet has that many.
pub const FETCH_SKIP_BYTES_MAX: u64 = 256 << 20;

/// Bytes that this search reads at a time. They are not charged to the client's connection.
pub const FETCH_SKIP_STEP_BYTES: u64 = 64 << 10;

/// Records and headers in one response with plain records. A record of seven bytes in a batch needs
/// a hundred bytes or more in memory, and a compressed batch may contain millions. The next
/// response continues after the last record.
pub const PLAIN_ITEMS_MAX: usize = duramen_proto::limits::RECORD_ITEMS_MAX;

/// Encoded size of the plain records in one response, so that it fits the 4 MiB that gRPC clients
/// accept. A single larger record is sent alone.
pub const PLAIN_BYTES_MAX: usize = (4 << 20) - 1_024;

/// The most that encoding adds to a plain record or a header: tags, lengths, a time and an offset.
pub const PLAIN_OVERHEAD_BYTES: usize = 40;

/// How long a fetch may wait for records.
pub const FETCH_WAIT_MAX: Duration = Duration::from_secs(60);

/// A follower stops serving reads if it lacks more committed entries than this. The leader has then
/// stopped sending clients to it.
pub const FOLLOWER_READ_LAG: u64 = 4 * duramen_node::limits::PROMOTE_LAG_MAX;

/// Fetches of a node that read the disk at a time: enough to keep an SSD busy with large reads.
pub const DISK_READS_IN_PARALLEL: usize = 16;

/// A fetch reads its partitions from the disk at the same time, up to this size: what a connection
/// may hold of responses.
pub const FETCH_PARALLEL_BYTES: u64 = 8 << 20;

/// Once a response has this size, it skips a partition on disk whose whole limit no longer fits. A
/// partial read cannot be read ahead.
pub const FETCH_LARGE_BYTES: u64 = FETCH_PARALLEL_BYTES / 2;

/// Bytes of a node's reads that wait for their fetch. They are not charged to a client.
pub const READ_AHEAD_BYTES_MAX: u64 = 32 << 20;

/// How long such a read waits. A slower client would hardly gain from it.
pub const READ_AHEAD_KEPT: Duration = Duration::from_millis(100);

/// Only a fetch of this size is followed by such a read.
pub const READ_AHEAD_AFTER_BYTES: usize = 512 << 10;
