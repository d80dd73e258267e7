//! Runs the SDK's examples `intake`, `payments` and `copy` while a node, a worker and the copy are
//! killed. `DURAMEN_ORDERS` sets the number of records.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;

use duramen_client::{Client, ConsumerOptions, ConsumerRecord, PartitionId};
use duramen_tests::processes::{Cluster, DEADLINE, Outcome, Tool, eventually, say, size};
use futures::TryStreamExt as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Child;
use tokio::time::timeout;

use crate::program;

const INTAKE: &str = env!("CARGO_BIN_EXE_example-intake");
const PAYMENTS: &str = env!("CARGO_BIN_EXE_example-payments");
const COPY: &str = env!("CARGO_BIN_EXE_example-copy");

/// Gives each customer runs of four orders, which parallel handlers would reorder.
const fn customer(order: u64) -> u64 {
    order / 4 % 100
}

/// Starts an example. All examples append their output to one file.
fn start(cluster: &Cluster, example: &str, arguments: &[&str]) -> Outcome<Child> {
    let output = File::options().create(true).append(true).open(cluster.dir().join("output"))?;
    let tool = Tool::new(Path::new(example), &cluster.addresses(), cluster.dir());
    let mut command = tool.command(arguments);
    Ok(command.stdin(Stdio::piped()).stdout(output).stderr(Stdio::inherit()).spawn()?)
}

/// Closes the input of an example and waits for its success.
async fn finish(mut child: Child) -> Outcome {
    let status = timeout(DEADLINE, child.wait()).await??;
    if status.success() { Ok(()) } else { Err(format!("an example ended with {status}").into()) }
}

/// Returns the orders of the printed lines that start with `word`.
fn printed(cluster: &Cluster, word: &str) -> Outcome<Vec<u64>> {
    let text = std::fs::read_to_string(cluster.dir().join("output"))?;
    let lines = text.lines().filter(|line| line.starts_with(word));
    lines.map(|line| Ok(line.split(' ').nth(2).ok_or("an incomplete line")?.parse()?)).collect()
}

async fn enter(intake: &mut Child, orders: Range<u64>) -> Outcome {
    let lines: Vec<_> = orders.map(|order| format!("{} {order}\n", customer(order))).collect();
    let input = intake.stdin.as_mut().ok_or("no input")?;
    Ok(timeout(DEADLINE, input.write_all(lines.concat().as_bytes())).await??)
}

async fn wait_paid(cluster: &Cluster, count: u64) -> Outcome {
    eventually("the orders are paid", async || {
        let paid = BTreeSet::from_iter(printed(cluster, "paid")?).len() as u64;
        if paid >= count { Ok(()) } else { Err(format!("{paid} of {count}").into()) }
    })
    .await
}

async fn read(client: &Client, topic: &str) -> Outcome<Vec<ConsumerRecord>> {
    let consumer =
        client.consumer(topic, ConsumerOptions::default().until_high_watermark()).await?;
    Ok(timeout(DEADLINE, consumer.try_collect()).await??)
}

fn orders(records: &[ConsumerRecord]) -> Outcome<Vec<u64>> {
    let values = records.iter().map(|record| record.value.as_deref().unwrap_or_default());
    values.map(|value| Ok(str::from_utf8(value)?.parse()?)).collect()
}

/// Prints and returns the losses, duplicates and order violations of an example. A violation is an
/// order that first appears after a later order of its customer.
fn report(name: &str, expected: &[u64], found: &[u64]) -> Outcome<[usize; 3]> {
    let (mut seen, mut latest, mut violations) = (BTreeSet::new(), BTreeMap::new(), 0);
    for &order in found.iter().filter(|order| seen.insert(**order)) {
        let latest = latest.entry(customer(order)).or_insert(order);
        violations += usize::from(order < *latest);
        *latest = order.max(*latest);
    }
    let (records, duplicates) = (expected.len(), found.len() - seen.len());
    let lost = expected.iter().filter(|order| !seen.remove(order)).count();
    assert!(seen.is_empty(), "unexpected orders of {name}: {seen:?}");
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/duramen-client/examples");
    let lines = std::fs::read_to_string(examples.join(name).with_extension("rs"))?.lines().count();
    say(format_args!(
        "{name}: {lines} lines, {records} records, {lost} lost, {duplicates} duplicates, \
         {violations} order violations"
    ));
    Ok([lost, duplicates, violations])
}

