//! Limits and timings of replication, each with its reason.

use std::time::Duration;

pub use duramen_partition::limits::{
    APPEND_TIME_AHEAD_MAX, BATCHES_BYTES_MAX, CLOCK_TOLERANCE, COMPACTION_BATCH_BYTES_MAX,
    COMPACTION_IDLE_BYTES, COMPACTION_KEYS_MAX, COMPACTION_STEP_BYTES, ENTRY_BYTES_MAX,
    PRODUCER_KEPT, PRODUCER_RUNS, PRODUCERS_MAX,
};

/// Interval of beats between nodes, and of heartbeats to followers that beats do not cover.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);

/// For this long after hearing from its leader, a voter votes for no other candidate. For this long
/// without responses from a majority, a leader continues to accept writes.
pub const LEADER_LEASE: Duration = Duration::from_millis(500);

/// For this long after sending the last request that a majority answered, a leader serves reads.
/// No other replica can lead by then, because the voters count [`LEADER_LEASE`] from the arrival of
/// the request. The difference allows for clocks that run up to 2 % faster than the leader's.
pub const READ_LEASE: Duration = Duration::from_millis(490);
const _: () = assert!(READ_LEASE.as_millis() * 102 <= LEADER_LEASE.as_millis() * 100);

/// The part of [`LEADER_LEASE`] in which records are proposed without waiting. The rest is time for
/// the proposal to reach openraft, which checks the lease again.
pub const WRITE_LEASE: Duration = Duration::from_millis(450);

/// Records wait for a lapsed lease until a majority has been silent for this long. By then, the
/// other voters have usually elected a new leader, and clients should look for it.
pub const MAJORITY_SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// Shortest silence after which a follower starts an election. It is longer than the lease because
/// other voters may have heard from the leader a little later. An election within their lease fails
/// and costs another timeout.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(550);
const _: () =
    assert!(ELECTION_TIMEOUT_MIN.as_millis() > (LEADER_LEASE.as_millis() + TICK.as_millis()));

/// Longest silence after which a follower starts an election.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(850);

/// Interval at which the ticker handles answers to beats, visits woken replicas and starts
/// elections.
pub const TICK: Duration = Duration::from_millis(25);

/// A follower wakes when the last beat of its leader's node is this old, in time for its campaign.
pub const BEAT_LATE: Duration = Duration::from_millis(500);

const _: () = assert!(BEAT_LATE.as_millis() + TICK.as_millis() < ELECTION_TIMEOUT_MIN.as_millis());

/// The last answered beat of a healthy node is younger: one interval, and two ticks for the answer.
pub const BEAT_RECENT: Duration = Duration::from_millis(200);

/// A node that has not answered this many beats gets no more, and counts as silent.
pub const BEATS_UNANSWERED_MAX: usize = 6;

/// With a longer round trip, a leader's read lease lapses between the answers to two beats.
pub const ROUND_TRIP_SLOW: Duration = READ_LEASE.saturating_sub(HEARTBEAT_INTERVAL);

/// Calls stop waiting for a node that has been silent for this long. Its groups have usually elected
/// other leaders by then, while its connections fail only seconds later.
pub const FROZEN_AFTER: Duration = Duration::from_secs(1);

/// Each voter campaigns this much later than the one before it, whose election has usually ended by
/// then.
pub const SUCCESSOR_DELAY: Duration = Duration::from_millis(150);

/// Elections that a node runs at a time. Each takes about a millisecond of work, and all must end
/// within an election timeout even if other nodes share the cores.
pub const ELECTIONS_RUNNING_MAX: usize = 160;

/// A partition that was written within this time is elected before idle ones.
pub const ELECTION_URGENT_FOR: Duration = Duration::from_secs(60);

/// After this many campaigns without a leader, a group loses its rank in the queue.
pub const ELECTION_ATTEMPTS_URGENT: u32 = 3;

/// A leader that has work but sends nothing for this long lets its followers elect another one.
pub const LEADER_STALL_MAX: Duration = Duration::from_millis(450);

/// So does one that takes no more records because no sync has ended for this long. A busy disk may
/// need seconds.
pub const LEADER_DISK_PATIENCE: Duration = Duration::from_secs(5);

