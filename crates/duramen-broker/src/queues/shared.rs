//! The state of queues that the node and its replicas hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_node::{MemoryBudget, OpenReplica};
use duramen_queue::{CacheMemory, Call, Reply, WorkerReply, headers};
use duramen_record::PlainRecord;
use duramen_types::{LedgerId, Term, TopicId, TopicPartition};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::next_starts::NextStarts;
use crate::access::authorize::Caller;
use crate::error::BrokerError;
use crate::metrics;

/// What the queues of all partitions of a node share.
#[derive(Debug)]
pub(crate) struct NodeQueues {
    /// Memory of opened batches.
    pub(super) cache: Arc<CacheMemory>,
    /// Limits the bytes of calls that wait for a dispatcher.
    pub(super) call_bytes: Arc<Semaphore>,
    pub(super) call_bytes_max: usize,
    /// The partitions with ledgers that are known to have their rules and forwarding.
    pub(super) prepared: Mutex<BTreeSet<TopicPartition>>,
    /// The requests that wait for the reply of a worker.
    pub(super) requests: Mutex<BTreeMap<u64, Requester>>,
}

/// A call that waits for the reply to its request.
#[derive(Debug)]
pub(super) struct Requester {
    pub(super) topic: TopicId,
    /// The queues of the topic that have not rejected the request. Any of them may yet reply.
    pub(super) queues: usize,
    pub(super) reply: oneshot::Sender<PlainRecord>,
}

impl NodeQueues {
    pub(super) fn new(memory: MemoryBudget) -> Self {
        Self {
            cache: Arc::new(CacheMemory::new(memory.queue_cache_bytes())),
            call_bytes: Arc::new(Semaphore::new(memory.queue_call_bytes())),
            call_bytes_max: memory.queue_call_bytes(),
            requests: Mutex::default(),
            prepared: Mutex::default(),
        }
    }

    /// Passes a worker's reply to the request that waits for it. A `source` must be the request's
    /// topic: otherwise, a reader could copy the address into its own queue and answer there.
    pub(crate) fn respond(&self, source: Option<TopicId>, response: WorkerReply) {
        let mut requests = lock(&self.requests);
        let caller = requests.get_mut(&response.request);
        let Some(caller) = caller.filter(|caller| source.is_none_or(|it| it == caller.topic))
        else {
            return metrics::late_reply();
        };
        if caller.queues > 1 && response.record.header(headers::REJECTED).is_some() {
            caller.queues -= 1;
            return;
        }
        let caller = requests.remove(&response.request);
        if caller.is_none_or(|caller| caller.reply.send(response.record).is_err()) {
            metrics::late_reply();
        }
    }
}

/// The queues of one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaQueues {
    pub(super) actor: Mutex<Option<ActorHandle>>,
    next_starts: Mutex<(Term, NextStarts)>,
    /// Keeps a trim and the clearing of the tier apart. Each leaves some messages without a copy,
    /// because the other place still has their records.
    pub(crate) deleting: tokio::sync::Mutex<()>,
}

impl ReplicaQueues {
    pub(crate) fn of(replica: &OpenReplica) -> &Self {
        replica.attached().expect("every replica is opened with the state of its queues")
    }

    /// Returns the trims in progress in a term. A later term discards them, because their ledgers may
    /// have been stale or truncated. An earlier term gets an empty value that is not shared.
    pub(crate) fn next_starts(&self, term: Term) -> NextStarts {
        let (latest, starts) = &mut *lock(&self.next_starts);
        if term > *latest {
            *latest = term;
            *starts = NextStarts::default();
        }
        if term == *latest { starts.clone() } else { NextStarts::default() }
    }
}

#[derive(Debug)]
pub(super) struct ActorHandle {
    pub(super) term: Term,
    pub(super) calls: mpsc::Sender<(Call, PendingCall)>,
    pub(super) _task: TaskHandle<()>,
}

/// A call that waits for its reply.
#[derive(Debug)]
pub(super) struct PendingCall {
    pub(super) ledger: LedgerId,
    /// The caller, if the call settles messages.
    pub(super) worker: Option<Caller>,
    pub(super) reply: oneshot::Sender<Result<Reply, BrokerError>>,
    pub(super) _bytes: OwnedSemaphorePermit,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_from_another_topic_leaves_the_request_waiting() {
        let queues = NodeQueues::new(MemoryBudget::default());
        let (sender, mut reply) = oneshot::channel();
        let [own, other] = [[1; 16], [2; 16]].map(TopicId::from_bytes);
        lock(&queues.requests).insert(7, Requester { topic: own, queues: 1, reply: sender });
        let node = duramen_types::NodeId::new(1);
        let response = WorkerReply { node, request: 7, record: PlainRecord::default() };
        queues.respond(Some(other), response.clone());
        assert!(reply.try_recv().is_err());
        queues.respond(Some(own), response);
        assert!(reply.try_recv().is_ok());
    }
}
