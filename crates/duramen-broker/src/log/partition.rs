//! A partition with a replica on this node: the queue of its produce requests, and the actor that
//! processes them.

mod actor;
mod condition;
mod gathering;
mod overlay;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::{Env, TaskHandle, Tasks};
use duramen_log::LogMemory;
use duramen_node::OpenReplica;
use duramen_raft::{BatchId, BatchSummary, RaftGroup};
use duramen_transaction::Transaction;
use duramen_types::{Offset, Timestamp};
use tokio::sync::{mpsc, oneshot};

use super::traffic::TrafficCounters;
use crate::error::BrokerError;
use crate::forward::values::Produced;
use crate::limits;
use crate::pace::Pace;

/// Validated batches of one produce request.
#[derive(Debug)]
pub(crate) struct ProduceItem {
    /// The batches back to back. They are taken out when they are proposed.
    pub(crate) batches: Bytes,
    /// The parsed headers of the batches.
    pub(crate) summaries: Vec<BatchSummary>,
    /// Size of the batches.
    pub(crate) bytes: usize,
    /// Number of records in the batches.
    pub(crate) records: u32,
    /// Largest timestamp of the records.
    pub(crate) max_timestamp: Timestamp,
    /// The idempotence triple of all batches, if they come from an idempotent producer.
    pub(crate) producer: Option<BatchId>,
    /// The transaction of the batches, if the partition has not begun it yet.
    pub(crate) begins: Option<Box<Transaction>>,
    /// The offset that the first record must get. If the log ends elsewhere, the reply is
    /// [`BrokerError::OffsetOutOfRange`] with the committed end.
    pub(crate) expected: Option<Offset>,
    pub(crate) reply: oneshot::Sender<Result<Produced, BrokerError>>,
}

/// The pending writes of all partitions of a node.
#[derive(Debug)]
pub(crate) struct NodeWrites {
    bytes: Arc<AtomicUsize>,
    pace: Arc<Pace>,
}

impl NodeWrites {
    pub(crate) fn new(pace: Arc<Pace>) -> Self {
        Self { bytes: Arc::default(), pace }
    }
}

/// Bytes that are waiting or in flight in one partition, and in all partitions of the node.
#[derive(Debug)]
struct QueuedBytes {
    partition: AtomicUsize,
    node: Arc<AtomicUsize>,
    memory: Arc<LogMemory>,
}

impl QueuedBytes {
    fn get(&self) -> usize {
        self.partition.load(Ordering::Relaxed)
    }

    /// Returns the memory that is left if other partitions have this many bytes. Entries also count
    /// until they are durable here, because the followers can commit them while this disk hangs.
    fn free(&self, others: usize) -> u64 {
        let proposed = &self.memory.proposed;
        proposed.limit().saturating_sub(proposed.used() + others as u64)
    }

    /// Adds a request. Returns `false`, and adds nothing, if there is no room.
    fn add(&self, size: usize, refused_for: Duration) -> bool {
        let before = self.partition.fetch_add(size, Ordering::Relaxed);
        let node = self.node.fetch_add(size, Ordering::Relaxed);
        let has_room = fits(before, self.free(node.saturating_sub(before)), size, refused_for);
        if !has_room {
            self.remove(size);
        }
        has_room
    }

    fn remove(&self, size: usize) {
        self.partition.fetch_sub(size, Ordering::Relaxed);
        self.node.fetch_sub(size, Ordering::Relaxed);
    }
}

impl Drop for QueuedBytes {
    /// The requests of a closed partition are dropped with it.
    fn drop(&mut self) {
        self.node.fetch_sub(self.get(), Ordering::Relaxed);
    }
}

/// Returns whether a request has room if this many bytes are pending in its partition. A partition
/// may use half of what the others leave free, so that a few stuck partitions do
/// not stop the rest. The only request of a partition may use all of it.
fn fits(waiting: usize, free: u64, size: usize, refused_for: Duration) -> bool {
    let (waited, half) = (refused_for.as_millis(), limits::REFUSED_HALF.as_millis());
    let reserved = limits::PARTITION_BYTES_RESERVED as u128 * waited / (waited + half);
    let free = u128::from(free);
    let most = (limits::PARTITION_BYTES_MAX as u128 + reserved).min(free / 2);
    let size = size as u128;
    (waiting == 0 && size <= free) || waiting as u128 + size <= most
}

/// The queue of a replica's produce requests. It has limits for requests and for bytes.
#[derive(Debug)]
pub(crate) struct WriteQueue {
    group: Arc<RaftGroup>,
    /// The queue and its actor. The first request starts them, so followers need no memory for them.
    actor: OnceLock<(mpsc::Sender<ProduceItem>, TaskHandle<()>)>,
    tasks: Tasks,
    bytes: Arc<QueuedBytes>,
    pace: Arc<Pace>,
    pub(crate) traffic: TrafficCounters,
    /// Whether a queue that reads the partition rejects producers.
    pub(crate) is_queue_full: Arc<AtomicBool>,
}

