//! Tests clusters of real processes on loopback that are killed, wiped and damaged. Acknowledged
//! records must survive, and impossible requests must be rejected with a helpful message.
//!
//! The tests are small by default; `DURAMEN_ROUNDS`, `DURAMEN_FREEZES`, `DURAMEN_POWER_ROUNDS`,
//! `DURAMEN_REPLAY_POINTS`, `DURAMEN_COMPACTION_MB` and `DURAMEN_LIFE_ROUNDS` make them larger.

mod addresses;
mod appends;
mod balance;
mod bench;
mod command_line;
mod compaction;
mod compaction_load;
mod damage;
mod deployment;
pub(crate) mod dev;
mod down;
mod examples;
mod exported;
mod failover;
mod faults;
mod forged;
mod grow;
mod journal;
mod largest;
mod late;
mod life;
mod limits;
mod moves;
mod panics;
mod partitions;
mod ready;
mod recover;
mod rejoin;
mod replay;
mod requests;
mod restore;
mod retention;
mod schemas;
mod secure;
mod secure_http;
mod seeds;
mod stalled;
mod stopping;
mod tools;
mod transactions;
mod watches;

use std::collections::BTreeMap;

use duramen_client::{Client, NewTopic};
use duramen_tests::processes::{Cluster, Finding, Outcome, Verified};

use crate::program;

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
