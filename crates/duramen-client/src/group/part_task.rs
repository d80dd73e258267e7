//! The task that finds the position of an assigned partition and fetches it.

use std::sync::{Arc, Weak};

use duramen_proto::v1::ErrorCode;
use duramen_types::{Offset, PartitionId, Term};
use tokio::time::Instant;

use super::part::{StartPart, Terms, pinned};
use super::shared::Shared;
use crate::cluster::PinnedTopic;
use crate::consumer::fetcher::Fetcher;
use crate::retry::Backoff;
use crate::{ClientError, ErrorKind};

/// Finds the position of a partition and fetches it until the task is aborted.
pub(super) async fn run(terms: Terms, shared: Weak<Shared>, start: StartPart) {
    let topic = pinned(&start.name);
    match locate(&terms, &topic, &start).await {
        Ok(Located { offset, leader_epoch }) => {
            if let Some(shared) = shared.upgrade() {
                shared.located(&start, offset, leader_epoch);
            }
        }
        Err(error) => start.slot.fail(error),
    }
    let Terms { cluster, credit, out_of_range } = terms;
    Fetcher { cluster, topic, slot: start.slot, credit, out_of_range }.run().await;
}

struct Located {
    offset: Offset,
    leader_epoch: Term,
}

/// Refreshes the topic's metadata and returns the position to start from. An error stops the
/// partition while the member keeps it, so temporary errors are retried without a time limit.
async fn locate(
    terms: &Terms,
    topic: &PinnedTopic,
    start: &StartPart,
) -> Result<Located, ClientError> {
    let cluster = &terms.cluster;
    let deadline = Instant::now() + cluster.options.request_timeout;
    let mut backoff = Backoff::default();
    loop {
        let error = match locate_once(terms, topic, start).await {
            Ok(located) => return Ok(located),
            Err(error) => error,
        };
        let wait = backoff.next(cluster.random());
        let is_final = !is_temporary(&error) && Instant::now() + wait >= deadline;
        if error.is_about_access() || is_final {
            return Err(error);
        }
        tracing::debug!(%error, "could not find the start position of a partition, retrying");
        tokio::time::sleep(wait).await;
    }
}

/// Whether an error ends by itself. A node may not know a new topic yet. If the topic was really
/// deleted, the coordinator takes the partition away, which ends this task.
fn is_temporary(error: &ClientError) -> bool {
    matches!(error.kind(), ErrorKind::Retry | ErrorKind::UnknownOutcome)
        || matches!(error.code(), Some(ErrorCode::UnknownTopic | ErrorCode::UnknownTopicId))
}

async fn locate_once(
    terms: &Terms,
    topic: &PinnedTopic,
    start: &StartPart,
) -> Result<Located, ClientError> {
    terms.cluster.refresh(topic).await?;
    let partition: PartitionId = start.name.partition;
    let partitions = terms.cluster.partitions(topic);
    // The refresh of another task has found that the topic does not exist.
    if partitions == 0 {
        return Err(ClientError::UnknownTopic { topic: Arc::clone(&topic.name) });
    }
    // The coordinator can learn of an added partition earlier than the node that has responded.
    if partition.get() >= partitions {
        return Err(ClientError::UnknownPartition { topic: Arc::clone(&topic.name), partition });
    }
    if let Some(offset) = start.committed {
        return Ok(Located { offset, leader_epoch: Term::ZERO });
    }
    let asked = [(partition, start.initial)].into();
    let found = terms.cluster.list_offsets(topic, &asked).await?;
    let found =
        found.get(&partition).ok_or(ClientError::Protocol { what: "no offset of a partition" })?;
    // The leader epoch would be that of the previous record, which was not read.
    Ok(Located { offset: found.offset, leader_epoch: Term::ZERO })
}
