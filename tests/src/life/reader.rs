//! A consumer group that processes all records of the topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_client::{Client, GroupOptions, GroupSubscription};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::TOPIC;
use crate::campaign::progress;
use crate::groups::ProcessedRecords;
use crate::processes::{Outcome, eventually};

const GROUP: &str = "life-reader";

/// Session timeout, after which the partitions of a lost member are assigned to another one.
const SESSION: Duration = Duration::from_secs(3);

/// How often the consumer checks whether it should stop.
const CHECK: Duration = Duration::from_millis(200);

/// Starts a consumer of the group. If it fails, another one follows.
pub(super) fn read(
    processed: Arc<ProcessedRecords>,
    client: Client,
    tasks: &mut JoinSet<()>,
    stop: watch::Receiver<bool>,
) {
    tasks.spawn(async move {
        while !*stop.borrow() {
            if let Err(error) = consume(&processed, &client, &stop).await {
                progress(format_args!("  a consumer failed: {error}"));
                tokio::time::sleep(CHECK).await;
            }
        }
    });
}

async fn consume(
    processed: &ProcessedRecords,
    client: &Client,
    stop: &watch::Receiver<bool>,
) -> Outcome {
    let options = GroupOptions { session: SESSION, ..GroupOptions::default() };
    let subscription = GroupSubscription::topics([TOPIC]);
    let mut consumer = client.group_consumer(GROUP, subscription, options).await?;
    while !*stop.borrow() {
        let Ok(next) = tokio::time::timeout(CHECK, consumer.next()).await else { continue };
        let record = next.ok_or("the consumer ended by itself")??;
        processed.note(record.partition.get(), record.offset.get());
        record.done();
    }
    Ok(consumer.close().await?)
}

/// Waits until the group has processed every record that is stored now.
pub(super) async fn wait_caught_up(processed: &ProcessedRecords, client: &Client) -> Outcome {
    let ends = client.admin().list_offsets(TOPIC, &BTreeMap::new()).await?;
    let ends: BTreeMap<u32, u64> =
        ends.into_iter().map(|(id, found)| (id.get(), found.high_watermark.get())).collect();
    eventually("the group has processed every record", async || match processed.missing(&ends) {
        0 => Ok(()),
        missing => Err(format!("{missing} records are missing of {ends:?}").into()),
    })
    .await
}
