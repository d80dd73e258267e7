//! One replica of one Raft group, as the rest of the node uses it.

mod append;
mod candidacy;
mod clock;
mod heartbeats;
mod leadership;
mod log;
mod maintenance;
mod partition;
mod resign;
mod visit;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_partition::{ClusterTime, Progress, Proposal};
use duramen_types::{FeatureLevel, LogIndex, ReplicaId, Term};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::metrics::{RaftDataMetrics, RaftServerMetrics};
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, RaftMetrics, ServerState};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

pub(crate) use self::candidacy::Candidacy;
use self::clock::GroupClock;
use self::maintenance::maintain;
use self::visit::Visits;
pub(crate) use self::visit::{Next, Round};
use crate::DiskRoom;
use crate::condition::NodeCondition;
use crate::limits;
use crate::machine::Machine;
use crate::metrics;
use crate::network::{Acknowledged, Links, Loss, Members};
use crate::replica::Replica;
use crate::types::{Applied, GroupId, LogId, TypeConfig, Vote, term_of};
use crate::waiters::{Waiter, Waiters};

pub(crate) type RaftHandle = Raft<TypeConfig, Machine>;

/// The current role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// Its current term.
    pub term: Term,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// The current leader, if known.
    pub leader: Option<ReplicaId>,
    /// Whether the replica has stopped.
    pub stopped: bool,
}

/// Why a proposal was not committed, or may not have been.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended: this replica is not the leader, or not in the given term.
    #[error("could not append: this replica does not lead")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<ReplicaId>,
    },
    /// The entry may have been appended, and may still be committed.
    #[error("could not learn whether the entry was committed")]
    Unknown,
    /// The replica has stopped; nothing was appended.
    #[error("could not append: the replica has stopped")]
    Stopped,
    /// The entry is larger than followers accept. Nothing was appended.
    #[error("could not append {bytes} bytes: an entry has at most {bytes_max}")]
    TooLarge {
        /// Size of the payload.
        bytes: usize,
        /// The largest payload.
        bytes_max: usize,
    },
}

/// Checks that followers accept an entry with a payload of this size. A leader that appended a
/// larger entry could never commit anything again.
///
/// # Errors
/// [`ProposeError::TooLarge`].
pub const fn check_entry_bytes(bytes: usize) -> Result<(), ProposeError> {
    check_bytes(bytes, limits::ENTRY_BYTES_MAX)
}

const fn check_bytes(bytes: usize, bytes_max: usize) -> Result<(), ProposeError> {
    if bytes > bytes_max { Err(ProposeError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
}

/// A proposal in flight.
#[derive(Debug)]
pub struct Proposed {
    answer: tokio::sync::oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    term: Term,
    started: Instant,
    resigned: watch::Receiver<Term>,
    _demand: Waiter,
}

impl Proposed {
    /// Waits until the entry has been committed and applied on this replica, or has failed.
    ///
    /// # Errors
    /// [`ProposeError`]; `Unknown` after a change of leader.
    pub async fn outcome(self) -> Result<Applied, ProposeError> {
        let answer = tokio::select! {
            biased;
            answer = self.answer => answer,
            () = resign::abandoned(self.resigned, self.term) => return Err(ProposeError::Unknown),
        };
        match answer {
            // Another leader's entry may have been applied at this index, after this one was
            // truncated.
            Ok(Ok(response)) if term_of(&response.log_id) != self.term => {
                Err(ProposeError::Unknown)
            }
            Ok(Ok(response)) => {
                metrics::committed(self.started.elapsed());
                Ok(response.data)
            }
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(not_leader(&forward)),
            Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
        }
    }
}

fn not_leader(forward: &ForwardToLeader<TypeConfig>) -> ProposeError {
    ProposeError::NotLeader { leader: forward.leader_id.map(ReplicaId::new) }
}

/// One replica of one group.
pub struct RaftGroup {
    pub(crate) replica: Arc<Replica>,
    raft: RaftHandle,
    watched: Watched,
    members: Members,
    acknowledged: Arc<Acknowledged>,
    clock: GroupClock,
    /// A replica on a sick node stops waiting for its entries up to this term.
    resigned: watch::Sender<Term>,
    visits: std::sync::Mutex<Visits>,
    /// The callers that wait for this replica as their leader.
    demand: Waiters,
    condition: watch::Receiver<NodeCondition>,
    pub(crate) links: Arc<Links>,
    /// One past the highest index that a leader has reported as committed.
    leader_commit_end: AtomicU64,
    maintenance: std::sync::Mutex<Option<TaskHandle<()>>>,
    /// The log's end index when the replica was opened.
    end_when_opened: LogIndex,
}

impl std::fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("id", &self.replica.group).finish_non_exhaustive()
    }
}

/// openraft's metrics. The receivers are kept because creating one takes several atomic operations.
struct Watched {
    all: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
}

