//! Limits and defaults of the client, with their reasons.

use std::time::Duration;

/// Default time limit for a call, including retries.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Default time limit for the delivery of a record.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// The time limit of a call is divided by this number to get the time limit for each node.
pub(crate) const ATTEMPTS_PER_CALL: u32 = 3;

/// Time limit for describing the cluster or a topic. Nodes do this from memory, so a slower one is
/// skipped.
pub(crate) const DESCRIBE_ATTEMPT: Duration = Duration::from_secs(1);

/// How often producers and consumers look for new partitions. Producers disagree about the partition
/// of a key until all have looked, so this is much shorter than Kafka's five minutes.
pub(crate) const GROWTH_INTERVAL: Duration = Duration::from_secs(10);

/// How long the client checks whether an administrative call without a response was successful.
/// This is longer than an election, and longer than the distribution of new metadata.
pub(crate) const LOOK_UP: Duration = Duration::from_secs(3);

/// If a leader has not responded to any request for this long, the client asks other nodes for the
/// leader. A frozen leader does not break its connections, and an election takes about a second.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);

/// Shortest delay between two attempts. It is doubled with each failure.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Longest delay between two attempts. An election takes about a second, and longer delays would
/// prolong the outage for the client.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Longest delay of a producer after a node was overloaded. Retrying too early takes capacity from
/// requests that would be accepted.
pub(crate) const OVERLOADED_WAIT_MAX: Duration = Duration::from_secs(2);

/// After this many consecutive errors about damaged replicas, the client gives up, because no
/// replica is intact.
pub(crate) const DAMAGED_ANSWERS_MAX: u32 = 12;

/// Number of retries after a node reports an unknown topic. A node that has just started may not
/// know the topic yet.
pub(crate) const UNKNOWN_TOPIC_RETRIES: u32 = 3;

/// Number of redirects to another leader that are followed immediately. Later ones are delayed.
pub(crate) const REDIRECTS_AT_ONCE: u32 = 3;

/// Number of rejected joins that are not reported, because the coordinator's election may still be
/// in progress.
pub(crate) const UNREPORTED_JOINS: u32 = 10;

/// Default time for which a batch waits for more records.
pub(crate) const LINGER: Duration = Duration::from_millis(5);

/// Default size of a batch: slightly less than the server's default `max.message.bytes`.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// Maximum size of a batch of several records for all options. Nodes of every version accept it.
pub(crate) const BATCH_BYTES_LIMIT: usize = 16 << 20;

/// Maximum size of a record for all options.
pub(crate) const RECORD_BYTES_LIMIT: usize = 64 << 20;

/// Default limit for the size of a producer's records in flight.
pub(crate) const IN_FLIGHT_BYTES: usize = 32 << 20;

/// Maximum number of requests in flight per partition. Servers remember this many for each
/// producer.
pub(crate) const REQUESTS_IN_FLIGHT: usize = 5;

/// Maximum size of the batches in one request. A larger batch is sent alone. Servers write at most
/// this much in one log entry.
pub(crate) const REQUEST_BYTES: usize = 2 << 20;

/// Maximum number of batches in one request.
pub(crate) const REQUEST_BATCHES: usize = 2_048;

/// How much longer to wait for the response than the node may take.
pub(crate) const ANSWER_GRACE: Duration = Duration::from_secs(1);

/// A node counts as busy while this many requests wait for its response.
pub(crate) const BUSY_STREAM_REQUESTS: usize = 16;

/// A batch of this size is not small: its bytes cost a node about as much as its request.
pub(crate) const SMALL_BATCH_BYTES: usize = 64 << 10;

/// Maximum number of queued requests per node.
pub(crate) const STREAM_QUEUE: usize = 16;

/// Default buffer size of a consumer, for all of its partitions.
pub(crate) const BUFFER_BYTES: usize = 32 << 20;

/// Minimum credit of a partition, even if many share the buffer.
pub(crate) const CREDIT_BYTES_MIN: u64 = 64 << 10;

/// Maximum credit of a partition. More does not make a replay faster.
pub(crate) const CREDIT_BYTES_MAX: u64 = 8 << 20;

