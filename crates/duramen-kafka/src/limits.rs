//! Limits of the listener and the reasons for them.

use std::time::Duration;

/// Maximum size of a produce request in bytes: the largest request for one partition, and as much
/// for others. By default, clients send at most 1 MiB.
pub(crate) const PRODUCE_FRAME_BYTES_MAX: usize = 32 << 20;

/// Maximum size of any other request in bytes: the assignment of a group with 100,000 partitions.
pub(crate) const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum memory for the list elements of one request. Elements need more memory than they have
/// bytes in the request.
pub(crate) const ELEMENT_BYTES_MAX: usize = 16 << 20;

/// Memory for list elements that every request may use. Short requests can have many short names.
pub(crate) const ELEMENT_BYTES_MIN: usize = 16 << 10;

/// Additional memory for list elements per byte of the request. Requests of real clients need less
/// than 10.
pub(crate) const ELEMENT_BYTES_PER_BYTE: usize = 16;

/// Maximum length of the name of an assignor or of a kind of group. All replicas of the coordinator
/// store these names.
pub(crate) const PROTOCOL_NAME_BYTES_MAX: usize = 249;

/// Maximum number of assignors that a member may support.
pub(crate) const PROTOCOLS_MAX: usize = 100;

/// Maximum number of partitions in a fetch: more than a node can lead. Each needs about 1 KiB while
/// the request is handled.
pub(crate) const FETCH_PARTITIONS_MAX: usize = 50_000;

/// Session timeout with `group.protocol=consumer`, as in Kafka. Clients cannot choose it.
pub(crate) const CONSUMER_SESSION_MS: u32 = 45_000;

/// Heartbeat interval of these consumers. They receive a new assignment with the next heartbeat.
pub(crate) const CONSUMER_HEARTBEAT_MS: i32 = 1_000;

/// Pending produce requests per connection. By default, clients send at most five without a
/// response.
pub(crate) const PRODUCES_IN_FLIGHT: usize = 16;

/// A connection without requests is closed after this time, as in Kafka.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum time to receive a request after its first bytes.
pub(crate) const FRAME_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection is closed if its client reads nothing of a response for this long.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes that are read from a connection before the length of the request is known.
pub(crate) const READ_AHEAD_BYTES: usize = 16 << 10;

/// Interval at which a large request checks for free memory.
pub(crate) const MEMORY_RETRY: Duration = Duration::from_millis(10);

/// How long a produce request may wait for room in the queues of its partitions. Until then, the
/// connection sends no other responses.
pub(crate) const ROOM_WAIT: Duration = Duration::from_secs(5);

/// How long a stopping node waits for pending produce requests.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(1);

/// Delay after a failed accept, such as one with too many open files, to avoid a busy loop.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// Maximum size of a response during an import: more than a fetch requests, because a single batch
/// can be larger.
pub(crate) const SOURCE_RESPONSE_BYTES_MAX: u64 = 128 << 20;

/// Size of the fetches of an import.
pub(crate) const SOURCE_FETCH_BYTES: i32 = 4 << 20;

/// Timeout of each call of an import.
pub(crate) const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of attempts of such a call while a partition has no leader.
pub(crate) const SOURCE_ATTEMPTS: u32 = 20;

/// Delay between two attempts.
pub(crate) const SOURCE_RETRY: Duration = Duration::from_millis(500);
