//! Sixteen writers increment one counter, while leaders are killed and responses are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use duramen_client::{
    AppendOutcome, Client, ClientOptions, Consumer, ConsumerOptions, NewTopic, PartitionId,
    ProducerRecord,
};
use duramen_tests::processes::{Outcome, say};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::dev::Dev;

const TOPIC: &str = "counter";
const WRITERS: usize = 16;
const KILLS: u64 = 3;
const LOST_RESPONSES: u64 = 200;

/// The test ends only when the counter has reached this value.
const INCREMENTS: u64 = 200;

const PLAN: &str = r#"
    [[fault]]
    kind = "lost_ack"
    probability = 0.2

    [[fault]]
    kind = "kill"
    start = "3s"
    every = "4s"
    down = "500ms"
    target = "leader of counter/0"
"#;

/// Returns the value of the counter in the next record, and the name of its increment.
async fn next(consumer: &mut Consumer) -> Outcome<Option<(u64, String)>> {
    let Some(record) = consumer.next().await.transpose()? else { return Ok(None) };
    let text = String::from_utf8(record.value.ok_or("no value")?.to_vec())?;
    let (value, name) = text.split_once(' ').ok_or("no name")?;
    Ok(Some((value.parse()?, name.to_owned())))
}

/// What a writer has been told.
#[derive(Default)]
struct Answers {
    /// The names of its stored increments.
    stored: Vec<String>,
    conflicts: u64,
}

/// Increments the counter until the faults are done. After a conflict, the writer reads the new value
/// and tries the same increment again.
async fn write(client: Client, writer: usize, is_done: watch::Receiver<bool>) -> Outcome<Answers> {
    let appender = client.appender(TOPIC).await?;
    let mut consumer = client.consumer(TOPIC, ConsumerOptions::default()).await?;
    let mut answers = Answers::default();
    let mut value = 0;
    while !*is_done.borrow() || value < INCREMENTS {
        let name = format!("{writer}-{}", answers.stored.len());
        let record = ProducerRecord::new(format!("{} {name}", value + 1));
        let expected = consumer.position(PartitionId::ZERO)?;
        let end = match appender.append(PartitionId::ZERO, expected, &[record]).await? {
            AppendOutcome::Stored { end } => {
                answers.stored.push(name);
                end
            }
            AppendOutcome::Conflict { end } => {
                answers.conflicts += 1;
                end
            }
        };
        while consumer.position(PartitionId::ZERO)? < end {
            value = next(&mut consumer).await?.ok_or("the consumer has ended")?.0;
        }
    }
    Ok(answers)
}

/// Waits until enough leaders were killed and enough responses were lost.
async fn until_enough_faults(dev: &mut Dev) -> Outcome<BTreeMap<String, u64>> {
    let mut counts = BTreeMap::<String, u64>::new();
    while counts.get("kill") < Some(&KILLS) || counts.get("lost_ack") < Some(&LOST_RESPONSES) {
        let event = dev.event("fault").await?;
        if event["what"] == "hit" {
            let kind = event["kind"].as_str().ok_or("a fault without a kind")?;
            *counts.entry(kind.to_owned()).or_default() +=
                event["count"].as_u64().ok_or("no count")?;
        }
    }
    Ok(counts)
}

/// Starts three nodes with the faults. Returns the options of their clients.
async fn start(home: &std::path::Path) -> Outcome<(Dev, ClientOptions)> {
    let plan = home.join("plan.toml");
    std::fs::write(&plan, PLAN)?;
    let plan = plan.display().to_string();
    let mut dev = Dev::start(home, &["--nodes", "3", "--faults", &plan, "--seed", "7"])?;
    let mut addresses = Vec::new();
    for _ in 0..3 {
        let event = dev.event("node").await?;
        addresses.push(event["grpc"].as_str().ok_or("no address")?.to_owned());
    }
    dev.event("ready").await?;
    let request_timeout = Duration::from_secs(60);
    Ok((dev, ClientOptions { request_timeout, ..ClientOptions::new(addresses) }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn sixteen_writers_lose_and_double_no_increment() {
    let home = tempfile::tempdir().unwrap();
    let (mut dev, options) = start(home.path()).await.unwrap();
    let client = Client::connect(options.clone()).await.unwrap();
    client.admin().create_topic(NewTopic::new(TOPIC).replication_factor(3)).await.unwrap();
    let (done, is_done) = watch::channel(false);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let client = Client::connect(options.clone()).await.unwrap();
        writers.spawn(write(client, writer, is_done.clone()));
    }
    let faults = tokio::select! {
        faults = until_enough_faults(&mut dev) => faults.unwrap(),
        Some(ended) = writers.join_next() => panic!("a writer failed: {:?}", ended.unwrap().err()),
    };
    done.send_replace(true);
    let mut stored = BTreeSet::new();
    let mut conflicts = 0;
    for answers in writers.join_all().await {
        let answers = answers.unwrap();
        stored.extend(answers.stored);
        conflicts += answers.conflicts;
    }

    let options = ConsumerOptions::default().until_high_watermark();
    let mut consumer = client.consumer(TOPIC, options).await.unwrap();
    let mut counter = 0;
    while let Some((value, name)) = next(&mut consumer).await.unwrap() {
        assert_eq!(value, counter + 1, "increment {name} has used a stale value");
        assert!(stored.remove(&name), "increment {name} is doubled, or was reported as a conflict");
        counter = value;
    }
    assert!(stored.is_empty(), "lost increments: {stored:?}");
    assert!(counter >= INCREMENTS && conflicts > 0, "{counter} increments, {conflicts} conflicts");
    say(format_args!("{counter} increments, {conflicts} conflicts, faults: {faults:?}"));
    dev.end().await.unwrap();
}