/// Target size of a fetch response.
pub(crate) const FETCH_BYTES: u64 = 1 << 20;

/// How late the runtime's timers fire on average. A batch that lingers sets its timer that much earlier.
pub(crate) const TIMER_DELAY: Duration = Duration::from_millis(1);

/// Responses of a shared stream that wait for the task of their partition. Its credit limits their bytes.
pub(crate) const SHARED_FETCH_QUEUE: usize = 1024;

/// Maximum number of queued messages to a fetch stream: its start and credit grants.
pub(crate) const CREDIT_QUEUE: usize = 4;

/// Maximum decompressed size of a batch.
pub(crate) const DECOMPRESSED_BYTES: usize = 128 << 20;

/// Maximum number of cached coordinators.
pub(crate) const COORDINATORS_KNOWN_MAX: usize = 4_096;

/// Default session timeout of a group member, the same as the server's.
pub(crate) const SESSION: Duration = Duration::from_secs(10);

/// Default time limit for releasing revoked partitions, the same as the server's.
pub(crate) const REVOCATION: Duration = Duration::from_secs(60);

/// Default interval of commits in a group consumer: after a crash, one second of work is repeated.
pub(crate) const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Default limit for the processing time of a record.
pub(crate) const PROCESSING: Duration = Duration::from_secs(300);

/// Default limit for records in a group consumer that are unprocessed or wait for an earlier one.
pub(crate) const UNPROCESSED_MAX: usize = 10_000;

/// Default time limit for closing a group consumer.
pub(crate) const CLOSE_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of unread events of a group consumer.
pub(crate) const EVENTS_MAX: usize = 1_024;

/// Maximum number of callers that wait for a commit.
pub(crate) const COMMIT_WAITERS: usize = 64;

/// Maximum number of queued messages to a coordinator.
pub(crate) const MEMBER_QUEUE: usize = 64;

/// Maximum number of unanswered heartbeats.
pub(crate) const HEARTBEATS_MAX: usize = 32;

/// If the coordinator does not respond within this time, the member opens a new stream. A quarter
/// of the session timeout is used if it is longer.
pub(crate) const MEMBER_SILENCE: Duration = Duration::from_secs(1);

/// How often a group member checks its state if nothing is due.
pub(crate) const MEMBER_TICK: Duration = Duration::from_millis(100);

/// Maximum number of partitions in one commit. Even with the longest names, it fits into one
/// message.
pub(crate) const COMMIT_PARTITIONS_MAX: usize = 2_000;

/// A batch of a pipeline ends at this size. The outputs of a commit may be eight times as large.
pub(crate) const PIPELINE_BATCH_BYTES: usize = 1 << 20;

/// Maximum size of the offsets in one administrative request about a group. Servers accept twice as
/// much.
pub(crate) const GROUP_REQUEST_BYTES: usize = 512 << 10;

/// Messages that servers accept in one call to a queue.
pub(crate) const CALL_MESSAGES: usize = 10_000;

/// Bytes of messages that servers return in one response.
pub(crate) const RECEIVE_BYTES: usize = 3 << 20;

/// Bytes of outputs, replies and errors that servers accept in one call.
pub(crate) const SETTLE_BYTES: usize = 4 << 20;

/// Bytes that servers keep of a handler's error.
pub(crate) const ERROR_TEXT_BYTES: usize = 1_024;

/// Length of a worker's name that servers accept.
pub(crate) const WORKER_NAME_BYTES: usize = 255;

/// The shortest lease that servers grant.
pub(crate) const LEASE_MIN: Duration = Duration::from_secs(1);

/// The longest lease that servers grant.
pub(crate) const LEASE_MAX: Duration = Duration::from_hours(12);

/// The longest wait for messages that servers accept.
pub(crate) const RECEIVE_WAIT_MAX: Duration = Duration::from_secs(60);

/// The longest wait for a reply that servers accept.
pub(crate) const REPLY_WAIT_MAX: Duration = Duration::from_secs(300);

/// How long a worker's call waits for messages. A stopping worker waits for its last call, because
/// canceling the call could leave messages leased.
pub(crate) const WORKER_WAIT: Duration = Duration::from_secs(1);

