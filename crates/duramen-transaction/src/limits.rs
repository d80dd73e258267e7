//! Limits of transactions and the reasons for them.

/// Length of a transactional id in bytes. Kafka Streams and Flink add up to 80 to a user's name.
pub const ID_BYTES_MAX: usize = 512;

/// Transactional ids per shard, about 15 MB.
pub const IDS_MAX: usize = 50_000;

/// An unused transactional id is forgotten after this many milliseconds, as in Kafka.
pub const ID_KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// The longest timeout of a transaction in milliseconds. Flink's default is one hour. A full shard
/// also forgets ids that were unused for this long.
pub const TIMEOUT_MS_MAX: u32 = 60 * 60 * 1_000;

/// Participants of one transaction. Its commit writes an entry in each of them.
pub const PARTICIPANTS_MAX: usize = 10_000;

/// Participants of all transactions of a shard, about 30 MB.
pub const SHARD_PARTICIPANTS_MAX: usize = 1_000_000;

/// Open transactions per participant: as many as a partition has producers.
pub const OPEN_MAX: usize = 10_000;

/// Producers whose last ended transaction a participant remembers, to reject a late `Begin`.
pub const ENDED_MAX: usize = 10_000;

/// Aborted transactions in the index of a partition, 240 kB. Older ones are searched in the log.
pub const ABORTED_MAX: usize = 10_000;

/// Memory of the uncommitted offsets of a shard in bytes.
pub const STAGED_BYTES_MAX: usize = 16 << 20;

/// The highest epoch of the protocol. No producer may use it, so that the coordinator can always
/// fence a producer without a new producer id.
pub(crate) const RETIRED_EPOCH: u16 = i16::MAX as u16;
