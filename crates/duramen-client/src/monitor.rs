//! The metrics and connection events of a client.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::broadcast::{self, error::RecvError};

use crate::{ClientError, limits};

/// The totals of a client, including all its clones, producers and consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientMetrics {
    /// Records that producers have accepted.
    pub records_sent: u64,
    /// Records that the cluster has acknowledged.
    pub records_delivered: u64,
    /// Records whose delivery failed, including those with an unknown outcome.
    pub records_failed: u64,
    /// Size of the batches in produce requests, after compression and including retries.
    pub bytes_sent: u64,
    /// Produce requests that repeated an earlier one.
    pub produce_retries: u64,
    /// Records in the batches that consumers have fetched, including buffered and skipped ones.
    pub records_fetched: u64,
    /// Size of the fetched batches, before decompression.
    pub bytes_fetched: u64,
    /// Calls and streams that failed because a node was unreachable or did not respond.
    pub connection_failures: u64,
    /// The addresses that the client has used, and whether the last use reached the node.
    pub nodes: BTreeMap<Arc<str>, bool>,
}

/// A change in the reachability of a node. The client connects when it needs a node, so it notices
/// only changes of the nodes that it uses. It retries without the application's help.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ConnectionEvent {
    /// The node responded for the first time, or for the first time after a failure.
    Connected {
        /// The node's address.
        address: Arc<str>,
    },
    /// The node is unreachable or does not respond. Repeated failures are not reported.
    Disconnected {
        /// The node's address.
        address: Arc<str>,
        /// The cause.
        error: ClientError,
    },
    /// This many events were dropped because they were not read in time.
    Missed(u64),
}

/// A subscription to the connection events of a client.
#[derive(Debug)]
pub struct ConnectionEvents(broadcast::Receiver<ConnectionEvent>);

impl ConnectionEvents {
    /// Returns the next event, or `None` after the client and all its producers and consumers were
    /// dropped. Cancel safe.
    pub async fn next(&mut self) -> Option<ConnectionEvent> {
        match self.0.recv().await {
            Ok(event) => Some(event),
            Err(RecvError::Lagged(count)) => Some(ConnectionEvent::Missed(count)),
            Err(RecvError::Closed) => None,
        }
    }
}

/// Collects the metrics and events of one client.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) records_sent: Counter,
    pub(crate) records_delivered: Counter,
    pub(crate) records_failed: Counter,
    pub(crate) bytes_sent: Counter,
    pub(crate) produce_retries: Counter,
    pub(crate) records_fetched: Counter,
    pub(crate) bytes_fetched: Counter,
    connection_failures: Counter,
    connections: Mutex<Connections>,
}

#[derive(Debug, Default)]
struct Connections {
    reachable: BTreeMap<Arc<str>, bool>,
    /// Created by the first subscription.
    events: Option<broadcast::Sender<ConnectionEvent>>,
}

impl Monitor {
    fn connections(&self) -> std::sync::MutexGuard<'_, Connections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records whether a node has responded.
    pub(crate) fn report(&self, address: &Arc<str>, result: Result<(), &ClientError>) {
        self.connection_failures.add(result.is_err().into());
        let mut connections = self.connections();
        let before = connections.reachable.insert(Arc::clone(address), result.is_ok());
        if before == Some(result.is_ok()) {
            return;
        }
        match result {
            Ok(()) => tracing::info!("connected to {address}"),
            Err(error) => tracing::info!("{error}"),
        }
        if let Some(events) = &connections.events {
            let address = Arc::clone(address);
            drop(events.send(match result {
                Ok(()) => ConnectionEvent::Connected { address },
                Err(error) => ConnectionEvent::Disconnected { address, error: error.clone() },
            }));
        }
    }

    pub(crate) fn subscribe(&self) -> ConnectionEvents {
        let create = || broadcast::Sender::new(limits::EVENTS_MAX);
        ConnectionEvents(self.connections().events.get_or_insert_with(create).subscribe())
    }

    pub(crate) fn metrics(&self) -> ClientMetrics {
        ClientMetrics {
            records_delivered: self.records_delivered.get(),
            records_failed: self.records_failed.get(),
            // Read after the outcomes, so that it is never less than their sum.
            records_sent: self.records_sent.get(),
            bytes_sent: self.bytes_sent.get(),
            produce_retries: self.produce_retries.get(),
            records_fetched: self.records_fetched.get(),
            bytes_fetched: self.bytes_fetched.get(),
            connection_failures: self.connection_failures.get(),
            nodes: self.connections().reachable.clone(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Release);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::fake::{Fake, Fault};
    use crate::{ConsumerOptions, ErrorCode, ProducerOptions, ProducerRecord};

    #[tokio::test(start_paused = true)]
    async fn lost_stream_and_reconnection_are_reported_and_counted() {
        let fake = Fake::in_memory(1, 1).await;
        let client = fake.client().await;
        let mut events = client.connection_events();
        let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
        let refusal = Fault::Refuse(ErrorCode::RecordTooLarge);
        fake.lock().faults.extend([Fault::Drop, Fault::None, refusal]);
        producer.send_now(ProducerRecord::new("a")).await.unwrap();
        producer.send_now(ProducerRecord::new("b")).await.unwrap_err();
        let mut consumer = client.consumer("t", ConsumerOptions::default()).await.unwrap();
        consumer.next().await.unwrap().unwrap();

        let mut next = || events.next().now_or_never().flatten();
        assert!(matches!(next(), Some(ConnectionEvent::Disconnected { .. })));
        let Some(ConnectionEvent::Connected { address }) = next() else { panic!("no event") };
        assert!(next().is_none());
        let bytes = fake.lock().partition("t", 0).batches[0].bytes().len() as u64;
        let expected = ClientMetrics {
            records_sent: 2,
            records_delivered: 1,
            records_failed: 1,
            bytes_sent: 3 * bytes,
            produce_retries: 1,
            records_fetched: 1,
            bytes_fetched: bytes,
            connection_failures: 1,
            nodes: [(address, true)].into(),
        };
        assert_eq!(client.metrics(), expected);
    }
}