/// Time limit for the first attempt to settle messages: longer than an election.
pub(crate) const SETTLE_ATTEMPT: Duration = Duration::from_secs(2);

/// Renewals within the length of a session's lock. A failed one leaves time for another attempt.
pub(crate) const RENEWALS_PER_LOCK: u32 = 3;

/// How often the leaders of a queue are looked up, and how long a silent node is avoided. Nodes
/// forward calls to a queue, so no error reveals a new leader.
pub(crate) const ROUTES_INTERVAL: Duration = Duration::from_secs(5);

/// Messages that a worker takes in a row from the heaviest of several topics. More would make the
/// weights hold only over long periods.
pub(crate) const TURN_MESSAGES: usize = 64;

/// By default, a worker prefetches what its handlers finish in this time: several slow commits.
pub(crate) const PREFETCH_TIME: Duration = Duration::from_millis(50);

/// Limit of the default prefetch, unless two batches are larger. Twenty workers then prefetch 40 %
/// of the default `max.in.flight`, which leaves room for their unsent outcomes.
pub(crate) const PREFETCH_MESSAGES: usize = 200;

/// With the default prefetch, a message that has waited this long for a handler is released instead
/// of extended.
pub(crate) const PREFETCHED_AGE_MAX: Duration = Duration::from_secs(1);

/// A worker receives no messages while its unsent outputs have this size.
pub(crate) const UNSENT_BYTES: usize = 64 << 20;

/// Default number of messages in one call of a batch handler.
pub(crate) const BATCH_MESSAGES: usize = 500;

/// Limit of a worker's concurrency: the largest `max.in.flight` that servers accept.
pub(crate) const CONCURRENCY_LIMIT: usize = 100_000;

/// Default time limit of a handler.
pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_hours(1);

/// Replaces longer time limits, which could overflow the clock.
pub(crate) const FOREVER: Duration = Duration::from_hours(365 * 24);

/// The topics of one producer. Each has a task that looks for new partitions.
pub(crate) const PRODUCER_TOPICS_MAX: usize = 10_000;

/// How often a consumer that is asked whether it is idle looks at its pending fetches.
pub(crate) const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A call that takes this long is logged as a warning. Most changes of leader take less.
pub(crate) const SLOW_CALL: Duration = Duration::from_secs(2);

/// Minimum interval between such warnings about one node, because an outage delays many calls.
pub(crate) const SLOW_CALL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Default number of handlers of `run_keyed`: about the size of a pool of database connections.
pub(crate) const KEYED_CONCURRENCY: usize = 16;

/// Default delay before a failed handler runs again. It limits the load on a failing service.
pub(crate) const KEYED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often `run_keyed` looks for revoked and lost partitions: a tenth of the shortest session.
pub(crate) const KEYED_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Partitions that a copy transfers at once. They share the default buffer sizes.
pub(crate) const COPY_PARTITIONS: usize = 8;

/// Retries of a copy, besides one for each partition that forgets its producer. Each late request of
/// an earlier run can fail one attempt.
pub(crate) const COPY_RETRIES: usize = REQUESTS_IN_FLIGHT;

/// Records of a copy that wait for their acknowledgement.
pub(crate) const COPY_DELIVERIES: usize = 64 << 10;

/// A call fails after this many rejections of its credentials, or failures of TLS on this many
/// nodes. One node alone may be misconfigured or may not know a new user yet.
pub(crate) const LOGIN_ATTEMPTS: usize = 3;

/// How long a provider has to replace credentials that have stopped working. A new password is
/// usually distributed just after it was set.
pub(crate) const PROVIDER_WAIT: Duration = Duration::from_secs(5);

/// How often a worker asks for leaders that it may not see. The nodes audit each denial.
pub(crate) const DENIED_ROUTES_INTERVAL: Duration = Duration::from_secs(600);

/// How often a consumer with a rack asks the leader where to read. A follower may not know that it
/// has fallen behind.
pub(crate) const RACK_RECHECK: Duration = Duration::from_secs(30);