impl RaftGroup {
    pub(crate) fn new(
        replica: Arc<Replica>,
        raft: RaftHandle,
        members: Members,
        acknowledged: Arc<Acknowledged>,
        condition: watch::Receiver<NodeCondition>,
        links: Arc<Links>,
    ) -> Self {
        let clock = GroupClock::new();
        let maintenance = std::sync::Mutex::new(None);
        let watched = Watched {
            all: raft.metrics(),
            data: raft.data_metrics(),
            server: raft.server_metrics(),
        };
        let end_when_opened = replica.log.end_index();
        Self {
            replica,
            raft,
            watched,
            members,
            acknowledged,
            clock,
            resigned: watch::Sender::default(),
            visits: std::sync::Mutex::default(),
            demand: Waiters::default(),
            condition,
            links,
            leader_commit_end: AtomicU64::new(0),
            maintenance,
            end_when_opened,
        }
    }

    /// Starts the group's background work.
    pub(crate) fn start(self: &Arc<Self>, upkeep: Arc<Semaphore>) {
        let (replica, raft) = (Arc::clone(&self.replica), self.raft.clone());
        let task = replica
            .env
            .tasks
            .critical("group-maintenance", maintain(replica.clone(), raft, upkeep));
        *lock(&self.maintenance) = Some(task);
    }

