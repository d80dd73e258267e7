//! Limits of queues, each with its reason.

use std::time::Duration;

use duramen_types::FeatureLevel;

/// Open messages of one queue in one partition. A full ledger examines no further records.
pub const OPEN_MESSAGES_MAX: usize = 1_500_000;

/// Open messages of all queues in one partition. Each takes up to 110 bytes of the log start.
pub const PARTITION_OPEN_MESSAGES_MAX: usize = 2_000_000;

/// Open messages that a queue may have even if other queues have filled the partition.
pub const OPEN_MESSAGES_RESERVED: usize = 100;

/// Open messages that a replica accepts from entries and snapshots: the limit of a partition, and
/// the reserve of 20,000 queues.
pub(crate) const DECODED_MESSAGES_MAX: usize = 2 * PARTITION_OPEN_MESSAGES_MAX;

/// Messages that wait behind busy keys while the leader looks for other keys. Parked messages do
/// not count.
pub const BLOCKED_MESSAGES_MAX: usize = 100_000;

/// Messages that one call takes, settles or shows.
pub const CALL_MESSAGES_MAX: usize = 10_000;

/// Messages that one transaction settles, as in Service Bus. A round cannot pause between them.
pub const COMMIT_MESSAGES_MAX: usize = 100;

/// Bytes of messages in one reply, so that it fits the 4 MiB that gRPC clients accept. A larger
/// message is sent alone.
pub const REPLY_BYTES_MAX: usize = 3 << 20;

/// Bytes of outputs, replies and error texts in one call that settles messages.
pub const SETTLE_BYTES_MAX: usize = 4 << 20;

/// Size of a deliverable message: a value of 16 MiB, and its headers.
pub const MESSAGE_BYTES_MAX: usize = 17 << 20;

/// The same at a feature level. Below level 9, an entry with a copy has less than 16 MiB.
#[must_use]
pub fn message_bytes_max(level: FeatureLevel) -> usize {
    if level >= FeatureLevel::NINE { MESSAGE_BYTES_MAX } else { 12 << 20 }
}

/// Bytes that are kept of a worker's error text.
pub const ERROR_TEXT_BYTES_MAX: usize = 1_024;

/// Length of a worker's name.
pub const WORKER_NAME_BYTES_MAX: usize = 255;

/// Length of the destination that a ledger stores for its job. No topic has a longer name.
pub(crate) const TOPIC_NAME_BYTES_MAX: usize = 255;

/// Length of a setting or a filter. A ledger stores the filter of its job.
pub const SETTING_BYTES_MAX: usize = 1_024;

/// Nested parentheses and negations in a filter. The parser is recursive.
pub(crate) const FILTER_DEPTH_MAX: usize = 32;

/// Records of a partition that the duplicate window reaches back. A new leader reads them again.
pub const DUPLICATE_RECORDS_MAX: u64 = 1_000_000;

/// Above this many open messages in the partition, duplicates are no longer marked, so that marks
/// leave room for messages. A block of marks counts as one message.
pub(crate) const ROOM_FOR_MARKS: usize = PARTITION_OPEN_MESSAGES_MAX / 2;

/// Unsent outputs of a partition. Above this size, messages with outputs cannot be settled.
pub const OUTBOX_BYTES_MAX: u64 = 64 << 20;

/// Destinations whose producer ids a partition keeps while they have no unsent outputs.
pub(crate) const IDLE_ROUTES_MAX: usize = 10_000;

/// Destinations to which a partition sends outputs at the same time.
pub(crate) const SENDS_IN_FLIGHT: usize = 16;

/// Approximate size of a batch of outputs: half of what Kafka's consumers fetch by default.
pub(crate) const SEND_BYTES: usize = 512 << 10;

/// A message that was redriven this often is only redriven again by force.
pub const REDRIVES_MAX: u8 = 3;

/// The shortest lease. A commit must take much less time.
pub const LEASE_MIN: Duration = Duration::from_secs(1);

/// The longest lease, as in SQS. A worker can extend it again.
pub const LEASE_MAX: Duration = Duration::from_secs(12 * 60 * 60);

/// Shortest time between two searches for expired leases. A search visits all leases.
pub(crate) const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a call waits beyond its deadline while its queue examines undeliverable records.
pub const EXAMINE_GRACE: Duration = Duration::from_secs(2);

/// A record of the tier gets a new [`EXAMINE_GRACE`] if no call has missed it for this long.
pub(crate) const TIER_WAIT_KEPT: Duration = Duration::from_secs(10);

/// The most that the time between two misses takes from that grace. In a longer pause, no call waited.
pub(crate) const TIER_WAIT_STEP_MAX: Duration = Duration::from_millis(200);

/// Work in each phase of a round: about ten milliseconds. One unit is a message, a KiB that is read
/// or sent, or 64 bytes of the entry.
pub(crate) const PHASE_WORK: usize = 16 << 10;

/// Comparisons of a header's name that take as long as one unit of that work.
pub(crate) const COMPARISONS_PER_WORK: usize = 256;

/// Opened batches are discarded after one to two such intervals without a use.
pub(crate) const CACHE_INTERVAL: Duration = Duration::from_secs(1);

/// Size of a decompressed batch. The broker accepts no larger ones from producers.
pub(crate) const OPENED_BATCH_BYTES: usize = 64 << 20;

