//! Moves a client that keeps asking a node with stalled metadata to another node.
//!
//! Any node may answer `Metadata`, `FindCoordinator` and `InitProducerId`, so no error code sends a
//! client elsewhere. Many clients repeat them on the same connection until it is closed.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use duramen_broker::{Broker, BrokerError};

use crate::error::Rejected;
use crate::limits;

/// How many calls of a connection were refused although another node would know better.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    count: AtomicU32,
    is_in_use: AtomicBool,
}

impl Refusals {
    /// Counts a response that asks the client to try again. Fails if the client should move instead.
    pub(crate) fn count(&self, broker: &Broker) -> Result<(), Rejected> {
        if self.is_in_use.load(Ordering::Relaxed) || !is_outdated(broker) {
            return Ok(());
        }
        let earlier = self.count.fetch_add(1, Ordering::Relaxed);
        if earlier >= limits::REFUSALS_MAX {
            return Err(Rejected::Outdated);
        }
        Ok(())
    }

    /// Keeps a client that has produced or fetched here. The other nodes may not name this one as the
    /// leader of its partitions.
    pub(crate) fn note_use(&self) {
        self.is_in_use.store(true, Ordering::Relaxed);
    }
}

/// Whether this node's metadata stands still while that of another node is current.
pub(crate) fn is_outdated(broker: &Broker) -> bool {
    matches!(broker.metadata().check_is_current(), Err(BrokerError::SteppedAside(_)))
}
