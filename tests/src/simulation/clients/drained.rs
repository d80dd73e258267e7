//! Waits until a queue has nothing more to deliver.

use std::time::Duration;

use duramen_client::{Queue, QueuePartition};

use super::RETRY;
use crate::simulation::world::World;

/// Maximum time after the load for the workers of a healthy cluster to finish the backlog.
const DRAIN_WITHIN: Duration = Duration::from_secs(70);

/// Returns the partitions of a queue once it has only dead letters and the messages that they park,
/// and `is_final` holds. The load must be over.
pub(super) async fn drained(
    world: &World,
    queue: &Queue,
    is_final: impl Fn(&QueuePartition) -> bool,
) -> Result<Vec<QueuePartition>, String> {
    let is_drained = |it: &QueuePartition| {
        let left = it.backlog + it.ready + it.leased + it.waiting + it.outbox_bytes;
        it.error.is_none() && left == 0 && is_final(it)
    };
    loop {
        match queue.describe().await.map(|it| it.partitions) {
            Ok(partitions) if partitions.iter().all(is_drained) => return Ok(partitions),
            state if world.now() > world.entered.get() + DRAIN_WITHIN => {
                let reasons = queue.explain(None).await;
                return Err(format!("it does not drain: {state:?}, {reasons:?}"));
            }
            _ => tokio::time::sleep(2 * RETRY).await,
        }
    }
}
