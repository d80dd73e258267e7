//! Sizes and defaults of the log, with their reasons.

use std::time::Duration;

/// Length of a frame's canonical header, which is the same on every replica.
pub const CANONICAL_HEADER_BYTES: usize = 72;

/// Bytes added to each payload, without padding: local envelope and canonical header.
pub const FRAME_OVERHEAD_BYTES: usize = 120;

/// Maximum size of the opaque state in a log start. Every trim rewrites the whole state.
/// Producers take a few MiB of it; only millions of open queue messages take more.
pub const STATE_BYTES_MAX: usize = 512 << 20;

/// Maximum payload size: far above any batch and far below the 32-bit limit.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// Segment size: large enough to keep the number of files low, small enough to be scanned quickly
/// after a crash.
pub(crate) const SEGMENT_BYTES: u64 = 256 << 20;

/// One week, like Kafka's `segment.ms`. It limits how long retention by time has to wait for a new
/// segment.
pub(crate) const SEGMENT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Enough for the frames that replication has in flight. Followers further behind read from disk.
pub(crate) const TAIL_CACHE_BYTES: u64 = 8 << 20;

/// Written frames in the tail cache. A reader that is further behind gets many with one `pread`.
pub(crate) const TAIL_CACHE_FRAMES: usize = 256;

/// A log keeps this much of its tail cache while the node's is full: enough for a few small frames.
pub(crate) const TAIL_BYTES_KEPT: u64 = 16 << 10;

/// A log keeps its tail for readers until it has aged this often without a read: about ten seconds.
pub(crate) const TAIL_READER_AGES: u8 = 64;

/// An active segment keeps half to all of this many sparse entries while the node's memory for them
/// is full. A search then passes about a 500th of the segment.
pub(crate) const INDEX_ENTRIES_KEPT: usize = 1_024;

/// Mapped segments and index files of a node: an eighth of Linux's default `vm.max_map_count`.
pub(crate) const MAPPINGS_MAX: u64 = 8_192;

/// The size of a page table, with pages of 4 KiB.
pub(crate) const PAGE_TABLE_BYTES: u64 = 4 << 10;

/// The mapped bytes that one page table covers.
pub(crate) const PAGE_TABLE_SPAN_BYTES: u64 = 2 << 20;

/// Maximum number of appended but unsynced bytes. Recovery treats a longer invalid tail as
/// corruption. It holds the largest message between nodes.
pub(crate) const INFLIGHT_BYTES_MAX: u64 = 72 << 20;

/// The first extent of a segment: small, because most partitions are idle.
pub(crate) const EXTENT_BYTES_MIN: u64 = 16 << 10;

/// The next extent of a reopened segment is as large as the segment, but at most this large.
pub(crate) const EXTENT_BYTES_REOPENED: u64 = 1 << 20;

/// The largest extent of a segment, so that allocations are rare in large segments.
pub(crate) const EXTENT_BYTES_MAX: u64 = 64 << 20;

/// Minimum distance between sparse index entries: at most one page of headers has to be searched.
pub(crate) const INDEX_INTERVAL_BYTES: u64 = 4096;

/// Maximum size of a single write. Larger ones are not faster, and each writing thread keeps a
/// buffer of this size.
pub(crate) const WRITE_BYTES: usize = 1 << 20;

/// How many zeros to write ahead of small direct writes: enough for several dozen of them.
pub(crate) const COVER_BYTES: usize = 256 << 10;

/// Zeros are written ahead only in a log with this many writes within [`BUSY_WINDOW_MS`].
pub(crate) const BUSY_WRITES: u32 = 8;

/// The time in which writes are counted, by the append times of their frames.
pub(crate) const BUSY_WINDOW_MS: u64 = 1_000;

/// Payloads of at least this size are written without copying, unless writes are direct. For
/// smaller ones, a copy is cheaper than another system call.
pub(crate) const DIRECT_PAYLOAD_BYTES: usize = 32 << 10;

/// Size of a `pread` when only headers are needed.
pub(crate) const HEADER_CHUNK_BYTES: usize = 16 << 10;

/// A payload of this size gets a `pread` of its own, which costs less than copying a part of it twice.
pub(crate) const LARGE_PAYLOAD_BYTES: usize = 64 << 10;

/// Smaller payloads are copied together when their headers are not needed.
pub(crate) const JOINED_PAYLOAD_BYTES: usize = 8 << 10;

/// Size of a `pread` of such payloads. Its buffer is reused at once, and stays in the processor's cache.
pub(crate) const JOINED_CHUNK_BYTES: usize = 64 << 10;

/// Maximum read-ahead of a `pread`: a megabyte of small frames with their surrounding headers.
pub(crate) const READ_CHUNK_BYTES_MAX: usize = 17 << 16;

/// Size of a read during recovery.
pub(crate) const SCAN_CHUNK_BYTES: usize = 1 << 20;

/// The smallest unit that a disk writes atomically: a logical sector.
pub(crate) const ATOMIC_BYTES: usize = 512;

/// The unit for locating unreadable ranges.
pub(crate) const SECTOR_BYTES: usize = 4096;

/// Read-ahead in mapped segments. The kernel's own read-ahead for mappings is only 128 KiB, and
/// each one blocks the reader.
pub(crate) const AHEAD_BYTES: u64 = 8 << 20;

/// How long a verified payload in a mapped segment is returned without another check.
pub(crate) const CHECK_AGE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of separate verified ranges per mapped segment. Random access creates many of
/// them.
pub(crate) const CHECKED_RANGES_MAX: usize = 64;

/// Distance between read-aheads: half of the range that was fetched before.
pub(crate) const AHEAD_STEP_BYTES: u64 = AHEAD_BYTES / 2;

/// Offsets that one gap stands for at most, so that one record batch can cover them.
pub(crate) const GAP_RECORDS_MAX: u32 = i32::MAX.unsigned_abs();

/// A rewritten segment is synced after this many bytes. A single sync of the whole segment would
/// delay the syncs of appends.
pub(crate) const REWRITE_SYNC_BYTES: u64 = 4 << 20;

/// The size of the journal's ring. Logs sync when half of it is used, so at 5 MB/s over 1,000
/// partitions, each log syncs every 6 s.
pub const JOURNAL_BYTES: u64 = 64 << 20;

/// The largest ring. Recovery reads all of it into memory.
pub(crate) const JOURNAL_BYTES_MAX: u64 = 1 << 30;

/// The journal's file grows by at most this much at a time, which delays a batch by milliseconds.
pub(crate) const JOURNAL_EXTENT_BYTES: u64 = 1 << 20;

/// Bytes of records in one batch of the journal.
pub(crate) const JOURNAL_BATCH_BYTES: usize = 1 << 20;

/// A log with more new bytes syncs its segment, because writing them twice costs more than a sync.
pub(crate) const JOURNAL_APPEND_BYTES: usize = 64 << 10;

/// A log that has this many bytes only in the journal, or up to half more, is synced in the background.
pub(crate) const JOURNAL_RIPE_BYTES: u64 = 256 << 10;

/// A log with more unsynced bytes adds none to the journal. All of them fit into one batch.
pub(crate) const JOURNAL_LOG_BYTES: u64 = 512 << 10;
