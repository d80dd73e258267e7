//! Commands say why they wait, and can be interrupted, while a node or a pipe accepts no records.

use std::time::Duration;

use duramen_tests::processes::{Cluster, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_reports_a_full_disk_and_stops_on_a_signal() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let tool = cluster.tool();
    tool.succeed(&["topic", "create", "rings"]).await.unwrap();
    let node = cluster.node(1);
    node.terminate().await.unwrap();
    node.set_option("--disk-reserve-bytes", &(1_u64 << 50).to_string());
    node.start().unwrap();
    eventually("the node reports its full disk", async || {
        let log = node.log()?;
        if log.contains("rejects records") { Ok(()) } else { Err(log.into()) }
    })
    .await
    .unwrap();

    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, "heartwood\n").unwrap();
    let mut running =
        tool.spawn(&["produce", "rings", "--file", input.path().to_str().unwrap()]).unwrap();
    let mut notes = BufReader::new(running.stderr.take().unwrap()).lines();
    while !notes.next_line().await.unwrap().expect("a note").contains("a disk may be full") {}
    let pid = Pid::from_raw(running.id().unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), running.wait()).await;
    assert!(!ended.expect("the command ignores the signal").unwrap().success());
    cluster.passed();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_stop_on_a_signal_while_their_output_is_blocked() {
    let mut cluster = Cluster::start(&program(), 1).await.unwrap();
    let tool = cluster.tool();
    tool.succeed(&["topic", "create", "rings"]).await.unwrap();
    // The record is larger than a pipe's buffer.
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, "x".repeat(500_000) + "\n").unwrap();
    tool.succeed(&["produce", "rings", "--file", input.path().to_str().unwrap()]).await.unwrap();
    for command in ["consume", "replay"] {
        let mut running = tool.spawn(&[command, "rings", "--json"]).unwrap();
        running.stdout.as_mut().unwrap().read_u8().await.unwrap();
        let pid = Pid::from_raw(running.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, Signal::INT).unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(30), running.wait()).await;
        assert_eq!(ended.expect("the command ignores the signal").unwrap().code(), Some(1));
    }
    cluster.node(1).terminate().await.unwrap();
    cluster.passed();
}
