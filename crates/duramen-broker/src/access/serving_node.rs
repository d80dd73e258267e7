//! The node as the broker's calls see it: with the guard that authorizes them.

mod partitions;
mod permissions;

pub(crate) use self::partitions::ResolvedPartition;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use duramen_node::LocalNode;

use super::authorize::Guard;
use crate::admin::history::History;
use crate::admin::partition_counts::LastCounts;
use crate::compute::ComputeSlots;
use crate::housekeeping::relay::Relay;
use crate::limits;
use crate::log::partition::NodeWrites;
use crate::log::produce::checks::Checks;
use crate::log::producer_ids::ProducerIds;
use crate::log::publish::IdleProducers;
use crate::options::{GroupOptions, StartOptions};
use crate::queues::shared::NodeQueues;
use crate::schemas::NodeSchemas;

/// A node that belongs to a running cluster, and the guard of its clients' calls.
#[derive(Debug)]
pub(crate) struct ServingNode {
    node: Arc<LocalNode>,
    pub(crate) guard: Arc<Guard>,
    pub(crate) groups: GroupOptions,
    pub(crate) compaction_bytes_per_second: u64,
    pub(crate) relay: OnceLock<Arc<dyn Relay>>,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) idle_producers: IdleProducers,
    pub(crate) writes: NodeWrites,
    pub(crate) partition_counts: LastCounts,
    /// Limits how many reads decompress batches at the same time.
    pub(crate) opening_reads: ComputeSlots,
    /// Searches by timestamp have their own slots, because they may wait for the disk.
    pub(crate) timestamp_searches: ComputeSlots,
    /// Limits how many dispatchers read and decompress at the same time.
    pub(crate) queue_rounds: ComputeSlots,
    pub(crate) balance_descriptions: ComputeSlots,
    pub(crate) checks: Checks,
    pub(crate) restore_steps: tokio::sync::Semaphore,
    pub(crate) history: History,
    pub(crate) schemas: NodeSchemas,
    pub(crate) queues: NodeQueues,
}

impl ServingNode {
    pub(crate) fn new(node: &Arc<LocalNode>, guard: Arc<Guard>, options: &StartOptions) -> Self {
        let env = &node.env;
        Self {
            node: Arc::clone(node),
            guard,
            groups: options.groups,
            compaction_bytes_per_second: options.compaction_bytes_per_second,
            relay: OnceLock::new(),
            producer_ids: ProducerIds::new(node.writer.clone()),
            idle_producers: IdleProducers::default(),
            writes: NodeWrites::default(),
            partition_counts: LastCounts::default(),
            opening_reads: ComputeSlots::new(env.tasks.clone(), limits::OPENING_READS_MAX),
            timestamp_searches: ComputeSlots::new(env.tasks.clone(), limits::OPENING_READS_MAX),
            queue_rounds: ComputeSlots::new(env.tasks.clone(), limits::ROUNDS_IN_PARALLEL),
            balance_descriptions: ComputeSlots::new(env.tasks.clone(), limits::PLANS_IN_PARALLEL),
            checks: Checks::new(env.tasks.clone()),
            restore_steps: tokio::sync::Semaphore::new(limits::RESTORE_STEPS_IN_PARALLEL),
            history: History::default(),
            schemas: NodeSchemas::new(&env.tasks),
            queues: NodeQueues::default(),
        }
    }
}

impl Deref for ServingNode {
    type Target = LocalNode;

    fn deref(&self) -> &LocalNode {
        &self.node
    }
}
