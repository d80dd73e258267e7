//! Limits and timings of the node, each with its reason.

use std::time::Duration;

/// A replica that has not heard from its leader for this long, a few elections, no longer refers
/// clients to this leader. If no other leader can be elected, it would do so forever.
pub const LEADER_SILENCE: Duration = Duration::from_secs(3);

/// How long a call waits until this node has the metadata that the call requires.
pub const METADATA_WAIT: Duration = Duration::from_secs(10);

/// How long after its last response a connection to the metadata leader is used again. An idle one
/// may have broken unnoticed, and would delay a change by seconds.
pub const PROPOSE_CONNECTION_REUSE: Duration = Duration::from_secs(2);

/// How long a metadata change is retried.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Raft groups that a node creates at the same time.
pub const GROUPS_CREATED_AT_ONCE: usize = 64;

/// How long the node waits for the leader of such a group before it creates the next one.
pub const FIRST_LEADER_WAIT: Duration = Duration::from_secs(1);

/// How long the creation of a partition's Raft group waits for the logs of replicas whose nodes are
/// up, once a majority of the logs exist. Creating a log takes milliseconds, so a node that needs
/// longer has a full or broken disk.
pub const GROUP_CREATOR_WAIT: Duration = Duration::from_secs(3);

/// Replicas and Raft groups that one metadata command marks as formed. With hundreds of thousands
/// of replicas, a single command would exceed the size of an entry.
pub const MARKS_MAX: usize = 10_000;

/// How long the creation of a topic waits for its partitions to be formed.
pub const FORM_WAIT: Duration = Duration::from_secs(5);

/// Replicas opened at the same time.
pub const OPENED_IN_PARALLEL: usize = 16;

/// New logs that share a thread and the sync of their parent directory.
pub const LOGS_CREATED_TOGETHER: usize = 32;

/// A single node is not ready for this long after a node of another cluster considered it a member
/// of its cluster. Lost links are reopened every second.
pub const CLAIM_TIME: Duration = Duration::from_secs(10);

/// For this long after its start, a node assumes that unreachable nodes of its partitions are
/// starting, too, and is not ready.
pub const READY_PEERS_WAIT: Duration = Duration::from_secs(5);

/// How long partitions without a leader keep a starting node from being ready. A partition whose
/// replicas are damaged on a majority of its nodes never gets a leader, but the others can be
/// served.
pub const READY_LEADERS_WAIT: Duration = Duration::from_secs(60);

/// How often a starting node asks the other nodes again.
pub const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(100);

/// How often a starting node logs what it is waiting for.
pub const BOOTSTRAP_NOTICE: Duration = Duration::from_secs(5);

/// Timeout of a call during the bootstrap.
pub const BOOTSTRAP_CALL: Duration = Duration::from_secs(2);

/// Addresses that a node asks in one search. A cluster has fewer nodes.
pub const LOCATE_ADDRESSES_MAX: usize = 1_000;

/// Largest number of voters in the metadata group. All other nodes are learners.
pub const METADATA_VOTERS_MAX: usize = 5;

/// A node that has been silent for this long is considered dead. This is longer than a restart.
/// Then a live node replaces it as a voter of the metadata group, and another machine can join with
/// its id.
pub const DEAD_NODE_AFTER: Duration = Duration::from_secs(30);

/// Entries that a replica may lack to be in sync or to become a voter. About as many are in flight.
pub const PROMOTE_LAG_MAX: u64 = 64;

/// A new replica only becomes a voter if it has responded within this time, which is a few
/// heartbeats.
pub const PROMOTE_SILENCE_MAX: Duration = Duration::from_secs(1);

/// How long the leader waits for a promoted replica that has fallen behind again. After that, the
/// voters change without waiting, so that the replica can be replaced as well.
pub const PROMOTE_WAIT: Duration = Duration::from_secs(60);

/// How long a node waits for the allocation of an unknown producer id to arrive. This covers an
/// election of the metadata group and some heartbeats.
pub const ISSUED_WAIT: Duration = Duration::from_secs(2);