/// If a majority last responded this long ago, a proposal waits for a round of heartbeats. The rest
/// of [`LEADER_LEASE`] is time for the proposal to reach openraft on a busy node.
pub const LEASE_RENEWAL: Duration = Duration::from_millis(300);

/// Rounds of heartbeats that idle groups send per tick, for example to a node that has returned.
/// They take a quarter of a core.
pub const IDLE_HEARTBEATS_PER_TICK: usize = 48;

/// Replicas of each kind that the ticker visits per tick. A visit takes up to 5 µs.
pub const VISITS_PER_TICK: usize = 384;

/// A replica with work is visited in the first tick after this time, so once for each beat.
pub const VISIT_INTERVAL: Duration = Duration::from_millis(140);

/// Heartbeats that wait for a response on one link. The rest of its queue is for beats and votes.
pub const HEARTBEATS_IN_FLIGHT_MAX: usize = LINK_QUEUE_FRAMES / 2;

/// Hibernating replicas that the ticker checks per beat: 20,000 in 24 seconds.
pub const CHECKS_PER_BEAT: usize = 128;

/// How long a replica must be unused before it releases its memory and files.
pub const HIBERNATE_AFTER: Duration = Duration::from_secs(3);

/// How long a stream of appends waits for a lost link before it fails. openraft does not trim
/// entries that a stream has yet to send.
pub const LINK_WAIT: Duration = Duration::from_secs(1);

/// The same for a hibernating group, which has nothing to trim.
pub const LINK_WAIT_IDLE: Duration = Duration::from_secs(60);

/// A follower refuses an append that it has not stored within this time.
pub const APPEND_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The same while its disk is short of space. Such appends must leave the link to those that free some.
pub const APPEND_ANSWER_TIMEOUT_FULL: Duration = Duration::from_secs(2);

/// How often the receiver of a link for entries sends an empty frame. The sender then needs no ping,
/// which would wait behind the entries in the network.
pub const EMPTY_FRAME_INTERVAL: Duration = Duration::from_secs(1);
const _: () =
    assert!(EMPTY_FRAME_INTERVAL.as_secs() < duramen_net::limits::KEEPALIVE_INTERVAL.as_secs());

/// A link with requests in flight is reopened if no answer arrives on it for this long.
pub const LINK_STALL_TIMEOUT: Duration = Duration::from_secs(15);
const _: () = assert!(LINK_STALL_TIMEOUT.as_secs() > APPEND_ANSWER_TIMEOUT.as_secs());

/// That time doubles with each such reopening, up to this. It starts again once a link has lasted this long.
pub const LINK_STALL_TIMEOUT_LONGEST: Duration = Duration::from_secs(480);

/// Bytes of unanswered requests on one link, and so the memory that they take on each side.
/// Catching up may use half of it.
pub const LINK_BYTES_MAX: usize = 32 << 20;

/// Bytes of entries that a partition may send in one turn while others wait.
pub const TURN_BYTES: usize = 512 << 10;

/// Short reads that may pass a waiting longer one. Together, they send about as much as it does.
pub const SHORT_TURNS_IN_A_ROW: usize = TURN_BYTES / SMALL_MESSAGE_BYTES;

/// Live writes may fill a link with this many bytes, or with what it has carried in this time.
pub const LIVE_QUEUE: (usize, Duration) = (4 << 20, Duration::from_millis(500));

/// The same for catching up. Live writes and beats wait behind this queue.
pub const CATCH_UP_QUEUE: (usize, Duration) = (1 << 20, Duration::from_millis(50));

/// Reads for catching up that run at a time for one link. Each may return an entry of any size.
pub const CATCH_UP_READS: usize = 2;

/// A follower that has been behind for this long is catching up.
pub const CATCH_UP_AFTER: Duration = Duration::from_secs(2);

/// A link asks for a receipt after this many bytes.
pub const RECEIPT_BYTES: usize = 256 << 10;

/// A smaller message is sent without a question whether it is needed, and may use the urgent link.
pub const SMALL_MESSAGE_BYTES: usize = 32 << 10;

/// How often a stream that waits checks whether it should end.
pub const STREAM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long followers may delay retention. Then they skip the records that it removes.
pub const RETENTION_PATIENCE: Duration = Duration::from_secs(1);

/// The same for compaction and state machines, whose followers must then copy the whole state.
pub const SNAPSHOT_PATIENCE: Duration = Duration::from_secs(60);

