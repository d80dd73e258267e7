//! Commands say why they wait, and can be interrupted, while a node or a pipe accepts no records.

use std::process::Stdio;
use std::time::Duration;

use duramen_tests::processes::{Cluster, Outcome, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::Child;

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

/// Waits for a line that contains `text`, for less than the 30 seconds after which calls fail.
async fn await_text(pipe: Option<impl AsyncRead + Unpin>, text: &str) -> Outcome {
    let mut lines = BufReader::new(pipe.ok_or("no pipe")?).lines();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(25);
    while let Ok(Ok(Some(line))) = tokio::time::timeout_at(deadline, lines.next_line()).await {
        if line.contains(text) {
            return Ok(());
        }
    }
    Err(format!("the command did not print {text:?}").into())
}

/// Sends one SIGINT and returns the exit code. The time limit allows for a busy machine.
async fn interrupt(mut running: Child) -> Outcome<Option<i32>> {
    let pid = running.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    kill_process(pid.ok_or("the command has ended")?, Signal::INT)?;
    Ok(tokio::time::timeout(Duration::from_secs(4), running.wait()).await??.code())
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[tokio::test]
async fn commands_report_a_lost_leader_and_stop_on_ctrl_c() -> Outcome {
    let mut cluster = Cluster::start(&program(), 3).await?;
    let tool = cluster.tool();
    tool.succeed(&words("topic create rings --partitions 1 --replicas 1")).await?;
    let (leader, _) = cluster.leader("rings", duramen_client::PartitionId::new(0)).await?;
    let producer = cluster.client().await?.producer("rings", Default::default()).await?;
    producer.send(duramen_client::ProducerRecord::new("heartwood")).await?.await?;
    tool.succeed(&words("consume rings --group g")).await?;
    let mut follower = tool.spawn(&words("consume rings --follow"))?;
    await_text(follower.stdout.as_mut(), "heartwood").await?;
    cluster.node(leader).kill().await?;
    await_text(follower.stderr.as_mut(), "still trying to read rings-0").await?;
    assert_eq!(interrupt(follower).await?, Some(0));
    for line in ["consume rings", "consume rings --group g", "replay rings"] {
        let mut running = tool.spawn(&words(line))?;
        await_text(running.stderr.as_mut(), "still trying to list offsets").await?;
        assert_eq!(interrupt(running).await?, Some(1), "{line}");
    }
    cluster.passed();
    Ok(())
}

#[tokio::test]
async fn one_ctrl_c_ends_commands_that_cannot_flush() -> Outcome {
    let mut cluster = Cluster::start(&program(), 1).await?;
    let tool = cluster.tool();
    tool.succeed(&words("queue create rings")).await?;
    let mut producer = tool.command(&words("produce rings")).stdin(Stdio::piped()).spawn()?;
    let mut input = producer.stdin.take().ok_or("no pipe")?;
    input.write_all(b"heartwood\n").await?;
    let mut member = tool.spawn(&words("consume rings --group g --follow"))?;
    await_text(member.stdout.as_mut(), "heartwood").await?;
    let script = "echo started; while [ ! -e ~/finish ] && kill -0 $PPID; do sleep 0.1; done";
    let mut work = tool.command(&["queue", "work", "rings", "--", "sh", "-c", script]);
    let mut worker = work.env("HOME", cluster.dir()).spawn()?;
    await_text(worker.stdout.as_mut(), "started").await?;
    let mut bench = tool.command(&words("bench produce --replicas 1 --seconds 600 --servers"));
    let mut bench = bench.args(cluster.addresses()).spawn()?;
    await_text(bench.stderr.as_mut(), "produce:").await?;

    cluster.node(1).freeze()?;
    std::fs::write(cluster.dir().join("finish"), "")?;
    input.write_all(b"sapwood\n").await?;
    await_text(producer.stderr.as_mut(), "no acknowledgement yet").await?;
    for (name, running) in
        [("produce", producer), ("consume", member), ("work", worker), ("bench", bench)]
    {
        assert_eq!(interrupt(running).await.expect(name), Some(1), "{name}");
    }
    cluster.node(1).kill().await?;
    cluster.passed();
    Ok(())
}