/// A page of a backup ends after this many bytes, so that its entry has an ordinary size.
pub(crate) const PAGE_BYTES: usize = 512 << 10;

/// A page also ends after this many bytes of ledger entries were read for it.
pub(crate) const PAGE_READ_BYTES: usize = 32 << 20;

/// Memory of the records in a page. Its outputs must fit one produce request.
pub(crate) const PAGE_RECORD_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (4 << 20);

/// Open messages of a restored partition: its limit, and the reserve of 10,000 queues. As many
/// further queues can use their reserve before a replica would reject the state.
pub(crate) const RESTORED_MESSAGES_MAX: usize =
    PARTITION_OPEN_MESSAGES_MAX + 10_000 * OPEN_MESSAGES_RESERVED;

/// Offsets, totals and producer ids in a backup: nine years of a million records per second. Sums
/// of such numbers do not overflow.
pub const RESTORED_COUNT_MAX: u64 = 1 << 48;

/// How long the only active worker may have neither a call nor a lease before another one takes over.
pub(crate) const ACTIVE_WORKER_GRACE: Duration = Duration::from_secs(5);

/// How long a claim on dead letters keeps other callers from them. It ends if its node dies.
pub(crate) const CLAIM_TIME: Duration = Duration::from_secs(20);

/// Dead letters of one claim. After a failure, that many can be passed on twice.
pub(crate) const CLAIM_MESSAGES: usize = 1_000;

/// How long a priority queue delays deliveries to read its backlog. Then it delivers the best message
/// that it knows, before calls give up.
pub(crate) const READ_AHEAD_TIME: Duration = Duration::from_millis(1_800);

/// Ready messages that a queue opens to count them exactly. Retention never deletes open messages.
pub(crate) const SURVEYED_MESSAGES: usize = 1_000;

/// The same in a queue with a time to live, which ends them.
pub(crate) const SURVEYED_EXPIRING_MESSAGES: usize = 100_000;

/// Failures after which a message with unlimited deliveries lets others pass.
pub(crate) const YIELDING_FAILURES: u16 = 3;

/// It then waits for this many milliseconds, doubled for each failure: from 80 ms on.
pub(crate) const YIELDING_BASE_MS: i64 = 10;

/// The most doublings, which give 41 s.
pub(crate) const YIELDING_DOUBLINGS: u16 = 12;

/// Ready messages that are searched for one with fewer failures. With more, the failing one always yields.
pub(crate) const YIELDING_SEARCH: usize = 100;

/// Length of a session's name: the 128 characters of Service Bus in most alphabets.
pub const SESSION_NAME_BYTES_MAX: usize = 256;

/// Size of a session's state, as in Service Bus.
pub const SESSION_STATE_BYTES_MAX: usize = 256 << 10;

/// A session with a lock or a state takes as much of the log start as this many open messages.
pub(crate) const SESSION_WEIGHT: usize = 4;

/// Above this many open messages in the partition, no further session gets a state.
pub(crate) const ROOM_FOR_STATES: usize = PARTITION_OPEN_MESSAGES_MAX / 10 * 8;

/// Above this many, queues with sessions examine no records, so that sessions can still be locked.
pub(crate) const ROOM_FOR_SESSION_MESSAGES: usize = PARTITION_OPEN_MESSAGES_MAX / 10 * 9;

/// Locked sessions of a queue in a partition. The search for a free session passes all of them.
pub const LOCKED_SESSIONS_MAX: usize = 10_000;

/// Names of sessions in one reply.
pub const LISTED_SESSIONS: usize = 1_000;

/// Size of all states of a queue in a partition, above which none grows. Retention copies them forward.
pub(crate) const STATES_BYTES: u64 = 1 << 30;

/// Ended locks whose tokens a leader remembers, for the seconds that a call can be late.
pub(crate) const ENDED_LOCKS: usize = 4_096;

/// How often a queue checks whether the tier has delivered its records.
pub const COLD_INTERVAL: Duration = Duration::from_millis(20);

/// How often a message is forwarded, as in Service Bus. This ends cycles.
pub const FORWARD_HOPS: i64 = 4;

/// Unsent outputs for one topic above which forwarding to it waits: two requests.
pub(crate) const FORWARDED_BYTES: u64 = 4 * SEND_BYTES as u64;

/// A copy that must wait asks again after at most this time.
pub(crate) const COPY_RETRY: Duration = Duration::from_secs(1);

/// Bytes of rules that take at most as much of the log start as an open message.
pub(crate) const RULE_BYTES_PER_MESSAGE: usize = 100;

/// Size of a queue's rules in open messages, with the former ones that its backlog needs: twice
/// what it can have at a time.
pub(crate) const RULES_LOAD: usize =
    2 * duramen_types::label::RULES_BYTES_MAX / RULE_BYTES_PER_MESSAGE;

/// Above this many open messages in the partition, only current rules are added. The 64 MiB of a
/// cluster's labels still fit.
pub(crate) const ROOM_FOR_RULES: usize = DECODED_MESSAGES_MAX - 700_000;

/// The work of rules that counts as one request. It takes about a millisecond.
pub(crate) const RULE_WORK_PER_REQUEST: usize = 256 << 10;
