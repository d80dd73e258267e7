//! Limits and timings of the broker, each with its reason.

mod background;
mod fetch;
mod outputs;
mod queues;
mod schemas;
mod tier;

use std::time::Duration;

pub use duramen_node::limits::*;
pub use duramen_raft::limits::CLOCK_TOLERANCE;

pub use self::background::*;
pub use self::fetch::*;
pub use self::outputs::*;
pub use self::queues::*;
pub use self::schemas::*;
pub use self::tier::*;

/// Bytes of batches in one produce request.
pub const PRODUCE_BYTES_MAX: usize = 64 << 20;

/// The same below feature level 8, where nodes accept only smaller messages from each other.
pub const PRODUCE_BYTES_BEFORE_EIGHT: usize = 16 << 20;

/// How long a produce request may take if it does not specify a timeout.
pub const PRODUCE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Longest timeout of a produce request.
pub const PRODUCE_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// Bytes of batches that may be waiting or in flight in one partition. Producers with more are
/// asked to slow down.
pub const PARTITION_BYTES_MAX: usize = 64 << 20;

/// Additional bytes for producers that have been rejected before. Otherwise, some producers could
/// always get in first, and others would wait forever.
pub const PARTITION_BYTES_RESERVED: usize = 32 << 20;

/// A producer that has been rejected for this long may use half of the reserve. The usable part
/// approaches the whole reserve with time.
pub const REFUSED_HALF: Duration = Duration::from_secs(2);

/// Requests that may be waiting in one partition.
pub const PARTITION_REQUESTS_MAX: usize = 8_192;

/// Bytes of batches in one entry. A single larger batch gets its own entry. An entry has fixed
/// costs, so entries are large, but not so large that their messages must be assembled from several
/// HTTP/2 frames.
pub const ENTRY_BYTES: usize = 2 << 20;

/// A request of at least this size that fills an entry alone is not copied. It then occupies the
/// buffer in which it was received, of which it fills at least half.
pub const KEPT_IN_PLACE_MIN: usize = ENTRY_BYTES / 2;

/// Entries in flight per partition. Meanwhile, arriving batches are gathered into the next entry.
pub const ENTRIES_IN_FLIGHT: usize = 4;

/// While a node has this many entries in flight, a partition's small entry waits for the previous
/// one. Entries cost the same whatever their size, so more of them would only queue for the CPU.
pub const BUSY_NODE_ENTRIES: usize = 16;

/// An entry counts for that no longer than this. Later, it probably waits for a lost node.
pub const BUSY_ENTRY_TIME: Duration = Duration::from_millis(500);

/// Small entries that a busy node proposes before it runs its other tasks again. It also counts as
/// busy while all these turns are taken. Values from 4 to 32 perform alike.
pub const BUSY_NODE_TURNS: usize = 16;

/// A turn that takes this long has waited for the processor: several entries were ahead of it.
pub const SLOW_TURN: Duration = Duration::from_micros(300);

/// A node counts as busy for this long after such a turn.
pub const BUSY_AFTER_TURN: Duration = Duration::from_millis(20);

/// An entry of this size is not small: its bytes cost about as much as the entry itself.
pub const SMALL_ENTRY_BYTES: usize = 64 << 10;

/// How long the counts in a description of the cluster are used again, for each full thousand of
/// partitions. Counting them takes about a millisecond.
pub const COUNTS_KEPT_PER_THOUSAND: Duration = Duration::from_millis(25);

/// How often a leader checks whether its own disk has caught up. While the disk is too far behind,
/// no entries are proposed. This is much shorter than the syncs that the leader waits for.
pub const DISK_PAUSE: Duration = Duration::from_millis(5);

/// How long a client should wait before it retries a request to a saturated partition.
pub const OVERLOADED_RETRY: Duration = Duration::from_millis(50);

/// How long a client should wait before it retries while a leader is being elected.
pub const NO_LEADER_RETRY: Duration = Duration::from_millis(100);

/// How often a connection of a sick node checks whether the node is cut off.
pub const CUT_OFF_INTERVAL: Duration = Duration::from_secs(1);

