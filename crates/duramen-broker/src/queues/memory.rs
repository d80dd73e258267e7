//! Keeps the messages of queues in the memory of their holder's node, and sends calls there.
//!
//! Such a queue ends with one connection of that node, so no client could read a replica.

mod actor;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use duramen_boxed::boxed;
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_metadata::Queue;
use duramen_queue::{Call, Outcome, QueueError, Settlement};
use duramen_types::QueueId;
use tokio::sync::{mpsc, oneshot};

use self::actor::{Actor, Request};
use super::Queues;
use crate::access::serving_node::ServingNode;
use crate::error::BrokerError;
use crate::forward::format::{Answer, MemoryAction, MemoryCall, PeerCall};
use crate::forward::send::send;
use crate::limits;

/// The queues in this node's memory. Each starts at its first call.
#[derive(Debug, Default)]
pub(super) struct InMemory {
    running: Mutex<BTreeMap<QueueId, Running>>,
    budget: Arc<Budget>,
}

#[derive(Debug)]
struct Running {
    name: String,
    requests: mpsc::Sender<Request>,
    _task: TaskHandle<()>,
}

/// The memory of all their messages.
#[derive(Debug, Default)]
struct Budget {
    used: AtomicUsize,
    most: AtomicUsize,
}

impl InMemory {
    pub(super) fn forget(&self, id: QueueId) {
        lock(&self.running).remove(&id);
    }

    /// Frees the queues that other nodes have deleted.
    pub(super) fn forget_deleted(&self, local: &ServingNode) {
        lock(&self.running).retain(|id, it| find(local, &it.name, *id).is_ok());
    }
}

fn find(local: &ServingNode, name: &str, id: QueueId) -> Result<Arc<Queue>, QueueError> {
    local
        .metadata()
        .state()
        .queues()
        .get(name)
        .filter(|it| it.id == id)
        .cloned()
        .ok_or(QueueError::UnknownLedger)
}

impl Queues {
    /// Sets how much memory the messages of all such queues may have. One may use half of it.
    pub fn set_memory_limit(&self, bytes: usize) {
        self.in_memory.budget.most.store(bytes, Ordering::Relaxed);
    }

    /// Sends an authorized call to the node that holds a queue, once.
    #[boxed]
    pub(super) async fn call_holder(
        &self,
        local: &Arc<ServingNode>,
        queue: &Queue,
        action: MemoryAction,
    ) -> Result<Answer, BrokerError> {
        let has_outputs = |it: &Settlement| {
            matches!(it.outcome, Outcome::Done { .. }) && it.outcome != Outcome::DONE
        };
        if matches!(&action, MemoryAction::Call(Call::Settle(all)) if all.iter().any(has_outputs)) {
            return Err(BrokerError::invalid("outputs", "a queue in memory cannot send them"));
        }
        let index = local.metadata().state().applied();
        let call = MemoryCall { name: queue.name.clone(), id: queue.id, index, action };
        match queue.holder.map(|holder| holder.node) {
            Some(node) if node == local.host.identity().node => {
                self.execute_in_memory(local, call).await
            }
            Some(node) if local.host.is_node_up(node) => {
                Ok(send(local, node, PeerCall::Memory(Box::new(call))).await?)
            }
            _ => Err(BrokerError::NoLeader),
        }
    }

    /// Executes a call for a queue that this node holds.
    #[boxed]
    pub(crate) async fn execute_in_memory(
        &self,
        local: &Arc<ServingNode>,
        call: MemoryCall,
    ) -> Result<Answer, BrokerError> {
        // A slow disk of this node must not hold up the publishers of all other nodes.
        let is_append = matches!(call.action, MemoryAction::Append(..));
        if !is_append || find(local, &call.name, call.id).is_err() {
            local.metadata().wait_for(call.index).await?;
        }
        let queue = find(local, &call.name, call.id)?;
        let start = || {
            let (requests, received) = mpsc::channel(limits::DISPATCHER_CALLS_MAX);
            let actor = Actor::new(&local.env, &self.in_memory.budget, &self.shared.cache);
            let task = local.env.tasks.critical("queue-in-memory", Box::pin(actor.run(received)));
            Running { name: call.name, requests, _task: task }
        };
        let (reply, answer) = oneshot::channel();
        let request = Request { queue, action: call.action, reply };
        let sent = lock(&self.in_memory.running)
            .entry(call.id)
            .or_insert_with(start)
            .requests
            .try_send(request);
        sent.map_err(|_| BrokerError::Overloaded)?;
        answer.await.map_err(|_| QueueError::UnknownLedger)?
    }
}
