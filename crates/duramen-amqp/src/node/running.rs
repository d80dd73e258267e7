//! The connections and expirers that run on this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_types::QueueId;

use super::client::Client;

#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<BTreeMap<u64, Weak<Client>>>);

impl Connections {
    /// Lists a connection until the result is dropped.
    pub(crate) fn open(&self, client: &Arc<Client>) -> impl Drop {
        struct Open<'a>(&'a Connections, u64);
        impl Drop for Open<'_> {
            fn drop(&mut self) {
                lock(&self.0.0).remove(&self.1);
            }
        }
        lock(&self.0).insert(client.owner.connection, Arc::downgrade(client));
        Open(self, client.owner.connection)
    }

    pub(crate) fn clients(&self) -> Vec<Arc<Client>> {
        lock(&self.0).values().filter_map(Weak::upgrade).collect()
    }
}

/// Lists the channels or the consumers of a connection for as long as they exist.
#[derive(Debug)]
pub(crate) struct Listed<T>(Mutex<Vec<Weak<T>>>);

impl<T> Listed<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Lists an item until the result is dropped.
    pub(crate) fn add(&self, item: T) -> Arc<T> {
        let item = Arc::new(item);
        let mut all = lock(&self.0);
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&item));
        item
    }

    pub(crate) fn items(&self) -> Vec<Arc<T>> {
        lock(&self.0).iter().filter_map(Weak::upgrade).collect()
    }
}

/// What the management API shows of a channel.
pub(crate) struct ChannelDetails {
    pub(crate) number: u16,
    /// The messages that the client has not answered.
    pub(crate) unanswered: usize,
    pub(crate) consumer_prefetch: u16,
    pub(crate) channel_prefetch: u16,
}

pub(crate) trait OpenChannel: std::fmt::Debug + Send + Sync {
    fn details(&self) -> ChannelDetails;
}

/// What the management API shows of a consumer.
#[derive(Debug)]
pub(crate) struct ConsumerDetails {
    pub(crate) channel: u16,
    pub(crate) tag: String,
    /// The local name of its queue.
    pub(crate) queue: String,
    pub(crate) needs_ack: bool,
    pub(crate) is_exclusive: bool,
}

/// The tasks that dead-letter the expired messages of polled queues.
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