/// How long routes still list an unreachable node, as Kafka does. librdkafka destroys its state for
/// a node that is not listed, and can hang if that node is still a leader or a coordinator.
pub const ABSENT_NODE_LISTED: Duration = Duration::from_secs(9);

/// Free space below which leaders reject new records. Followers use half of this reserve for
/// entries in flight; the other half is for trimming, elections and restarts.
pub const DISK_RESERVE_BYTES: u64 = 256 << 20;

/// Size of the batches that a node builds for clients. Larger ones would not be stored faster.
pub const PUBLISH_BATCH_BYTES: usize = 1 << 20;

/// Producer ids that a node keeps for such batches: two for each partition of a large cluster.
pub const IDLE_PRODUCERS_MAX: usize = 20_000;

/// How long a node reuses such an id. A partition remembers a producer for at least five minutes.
pub const IDLE_PRODUCER_LIFE: Duration = Duration::from_secs(120);

/// Producer ids that a node allocates at a time.
pub const PRODUCER_BLOCK: u64 = 1_000;

/// Decompressed bytes of one batch. Clients accept batches of up to twice this size, so every
/// stored batch is readable.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Records in one batch. This bounds the work of checking it.
pub const BATCH_RECORDS_MAX: u32 = 4 << 20;

/// Decompressed bytes of all batches in one request: 32 times the default of a producer's bytes in
/// flight. This limits the work that a small request can cause.
pub const OPENED_BYTES_MAX: usize = 1 << 30;

/// Requests that decompress to no more than this are checked on the thread that received them: it
/// takes a few tenths of a millisecond, about as long as other requests may be delayed.
pub const OPENED_IN_PLACE_BYTES: usize = 256 << 10;

/// Requests of at most this size are checked on the thread that received them, even if they are not
/// compressed: twice the size of the requests that our clients send by default.
pub const REQUEST_CHECKED_IN_PLACE_BYTES: usize = 4 << 20;

/// Larger requests that are checked at the same time; the others wait. Each check takes a
/// processor, and up to 64 MiB of memory for the window of a zstd payload.
pub const LARGE_CHECKS_MAX: usize = 2;

/// Number of reads that decompress batches at the same time. Each needs a processor, and up to 64
/// MiB for the records of a batch.
pub const OPENING_READS_MAX: usize = 2;

/// Effects of commands that the coordinator of a shard has not processed yet. If there are more, it
/// checks all of its groups instead.
pub const GROUP_EFFECTS_MAX: usize = 100_000;

/// Proposals in flight per coordinator of a shard.
pub const GROUP_PROPOSALS_MAX: usize = 128;

/// How many of these proposals may be assignments of partitions. The others are left for members
/// and groups that have timed out.
pub const GROUP_PLANS_MAX: usize = 64;

/// A coordinator that has not run for this long was paused. This is the shortest session.
pub const COORDINATOR_PAUSE: Duration = Duration::from_secs(1);

/// How long a coordinator removes no members after a pause, so that it can read waiting heartbeats
/// and members can reconnect.
pub const COORDINATOR_PAUSE_GRACE: Duration = Duration::from_secs(2);

/// Pauses that may postpone one removal. The coordinator could read heartbeats after each of them.
pub const COORDINATOR_PAUSES_MAX: usize = 3;

/// Plans that a coordinator computes at once, and likewise descriptions of large groups. Each uses
/// a thread and may keep a copy of its group.
pub const GROUP_COMPUTATIONS_MAX: usize = 4;

/// How often a waiting call of a group checks that its coordinator still has a majority.
pub const COORDINATOR_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a coordinator checks for unused groups.
pub const GROUP_RETIRE_INTERVAL: Duration = Duration::from_secs(60);

/// Memory for a compiled pattern, in bytes.
pub const PATTERN_COMPILED_BYTES_MAX: usize = 1 << 20;

/// Characters of an unknown topic's name that an error contains: no topic has a longer name.
pub const SHOWN_NAME_CHARS: usize = 249;

/// Work for the classes of a new pattern: tens of milliseconds. It is enough for four classes of all
/// characters that ignore case.
pub const PATTERN_STEPS_MAX: usize = 150_000;

/// Session timeout of a member that does not specify one, in milliseconds.
pub const SESSION_MS: u32 = 10_000;

