//! Queues: receiving and settling messages, workers, and administration.

mod admin;
mod call;
mod held;
pub(crate) mod lineage;
pub(crate) mod message;
mod options;
mod request;
mod rotation;
mod session;
mod unsent;
mod worker;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use duramen_proto::v1;
use futures::future::join_all;

use crate::ClientError;
use crate::cluster::Cluster;

pub(crate) use admin::list;
pub use admin::{PeekPage, PeekedMessage, QueueDefinition, QueueDescription};
pub use held::WorkCounts;
pub use message::{Message, Receipt, SettleResult, Settled, Settlement};
pub use options::{JobOptions, PeekOptions, QueueChange, QueueStart, ReceiveOptions, WorkOptions};
pub use request::Reply;
pub(crate) use request::request;
pub use session::QueueSession;
pub use worker::Worker;

/// A queue, which shares the records of its topics among workers. Clones share their rotation
/// through the partitions.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ProducerRecord, QueueChange, Settled, WorkOptions};
///
/// let queue = client.queue("billing");
/// queue.create(QueueChange::default().topic("orders")).await?;
/// let worker = queue.work(WorkOptions::default().concurrency(32), |message| async move {
///     let order = message.record.value.ok_or("the order is empty")?;
///     Ok(Settled::done().send("receipts", ProducerRecord::new(order)))
/// })?;
/// worker.finished().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) cluster: Arc<Cluster>,
    name: Arc<str>,
    /// The default name of the worker in [`receive`](Self::receive).
    worker: Arc<str>,
    worker_priority: i32,
    key_series: bool,
    with_state: bool,
    routes: Arc<Mutex<call::Routes>>,
}

impl Queue {
    pub(crate) fn new(cluster: Arc<Cluster>, name: &str) -> Self {
        let worker = worker_name(&cluster).into();
        Self {
            cluster,
            name: name.into(),
            worker,
            worker_priority: 0,
            key_series: false,
            with_state: false,
            routes: Arc::default(),
        }
    }

    /// Sets the priority with which this handle receives; the default is 0. While it waits for
    /// messages, workers with a lower one get only those that it cannot take. Needs feature level 9.
    #[must_use]
    pub fn with_worker_priority(self, worker_priority: i32) -> Self {
        Self { worker_priority, ..self }
    }

    /// Lets [`receive`](Self::receive) and [`work_batches`](Self::work_batches) get several messages of one
    /// key from a queue with an order. Process and settle them in order. After a retry, the key's later
    /// messages return, whatever their outcome. Has no effect below feature level 10.
    #[must_use]
    pub fn with_key_series(self) -> Self {
        Self { key_series: true, ..self }
    }

    /// Lets [`receive`](Self::receive) and [`work`](Self::work) use a queue with `sessions=on` without
    /// locks. Each message is the first of its session, and has that session's [state](Message::state).
    /// Nobody else gets the session until the message's lease ends. Store a new state with
    /// [`Settled::step`]. Needs feature level 14.
    #[must_use]
    pub fn with_state(self) -> Self {
        Self { with_state: true, ..self }
    }

    /// The queue's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Leases messages of one partition. Returns none if none arrives in time. The caller must
    /// settle or extend each message before its lease ends; [`work`](Self::work) does this itself.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`], [`ClientError::Refused`] with `UNKNOWN_QUEUE`, or a timeout.
    pub async fn receive(&self, options: ReceiveOptions) -> Result<Vec<Message>, ClientError> {
        options.validate()?;
        self.receive_next(&options, options.max_messages).await
    }

    /// Reports what became of messages. Returns one result for each settlement, in the same order.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the queue is unknown or an output is invalid, or a timeout. Some
    /// settlements may have been applied. Repeating them is harmless.
    pub async fn settle(
        &self,
        settlements: Vec<Settlement>,
    ) -> Result<Vec<SettleResult>, ClientError> {
        let mut partitions: BTreeMap<_, (Vec<usize>, Vec<v1::Settlement>)> = BTreeMap::new();
        for (index, Settlement { lease, wire }) in settlements.into_iter().enumerate() {
            let (indexes, list) = partitions.entry(lease.place.clone()).or_default();
            indexes.push(index);
            list.push(wire);
        }
        let mut calls = Vec::new();
        for (place, (indexes, list)) in partitions {
            calls.push(async move {
                let (mut results, mut rest) = (Vec::new(), list.as_slice());
                while !rest.is_empty() {
                    let (part, later) = rest.split_at(message::count_for_call(rest.iter()));
                    results.extend(self.settle_at(&place, part).await?.value);
                    rest = later;
                }
                Ok::<_, ClientError>(indexes.into_iter().zip(results))
            });
        }
        let mut results = Vec::new();
        for partition in join_all(calls).await {
            results.extend(partition?);
        }
        results.sort_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }
}

/// Returns a name that differs between workers.
fn worker_name(cluster: &Cluster) -> String {
    format!("{:.60}-{:08x}", cluster.options.client_id, cluster.random().below(1 << 32))
}
