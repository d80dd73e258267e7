//! Short versions of the tests in `cargo xtask groups`.

use std::time::Duration;

use duramen_tests::groups::{ChurnOptions, MoveOptions, churn, moves, zombie};
use duramen_tests::processes::{say, size};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn every_record_is_processed_while_members_and_coordinators_change() {
    let options = ChurnOptions {
        records: size("DURAMEN_RECORDS", 20_000),
        partitions: 12,
        consumers: 6,
        seconds: size("DURAMEN_SECONDS", 8),
        coordinator_kills: 1,
        seed: 1,
    };
    let (figures, findings) = churn(&program(), options).await.unwrap();
    say(format_args!("groups under churn: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn only_the_necessary_partitions_move() {
    let session = Duration::from_secs(2);
    let options = MoveOptions { partitions: 12, members: 3, seconds: 1, session, gap_max: None };
    let (figures, findings) = moves(&program(), options).await.unwrap();
    say(format_args!("after one member joined and another was killed: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn paused_process_cannot_commit_or_receive_records() {
    zombie(&program()).await.unwrap();
}