    /// The group.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.replica.group
    }

    /// The cluster's feature level. Callers check it before they propose an entry or write a file,
    /// but never while they apply an entry.
    #[must_use]
    pub fn cluster_level(&self) -> FeatureLevel {
        self.replica.level.get()
    }

    /// The cluster's time.
    #[must_use]
    pub fn time(&self) -> &ClusterTime {
        &self.replica.time
    }

    /// This replica's incarnation.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica.id
    }

    pub(crate) const fn raft(&self) -> &RaftHandle {
        &self.raft
    }

    /// openraft's metrics of the log and, on the leader, of the other replicas.
    pub(crate) const fn data(&self) -> &WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>> {
        &self.watched.data
    }

    /// openraft's metrics of the vote, the leader and the members.
    pub(crate) const fn server(
        &self,
    ) -> &WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>> {
        &self.watched.server
    }

    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    /// Whether this replica stores records that its leader sends. Raft must never wait for space,
    /// because retention needs it to free some: while space is short, only a part of the records
    /// that fit into memory may wait for the disk.
    pub(crate) fn stores_records(&self) -> bool {
        // Large requests are refused earlier. A log that holds none of this memory must go on,
        // because its next entries may free disk space.
        let received = &self.log_memory().received;
        if received.used() / 5 > received.limit() / 4 && self.replica.log.unsynced_bytes() > 0 {
            return false;
        }
        match self.condition.borrow().room {
            DiskRoom::Enough => true,
            DiskRoom::Short => !self.is_disk_behind(),
            DiskRoom::Exhausted => false,
        }
    }

    /// How long a leader's request may wait for this replica's disk.
    pub(crate) fn append_timeout(&self) -> Duration {
        match self.condition.borrow().room {
            DiskRoom::Enough => limits::APPEND_ANSWER_TIMEOUT,
            DiskRoom::Short | DiskRoom::Exhausted => limits::APPEND_ANSWER_TIMEOUT_FULL,
        }
    }

    /// Returns this replica's current role. Does no I/O and does not wait.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let metrics = self.watched.server.borrow_watched();
        let stopped = metrics.state == ServerState::Shutdown;
        let has_resigned = self.has_resigned(metrics.vote.leader_id.term);
        GroupStatus {
            term: Term::new(metrics.vote.leader_id.term),
            is_leader: metrics.state == ServerState::Leader && !has_resigned,
            leader: metrics
                .current_leader
                .filter(|_| !stopped && !has_resigned)
                .map(ReplicaId::new),
            stopped,
        }
    }

    /// Whether openraft has stopped, by itself or on request.
    pub(crate) fn is_stopped(&self) -> bool {
        self.watched.server.borrow_watched().state == ServerState::Shutdown
    }

    /// Returns why this replica needs repair, if it does: Raft could not read the log, or the
    /// leader found that acknowledged entries are missing. The replica has stopped and must not be
    /// restarted.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        self.replica.damage()
    }

    /// Replicas that lost entries which they had acknowledged to this replica while it was the
    /// leader. They no longer count towards a majority and must be replaced.
    #[must_use]
    pub fn losses(&self) -> Vec<Loss> {
        self.acknowledged.losses()
    }

    /// The replica's last vote: for the leader that it follows, or for a candidate.
    pub(crate) fn vote(&self) -> Vote {
        self.watched.server.borrow_watched().vote
    }

    /// Handles the leader's report that this replica acknowledged an entry which it does not have.
    /// Stops the replica and returns `true` if the report is right. Returns `false` if there is
    /// another leader or the entry exists.
    pub(crate) async fn give_up(&self, leader: &Vote, missing: LogId) -> bool {
        if self.vote() != *leader || self.replica.has(&missing) {
            return false;
        }
        let (index, term) = (missing.index, term_of(&missing));
        self.replica.note_damage(&format_args!(
            "the leader of term {term} reports that this replica acknowledged log index {index}, \
             but it does not have this entry: its disk may lose synced data"
        ));
        if self.raft.shutdown().await.is_err() {
            tracing::warn!(group = %self.id(), "the group's task had failed before it was stopped");
        }
        true
    }

    /// Waits until the status differs from `seen` and returns the new one.
    pub async fn status_changed(&self, seen: GroupStatus) -> GroupStatus {
        let mut metrics = self.watched.server.clone();
        let mut resigned = self.resigned.subscribe();
        loop {
            let now = self.status();
            if now != seen {
                return now;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() {
                    return now;
                },
                _ = resigned.changed() => {}
            }
        }
    }

    /// Returns a receiver for this replica's progress.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.replica.progress.subscribe()
    }

    /// Proposes an entry. The entry is rejected unless this replica leads in `term`. Proposals of
    /// one caller are appended in call order.
    ///
    /// # Errors
    /// [`ProposeError`] if nothing was appended. [`Proposed::outcome`] can also fail.
    pub async fn propose(&self, proposal: Proposal, term: Term) -> Result<Proposed, ProposeError> {
        check_bytes(proposal.payload_bytes(), proposal.payload_bytes_max())?;
        let started = Instant::now();
        let _demand = self.prepare_write().await;
        if self.has_resigned(term.get()) {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let (responder, answer) = OneshotResponder::new_pair();
        let write = self.raft.write(proposal).with_leader(term.get()).responder(responder);
        write.await.map_err(|_| ProposeError::Stopped)?;
        Ok(Proposed { answer, term, started, resigned: self.resigned.subscribe(), _demand })
    }

    /// Proposes a new log start (retention) and waits for the outcome.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_log_start(&self, index: LogIndex, term: Term) -> Result<(), ProposeError> {
        let proposal = Proposal::LogStart(index);
        self.propose(proposal, term).await?.outcome().await.map(|_| ())
    }

    /// Requests a snapshot of the state machine, even if few entries were applied since the last
    /// one.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub async fn trigger_snapshot(&self) -> Result<(), ProposeError> {
        self.raft.trigger().snapshot().await.map_err(|_| ProposeError::Stopped)
    }

    /// Requests the removal of all entries up to an index, as far as a snapshot contains them.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub async fn trigger_purge(&self, last: LogIndex) -> Result<(), ProposeError> {
        self.raft.trigger().purge_log(last.get()).await.map_err(|_| ProposeError::Stopped)
    }

    /// Records that a leader has contacted this replica.
    pub(crate) fn led(&self) {
        self.clock.note_leader();
    }

    /// When a request or a beat last confirmed another replica as the leader.
    fn heard_leader(&self) -> Option<Instant> {
        self.clock.led().max(self.replica.liveness.following.last_beat())
    }

    /// Time since another replica last contacted this one as its leader, or since this replica was
    /// opened. [`Self::status`] continues to name the last leader until there is a new one. If this
    /// replica does not vote, or finds no majority, that may never happen.
    #[must_use]
    pub fn leader_silent_for(&self) -> Duration {
        self.heard_leader().unwrap_or(self.clock.opened()).elapsed()
    }

    /// The log's end index when this replica was opened. Later entries were checked when they were
    /// appended.
    #[must_use]
    pub const fn end_when_opened(&self) -> LogIndex {
        self.end_when_opened
    }

    /// When a beat last showed that a member is alive. A node with a hung disk still answers beats,
    /// so for a member that lacks entries, they only count up to its first unanswered request.
    pub(crate) fn confirmed(&self, member: ReplicaId, lacks_entries: bool) -> Option<Instant> {
        let confirmed = self.replica.liveness.covers.confirmed(member)?;
        let unanswered = self.acknowledged.unanswered_since(member).filter(|_| lacks_entries);
        Some(unanswered.map_or(confirmed, |since| since.min(confirmed)))
    }

    /// How many appends and heartbeats this replica has sent.
    pub(crate) fn requests_sent(&self) -> u64 {
        self.acknowledged.requests()
    }

    /// Stops the replica and keeps its data. Acknowledged entries are already durable; a clean
    /// close only makes the next start faster.
    pub(crate) async fn close(&self) {
        // Also first, because the shutdown waits for a disk that may hang.
        self.replica.liveness.end();
        self.replica.is_closing.store(true, Ordering::Relaxed);
        drop(lock(&self.maintenance).take());
        if self.raft.shutdown().await.is_err() {
            tracing::warn!(group = %self.id(), "the group's task had failed before its shutdown");
        }
        self.replica.liveness.end();
        let replica = Arc::clone(&self.replica);
        let closing = move || {
            replica.wait_for_snapshot();
            let saved = replica.save_final_checkpoint();
            // The log is closed even if the checkpoint has failed.
            replica.close_log().and(saved)
        };
        if let Err(error) = self.replica.env.tasks.blocking("group-close", closing).await {
            tracing::warn!(group = %self.id(), %error, "could not close the log cleanly");
        }
    }
}
