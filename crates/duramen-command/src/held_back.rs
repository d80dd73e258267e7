//! Tells users that an open transaction hides records from readers.

use std::collections::{BTreeMap, BTreeSet};

use duramen_client::{Admin, ClientError};

use crate::{limits, output};

/// Prints a note for partitions of these topics that are held back. A note is only a hint, so errors
/// and slow answers are ignored.
pub async fn note(admin: &Admin, topics: impl IntoIterator<Item = String>) {
    let topics: BTreeSet<_> = topics.into_iter().collect();
    let noting = async {
        for topic in &topics {
            let notes = Box::pin(find(admin, topic)).await.unwrap_or_default();
            notes.iter().take(limits::DOCTOR_EXAMPLES).for_each(|note| output::note(note));
        }
    };
    drop(tokio::time::timeout(limits::HINT_TIMEOUT, noting).await);
}

async fn find(admin: &Admin, topic: &str) -> Result<Vec<String>, ClientError> {
    // In this order, records that arrive between the two calls do not count as held back.
    let stored = admin.describe_topic(topic).await?.partitions;
    let readable = admin.list_offsets(topic, &BTreeMap::new()).await?;
    let notes = stored.iter().filter_map(|partition| {
        let (id, first) = (partition.id, readable.get(&partition.id)?.high_watermark);
        let last = partition.high_watermark.filter(|end| *end > first)?.saturating_sub(1);
        Some(format!(
            "offsets {first} to {last} of {topic}-{id} wait for an open transaction; see `duramen txn list`"
        ))
    });
    Ok(notes.collect())
}