/// How often a node checks its health.
pub const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// How long a symptom must last until a node is sick, and be gone until it is healthy. Lost links are
/// reopened within this time.
pub const SICK_AFTER: Duration = Duration::from_secs(2);

/// The same for a slow disk. Healthy disks have shorter pauses.
pub const SLOW_AFTER: Duration = Duration::from_secs(5);

/// A sync of this age is a symptom if the other nodes are much faster.
pub const SYNC_LATE: Duration = Duration::from_secs(2);

/// A sync of this age is a symptom in any case, and a stopping node no longer waits for it.
pub const SYNC_HUNG: Duration = Duration::from_secs(10);

/// A sync of this age has failed, and stops the node. Linux resets a silent disk within a minute.
pub const SYNC_FAILED: Duration = Duration::from_secs(120);

/// A disk whose usual sync is faster is never slow.
pub const SYNC_SLOW: Duration = Duration::from_millis(200);

/// A slow disk takes this many times as long as those of a majority of the nodes.
pub const SYNC_SLOW_FACTOR: u32 = 4;

/// Syncs and delays of timers describe a node for this long.
pub const HEALTH_MEMORY: Duration = Duration::from_secs(4);

/// A node lacks CPU time if the delays of its ticks add up to this within [`HEALTH_MEMORY`].
pub const BUSY_DELAYS: Duration = Duration::from_secs(1);

/// How long a node refuses leaderships after its sickness.
pub const RECOVERY: Duration = Duration::from_secs(10);

/// How often relapses double [`RECOVERY`]: up to about five minutes.
pub const RECOVERY_DOUBLINGS: u32 = 5;

/// A sickness within this time after the last one is a relapse.
pub const RELAPSE_WITHIN: Duration = Duration::from_secs(600);

/// How long the entries in flight of a leader that has resigned may still be committed, before their
/// callers learn that the outcome is unknown.
pub const RESIGN_GRACE: Duration = Duration::from_millis(500);

/// Leaders of a node that resign in one tick. The other nodes need a millisecond for each election.
pub const RESIGNATIONS_PER_TICK: usize = 12;

/// A beat passes about this many tasks, and each is as late as the timers of a busy node.
pub const PATIENCE_FACTOR: u32 = 8;

/// The most that the timeouts of elections grow on busy nodes.
pub const PATIENCE_LONGEST: Duration = Duration::from_secs(3);

/// A node whose voters lack this many bytes gets no leaderships back.
pub const CATCHING_UP_BYTES: u64 = 8 << 20;

/// Entries that a follower may name when its log conflicts with a request. openraft names eight.
pub const HINT_ENTRIES_MAX: usize = 64;

/// Requests in flight in one append stream.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// How long a leader may delay telling followers that records are committed, because the next entry
/// may carry that. After a heartbeat interval, the ticker would send it.
pub const RECORDS_COMMIT_HOLD: Duration = Duration::from_millis(100);
const _: () = assert!(RECORDS_COMMIT_HOLD.as_millis() < HEARTBEAT_INTERVAL.as_millis());

/// The same on a crowded node, where each partition is written rarely and these messages would be a
/// third of all. The followers still learn the commit before they hibernate.
pub const CROWDED_COMMIT_HOLD: Duration = Duration::from_millis(2_500);
const _: () = assert!(CROWDED_COMMIT_HOLD.as_millis() < HIBERNATE_AFTER.as_millis());

/// A node with this many replicas awake is crowded.
pub const CROWDED_REPLICAS: usize = 64;

/// How long a leader may delay the commit of other entries, for which clients of a follower may wait.
/// That of the metadata is never delayed.
pub const COMMIT_HOLD: Duration = Duration::from_millis(5);

/// Bytes in flight in one append stream.
pub const APPEND_BYTES_IN_FLIGHT_MAX: usize = 8 << 20;

/// Bytes of entries in one append request. A single larger entry is sent alone.
pub const APPEND_BYTES_MAX: u64 = 2 << 20;

/// Entries in one append request.
pub const APPEND_ENTRIES: u64 = 4_096;

/// Frames queued for sending on one link.
pub const LINK_QUEUE_FRAMES: usize = 1_024;

/// Append requests of one link that a receiver handles at the same time before it stops reading the
/// link.
pub const LINK_APPENDS_PARKED_MAX: usize = 1_024;

