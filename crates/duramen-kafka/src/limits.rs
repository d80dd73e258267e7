//! Limits of the listener and the reasons for them.

use std::time::Duration;

/// Maximum size of a field other than records in a produce request that is read in parts: a text of
/// the largest length, and some numbers.
pub(crate) const FIELD_BYTES_MAX: usize = 33 << 10;

/// A larger produce request is streamed: its partitions are read and queued one by one. That needs
/// less memory, but the request does not overlap with the replication of earlier ones.
pub(crate) const BUFFERED_PRODUCE_BYTES: usize = 32 << 20;

/// Maximum size of any other request in bytes: the assignment of a group with 100,000 partitions.
pub(crate) const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a frame before or during a login. It is enough for a large JWT.
pub(crate) const LOGIN_FRAME_BYTES_MAX: usize = 64 << 10;

/// Filters in one request to delete ACLs. Each filter is compared with all ACLs.
pub(crate) const ACL_FILTERS_MAX: usize = 1_000;

/// Maximum memory for the list elements of one request. Elements need more memory than they have
/// bytes in the request.
pub(crate) const ELEMENT_BYTES_MAX: usize = 16 << 20;

/// Memory for list elements that every request may use. Short requests can have many short names.
pub(crate) const ELEMENT_BYTES_MIN: usize = 16 << 10;

/// Additional memory for list elements per byte of the request. Requests of real clients need less
/// than 10.
pub(crate) const ELEMENT_BYTES_PER_BYTE: usize = 16;

/// Memory for answering one list element: its result, its error's text and their encoding.
pub(crate) const ANSWER_BYTES_PER_ELEMENT: usize = 256;

/// Maximum memory for answering all elements of a request. It is enough for the 100,000 partitions
/// of the largest group, with the longest names.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Less such memory is not charged, so that usual requests never wait for it.
pub(crate) const UNCOUNTED_ANSWER_BYTES: usize = 1 << 20;

/// Maximum length of the name of an assignor or of a kind of group. All replicas of the coordinator
/// store these names.
pub(crate) const PROTOCOL_NAME_BYTES_MAX: usize = 249;

/// Maximum number of assignors that a member may support.
pub(crate) const PROTOCOLS_MAX: usize = 100;

/// Maximum number of partitions in a fetch: more than a node can lead. Each needs about 1 KiB while
/// the request is handled.
pub(crate) const FETCH_PARTITIONS_MAX: usize = 50_000;

/// Partitions in all fetch sessions of a node: at most 90 MB, if each has its own topic with a long
/// name. Further clients fetch without a session.
pub(crate) const FETCH_SESSIONS_PARTITIONS_MAX: usize = 100_000;

/// A fetch session reads all its partitions this often, and otherwise only those with news.
pub(crate) const FETCH_REST: Duration = Duration::from_millis(500);

/// Memory that a fetch is charged for each partition of its session, as if its request listed it.
pub(crate) const FETCH_PARTITION_BYTES: usize = 32 * ELEMENT_BYTES_PER_BYTE;

/// Session timeout with `group.protocol=consumer` and in share groups, as in Kafka. Clients cannot
/// choose it.
pub(crate) const CONSUMER_SESSION_MS: u32 = 45_000;

/// Heartbeat interval of these consumers. They receive a new assignment with the next heartbeat.
pub(crate) const CONSUMER_HEARTBEAT_MS: i32 = 1_000;

/// Memory for the members of the share groups that a node coordinates: about 15,000 members.
pub(crate) const SHARE_MEMBERS_BYTES_MAX: usize = 32 << 20;

/// Memory for the share sessions of a node: about 330,000 unacknowledged messages.
pub(crate) const SHARE_SESSIONS_BYTES_MAX: usize = 64 << 20;

/// Share sessions that one connection may open. A consumer needs one.
pub(crate) const SHARE_SESSIONS_MAX: usize = 16;

/// Unacknowledged messages of a share session. One call of the broker can settle all of them.
pub(crate) const SHARE_HELD_MAX: usize = duramen_queue::limits::CALL_MESSAGES_MAX;

/// How long a session keeps a receipt after its lease. The queue accepts a late acknowledgement
/// until it delivers the message again.
pub(crate) const SHARE_RECEIPT_GRACE: Duration = Duration::from_secs(60);

/// Shortest time between two searches for expired members or receipts. A search visits all of them.
pub(crate) const SHARE_SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Delay of a share fetch whose session is full or whose queue is unknown, to avoid a busy loop.
pub(crate) const SHARE_FETCH_PAUSE: Duration = Duration::from_millis(100);

/// Partitions in one description of share groups. Every member and every group can list all
/// partitions, so a short request could otherwise get a response of gigabytes.
pub(crate) const SHARE_DESCRIBED_PARTITIONS_MAX: usize = 200_000;

/// Groups whose settings one request describes. Every name has about 4 KiB of settings, even if
/// there is no such group.
pub(crate) const CONFIG_GROUPS_MAX: usize = 2_000;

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

/// How long a request waits for a shard without a leader: a few elections.
pub(crate) const ELECTION_WAIT: Duration = Duration::from_secs(3);

/// After such a wait has failed, the connection does not wait again for this long. Clients keep
/// asking, which would block their requests for healthy partitions.
pub(crate) const ELECTION_WAIT_REST: Duration = Duration::from_secs(60);

/// Interval at which a waiting request looks for the leader.
pub(crate) const ELECTION_RETRY: Duration = Duration::from_millis(50);

/// How long a stopping node waits for pending produce requests.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(1);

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

/// Partitions of one produce request that join their transaction at the same time.
pub(crate) const JOINS_IN_PARALLEL: usize = 64;

/// Producers in one response to `DescribeProducers`, about 4 MB. Further partitions get an error.
pub(crate) const DESCRIBED_PRODUCERS_MAX: usize = 100_000;

/// Calls that a stalled or cut-off node refuses before it closes the connection. The first answer
/// tells a new client the other nodes. aiokafka fails if the connection is closed, but it picks a
/// random node for each attempt, and rarely the same one this often.
pub(crate) const REFUSALS_MAX: u32 = 8;

/// How long after its last records a producer still takes this node for a leader. It covers the time
/// that a node needs to notice that it is cut off, and the client's pause before it asks for metadata.
pub(crate) const RECENT_PRODUCE: Duration = Duration::from_secs(10);
