//! Limits of the listener and the reasons for them.

use std::time::Duration;

/// Pending produce requests per stream. At this limit, the node stops reading from the stream, and
/// the client has to wait.
pub(crate) const STREAM_REQUESTS_MAX: usize = 1_024;

/// Number of overloaded partitions that a produce stream keeps track of.
pub(crate) const STREAM_REFUSED_MAX: usize = 1_024;

/// Fetch responses per stream that are buffered for the connection.
pub(crate) const FETCH_ANSWERS_WAITING: usize = 2;

/// Size of a fetch response in a stream in bytes: large enough to be efficient, and small enough to
/// share the connection fairly.
pub(crate) const FETCH_STREAM_BYTES: u64 = 1 << 20;

/// Fetches in all shared streams of a node. Each also counts as an open call.
pub(crate) const SHARED_FETCHES_MAX: usize = 16_384;

/// Maximum wait for new records before a fetch stream checks its state again.
pub(crate) const FETCH_STREAM_WAIT_MS: u64 = 1_000;

/// Largest request with batches for one partition, with some overhead. Longer messages are rejected
/// after their length prefix, before memory is allocated.
pub(crate) const BATCH_REQUEST_BYTES_MAX: usize =
    duramen_broker::limits::PRODUCE_BYTES_MAX + (64 << 10);

/// Largest other request with records.
pub(crate) const REQUEST_BYTES_MAX: usize = (16 << 20) + (64 << 10);

/// Largest fetch or receive request in bytes: some names and numbers. A waiting call keeps it.
pub(crate) const FETCH_REQUEST_BYTES_MAX: usize = 4 << 10;

/// Largest request for health or reflection, in bytes: one name. Health needs no identity.
pub(crate) const NAME_REQUEST_BYTES_MAX: usize = 1 << 10;

/// ACLs or quotas in one response. With the longest names, they take less than 3 MiB. All users and
/// keys fit into 4 MiB, so their list has no pages.
pub(crate) const ACCESS_PAGE_ITEMS: usize = 4_096;

/// Largest request without records, in bytes: ten thousand offsets, partitions or settings.
pub(crate) const SMALL_REQUEST_BYTES_MAX: usize = 1 << 20;

/// Maximum number of partitions in one request for offsets: as many as a topic can have.
pub(crate) const LISTED_PARTITIONS_MAX: usize = duramen_metadata::PARTITIONS_MAX as usize;

/// Memory for a plain record, a header or a settlement, without its data.
pub(crate) const PLAIN_ITEM_BYTES: usize = 128;

/// Responses to a member that are buffered for the connection.
pub(crate) const MEMBER_ANSWERS_WAITING: usize = 4;

/// Size at which a list or description of groups is cut; the client requests the rest. gRPC clients
/// reject responses of more than 4 MiB by default.
pub(crate) const GROUP_RESPONSE_BYTES: usize = 2 << 20;

/// Size at which a list of topics is cut, well below the 4 MiB that gRPC clients accept.
pub(crate) const TOPIC_PAGE_BYTES: usize = 2 << 20;

/// Reasons about single partitions in the summary of a group. Each has less than 1 KiB.
pub(crate) const PARTITION_REASONS: usize = 1_000;

/// Names of subscribed topics in the description of a group. The members of a group can have
/// hundreds of megabytes of them.
pub(crate) const SUBSCRIPTIONS_BYTES: usize = 1 << 20;

/// Size above which the description or explanation of a queue loses texts, to stay below 4 MiB.
pub(crate) const QUEUE_RESPONSE_BYTES: usize = 3 << 20;

/// Messages that a peek returns if it does not specify a number.
pub(crate) const PEEK_MESSAGES_DEFAULT: usize = 100;

/// Length at which the message of a failed call is cut. The trailers contain it up to four times,
/// escaped or in Base64, and gRPC clients accept 8 KiB of them.
pub(crate) const STATUS_MESSAGE_BYTES: usize = 900;

/// How long a call that changes something may continue after its caller has lost access. This is
/// longer than an election, so the client usually learns the outcome.
pub(crate) const ENDED_SESSION_GRACE: Duration = Duration::from_secs(2);

/// Records in one call of Publish. Their positions then fit into a small response.
pub(crate) const PUBLISHED_RECORDS_MAX: usize = 10_000;

/// The pause before this node repeats a call that found no leader.
pub(crate) const ROUTING_RETRY: Duration = Duration::from_millis(100);

/// How long a coordinator keeps another node waiting for the next response to a member.
pub(crate) const RELAYED_POLL: Duration = Duration::from_secs(2);

/// A relayed stream is dropped if its node has not asked for a response for this long.
pub(crate) const RELAYED_IDLE: Duration = Duration::from_secs(10);

/// Streams of members that other nodes relay to one coordinator.
pub(crate) const RELAYED_STREAMS_MAX: usize = 16_384;

/// Partitions of a Consume stream whose records are fetched, but not committed.
pub(crate) const CONSUMED_PARTITIONS_OPEN: usize = 4;

/// The size of each fetch for a Consume stream. Other partitions wait until it is processed.
pub(crate) const CONSUME_FETCH_BYTES: u32 = 256 << 10;

/// Memory for waiting in one partition of a Consume stream, without records.
pub(crate) const CONSUMED_PARTITION_BYTES: usize = 1 << 10;

/// Records in a response of Consume if the client names no number, as in Kafka.
pub(crate) const CONSUMED_RECORDS_DEFAULT: u32 = 500;

/// How long a client may take to commit a response, in milliseconds. With a session's length added,
/// the maximum stays below that of a revocation.
pub(crate) const PROCESSING_MS: std::ops::RangeInclusive<u32> = 1_000..=3_000_000;

/// The same if the client names no time, as in the SDK.
pub(crate) const PROCESSING_MS_DEFAULT: u32 = 300_000;

/// How long an idle partition of a Consume stream waits at its leader in one call.
pub(crate) const CONSUME_WAIT: Duration = Duration::from_secs(5);

/// How long an ending Consume stream may take to store its commits, and then to leave.
pub(crate) const CONSUME_CLOSE: Duration = Duration::from_secs(5);

/// How long a Consume stream keeps undelivered records for a busy client. It then fetches them again,
/// so that its connection does not count as stalled.
pub(crate) const CONSUME_HOLD: Duration = Duration::from_secs(1);
