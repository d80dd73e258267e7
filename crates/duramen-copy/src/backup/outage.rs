//! Lets a catalog continue without the partitions that are not available.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::{Client, ErrorKind, NamedPartition, PartitionId, TopicId};
use duramen_command::error::CliError;
use tokio::time::{Instant, sleep};

use super::readers::unless_deleted;
use super::save::partitions;
use crate::limits;

/// The partitions that a run no longer asks.
pub(super) struct Outage<'a> {
    client: &'a Client,
    /// Otherwise, an unavailable partition fails the run.
    pub(super) is_tolerated: bool,
    down: RefCell<BTreeSet<(TopicId, PartitionId)>>,
}

impl<'a> Outage<'a> {
    pub(super) fn not_tolerated(client: &'a Client) -> Self {
        Self { client, is_tolerated: false, down: RefCell::default() }
    }

    /// Waits once for all partitions, because a restart or a restore may be about to end.
    pub(super) async fn tolerated(client: &'a Client, wait: Duration) -> Result<Self, CliError> {
        let started = Instant::now();
        loop {
            let down = find_down(client).await?;
            if down.is_empty() || started.elapsed() >= wait {
                return Ok(Self { client, is_tolerated: true, down: down.into() });
            }
            sleep(limits::CATALOG_OUTAGE_INTERVAL).await;
        }
    }

    pub(super) fn contains(&self, partition: &NamedPartition) -> bool {
        self.down.borrow().contains(&(partition.topic_id, partition.partition))
    }

    /// Runs work on a partition. Returns `None` if the partition is down or was deleted.
    pub(super) async fn unless_down<T>(
        &self,
        partition: &NamedPartition,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<Option<T>, CliError> {
        if self.contains(partition) {
            return Ok(None);
        }
        match work.await {
            Err(error) if self.excuses(&error) => {
                tracing::warn!(%partition, %error, "the catalog could not read a partition");
                // If a node has failed, its other partitions need no timeout of their own.
                let mut down = Box::pin(find_down(self.client)).await?;
                down.insert((partition.topic_id, partition.partition));
                self.down.borrow_mut().extend(down);
                Ok(None)
            }
            result => unless_deleted(result),
        }
    }

    /// Whether the run continues after this error of a partition or a group.
    pub(super) fn excuses(&self, error: &CliError) -> bool {
        let CliError::Client(error) = error else { return false };
        self.is_tolerated && matches!(error.kind(), ErrorKind::Retry | ErrorKind::UnknownOutcome)
    }
}

/// Returns the partitions that have no majority or are being restored, without asking any of them.
async fn find_down(client: &Client) -> Result<BTreeSet<(TopicId, PartitionId)>, CliError> {
    let topics = client.backup().catalog().await?.topics;
    let restoring = topics.iter().filter(|it| it.restoring).flat_map(partitions);
    let mut down: BTreeSet<_> = restoring.map(|it| (it.topic_id, it.partition)).collect();
    let nodes = client.admin().describe_cluster().await?.nodes;
    let dead: BTreeSet<_> = nodes.iter().filter(|it| !it.alive).map(|it| it.id).collect();
    if dead.is_empty() {
        return Ok(down);
    }
    for topic in client.admin().list_topics().await? {
        // During a replacement, the voters may differ from the listed replicas.
        for partition in topic.partitions.iter().filter(|it| it.replacement.is_none()) {
            let lost = partition.replicas.iter().filter(|node| dead.contains(node)).count();
            if 2 * lost >= partition.replicas.len() {
                down.insert((topic.id, partition.id));
            }
        }
    }
    Ok(down)
}