/// Stores and charges the orders. Kills a worker and a leader in the middle.
async fn take_and_charge(cluster: &mut Cluster, client: &Client, count: u64) -> Outcome {
    let mut intake = start(cluster, INTAKE, &[])?;
    let mut victim = start(cluster, PAYMENTS, &[])?;
    let survivors = [start(cluster, PAYMENTS, &[])?, start(cluster, PAYMENTS, &[])?];
    eventually("three workers share the partitions", async || {
        let group = client.groups().describe("payments").await?;
        let is_stable = group.phase == duramen_client::GroupPhase::Stable;
        let is_shared = is_stable && group.members.len() == 3 && !group.partitions.is_empty();
        if is_shared { Ok(()) } else { Err(format!("{group:?}").into()) }
    })
    .await?;
    let (leader, _) = cluster.leader("orders", PartitionId::ZERO).await?;
    enter(&mut intake, 0..count / 2).await?;
    wait_paid(cluster, count / 4).await?;
    enter(&mut intake, count / 2..count * 3 / 4).await?;
    cluster.node(leader).kill().await?;
    victim.kill().await?;
    enter(&mut intake, count * 3 / 4..count).await?;
    finish(intake).await?;
    if let Err(error) = wait_paid(cluster, count).await {
        // The report counts the missing orders and fails the test.
        say(error);
    }
    for worker in survivors {
        let pid = Pid::from_raw(worker.id().ok_or("a worker has ended")?.try_into()?);
        kill_process(pid.ok_or("an invalid process id")?, Signal::INT)?;
        finish(worker).await?;
    }
    cluster.node(leader).start()?;
    cluster.wait_ready().await
}

/// Kills a copy at its first record, and repeats it. Returns the orders in its time range.
async fn copy(
    cluster: &Cluster,
    client: &Client,
    mut all: Vec<ConsumerRecord>,
) -> Outcome<Vec<u64>> {
    all.sort_by_key(|record| record.timestamp);
    let quartile = |number: usize| all[all.len() * number / 4].timestamp.as_millis();
    let range = quartile(1)..quartile(3) + 1;
    let arguments = ["orders", "audit", &range.start.to_string(), &range.end.to_string()];
    let mut first = start(cluster, COPY, &arguments)?;
    eventually("the copy has begun", async || {
        let mut consumer = client.consumer("audit", ConsumerOptions::default()).await?;
        Ok(consumer.try_next().await?)
    })
    .await?;
    first.kill().await?;
    say(format_args!("copy: killed after {} records", read(client, "audit").await?.len()));
    finish(start(cluster, COPY, &arguments)?).await?;
    all.retain(|record| range.contains(&record.timestamp.as_millis()));
    orders(&all)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn examples_lose_no_order_when_a_node_and_a_worker_are_killed() -> Outcome {
    let count = size("DURAMEN_ORDERS", 2_000).max(4);
    let mut cluster = Cluster::start(&program(), 3).await?;
    let client = cluster.client().await?;
    take_and_charge(&mut cluster, &client, count).await?;

    let (all, stored) = (Vec::from_iter(0..count), read(&client, "orders").await?);
    assert_eq!(report("intake", &all, &orders(&stored)?)?, [0; 3]);
    assert_eq!(printed(&cluster, "stored")?.len(), all.len(), "every order has a result");
    // The killed worker's uncommitted orders are charged again.
    let [lost, _duplicates, violations] = report("payments", &all, &printed(&cluster, "paid")?)?;
    assert_eq!((lost, violations), (0, 0));
    let selected = copy(&cluster, &client, stored).await?;
    assert_eq!(report("copy", &selected, &orders(&read(&client, "audit").await?)?)?, [0; 3]);
    cluster.passed();
    Ok(())
}
