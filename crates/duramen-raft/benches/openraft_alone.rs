//! Measures what an entry costs in openraft alone:
//! `cargo bench -p duramen-raft --bench openraft_alone`.
//!
//! Groups of three replicas run on one thread, without disk, network or payload. Followers learn a
//! commit only with the next entry. No change to Duramen can make an entry cheaper than this.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark prints its results")]

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, OnceLock};

use futures::future::join_all;
use futures::{Stream, TryStreamExt as _};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder,
    RaftStateMachine,
};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{Config, Raft, SnapshotPolicy};
use tokio::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ENTRIES: u32 = 100_000;

openraft::declare_raft_types!(Types: D = u8, R = (), Node = ());

type Replica = Raft<Types, Machine>;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    for count in [100, 1_000] {
        let groups = join_all((0..count).map(|_| start_group())).await;
        let started = Instant::now();
        let write = async |group: Arc<Vec<Replica>>| {
            for _ in 0..ENTRIES / count {
                group[0].client_write(0).await.unwrap();
            }
        };
        let writers = groups.iter().map(|group| Box::pin(write(Arc::clone(group))));
        join_all(writers).await;
        println!("{count} groups: {:?} for an entry", started.elapsed() / ENTRIES);
        for replica in groups.iter().flat_map(|group| group.iter()) {
            replica.shutdown().await.unwrap();
        }
    }
}

/// Starts three replicas. The first one leads.
async fn start_group() -> Arc<Vec<Replica>> {
    let config = Arc::new(Config {
        enable_tick: false,
        enable_elect: false,
        election_timeout_min: 59_000,
        election_timeout_max: 60_000,
        heartbeat_interval: 10_000,
        snapshot_policy: SnapshotPolicy::Never,
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    });
    let network = Network::default();
    let start = |id| Raft::new(id, Arc::clone(&config), network.clone(), Log::default(), Machine);
    let group: Vec<_> = join_all((0..3).map(start)).await.into_iter().map(Result::unwrap).collect();
    let group = Arc::clone(network.group.get_or_init(|| Arc::new(group)));
    group[0].initialize(BTreeSet::from([0, 1, 2])).await.unwrap();
    group[0].wait(None).applied_index_at_least(Some(1), "the first entry").await.unwrap();
    group
}

#[derive(Clone, Default)]
struct Network {
    group: Arc<OnceLock<Arc<Vec<Replica>>>>,
    target: usize,
}

impl Network {
    fn replica(&self) -> &Replica {
        &self.group.get().unwrap()[self.target]
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, target: u64, (): &()) -> Self {
        Self { target: target.try_into().unwrap(), ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if request.entries.is_empty() && request.prev_log_id.is_some_and(|id| id.index > 1) {
            return Ok(Ok(request.prev_log_id));
        }
        Ok(self.replica().append_entries(request).await.unwrap())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.replica().vote(request).await.unwrap())
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("snapshots are off")
    }
}

#[derive(Clone, Default)]
struct Log {
    entries: Arc<Mutex<Vec<EntryOf<Types>>>>,
    vote: Arc<Mutex<Option<VoteOf<Types>>>>,
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Send,
    {
        let index = |index: &u64| usize::try_from(*index).unwrap();
        let range = (range.start_bound().map(index), range.end_bound().map(index));
        Ok(self.entries.lock().unwrap()[range].to_vec())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(*self.vote.lock().unwrap())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState::default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        *self.vote.lock().unwrap() = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        self.entries.lock().unwrap().extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, _: Option<LogIdOf<Types>>) -> io::Result<()> {
        unreachable!("the leader never changes")
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        unreachable!("snapshots are off")
    }
}

struct Machine;

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((_, responder)) = entries.try_next().await? {
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        unreachable!("snapshots are off")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        unreachable!("snapshots are off")
    }
}
