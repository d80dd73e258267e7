//! Tests clusters on disks that lose unsynced writes, and checks that data loss would be detected.

use duramen_tests::powercut::{PowercutOptions, control, forget_metadata, run};
use duramen_tests::processes::{say, size};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs FUSE"]
async fn acknowledged_records_survive_power_failures() {
    let rounds = size("DURAMEN_POWERCUT_ROUNDS", 2);
    let options = PowercutOptions { rounds, ..PowercutOptions::new(program()) };
    let (figures, findings) = run(&options).await.unwrap();
    say(format_args!("power cuts: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs FUSE"]
async fn data_loss_is_detected_when_all_disks_lie() {
    let (figures, findings) = control(&program(), 1).await.unwrap();
    say(format_args!("all disks lie: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs FUSE"]
async fn node_that_lost_metadata_stops_and_rejoins() {
    forget_metadata(&program(), 1).await.unwrap();
}
