//! Tells users that an open transaction hides records from readers.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Client, ClientError, NamedPartition, Offset, PartitionId, Start};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::{limits, output};

/// Prints a note for partitions of these topics that are held back. A note is only a hint, so errors
/// and slow answers are ignored.
pub async fn note(client: &Client, topics: impl IntoIterator<Item = String>) {
    let topics: BTreeSet<_> = topics.into_iter().collect();
    let noting = async {
        for topic in &topics {
            let notes = Box::pin(find(client, topic)).await.unwrap_or_default();
            notes.iter().take(limits::DOCTOR_EXAMPLES).for_each(|note| output::note(note));
        }
    };
    drop(tokio::time::timeout(limits::HINT_TIMEOUT, noting).await);
}

async fn find(client: &Client, topic: &str) -> Result<Vec<String>, ClientError> {
    // In this order, records that arrive between the two calls do not count as held back.
    let ends = log_ends(client, topic).await?;
    let readable = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
    let notes = ends.into_iter().filter_map(|(id, end)| {
        let first = readable.get(&id)?.high_watermark;
        if end <= first {
            return None;
        }
        let last = end.saturating_sub(1);
        Some(format!(
            "offsets {first} to {last} of {topic}-{id} wait for an open transaction; see `duramen txn list`"
        ))
    });
    Ok(notes.collect())
}

/// Asks the leaders for the ends of a topic. A user who may not read it gets the ends that one node
/// knows, which may lag or lack partitions.
async fn log_ends(
    client: &Client,
    topic: &str,
) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
    let described = client.admin().describe_topic(topic).await?;
    let topic_id = described.id;
    let ids: Vec<PartitionId> = described.partitions.iter().map(|it| it.id).collect();
    let calls = stream::iter(ids).map(|partition| {
        log_end(client, NamedPartition { topic: topic.into(), topic_id, partition })
    });
    if let Ok(ends) = calls.buffer_unordered(limits::HINT_CALLS_AT_ONCE).try_collect().await {
        return Ok(ends);
    }
    Ok(described.partitions.iter().filter_map(|it| Some((it.id, it.high_watermark?))).collect())
}

async fn log_end(
    client: &Client,
    named: NamedPartition,
) -> Result<(PartitionId, Offset), ClientError> {
    let found = client.backup().fetch(&named, Start::Last(0), 1).await?;
    let end = found.high_watermark.saturating_add(found.unstable_offsets);
    Ok((named.partition, Offset::new(end)))
}
