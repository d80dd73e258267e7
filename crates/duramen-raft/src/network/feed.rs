//! Lets a stream of appends read entries only when its link has room for them.
//!
//! openraft reads the log while a stream asks for its next request, and does not tell the reader for
//! which follower. So the stream passes its [`Feed`] as a task-local value.

use std::io;
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_partition::Progress;
use duramen_types::{LogIndex, ReplicaId};
use tokio::time::Instant;

use super::backlog::Listed;
use super::link::Link;
use super::window::{Rank, Turn};
use crate::limits;
use crate::replica::Replica;
use crate::types::{Entry, GroupId};

tokio::task_local! {
    static FEED: Arc<Feed>;
}

/// Memory and bytes on the wire of an entry, besides its payload.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The reads of one stream or snapshot.
pub(super) struct Feed {
    link: Arc<Link>,
    follower: ReplicaId,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lag: Lag,
    /// The start of the read that waits for its turn.
    waiting_at: Option<LogIndex>,
    /// The turn of the entries that were just read.
    turn: Option<Turn>,
    listed: Option<Listed>,
    /// The applied end at which the leader was first seen to wait for a commit, and when.
    uncommitted: Option<(LogIndex, Instant)>,
}

#[derive(Clone, Copy, Default)]
enum Lag {
    /// No read has reached the log's end yet.
    #[default]
    Unknown,
    /// The last read has reached it.
    None,
    Since(Instant),
}

impl State {
    /// Whether the leader's commits may depend on a follower that lacks the entries from `start` on.
    fn is_needed(&mut self, replica: &Replica, start: LogIndex) -> bool {
        let Progress { applied_end, leader_term, .. } = *replica.progress.borrow();
        let Some((term, last)) = replica.log.last() else { return false };
        if last < applied_end {
            return false;
        }
        self.uncommitted.take_if(|(end, _)| *end != applied_end);
        let (_, since) = *self.uncommitted.get_or_insert((applied_end, Instant::now()));
        start >= applied_end || leader_term < term || since.elapsed() >= limits::LEADER_LEASE
    }
}

/// Reads entries from `start` towards `end` for the current stream. `read` gets a limit in bytes.
pub(crate) async fn read<F: Future<Output = io::Result<Vec<Entry>>>>(
    replica: &Arc<Replica>,
    (start, end): (u64, u64),
    read: impl FnOnce(u64) -> F,
) -> io::Result<Vec<Entry>> {
    let Ok(feed) = FEED.try_with(Arc::clone) else { return read(limits::APPEND_BYTES_MAX).await };
    let (mut turn, bytes_max) = feed.wait_for_turn(replica, LogIndex::new(start)).await;
    let entries = read(bytes_max).await?;
    let frames = entries.iter().flat_map(|entry| &entry.frame);
    turn.fill(frames.map(|frame| frame.payload.len() + ENTRY_OVERHEAD_BYTES).sum());
    let count = entries.len() as u64;
    let mut state = lock(&feed.state);
    state.turn = Some(turn);
    if start + count >= end && count < limits::APPEND_ENTRIES {
        state.lag = Lag::None;
        state.listed = None;
    } else if matches!(state.lag, Lag::None) {
        state.lag = Lag::Since(Instant::now());
    }
    Ok(entries)
}

impl Feed {
    pub(super) fn new(link: Arc<Link>, follower: ReplicaId) -> Arc<Self> {
        Arc::new(Self { link, follower, state: Mutex::default() })
    }

    /// Makes this the feed of the reads in a future.
    pub(super) fn scope<F: Future>(self: Arc<Self>, future: F) -> impl Future<Output = F::Output> {
        FEED.scope(self, future)
    }

    /// Returns the turn of the request that was just created.
    pub(super) fn take_turn(&self) -> Turn {
        let turn = lock(&self.state).turn.take();
        turn.unwrap_or_else(|| self.link.window().empty_turn())
    }

    /// The start of the read that waits for its turn, if there is one.
    pub(super) fn waiting_at(&self) -> Option<LogIndex> {
        lock(&self.state).waiting_at
    }

    /// The size up to which a message is small.
    pub(super) fn small_bytes(&self) -> usize {
        self.link.scale().size(limits::SMALL_MESSAGE_BYTES)
    }

    /// Waits for the turn of one part of a snapshot.
    pub(super) async fn snapshot_turn(&self, replica: &Replica) -> Turn {
        self.link.window().turn_by(|| self.rank(replica, LogIndex::ZERO)).await
    }

    /// Returns a turn, and how many bytes may be read for it.
    async fn wait_for_turn(&self, replica: &Arc<Replica>, start: LogIndex) -> (Turn, u64) {
        let rank = self.rank(replica, start);
        let window = self.link.window();
        if rank != Rank::CatchUp
            && let Some(turn) = window.try_turn(rank)
        {
            return (turn, self.link.scale().length(limits::APPEND_BYTES_MAX));
        }
        {
            let mut state = lock(&self.state);
            state.waiting_at = Some(start);
            state.listed = None;
            state.listed = Some(self.link.backlogs().list(replica, self.follower, start));
        }
        let turn = window.turn_by(|| self.waiting_rank(replica, start)).await;
        lock(&self.state).waiting_at = None;
        (turn, self.link.scale().size(limits::TURN_BYTES) as u64)
    }

    fn waiting_rank(&self, replica: &Replica, start: LogIndex) -> Rank {
        match self.rank(replica, start) {
            Rank::Live if replica.log.bytes_from(start) <= self.small_bytes() as u64 => Rank::Short,
            rank => rank,
        }
    }

    fn rank(&self, replica: &Replica, start: LogIndex) -> Rank {
        if replica.group == GroupId::Metadata {
            return Rank::Urgent;
        }
        let mut state = lock(&self.state);
        let keeps_up = match state.lag {
            Lag::Unknown => false,
            Lag::None => true,
            Lag::Since(since) => since.elapsed() < limits::CATCH_UP_AFTER,
        };
        if keeps_up || state.is_needed(replica, start) { Rank::Live } else { Rank::CatchUp }
    }
}

#[cfg(test)]
mod tests {
    use duramen_proto::internal::LinkClass;
    use duramen_types::NodeId;

    use super::*;
    use crate::trials::cluster::{Cluster, PARTITION, hold_syncs};

    #[test]
    fn snapshot_that_a_majority_needs_keeps_its_rank_from_part_to_part() {
        let mut cluster = Cluster::of_three(125);
        cluster.write(1);
        let _held = [2, 3].map(|node| hold_syncs(&mut cluster, node));
        let end = cluster.group(1, PARTITION).replica.log.end_index();
        let _writing = cluster.start_writing(1, PARTITION, 1);
        cluster.until("an entry waits for a majority", |cluster| {
            cluster.group(1, PARTITION).replica.log.end_index() > end
        });
        cluster.call(1, |host| async move {
            let group = host.group(PARTITION).unwrap();
            let link = group.links.get(NodeId::new(3), LinkClass::Bulk).unwrap();
            let feed = Feed::new(link, ReplicaId::new(31));
            assert_eq!(feed.snapshot_turn(&group.replica).await.rank(), Rank::CatchUp);
            let backlog = std::iter::from_fn(|| feed.link.window().try_turn(Rank::CatchUp));
            let _backlog: Vec<Turn> = backlog.collect();
            assert_eq!(feed.snapshot_turn(&group.replica).await.rank(), Rank::Live);
            let start = Instant::now();
            assert_eq!(feed.snapshot_turn(&group.replica).await.rank(), Rank::Live);
            assert_eq!(start.elapsed().as_millis(), 0);
        });
    }
}
