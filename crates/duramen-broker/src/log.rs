//! The records of partitions: writing them, reading them, and deleting the oldest.

mod anywhere;
pub(crate) mod calls;
mod delete_records;
pub(crate) mod fetch;
pub(crate) mod fetch_many;
mod latencies;
mod leader;
pub(crate) mod partition;
pub(crate) mod produce;
mod producer_ids;
pub(crate) mod publish;
pub(crate) mod record;
mod room;
pub(crate) mod traffic;

use std::sync::Arc;

use duramen_env::Scale;
use duramen_raft::RaftGroup;

use self::fetch::{DiskReads, ReadsAhead};
use self::latencies::Latencies;
use self::partition::{NodeWrites, WriteQueue};
use self::produce::checks::Checks;
use self::producer_ids::ProducerIds;
use self::publish::IdleProducers;
use crate::access::gate::Gate;
use crate::cold::Cold;
use crate::compute::ComputeSlots;
use crate::limits;
use crate::pace::Pace;

/// Writes and reads the records of partitions.
#[derive(Debug)]
pub struct Log {
    gate: Arc<Gate>,
    pub(crate) checks: Checks,
    pub(crate) cold: Cold,
    /// Limits how many reads decompress batches at the same time.
    pub(crate) opening_reads: ComputeSlots,
    /// Searches by timestamp have their own slots, because they may wait for the disk.
    pub(crate) timestamp_searches: Arc<ComputeSlots>,
    pub(crate) producer_ids: ProducerIds,
    /// How long acknowledged requests have taken.
    pub(crate) latencies: Arc<Latencies>,
    pub(crate) pace: Arc<Pace>,
    disk_reads: DiskReads,
    reads_ahead: Arc<ReadsAhead>,
    idle_producers: IdleProducers,
    writes: NodeWrites,
}

impl Log {
    pub(crate) fn new(gate: Arc<Gate>, cold: Cold, scale: Scale) -> Self {
        let slots = || ComputeSlots::new(gate.env.tasks.clone(), limits::OPENING_READS_MAX);
        let pace = Arc::new(Pace::new(scale));
        Self {
            checks: Checks::new(gate.env.tasks.clone()),
            cold,
            opening_reads: slots(),
            timestamp_searches: Arc::new(slots()),
            producer_ids: ProducerIds::default(),
            latencies: Arc::default(),
            disk_reads: DiskReads::new(gate.env.tasks.clone()),
            reads_ahead: Arc::default(),
            idle_producers: IdleProducers::default(),
            writes: NodeWrites::new(Arc::clone(&pace)),
            pace,
            gate,
        }
    }

    /// Creates the queue for the writes of a replica that was opened.
    pub(crate) fn write_queue(&self, group: &Arc<RaftGroup>) -> WriteQueue {
        WriteQueue::new(&self.gate.env, Arc::clone(group), &self.writes)
    }
}
