//! Removes the records that the settings of their topics no longer keep.

mod alone;
mod compaction;
mod restoring;
mod tiered;
mod trim;

use std::sync::Arc;

pub(crate) use self::alone::describe_tier;
use crate::access::serving_node::ServingNode;
use crate::queues::Queues;

/// Trims and compacts the logs of this node.
#[derive(Debug)]
pub(crate) struct Retention {
    queues: Queues,
    /// Bytes per second that compaction reads; 0 pauses it.
    compaction_rate: u64,
}

impl Retention {
    pub(crate) const fn new(queues: Queues, compaction_rate: u64) -> Self {
        Self { queues, compaction_rate }
    }

    /// Trims and compacts. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>) {
        let compacting = Box::pin(compaction::run(local, self.compaction_rate));
        tokio::join!(trim::run(&self.queues, local), compacting);
    }
}
