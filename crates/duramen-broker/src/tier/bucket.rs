//! This node's use of the store: its limits, and the markers of nodes and topics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::store::{Store, StoreError};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until};

use super::health::Health;
use crate::access::serving_node::ServingNode;
use crate::cold::{Cold, TierError, WithDeadlines, requests};
use crate::limits;
use crate::options::TierOptions;

/// The memory of uploads is counted in this many shares of a full object.
const SHARES: u64 = 64;

/// Objects in one deletion. A store that deletes them singly must still meet the deadline.
const DELETION_OBJECTS: usize = 250;

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) options: TierOptions,
    pub(super) cold: Cold,
    pub(super) health: Arc<Health>,
    store: WithDeadlines,
    memory: Semaphore,
    /// When the rate allows the next upload.
    next_upload: Mutex<Option<Instant>>,
    /// Whether the node has written its marker since it started, and since the last doubt.
    has_written: AtomicBool,
    /// One of the markers that have shown that most nodes use this store.
    seen_marker: OnceLock<String>,
}

/// The folder with a marker for each topic that may have objects.
pub(super) fn topics_prefix(local: &ServingNode) -> String {
    format!("{}/topics/", local.host.identity().cluster)
}

pub(super) fn nodes_prefix(local: &ServingNode) -> String {
    format!("{}/nodes/", local.host.identity().cluster)
}

impl Bucket {
    pub(super) fn new(options: TierOptions, cold: Cold, health: Arc<Health>) -> Self {
        let shares = usize::try_from(limits::TIER_OBJECTS_IN_FLIGHT * SHARES).unwrap_or(1);
        Self {
            store: WithDeadlines(Arc::clone(&options.store)),
            options,
            cold,
            health,
            memory: Semaphore::new(shares),
            next_upload: Mutex::default(),
            has_written: AtomicBool::new(false),
            seen_marker: OnceLock::new(),
        }
    }

    pub(super) fn store(&self) -> &dyn Store {
        &self.store
    }

    /// How long an object stays after it has left its list. Recent catalogs may still name it.
    pub(super) const fn deletion_delay(&self) -> Duration {
        self.options.grace.saturating_add(self.options.interval.saturating_mul(3))
    }

    pub(super) async fn mark(&self, key: &str) -> Result<(), TierError> {
        requests::write(self.store(), key, vec![Bytes::from_static(b"duramen\n")]).await
    }

    /// Checks that the store has or had one of two uploaded objects, and the markers of most nodes.
    /// Another store gets no marker. In doubt, it also checks that the store accepts writes.
    pub(super) async fn check(
        &self,
        local: &ServingNode,
        objects: Option<&[String; 2]>,
        is_in_doubt: bool,
    ) -> Result<(), TierError> {
        if is_in_doubt {
            self.has_written.store(false, Ordering::Relaxed);
        }
        if let Some([newest, oldest]) = objects
            && !self.has_object(newest).await?
        {
            self.require_unless_lost(local, oldest).await?;
        }
        self.check_shared(local).await?;
        if !self.has_written.load(Ordering::Relaxed) {
            self.mark(&format!("{}{}", nodes_prefix(local), local.host.identity().node)).await?;
            self.has_written.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fails unless the last check has passed, and the store is still the same.
    pub(super) async fn confirm(&self, local: &ServingNode) -> Result<(), TierError> {
        self.health.checked().await?;
        self.check_shared(local).await
    }

    /// Checks that most nodes use this store. Otherwise, an upload would allow them to trim records
    /// that they cannot read afterwards. Later calls check that it is still the same store: a lost mount
    /// leaves an empty directory that accepts writes.
    async fn check_shared(&self, local: &ServingNode) -> Result<(), TierError> {
        if let Some(key) = self.seen_marker.get() {
            return match requests::named(key, self.store().size(key)).await {
                Err(TierError::Store { key, error: StoreError::Missing }) => {
                    Err(TierError::MarkerLost { key })
                }
                found => found.map(drop),
            };
        }
        self.find_markers(local).await
    }

    async fn find_markers(&self, local: &ServingNode) -> Result<(), TierError> {
        let prefix = nodes_prefix(local);
        let own = format!("{prefix}{}", local.host.identity().node);
        let mut markers = requests::keys(self.store(), &prefix, &|_| true).await?;
        if !markers.contains(&own) {
            self.mark(&own).await?;
            self.has_written.store(true, Ordering::Relaxed);
            markers.push(own);
        }
        let all: Vec<String> =
            local.metadata().state().nodes().map(|it| format!("{prefix}{}", it.id)).collect();
        let found = all.iter().filter(|key| markers.contains(key)).count();
        if 2 * found <= all.len() {
            return Err(TierError::NotShared { found, nodes: all.len() });
        }
        if let Some(key) = all.into_iter().find(|key| markers.contains(key)) {
            self.seen_marker.get_or_init(|| key);
        }
        Ok(())
    }

    /// Waits for the memory of an upload.
    pub(super) async fn reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let shares = bytes.saturating_mul(SHARES).div_ceil(self.options.object_bytes.max(1));
        self.memory.acquire_many(u32::try_from(shares.min(SHARES)).unwrap_or(1)).await.ok()
    }

    /// Waits until the rate allows an upload.
    pub(super) async fn pace(&self, bytes: u64) {
        let Some(rate) = self.options.upload_bytes_per_second else { return };
        let start = {
            let (mut next, now) = (lock(&self.next_upload), Instant::now());
            let start = next.unwrap_or(now).max(now);
            *next = start
                .checked_add(Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1)));
            start
        };
        sleep_until(start).await;
    }

    pub(super) async fn delete(&self, keys: &[String]) -> Result<(), TierError> {
        for keys in keys.chunks(DELETION_OBJECTS) {
            requests::named(&keys[0], self.store().delete_all(keys)).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_one(&self, key: &str) -> Result<(), TierError> {
        requests::named(key, self.store().delete(key)).await
    }
}
