//! The outputs of a finished message are stored exactly once, while leaders are killed.

use std::path::Path;

use bytes::Bytes;
use duramen_client::{Client, Message, SettleResult, Settled};

use super::steps::{
    SHORT_LEASES, create, fail_over, leader, number_of, numbered, produce, read, settle, start,
    take, topic, until, until_done,
};
use super::traced::TracedWorker;
use super::{JOBS, Report};
use crate::processes::{Cluster, Outcome, eventually};

const DESTINATIONS: [&str; 2] = ["receipts", "audit"];

/// Finishes messages with two outputs each. Kills the leaders of the source and of a destination in
/// turn while the worker is busy, then deletes a destination that has unsent outputs.
pub async fn outbox(program: &Path, messages: u64, kills: u64) -> Outcome<Report> {
    let (mut cluster, client) = start(program).await?;
    for name in DESTINATIONS {
        client.admin().create_topic(topic(name)).await?;
    }
    let queue = create(&client, JOBS, SHORT_LEASES).await?;
    let mut worker =
        TracedWorker::start(&queue, 20, |message| with_outputs(message, DESTINATIONS))?;
    for (kill, name) in (0..kills).zip([JOBS, DESTINATIONS[0]].into_iter().cycle()) {
        let (first, end) = (messages * kill / kills, messages * (kill + 1) / kills);
        let node = leader(&cluster, name).await?;
        let killing = Box::pin(async {
            worker.wait_for(first.midpoint(end)).await?;
            fail_over(&mut cluster, name, node).await
        });
        tokio::try_join!(produce(&client, JOBS, (first..end).map(numbered)), killing)?;
    }
    until_done(&queue, messages).await?;
    let stored = outputs(&client, DESTINATIONS[0]).await?;
    assert!(stored.iter().map(|it| it.0).eq(0..messages), "outputs are missing or repeated");
    assert!(stored == outputs(&client, DESTINATIONS[1]).await?, "the destinations differ");
    Box::pin(delete_destination(&mut cluster, &client)).await?;
    cluster.passed();
    Ok(Report::default()
        .with("outputs_stored_once", 2 * stored.len())
        .with("messages", messages)
        .with("delivered_again", stored.iter().filter(|it| it.1 != "1").count())
        .with("leaders_killed", kills))
}

/// Finishes a message. The key of its outputs names the delivery.
fn with_outputs(message: &Message, topics: [&str; 2]) -> Settled {
    let output = || numbered(number_of(message)).key(message.deliveries.to_string());
    Settled::done().send(topics[0], output()).send(topics[1], output())
}

/// Returns the sorted numbers and keys of a topic's records.
async fn outputs(client: &Client, topic: &str) -> Outcome<Vec<(u64, Bytes)>> {
    let records = read(client, topic).await?.into_iter();
    let mut found: Vec<_> =
        records.map(|it| (number_of(&it), it.key.unwrap_or_default())).collect();
    found.sort_unstable();
    Ok(found)
}

/// An unreachable destination delays no other one, and its outputs are discarded with it. Stale and
/// repeated settlements send nothing.
async fn delete_destination(cluster: &mut Cluster, client: &Client) -> Outcome {
    let queue = create(client, "source", &[("lease", "1h")]).await?;
    client.admin().create_topic(topic("kept")).await?;
    client.admin().create_topic(topic("deleted").replication_factor(1)).await?;
    cluster.wait_in_sync("source", 3).await?;
    cluster.wait_in_sync("kept", 3).await?;
    let node = leader(cluster, "deleted").await?;
    cluster.node(node).kill().await?;
    produce(client, "source", [numbered(7)]).await?;
    let stale = take(&queue, 1).await?.remove(0);
    settle(&queue, [stale.release()]).await?;
    let latest = take(&queue, 1).await?.remove(0);
    let settlements =
        [&stale, &latest, &latest].map(|it| it.settled(with_outputs(it, ["deleted", "kept"])));
    let expected = [SettleResult::LeaseLost, SettleResult::Accepted, SettleResult::AlreadyEnded];
    assert_eq!(queue.settle(settlements.into()).await?, expected);
    eventually("the other output arrives", async || {
        Ok(read(client, "kept").await?.pop().ok_or("no record")?)
    })
    .await?;
    until(&queue, "an output is unsent", |it| it.outbox_bytes > 0).await?;
    client.admin().delete_topic("deleted").await?;
    until_done(&queue, 1).await?;
    assert_eq!(outputs(client, "kept").await?, [(7, Bytes::from("2"))]);
    Ok(())
}
