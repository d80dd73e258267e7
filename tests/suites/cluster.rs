//! Tests clusters of real processes on loopback that are killed, wiped and damaged. Acknowledged
//! records must survive, and impossible requests must be rejected with a helpful message.
//!
//! The tests are small by default; `DURAMEN_ROUNDS`, `DURAMEN_FREEZES`, `DURAMEN_POWER_ROUNDS`,
//! `DURAMEN_REPLAY_POINTS`, `DURAMEN_COMPACTION_MB` and `DURAMEN_LIFE_ROUNDS` make them larger.
//! `DURAMEN_PROGRAM` selects another program to test, such as a release build.

#[path = "cluster/addresses.rs"]
mod addresses;
#[path = "cluster/balance.rs"]
mod balance;
#[path = "cluster/bench.rs"]
mod bench;
#[path = "cluster/command_line.rs"]
mod command_line;
#[path = "cluster/compaction.rs"]
mod compaction;
#[path = "cluster/compaction_load.rs"]
mod compaction_load;
#[path = "cluster/damage.rs"]
mod damage;
#[path = "cluster/deployment.rs"]
mod deployment;
#[path = "cluster/dev.rs"]
mod dev;
#[path = "cluster/down.rs"]
mod down;
#[path = "cluster/examples.rs"]
mod examples;
#[path = "cluster/exported.rs"]
mod exported;
#[path = "cluster/failover.rs"]
mod failover;
#[path = "cluster/faults.rs"]
mod faults;
#[path = "cluster/forged.rs"]
mod forged;
#[path = "cluster/grow.rs"]
mod grow;
#[path = "cluster/largest.rs"]
mod largest;
#[path = "cluster/late.rs"]
mod late;
#[path = "cluster/life.rs"]
mod life;
#[path = "cluster/limits.rs"]
mod limits;
#[path = "cluster/moves.rs"]
mod moves;
#[path = "cluster/panics.rs"]
mod panics;
#[path = "cluster/partitions.rs"]
mod partitions;
#[path = "cluster/ready.rs"]
mod ready;
#[path = "cluster/recover.rs"]
mod recover;
#[path = "cluster/rejoin.rs"]
mod rejoin;
#[path = "cluster/replay.rs"]
mod replay;
#[path = "cluster/requests.rs"]
mod requests;
#[path = "cluster/restore.rs"]
mod restore;
#[path = "cluster/retention.rs"]
mod retention;
#[path = "cluster/schemas.rs"]
mod schemas;
#[path = "cluster/secure.rs"]
mod secure;
#[path = "cluster/secure_http.rs"]
mod secure_http;
#[path = "cluster/seeds.rs"]
mod seeds;
#[path = "cluster/stalled.rs"]
mod stalled;
#[path = "cluster/stopping.rs"]
mod stopping;
#[path = "cluster/tools.rs"]
mod tools;

use std::collections::BTreeMap;
use std::path::PathBuf;

use duramen_client::{Client, NewTopic};
use duramen_tests::processes::{Cluster, Finding, Outcome, Verified};

/// Returns the path of the program under test.
fn program() -> PathBuf {
    std::env::var_os("DURAMEN_PROGRAM")
        .map_or_else(|| env!("CARGO_BIN_EXE_duramen-under-test").into(), PathBuf::from)
}

/// Starts three nodes and creates a topic with a replica on each of them.
async fn cluster_with(topic: NewTopic) -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(&program(), 3).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(topic.replication_factor(3)).await?;
    Ok((cluster, client))
}

/// Returns a topic with one partition and small segments, so that it soon has several.
fn small_segments(name: &str) -> NewTopic {
    NewTopic::new(name).config("segment.bytes", "64KiB").config("max.message.bytes", "16KiB")
}

/// Checks that the replicas of each partition have the same history without missing entries.
fn check_histories(verified: &Verified) {
    assert!(verified.sound, "{verified:?}");
    let mut equal = 0;
    let mut ends = BTreeMap::<(&str, u64), &Finding>::new();
    for finding in &verified.findings {
        let (start, end) = finding.offsets;
        assert_eq!(finding.records, end - start, "missing entries in {finding:?}");
        let place = (finding.partition.as_str(), finding.indexes.1);
        if let Some(other) = ends.insert(place, finding) {
            assert_eq!(finding.chain, other.chain, "{finding:?} and {other:?}");
            equal += 1;
        }
    }
    assert!(equal > 0, "no two replicas end at the same entry: {verified:?}");
}

/// Runs `verify` for the directories of all nodes.
async fn verify_all(cluster: &Cluster) -> Outcome<Verified> {
    let dirs: Vec<_> = cluster.nodes.iter().map(|node| node.dir.as_path()).collect();
    cluster.tool().verify(&dirs).await
}