/// Revocation timeout of a member that does not specify one, in milliseconds.
pub const REVOCATION_MS: u32 = 60_000;

/// How long the first heartbeat of a Kafka consumer waits for its partitions. Otherwise, the
/// consumer would get them with the second heartbeat.
pub const FIRST_ASSIGNMENT_WAIT: Duration = Duration::from_secs(1);

/// Requests in flight per member. After that, the member's stream is not read.
pub const MEMBER_REQUESTS_MAX: usize = 32;

/// Offsets in one commit or reset.
pub const COMMIT_OFFSETS_MAX: usize = 10_000;

/// Memory for the members of a shard's classic groups, in bytes. They are in the coordinator's
/// memory before they are replicated. Thousands of groups need less than 1 KiB for each member.
pub const CLASSIC_BYTES_MAX: usize = 64 << 20;

/// How long a new member waits until the members of a classic group have switched to its protocol.
/// They learn of it with their next heartbeat, which Kafka clients send every three seconds.
pub const MOVE_WAIT: Duration = Duration::from_secs(10);

/// Interval at which a new member checks whether they have switched.
pub const MOVE_LOOK: Duration = Duration::from_millis(100);

/// Partitions of groups whose lag a node reports in its metrics. For others, the lag is only
/// available through the API.
pub const LAG_METRICS_MAX: usize = 20_000;

/// How long a call at any node waits for its partition to have a leader: several elections.
pub const LEADER_WAIT: Duration = Duration::from_secs(5);

/// How long a call that needs the time waits until a majority of the clocks has agreed on it.
pub const CLOCK_AGREEMENT_WAIT: Duration = Duration::from_secs(5);

// Within this time, a node learns that the others cannot reach it, and its routes become too old.
const _: () = assert!(
    duramen_raft::limits::HEALTH_INTERVAL.as_millis() + ROUTES_AGE_MAX.as_millis()
        < APPLIED_WAIT.as_millis()
);

/// Longest delay of a request by its caller's quota. With a longer debt, it is rejected. It is half
/// of the SDK's shortest timeout.
pub const QUOTA_DELAY_MAX: Duration = Duration::from_millis(500);

/// A long wait is split into calls of this length, so that it notices new leaders and partitions.
pub const WAIT_SLICE: Duration = Duration::from_secs(1);

/// How often a node looks for queues that do not follow their policies, which is rare.
pub const POLICIES_INTERVAL: Duration = Duration::from_secs(5);

/// Size of the name and of the pattern of a policy. Both can contain the name of a queue.
pub const POLICY_TEXT_BYTES: usize = 1 << 10;

/// Memory of a compiled part of such a pattern.
pub const POLICY_AUTOMATON_BYTES: usize = 256 << 10;

/// The backtracking limit of a pattern. Above it, the name does not match.
pub const POLICY_BACKTRACKS: usize = 100_000;

/// Calls that a partition's dispatcher holds. As many again may wait for their turn.
pub const DISPATCHER_CALLS_MAX: usize = 16_384;

/// Partitions that one call about a queue asks at the same time.
pub const PARTITIONS_IN_PARALLEL: usize = 128;

/// Partitions that a worker's call tries in turn before it watches all of them.
pub const FIRST_CHOICES: usize = 4;

/// Pause before a call watches a partition again whose message it did not get.
pub const WATCH_AGAIN: Duration = Duration::from_millis(5);

/// Pause before outputs are sent again after an error.
pub const OUTPUT_RETRY: Duration = Duration::from_millis(250);

/// Calls with replies of workers that one partition has in flight. Further replies are discarded.
pub const REPLY_CALLS: usize = 256;

/// How long the last command of a transaction waits for the first one of the next.
pub const TRANSACTION_FINISH_DELAY: Duration = Duration::from_millis(100);

/// How often coordinators look for transactions that have timed out or have not finished.
pub const TRANSACTION_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A participant asks the coordinator about a transaction that stays open for this long. The answer
/// only matters after a recovery, or after a very late message.
pub const TRANSACTION_INQUIRY_INTERVAL: Duration = Duration::from_secs(5);

/// Transactions that a node finishes or asks about in the background at the same time.
pub const TRANSACTIONS_IN_PARALLEL: usize = 256;