/// Timeout for asking another node to transfer the leadership of a partition.
pub const LEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for asking another node which offsets of its partitions are readable.
pub const BOUNDS_TIMEOUT: Duration = Duration::from_secs(2);

/// Partitions in one such request.
pub const BOUNDS_QUERIES_MAX: usize = 10_000;

/// Files that a replica may have open at the same time: the head of its log, its newest segment
/// twice (with and without the page cache), and the previous segment until it is synced.
pub const FILES_PER_REPLICA: usize = 4;

/// The smallest pool of files that any number of logs can share. It must also hold the files that
/// are being read or written, which cannot be closed.
pub const FILE_POOL_MIN: usize = 512;

/// Replicas on a node whose logs share a pool of files. They take 12 GiB of memory.
pub const POOLED_REPLICAS_MAX: usize = 100_000;

/// Open files that neither replicas nor clients may use. They are for listeners, 64 connections for
/// HTTP, 32 new ones to the peer listener, connections between nodes, and files that are only open
/// while they are written (votes, snapshots, indexes).
pub const FILES_RESERVED: usize = 192;

/// Connections of clients for which replicas leave enough files.
pub const CONNECTIONS_MIN: usize = 64;

/// Largest number of client connections. Each one uses memory, even if its client is idle.
pub const CONNECTIONS_MAX: usize = 10_000;

/// Pause before a call or a ledger entry is repeated because the partition has no leader.
pub const FORWARD_RETRY: Duration = Duration::from_millis(25);

/// How long a leader may take for a call, beyond the wait that the call asks for.
pub const LEADER_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Leaders that a node remembers from redirects. It forgets all of them when there are more.
pub const LEADERS_REMEMBERED: usize = 100_000;

/// Maximum age of the metadata by which a node routes messages.
pub const ROUTES_AGE_MAX: Duration = Duration::from_millis(1_500);

/// Maximum age of the metadata by which a node says that something does not exist. It outlasts an
/// election.
pub const DENIAL_AGE_MAX: Duration = Duration::from_secs(5);

/// How long a change of permissions or routes waits until the other nodes have applied it. This is
/// longer than [`ROUTES_AGE_MAX`].
pub const APPLIED_WAIT: Duration = Duration::from_secs(2);

/// Changes of the last [`APPLIED_WAIT`] whose names a node remembers. Each declaration searches them.
pub const RECENT_CHANGES_MAX: usize = 4_096;

/// Shortest time between two refreshes of the metadata because of unknown names.
pub const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node tries to confirm that a name is taken. It includes an election.
pub const TAKEN_NAME_WAIT: Duration = Duration::from_secs(2);

/// How often a starting node checks whether it has caught up.
pub const READY_INTERVAL: Duration = Duration::from_millis(100);

/// A replica has caught up when it has applied what its leader had committed this long ago. A
/// follower of a busy partition never has the very last entry.
pub const READY_LAG: Duration = Duration::from_secs(1);

/// Leadership transfers of a node at the same time. They share the syncs of their votes; more of
/// them would only lengthen the pause of each partition.
pub const TRANSFERS_IN_PARALLEL: usize = 32;

/// Time that a stopping node has for its leadership transfers, even if `stop_wait` is shorter.
pub const HAND_OVER_WAIT: Duration = Duration::from_secs(15);

/// How long a stopping node answers after its last transfer. Clients retry and refresh their
/// metadata within 100 to 250 ms.
pub const STOP_LINGER: Duration = Duration::from_millis(500);

/// How often a stopping node checks whether it is still needed.
pub const STOP_INTERVAL: Duration = Duration::from_millis(100);

/// How often leaders check whether they should yield to their preferred replicas.
pub const RETURN_INTERVAL: Duration = Duration::from_secs(1);

/// Leaderships that a node returns per interval: its share of 5,000 partitions takes seconds.
pub const RETURNS_PER_INTERVAL: usize = 128;

