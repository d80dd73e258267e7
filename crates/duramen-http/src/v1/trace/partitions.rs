//! Finds the offsets of all partitions before a search, so that those without a leader delay no other.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, PartitionName, Position};
use duramen_metadata::Topic;
use duramen_types::Offset;
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use super::findings::Findings;
use crate::limits;
use crate::v1::Context;
use crate::v1::nodes::count;
use crate::v1::partitions::partition_name;
use crate::v1::records::scan;

/// These calls carry no records.
const CALLS_IN_PARALLEL: usize = 256;

/// Most transactions end within this time. They would make every trace incomplete.
const TRANSACTION_WAIT: Duration = Duration::from_secs(1);

/// A partition at the start of a search.
pub(super) struct Partition {
    pub(super) name: PartitionName,
    /// Its readable records.
    pub(super) offsets: Range<Offset>,
    /// The part of them that is searched. It grows in both directions.
    pub(super) searched: Range<Offset>,
}

pub(super) fn place(name: &PartitionName) -> String {
    format!("{}/{}", name.topic, name.partition)
}

/// Returns the partitions that answer within `patience`. The others are gaps.
pub(super) async fn survey(
    context: &Context,
    topics: &[Arc<Topic>],
    patience: Duration,
    findings: &Findings,
) -> Vec<Partition> {
    let mut names = Vec::new();
    for topic in topics {
        let partitions = 0..count(topic.partitions.len());
        names.extend(partitions.map(|partition| partition_name(&topic.name, topic.id, partition)));
    }
    let calls = stream::iter(names).map(|name| async move {
        let asking = timeout(patience, offsets(context, &name, patience / 2, findings));
        let offsets = asking.await.unwrap_or(Err(BrokerError::NoLeader));
        (name, offsets)
    });
    let mut calls = calls.buffer_unordered(CALLS_IN_PARALLEL);
    let mut partitions = Vec::new();
    while let Some((name, offsets)) = calls.next().await {
        match offsets {
            Ok(offsets) => {
                partitions.push(Partition { name, searched: offsets.end..offsets.end, offsets });
            }
            Err(error) => findings.add_unreadable(&name, &error),
        }
    }
    partitions
}

async fn offsets(
    context: &Context,
    name: &PartitionName,
    wait_max: Duration,
    findings: &Findings,
) -> Result<Range<Offset>, BrokerError> {
    let deadline = Instant::now() + TRANSACTION_WAIT.min(wait_max);
    let mut fetched = scan::fetch_batches(context, name, Position::Last(0), 1).await?;
    let written = fetched.high_watermark.saturating_add(fetched.unstable_offsets());
    while fetched.high_watermark < written {
        if Instant::now() >= deadline {
            findings.add_gap(format!("an open transaction hides the end of {}", place(name)));
            break;
        }
        sleep(limits::LEADER_RETRY).await;
        fetched = scan::fetch_batches(context, name, Position::Last(0), 1).await?;
    }
    Ok(fetched.log_start_offset..fetched.high_watermark)
}
