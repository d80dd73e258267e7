//! Measures how long a replica takes to start after its process was killed, depending on the number
//! of small entries in its log, with and without its checkpoints:
//! `cargo bench -p duramen-benches --bench restart`.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a benchmark prints its results")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::Env;
use duramen_log::LogOptions;
use duramen_raft::{
    Batches, FailStop, GroupId, GroupSpec, NodeIdentity, Proposal, RaftGroup, RaftHost,
};
use duramen_record::{BatchBuilder, Compression, ProducerStamp, RecordRef};
use duramen_types::{
    ClusterId, FeatureLevel, NodeId, PartitionId, ProducerEpoch, ProducerId, ReplicaId, Sequence,
    TopicId, TopicPartition,
};
use tokio::runtime::Runtime;

const NODE: NodeId = NodeId::new(1);
const REPLICA: ReplicaId = ReplicaId::new(1);
const PARTITION: GroupId = GroupId::Partition(TopicPartition {
    topic: TopicId::from_bytes([1; 16]),
    partition: PartitionId::new(0),
});

/// Entries that are proposed together.
const ENTRIES_AT_ONCE: u32 = 10_000;

fn main() {
    println!("{:>10} {:>10} {:>12} {:>24}", "entries", "segments", "start", "without checkpoints");
    for entries in [100_000, 400_000, 1_600_000] {
        let dir = tempfile::tempdir().unwrap();
        let segments = run(fill(dir.path(), entries));
        let start_ms = run(start(dir.path())).as_millis();
        for file in std::fs::read_dir(replica_dir(dir.path())).unwrap() {
            let path = file.unwrap().path();
            if path.file_name().unwrap().to_string_lossy().starts_with("checkpoint-") {
                std::fs::remove_file(path).unwrap();
            }
        }
        let scan_ms = run(start(dir.path())).as_millis();
        println!("{entries:>10} {segments:>10} {start_ms:>9} ms {scan_ms:>21} ms");
    }
}

/// Opens the replica and returns how long it took.
async fn start(dir: &Path) -> Duration {
    let (host, env) = open_host(dir);
    let started = env.clock.monotonic();
    drop(open_group(&host).await);
    env.clock.monotonic().saturating_sub(started)
}

fn replica_dir(dir: &Path) -> PathBuf {
    run(async { open_host(dir).0.replica_dir(PARTITION, REPLICA) })
}

/// Runs a process that ends without a clean shutdown.
fn run<T>(work: impl Future<Output = T>) -> T {
    let runtime = Runtime::new().unwrap();
    let result = runtime.block_on(work);
    runtime.shutdown_timeout(Duration::from_secs(10));
    result
}

fn open_host(dir: &Path) -> (Arc<RaftHost>, Env) {
    let env = Env::real();
    let local = NodeIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        origin: ClusterId::from_bytes([1; 16]),
        node: NODE,
        incarnation: REPLICA,
        boot_id: 1,
        level: FeatureLevel::NEWEST,
    };
    (RaftHost::open(&env, dir, local, FailStop::new()).unwrap(), env)
}

fn log_options() -> LogOptions {
    LogOptions { segment_bytes: 32 << 20, ..LogOptions::default() }
}

async fn open_group(host: &RaftHost) -> Arc<RaftGroup> {
    let spec = GroupSpec {
        id: PARTITION,
        replica: REPLICA,
        members: BTreeMap::from([(REPLICA, NODE)]),
        log: log_options(),
        machine: None,
        snapshot_entries: None,
    };
    host.open_group(spec).await.unwrap()
}

/// Writes a log of entries with one record each. Returns the number of its segments.
async fn fill(dir: &Path, entries: u32) -> usize {
    let (host, _) = open_host(dir);
    host.create_replica(PARTITION, REPLICA, log_options()).await.unwrap();
    let group = open_group(&host).await;
    host.initialize(&group, &BTreeSet::from([REPLICA])).await.unwrap();
    let term = loop {
        match group.serving_term() {
            Some(term) => break term,
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    };
    for first in (0..entries).step_by(ENTRIES_AT_ONCE as usize) {
        let mut proposed = Vec::new();
        for sequence in first..entries.min(first + ENTRIES_AT_ONCE) {
            proposed.push(group.propose(proposal(sequence), term).await.unwrap());
        }
        for entry in proposed {
            entry.outcome().await.unwrap();
        }
    }
    group.segments().len()
}

fn proposal(sequence: u32) -> Proposal {
    let mut builder = BatchBuilder::new(Compression::None);
    let record = RecordRef { value: Some(b"0123456789"), ..RecordRef::default() };
    builder.append(record, [].into_iter()).unwrap();
    let producer = ProducerStamp {
        id: ProducerId::new(1),
        epoch: ProducerEpoch::new(0),
        base_sequence: Sequence::new(sequence),
    };
    let payload: Bytes = builder.finish(Some(producer)).unwrap();
    Proposal::Batches(Batches::parse(payload).unwrap())
}
