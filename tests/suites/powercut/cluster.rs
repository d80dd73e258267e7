//! Tests clusters on disks that lose unsynced writes, and checks that data loss would be detected.

use duramen_tests::powercut::{PowercutOptions, control, forget_metadata, run};
use duramen_tests::processes::{say, size};

use super::can_mount;
use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_power_failures() {
    if !can_mount("acknowledged_records_survive_power_failures") {
        return;
    }
    let rounds = size("DURAMEN_POWERCUT_ROUNDS", 2);
    let options = PowercutOptions { rounds, ..PowercutOptions::new(program()) };
    let (figures, findings) = run(&options).await.unwrap();
    say(format_args!("power cuts: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_is_detected_when_all_disks_lie() {
    if !can_mount("data_loss_is_detected_when_all_disks_lie") {
        return;
    }
    let (figures, findings) = control(&program(), 1).await.unwrap();
    say(format_args!("all disks lie: {}", figures.to_line()));
    assert!(findings.is_empty(), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_lost_metadata_stops_and_rejoins() {
    if !can_mount("node_that_lost_metadata_stops_and_rejoins") {
        return;
    }
    forget_metadata(&program(), 1).await.unwrap();
}
