//! The state of queues that the node and its replicas hold.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_queue::{Call, Reply, WorkerReply};
use duramen_record::PlainRecord;
use duramen_types::{LedgerId, Offset, Term};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::error::BrokerError;
use crate::{limits, metrics};

/// What the queues of all partitions of a node share.
#[derive(Debug)]
pub(crate) struct NodeQueues {
    /// Memory of opened batches.
    pub(super) cache_bytes: Arc<AtomicUsize>,
    /// Limits the bytes of calls that wait for a dispatcher.
    pub(super) call_bytes: Arc<Semaphore>,
    /// The requests that wait for the reply of a worker.
    pub(super) requests: Mutex<BTreeMap<u64, oneshot::Sender<PlainRecord>>>,
}

impl Default for NodeQueues {
    fn default() -> Self {
        Self {
            cache_bytes: Arc::default(),
            call_bytes: Arc::new(Semaphore::new(limits::DISPATCHER_BYTES_MAX)),
            requests: Mutex::default(),
        }
    }
}

impl NodeQueues {
    /// Passes a worker's reply to the request that waits for it.
    pub(crate) fn respond(&self, response: WorkerReply) {
        let waiting = lock(&self.requests).remove(&response.request);
        if waiting.is_none_or(|waiting| waiting.send(response.record).is_err()) {
            metrics::late_reply();
        }
    }
}

/// The queues of one replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaQueues {
    pub(super) actor: Mutex<Option<ActorHandle>>,
    pub(crate) next_start: NextStart,
}

/// The first offset that remains after the trim in progress. Queues examine nothing before it.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextStart(Arc<AtomicU64>);

impl NextStart {
    pub(crate) fn raise(&self, offset: Offset) {
        self.0.fetch_max(offset.get(), Ordering::SeqCst);
    }

    pub(super) fn get(&self) -> Offset {
        Offset::new(self.0.load(Ordering::SeqCst))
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
    pub(super) reply: oneshot::Sender<Result<Reply, BrokerError>>,
    pub(super) _bytes: OwnedSemaphorePermit,
}