/// Shortest wait before a lost link is reconnected.
pub const LINK_RETRY_MIN: Duration = Duration::from_millis(20);
/// Longest wait before a lost link is reconnected.
pub const LINK_RETRY_MAX: Duration = Duration::from_secs(1);

/// Timeout of a vote, transfer or snapshot call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of a request for another node's time. The comparison is wrong by at most half of this.
pub const CLOCK_ANSWER_MAX: Duration = Duration::from_secs(1);

/// How long a chosen voter may take to take over from its leader; nothing is written meanwhile.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Largest number of entries that a voter may lack when it is chosen as the next leader, about as
/// many as are in flight. It needs all of them before it can be elected, and nothing is written
/// meanwhile.
pub const TRANSFER_LAG_ENTRIES_MAX: u64 = 256;

/// Files that are synced at the same time.
pub const SYNCS_IN_PARALLEL: usize = 16;

/// Replicas that write checkpoints, trim or close at the same time. Each has a few files open that
/// are not in the pool.
pub const UPKEEP_IN_PARALLEL: usize = 24;

/// How long a log waits before it retries a write that failed because the disk was full.
pub const NO_ROOM_WAIT: Duration = Duration::from_millis(500);

/// A log that asks for this many syncs in a row, while no other one does, syncs its own segment. The
/// journal would only write its frames twice.
pub const JOURNAL_STREAK: u32 = 8;

/// If logs are waiting after a batch of this many, another thread writes the next one. For fewer, the
/// switch would cost more than their answers.
pub const JOURNAL_HANDOVER_LOGS: usize = 32;

/// Logs that are synced at the same time to make room in the journal. More would delay its own syncs.
pub const JOURNAL_SYNCS_IN_PARALLEL: usize = 4;

/// Logs that each of these threads syncs before it waits for the async threads. When those are busy,
/// one at a time would let the journal fill up, and then every write would sync its own segment.
pub const JOURNAL_SYNCS_IN_A_ROW: usize = 16;

/// Frames are old once they have been in the journal for one to two times this long.
pub const JOURNAL_AGE: Duration = Duration::from_secs(5);

/// The time between two syncs of logs with old frames. It limits their cost to 1 % of a core.
pub const JOURNAL_AGE_PAUSE: Duration = Duration::from_millis(100);

/// Syncs of one log in a row before other waiting logs get their turn.
pub const SYNC_ROUNDS: usize = 8;

/// Proposals queued in openraft's channel for one group.
pub const API_CHANNEL: u64 = 1_024;

/// Entries after which a state machine's state is written as a snapshot.
pub const SNAPSHOT_AFTER_ENTRIES: u64 = 5_000;

/// Entries of a state machine that are kept below a snapshot, for followers that lag a little.
pub const ENTRIES_KEPT_BEHIND_SNAPSHOT: u64 = 1_000;

/// Commands up to this size are applied on the async thread that received them: it takes less than
/// a millisecond.
pub const APPLIED_IN_PLACE_BYTES: usize = 64 << 10;

/// Bytes of commands after which the state is written as a snapshot even if there were few: a node
/// applies them all again when it starts.
pub const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;

/// A state up to this size is written whenever enough entries were applied. A larger one also waits
/// until the commands since the last snapshot take as many bytes as the state.
pub const SNAPSHOT_SMALL_BYTES: u64 = 1 << 20;

/// A mapped snapshot is verified again after this time, so that a leader notices damage to its
/// file.
pub const SNAPSHOT_VERIFY_INTERVAL: Duration = Duration::from_secs(60);

/// Bytes of a state in one message. A larger state is sent in parts of this size, so that
/// heartbeats do not have to wait for it.
pub const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// The largest state that a replica accepts, because its file has a 32-bit length. The limits of
/// consumer groups keep a state below half of it.
pub const SNAPSHOT_STATE_BYTES_MAX: u64 = (4 << 30) - (1 << 20);

/// Returns the time by which a timeout grows for a message of this size.
pub(crate) const fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes / duramen_net::limits::TRANSFER_RATE_MIN)
}

// A follower must accept the largest entry, with room for the rest of its message.
const _: () = assert!(
    BATCHES_BYTES_MAX as u64 + 2 * APPEND_BYTES_MAX
        <= duramen_net::limits::MESSAGE_BYTES_MAX as u64
);
