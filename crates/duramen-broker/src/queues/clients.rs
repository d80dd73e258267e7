//! What the clients of this node do with queues: their connections, consumers and calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use duramen_env::panics::lock;
use duramen_metadata::{Holder, Queue};
use duramen_types::QueueId;
use tokio::time::Instant;

use super::Queues;
use crate::forward::values::{Activity, Consumers};

#[derive(Debug, Default)]
pub(super) struct Clients {
    queues: Mutex<BTreeMap<QueueId, Readers>>,
    connections: Mutex<BTreeSet<u64>>,
    /// The queues that end with these connections, until this node deletes them.
    held: Mutex<BTreeMap<QueueId, Arc<Queue>>>,
}

#[derive(Debug, Default)]
struct Readers {
    consumers: Consumers,
    calls: u32,
    polled_at: Option<Instant>,
    called_at: Option<Instant>,
}

/// A consumer or a call. It counts until it is dropped.
#[derive(Debug)]
pub(super) struct Visit {
    clients: Arc<Clients>,
    queue: QueueId,
    consumers: Consumers,
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Some(readers) = lock(&self.clients.queues).get_mut(&self.queue) {
            readers.consumers.all -= self.consumers.all;
            readers.consumers.exclusive -= self.consumers.exclusive;
            readers.calls -= 1;
            readers.called_at = Some(Instant::now());
        }
    }
}

impl Clients {
    pub(super) fn visit(self: &Arc<Self>, queue: QueueId, consumers: Consumers) -> Visit {
        let mut queues = lock(&self.queues);
        let readers = queues.entry(queue).or_default();
        readers.consumers += consumers;
        readers.calls += 1;
        Visit { clients: Arc::clone(self), queue, consumers }
    }

    pub(super) fn note_poll(&self, queue: QueueId) {
        lock(&self.queues).entry(queue).or_default().polled_at = Some(Instant::now());
    }

    /// Whether a queue has a consumer here, or was polled a moment ago.
    pub(super) fn has_worker(&self, queue: QueueId) -> bool {
        let is_recent = |time: Instant| time.elapsed() < crate::limits::WORKER_GONE_AFTER;
        lock(&self.queues)
            .get(&queue)
            .is_some_and(|it| it.consumers.all > 0 || it.polled_at.is_some_and(is_recent))
    }

    pub(super) fn activity(&self, queue: QueueId) -> Activity {
        let queues = lock(&self.queues);
        let Some(it) = queues.get(&queue) else { return Activity::default() };
        let called_ago = if it.calls > 0 {
            Some(Duration::ZERO)
        } else {
            it.called_at.map(|time| time.elapsed())
        };
        Activity { consumers: it.consumers, had_poller: it.polled_at.is_some(), called_ago }
    }

    /// Forgets the past calls of all other queues.
    pub(super) fn retain(&self, temporary: &[Arc<Queue>]) {
        let ids: BTreeSet<_> = temporary.iter().map(|it| it.id).collect();
        lock(&self.queues).retain(|id, it| it.calls > 0 || ids.contains(id));
    }

    pub(super) fn is_open(&self, connection: u64) -> bool {
        lock(&self.connections).contains(&connection)
    }

    pub(super) fn release(&self, queue: QueueId) {
        lock(&self.held).remove(&queue);
    }
}

impl Queues {
    pub(crate) fn activities(&self, queues: &[QueueId]) -> impl Iterator<Item = Activity> {
        queues.iter().map(|id| self.clients.activity(*id))
    }

    /// Keeps the queues that end with a connection of this node until the result is dropped.
    #[must_use]
    pub fn open_holder(&self, holder: Holder) -> impl Drop + Send + Sync {
        struct Open<'a>(&'a Clients, u64);
        impl Drop for Open<'_> {
            fn drop(&mut self) {
                lock(&self.0.connections).remove(&self.1);
            }
        }
        lock(&self.clients.connections).insert(holder.connection);
        Open(&self.clients, holder.connection)
    }

    /// Notes that a connection of this node relies on its queue: see [`Self::take_lost_queues`].
    pub fn hold(&self, queue: &Arc<Queue>) {
        lock(&self.clients.held).insert(queue.id, Arc::clone(queue));
    }

    /// Returns each held queue that an operator or another node has deleted, once.
    #[must_use]
    pub fn take_lost_queues(&self) -> Vec<Arc<Queue>> {
        let is_lost = |_: &_, queue: &mut Arc<Queue>| {
            self.reopen(queue).is_err_and(|it| super::is_deleted(&it))
        };
        lock(&self.clients.held).extract_if(.., is_lost).map(|(_, queue)| queue).collect()
    }
}
