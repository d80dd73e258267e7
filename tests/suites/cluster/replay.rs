//! Interrupts, kills and fails replays at random points while other producers write to the target.
//! Every record must be stored exactly once.
//!
//! `DURAMEN_REPLAY_POINTS` sets the number of points and `DURAMEN_FROM` the seed for choosing them.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, ConsumerOptions, NewTopic, ProducerOptions, ProducerRecord, Start};
use duramen_env::{Random as _, SeededRandom};
use duramen_tests::processes::{Cluster, Load, LoadOptions, Outcome, Tool, say, size};

use crate::program;

const SOURCE: &str = "rings";
const PARTITIONS: u32 = 4;
/// Number of records in the source, in all partitions together.
const RECORDS: u64 = 4_000;
/// One of this many records exceeds the target's limit while it is low.
const LARGE_EVERY: u64 = 397;
const LARGE_BYTES: usize = 6_000;
const LOW_LIMIT: &str = "4096";
/// Prefix of the replay's values. Other producers do not use it.
const PREFIX: &str = "ring ";

/// A cluster with the source topic.
async fn prepare() -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(&program(), 3).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(SOURCE).partitions(PARTITIONS).replication_factor(3);
    client.admin().create_topic(topic).await?;
    let producer = client.producer(SOURCE, ProducerOptions::default()).await?;
    let mut deliveries = Vec::new();
    for number in 0..RECORDS {
        let width = if number % LARGE_EVERY == LARGE_EVERY / 2 { LARGE_BYTES } else { 0 };
        let value = format!("{:.<width$}", format!("{PREFIX}{number}"));
        let record = ProducerRecord::new(value).key(format!("tree {}", number % 101));
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok((cluster, client))
}

/// Returns the replay's values in a topic, by partition and in order.
async fn values(client: &Client, topic: &str) -> Outcome<BTreeMap<u32, Vec<String>>> {
    let options = ConsumerOptions::default().start(Start::First).until_high_watermark();
    let mut consumer = client.consumer(topic, options).await?;
    let mut values = BTreeMap::<u32, Vec<String>>::new();
    while let Some(record) = consumer.next().await {
        let record = record?;
        let value = String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned();
        if value.starts_with(PREFIX) {
            values.entry(record.partition.get()).or_default().push(value);
        }
    }
    Ok(values)
}

/// Checks that every record of the source is in the target exactly once. If the partitions are the
/// same, the order must be the same, too.
async fn check(client: &Client, target: &str, by_key: bool) -> Outcome {
    let (from, to) = (values(client, SOURCE).await?, values(client, target).await?);
    let all = |values: &BTreeMap<u32, Vec<String>>| {
        let mut all: Vec<String> = values.values().flatten().cloned().collect();
        all.sort();
        all
    };
    let (expected, found) = (all(&from), all(&to));
    assert_eq!(found.len(), expected.len(), "{target} has another number of records");
    assert_eq!(found, expected, "{target} has other records");
    assert!(by_key || from == to, "{target} has another order");
    Ok(())
}

async fn set_limit(tool: &Tool, topic: &str, limit: Option<&str>) -> Outcome {
    let setting = limit.map(|limit| format!("max.message.bytes={limit}"));
    let alter = match &setting {
        Some(setting) => ["topic", "alter", topic, "--config", setting],
        None => ["topic", "alter", topic, "--reset", "max.message.bytes"],
    };
    tool.succeed(&alter).await.map(drop)
}

