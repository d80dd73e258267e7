//! Short versions of the tests in `cargo xtask queues`, without their targets for speed.

use std::time::Duration;

use duramen_tests::processes::say;
use duramen_tests::queues::{self, Hold};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn every_message_ends_once_while_workers_and_leaders_fail() {
    let report = Box::pin(queues::churn(&program(), 3_000, 2)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_messages_are_neither_early_nor_lost_after_a_failover() {
    let report = Box::pin(queues::scheduled(&program(), 1_000, 1)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn poisoned_keys_are_parked_and_keep_their_order() {
    let report = Box::pin(queues::keys(&program(), 100, 1)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn new_leader_resumes_a_redrive_without_repeats() {
    let report = Box::pin(queues::redrive(&program(), 1_000)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn open_messages_hold_retention_back() {
    let report = Box::pin(queues::retention(&program(), 400, Hold::Default)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn open_messages_are_carried_past_retention() {
    let report = Box::pin(queues::retention(&program(), 400, Hold::Zero)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn outputs_are_stored_once_across_failovers() {
    let report = Box::pin(queues::outbox(&program(), 2_000, 2)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_answered_or_time_out() {
    let report = Box::pin(queues::requests(&program(), 30)).await.unwrap();
    say(report.figures.to_line());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_of_the_same_topic_are_independent() {
    let report = Box::pin(queues::many(&program(), 200, Duration::from_millis(100))).await.unwrap();
    say(report.figures.to_line());
}