/// Unfinished transactions that a shard lists for `duramen txn list`, the oldest first.
pub const LISTED_TRANSACTIONS_MAX: usize = 250;

/// Dispatchers of a node that run a round at the same time. Each may open a batch of 64 MiB.
pub const ROUNDS_IN_PARALLEL: usize = 8;

/// While disks are short of space, a partition copies its open messages only if it has at most this
/// many. Their copies then free much more than they take.
pub const FEW_OPEN_MESSAGES: usize = 100;

/// Partitions that a waiting worker watches at the same time. It asks the others once a second.
pub const PARTITIONS_WATCHED: usize = 1_024;

/// How often a long call checks its caller's identity and permissions, if they may have changed.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of permissions that one call remembers. A call with more is ended by a change of the
/// permissions, and its client retries.
pub const REMEMBERED_GRANTS_MAX: usize = 20_000;

/// The memory for the remembered permissions of all calls, with the same effect beyond it.
pub const REMEMBERED_BYTES_MAX: usize = 32 << 20;

/// The memory for a remembered permission, without its name.
pub const GRANT_BYTES: usize = 96;

/// How long the keys for JWTs stay valid if they cannot be loaded again. The issuer may have
/// withdrawn one. Most tokens from before an outage of the issuer expire within this time anyway.
pub const TOKEN_KEYS_LIFETIME: Duration = Duration::from_secs(3600);

/// How long a login waits to be checked. It is below the time that a connection has to log in.
pub const LOGIN_WAIT: Duration = Duration::from_secs(5);

/// A proxy sends the calls of many users over one connection. Beyond this many, the connection
/// counts only for those with open calls.
pub const USERS_COUNTED_PER_CONNECTION: usize = 16;

/// The time to which the limits of the audit log apply. An identical event is written once in it.
pub const AUDIT_WINDOW: Duration = Duration::from_secs(10);

/// The number of audit events of one kind in a window, so that a flood cannot fill the disk.
pub const AUDIT_EVENTS_MAX: usize = 1000;

/// The share of one user at one address in those events.
pub const AUDIT_CALLER_EVENTS_MAX: usize = 100;

/// The different administrative operations of one user in a window. Further ones must be retried,
/// because they would be missing from the audit log.
pub const AUDIT_USER_ACTS_MAX: usize = 5000;

/// The length of an audit event's text, which contains names from requests.
pub const AUDIT_TEXT_BYTES_MAX: usize = 1024;

/// Default for the bytes per second that the balancer moves: about half of a gigabit link.
pub const BALANCE_BYTES_PER_SECOND: u64 = 64 << 20;

/// Moves of replicas that a described plan shows. Later ones would be outdated before their turn.
pub const PLANNED_MOVES_SHOWN: usize = 200;

/// Descriptions of the balance that a node makes at the same time. Each holds the reports of all
/// nodes and occupies a thread.
pub const PLANS_IN_PARALLEL: usize = 2;

/// How long a report waits for another node or the file system. `doctor` waits three times as long.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Topics in a page of a backup's catalog: less than a megabyte, with all settings.
pub const CATALOG_PAGE_TOPICS: usize = 250;

/// Size of the labels in such a page. It has room for many topics with the largest labels.
pub const CATALOG_PAGE_LABEL_BYTES: usize = 1 << 20;

/// A page of exported users, keys, ACLs and quotas ends after this size. Each item is smaller.
pub(crate) const SECURITY_PAGE_BYTES: usize = 1 << 20;

/// Steps of restores that a node executes at the same time. Each holds a request in memory.
pub const RESTORE_STEPS_IN_PARALLEL: usize = 8;

/// Restored bytes on a disk that wait for their upload or trim. More would not speed up the uploads.
pub const RESTORE_HELD_BYTES_MAX: u64 = 2 << 30;

/// How often a restore through the tier asks the nodes for their space. They measure it as often.
pub const RESTORE_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// How long restored batches wait for space before the client must send them again.
pub const RESTORE_ROOM_WAIT: Duration = Duration::from_secs(2);

/// How long restored records wait for a full object. A small disk may have no room for one.
pub const RESTORE_UPLOAD_DELAY_MS: u64 = 1_000;
