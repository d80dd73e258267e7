//! Moves a client that keeps asking a stalled or cut-off node to another node.
//!
//! Any node may answer `Metadata`, `FindCoordinator` and `InitProducerId`, so no error code sends a
//! client elsewhere. Many clients repeat them on the same connection until it is closed.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use duramen_broker::{Broker, BrokerError};
use duramen_env::panics::lock;
use tokio::time::Instant;

use crate::error::Rejected;
use crate::limits;

/// The calls that were refused on a connection, and whether the connection should stay anyway.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    count: AtomicU32,
    is_in_use: AtomicBool,
    java_produced_at: Mutex<Option<Instant>>,
}

impl Refusals {
    /// Counts a response that asks the client to try again. Fails if the client should move instead.
    pub(crate) fn count(&self, broker: &Broker) -> Result<(), Rejected> {
        if self.is_better_elsewhere(broker) {
            return self.add(limits::REFUSALS_MAX, Rejected::Outdated);
        }
        Ok(())
    }

    /// Like [`Self::count`], for a response that names no coordinator.
    pub(crate) fn count_missing_coordinator(
        &self,
        broker: &Broker,
        is_librdkafka: bool,
    ) -> Result<(), Rejected> {
        // librdkafka's admin client was seen to wait until its timeout after the first refusal.
        let allowed = if is_librdkafka { 0 } else { limits::REFUSALS_MAX };
        if broker.is_cut_off() {
            return self.add(allowed, Rejected::CutOff);
        }
        if self.is_better_elsewhere(broker) {
            return self.add(allowed, Rejected::Outdated);
        }
        Ok(())
    }

    /// Lets a cut-off node answer `Metadata` once if Java's producer has just sent records here.
    ///
    /// That client reconnects to the leader that it knows, and then prefers this connection for
    /// metadata. Only an answer without that leader makes it leave. The answer may lack new
    /// partitions, so no other client gets it.
    pub(crate) fn allow_last_metadata(&self) -> Result<(), Rejected> {
        let produced = lock(&self.java_produced_at).take();
        if produced.is_some_and(|at| at.elapsed() < limits::RECENT_PRODUCE) {
            return Ok(());
        }
        Err(Rejected::CutOff)
    }

    /// Notes records from Java's producer for [`Self::allow_last_metadata`].
    pub(crate) fn note_java_produce(&self) {
        *lock(&self.java_produced_at) = Some(Instant::now());
    }

    /// Keeps a client that has produced or fetched here. The other nodes may not name this one as the
    /// leader of its partitions.
    pub(crate) fn note_use(&self) {
        self.is_in_use.store(true, Ordering::Relaxed);
    }

    /// Whether another node has newer metadata, and the client does not need this one for records.
    fn is_better_elsewhere(&self, broker: &Broker) -> bool {
        if self.is_in_use.load(Ordering::Relaxed) {
            return false;
        }
        matches!(broker.metadata().check_is_current(), Err(BrokerError::SteppedAside(_)))
    }

    fn add(&self, allowed: u32, reason: Rejected) -> Result<(), Rejected> {
        let earlier = self.count.fetch_add(1, Ordering::Relaxed);
        if earlier >= allowed {
            return Err(reason);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn last_metadata_is_allowed_once_and_only_soon_after_records() {
        let refusals = Refusals::default();
        refusals.note_java_produce();
        assert!(refusals.allow_last_metadata().is_ok());
        assert!(refusals.allow_last_metadata().is_err());
        refusals.note_java_produce();
        tokio::time::advance(limits::RECENT_PRODUCE).await;
        assert!(refusals.allow_last_metadata().is_err());
    }
}