/// How long a preferred replica must be up and caught up before it leads again. A node that
/// crashes soon after each start then causes no elections.
pub const RETURN_AFTER: Duration = Duration::from_secs(10);

/// How often failed transfers double [`RETURN_AFTER`]: up to about ten minutes.
pub const RETURN_DOUBLINGS: u32 = 6;

/// Time between two rounds of the balancer in a balanced cluster. It starts after two rounds that
/// find moves, so nodes that start together are filled together.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(5);

/// Time between two rounds of the balancer while it moves.
pub const BALANCE_ROUND: Duration = Duration::from_millis(500);

/// Time for a node to report its load.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Shortest time over which a replica's rate is measured.
pub const WRITE_RATE_INTERVAL: Duration = Duration::from_secs(4);

/// Time over which rates are averaged, so that a burst moves no replica.
pub const WRITE_RATE_WINDOW: Duration = Duration::from_secs(300);

/// Periodic work reaches each idle replica within this many rounds.
pub const SCAN_ROUNDS: usize = 64;

/// The same for work that an operator watches. For the metrics, that is half of the time after which
/// a gauge expires.
pub const SCAN_ROUNDS_WATCHED: usize = 16;

/// On a node with up to this many replicas, each round takes all: a few milliseconds of work.
pub const SCAN_ALL_REPLICAS: usize = 1_024;

/// Idle replicas that one round takes at least on a node with more.
pub const SCAN_REPLICAS_MIN: usize = 256;

/// How often a node compares its clock with those of the other nodes.
pub const CLOCK_INTERVAL: Duration = Duration::from_secs(2);

/// How often a node compares its clock until it knows the cluster's time. Shorter than an election
/// timeout, so that a restarted node has seen other clocks before it leads.
pub const CLOCK_UNKNOWN_INTERVAL: Duration = Duration::from_millis(250);

/// How often the scrubber verifies a replica's whole log.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How often the scrubber checks which replicas are due.
pub const SCRUB_POLL: Duration = Duration::from_secs(1);

/// Bytes that the scrubber reads at a time.
pub const SCRUB_STEP_BYTES: u64 = 1 << 20;

/// Bytes that the scrubber reads per second, so that most of the disk's bandwidth remains for
/// others.
pub const SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;

/// How often a node checks that its data directory was not replaced.
pub const DIRECTORY_INTERVAL: Duration = Duration::from_secs(1);

/// How often the free disk space is checked. In this time, a fast disk can fill less than half of
/// the reserve.
pub const DISK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a node that is short of space tries to transfer the leadership of its partitions.
pub const DISK_HAND_OVER_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node without a leader of the metadata group searches for the other nodes.
pub const LOCATE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader of the metadata group checks the group's voters.
pub const VOTERS_INTERVAL: Duration = Duration::from_millis(500);

/// How often a node checks whether its replica of the metadata has stopped.
pub const STOPPED_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader of the metadata group looks for partitions that need other replicas.
pub const REPLICATION_INTERVAL: Duration = Duration::from_millis(500);

/// An automatic move is cancelled if it comes no closer to its end in this time. This is longer
/// than a burst of writes.
pub const STALL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// How often the leader of a partition checks the progress of a replacement.
pub const REPLACE_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node checks whether there are replacements. It also does so when the metadata
/// changes.
pub const REPLACE_POLL: Duration = Duration::from_secs(1);

/// Timeout of one step of a replacement. After that, the step is determined again.
pub const REPLACE_STEP: Duration = Duration::from_secs(10);

/// Replacements that a node works on at the same time.
pub const REPLACED_IN_PARALLEL: usize = 16;

/// The pause after a pass over all replicas, for each of them. While clients create one topic after
/// another, each pass then handles several, and the passes take a fixed share of a core.
pub const PASS_PAUSE_PER_REPLICA: Duration = Duration::from_micros(10);

/// How long a node that has failed tries to close its replicas. Its disk may never answer again.
pub(crate) const CLOSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