impl WriteQueue {
    pub(crate) fn check_queues(&self) -> Result<(), BrokerError> {
        if self.is_queue_full.load(Ordering::Relaxed) {
            Err(BrokerError::QueueFull)
        } else {
            Ok(())
        }
    }

    pub(crate) fn new(env: &Env, group: Arc<RaftGroup>, writes: &NodeWrites) -> Self {
        let (partition, node) = (AtomicUsize::new(0), Arc::clone(&writes.bytes));
        let memory = group.log_memory();
        Self {
            group,
            is_queue_full: Arc::default(),
            actor: OnceLock::new(),
            tasks: env.tasks.clone(),
            bytes: Arc::new(QueuedBytes { partition, node, memory }),
            pace: Arc::clone(&writes.pace),
            traffic: TrafficCounters::default(),
        }
    }

    /// Returns the queue of a replica.
    pub(crate) fn of(replica: &OpenReplica) -> &Self {
        replica.attached().expect("every replica is opened with a queue for its writes")
    }

    fn start_actor(&self) -> (mpsc::Sender<ProduceItem>, TaskHandle<()>) {
        let (queue, items) = mpsc::channel(limits::PARTITION_REQUESTS_MAX);
        let (group, bytes) = (Arc::clone(&self.group), Arc::clone(&self.bytes));
        let actor = actor::Actor::new(group, items, bytes, Arc::clone(&self.pace));
        (queue, self.tasks.critical("partition", actor.run()))
    }

    /// Whether a producer that has been rejected for `refused_for` could queue this many bytes now.
    pub(crate) fn has_room(&self, size: usize, refused_for: Duration) -> bool {
        let waiting = self.queued_bytes();
        let others = self.bytes.node.load(Ordering::Relaxed).saturating_sub(waiting);
        fits(waiting, self.bytes.free(others), size, refused_for)
    }

    /// Queues batches. The response is sent through the item's `reply`. The requests of one caller
    /// keep their order. A producer that has been rejected for longer may use more room.
    pub(crate) fn queue(
        &self,
        item: ProduceItem,
        refused_for: Duration,
    ) -> Result<(), BrokerError> {
        let size = item.bytes;
        if !self.bytes.add(size, refused_for) {
            return Err(BrokerError::Overloaded);
        }
        let (queue, _) = self.actor.get_or_init(|| self.start_actor());
        queue.try_send(item).map_err(|error| {
            self.bytes.remove(size);
            match error {
                mpsc::error::TrySendError::Full(_) => BrokerError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => BrokerError::NoLeader,
            }
        })
    }

    /// Bytes that are waiting or in flight.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.bytes.get()
    }
}

#[cfg(test)]
mod tests {
    use duramen_node::MemoryBudget;

    use super::*;

    #[test]
    fn longer_rejected_producers_may_queue_more() {
        let (most, reserved) = (limits::PARTITION_BYTES_MAX, limits::PARTITION_BYTES_RESERVED);
        let half = limits::REFUSED_HALF;
        let free = MemoryBudget::default().logs().proposed_bytes;
        let cases = [
            (Duration::ZERO, most),
            (half, most + reserved / 2),
            (half * 3, most + reserved * 3 / 4),
        ];
        for (refused_for, room) in cases {
            assert!(fits(room - 10, free, 10, refused_for), "{refused_for:?}");
            assert!(!fits(room - 10, free, 11, refused_for), "{refused_for:?}");
        }
        assert!(!fits(most, free, reserved, Duration::MAX), "the room is limited");
        assert!(fits(0, free, 2 * most, Duration::ZERO), "a single request");
    }

    #[test]
    fn stuck_partitions_fill_the_node_only_if_there_are_many() {
        let budget = MemoryBudget::default();
        let memory = Arc::<LogMemory>::default();
        memory.set_limits(budget.logs());
        for (count, has_room) in [(5, true), (100, false)] {
            let node = Arc::new(AtomicUsize::new(0));
            let partition = || QueuedBytes {
                partition: AtomicUsize::new(0),
                node: Arc::clone(&node),
                memory: Arc::clone(&memory),
            };
            let stuck: Vec<_> = (0..count).map(|_| partition()).collect();
            for partition in stuck.iter().cycle().take(100 * count) {
                while partition.add(64 << 10, Duration::MAX) {}
            }
            let queued = node.load(Ordering::Relaxed);
            assert!(queued <= budget.write_bytes(), "{queued} bytes");
            assert_eq!(partition().add(1 << 20, Duration::ZERO), has_room, "{queued} bytes");
            drop(stuck);
            assert_eq!(node.load(Ordering::Relaxed), 0);
        }
    }
}
