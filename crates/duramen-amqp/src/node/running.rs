//! The connections, consumers and expirers that run on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};

use duramen_broker::Consumers;
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_types::{NodeId, QueueId};

use super::client::Client;
use crate::labels::Declared;
use crate::limits;

/// The consumers and connections of this node.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) consumers: Mutex<BTreeMap<QueueId, Consumers>>,
    pub(crate) connections: Mutex<BTreeMap<u64, Weak<Client>>>,
    /// The nodes that have been unreachable or stalled for so long that their clients count as gone.
    pub(crate) gone: Mutex<BTreeSet<NodeId>>,
    /// The exclusive queues of these connections, until this node deletes them.
    pub(crate) exclusive: Mutex<BTreeMap<QueueId, Declared>>,
    pub(crate) writing: Writing,
}

#[derive(Debug)]
pub(crate) struct Writing(pub(crate) [tokio::sync::Mutex<()>; limits::USAGE_LOCKS]);

impl Default for Writing {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Default::default()))
    }
}

impl Usage {
    /// Keeps the exclusive queues of a connection until the result is dropped.
    pub(crate) fn open_connection(&self, client: &Arc<Client>) -> impl Drop {
        struct Open<'a>(&'a Usage, u64);
        impl Drop for Open<'_> {
            fn drop(&mut self) {
                lock(&self.0.connections).remove(&self.1);
            }
        }
        lock(&self.connections).insert(client.owner.connection, Arc::downgrade(client));
        Open(self, client.owner.connection)
    }

    pub(crate) fn clients(&self) -> Vec<Arc<Client>> {
        lock(&self.connections).values().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn local(&self, queue: QueueId) -> Consumers {
        lock(&self.consumers).get(&queue).copied().unwrap_or_default()
    }
}

/// The tasks that dead-letter the expired messages of queues, even if they have no consumer.
#[derive(Debug, Default)]
pub(crate) struct Expirers(pub(crate) Mutex<BTreeMap<QueueId, TaskHandle<()>>>);

impl Expirers {
    pub(crate) fn forget_finished(&self) {
        lock(&self.0).retain(|_, task| !task.is_finished());
    }

    pub(crate) fn stop(&self) {
        lock(&self.0).clear();
    }
}