/// Creates a target topic and starts other producers. Also returns the arguments of the replay.
async fn begin(client: &Client, target: &str, by_key: bool) -> Outcome<(Load, Vec<String>)> {
    let partitions = if by_key { PARTITIONS - 1 } else { PARTITIONS };
    let topic = NewTopic::new(target).partitions(partitions).replication_factor(3);
    client.admin().create_topic(topic).await?;
    let load = Load::start(client, target, LoadOptions { partitions, ..LoadOptions::default() });
    load.wait_acknowledged(partitions, 1).await?;
    let mut replay = vec!["replay", SOURCE, "--to", target];
    if by_key {
        replay.push("--by-key");
    }
    Ok((load, replay.into_iter().map(str::to_owned).collect()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_replay_writes_every_record_once_on_further_runs() {
    let (cluster, client) = prepare().await.unwrap();
    let tool = cluster.tool();
    let (load, replay) = begin(&client, "again", false).await.unwrap();
    let replay: Vec<&str> = replay.iter().map(String::as_str).collect();
    set_limit(&tool, "again", Some(LOW_LIMIT)).await.unwrap();
    for _ in 0..3 {
        let failed = tool.run(&replay).await.unwrap();
        assert_eq!(failed.code, Some(1), "{failed:?}");
        assert!(failed.stderr.contains("max.message.bytes"), "{}", failed.stderr);
    }
    set_limit(&tool, "again", None).await.unwrap();
    tool.succeed(&replay).await.unwrap();
    load.finish().await.unwrap();
    check(&client, "again", false).await.unwrap();
    cluster.passed();
}

/// The event that ends a run of the replay early.
#[derive(Clone, Copy, Debug)]
enum End {
    Kill,
    Interrupt,
    /// The target's limit is lowered while the replay runs.
    Refuse,
}

/// Starts the replay and ends it after a random time. Returns whether it had completed, that is,
/// printed its result, even if it was killed before it could exit.
async fn run_to(
    tool: &Tool,
    target: &str,
    replay: &[&str],
    random: &SeededRandom,
) -> Outcome<bool> {
    let end = [End::Kill, End::Interrupt, End::Refuse][usize::try_from(random.below(3))?];
    let rate = (2_000 + random.below(8_000)).to_string();
    let paced = [replay, &["--rate", &rate]].concat();
    let arguments = if random.below(4) == 0 { replay } else { &paced };
    let mut running = tool.spawn(arguments)?;
    let after = Duration::from_millis(random.below(600));
    let ended_by_itself = tokio::time::timeout(after, running.wait()).await.is_ok();
    if !ended_by_itself {
        match end {
            End::Kill => running.start_kill()?,
            End::Interrupt => interrupt(&running)?,
            End::Refuse => set_limit(tool, target, Some(LOW_LIMIT)).await?,
        }
    }
    let ended = running.wait_with_output().await?;
    if !ended_by_itself && matches!(end, End::Refuse) {
        set_limit(tool, target, None).await?;
    }
    let is_complete = !ended.stdout.is_empty();
    if ended_by_itself && !is_complete {
        let stderr = String::from_utf8_lossy(&ended.stderr);
        return Err(format!("the replay failed by itself: {stderr}").into());
    }
    Ok(is_complete)
}

fn interrupt(running: &tokio::process::Child) -> Outcome {
    let pid = running.id().ok_or("the replay has ended")?;
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid)?).ok_or("no process id")?;
    Ok(rustix::process::kill_process(pid, rustix::process::Signal::INT)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_interrupted_at_random_points_writes_every_record_once() {
    let (points, seed) = (size("DURAMEN_REPLAY_POINTS", 4), size("DURAMEN_FROM", 1));
    let random = SeededRandom::new(seed);
    let (cluster, client) = prepare().await.unwrap();
    let tool = cluster.tool();
    let (mut hit, mut replays) = (0, 0);
    while hit < points {
        // A replay may be complete before it is interrupted. If this happens too often, the test
        // fails.
        assert!(replays < 4 + 2 * points, "seed {seed}: {hit} points in {replays} replays");
        let (target, by_key) = (format!("again-{replays}"), replays % 2 == 1);
        replays += 1;
        let (load, replay) = begin(&client, &target, by_key).await.unwrap();
        let replay: Vec<&str> = replay.iter().map(String::as_str).collect();
        let mut is_done = false;
        for _ in 0..8 {
            is_done = run_to(&tool, &target, &replay, &random).await.unwrap();
            if is_done || hit == points {
                break;
            }
            hit += 1;
        }
        if !is_done {
            tool.succeed(&replay).await.unwrap();
        }
        load.finish().await.unwrap();
        check(&client, &target, by_key)
            .await
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        client.admin().delete_topic(&target).await.unwrap();
    }
    say(format_args!(
        "replay: interrupted at {hit} points in {replays} replays of {RECORDS} records (seed \
         {seed}), every record stored once"
    ));
    cluster.passed();
}
