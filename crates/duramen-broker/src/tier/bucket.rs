//! This node's use of the store: its limits, and the markers of nodes and topics.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use duramen_env::panics::lock;
use duramen_env::store::{Store, StoreError};
use duramen_metadata::TierConfig;
use futures::future::try_join_all;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};

use crate::access::serving_node::ServingNode;
use crate::cold::{Cold, TierError, requests};
use crate::limits;
use crate::options::TierOptions;

/// The memory of uploads is counted in this many shares of a full object.
const SHARES: u64 = 64;

/// Objects that one job deletes at the same time.
const DELETIONS_IN_PARALLEL: usize = 8;

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) options: TierOptions,
    pub(super) cold: Cold,
    memory: Semaphore,
    /// When the rate allows the next upload.
    next_upload: Mutex<Option<Instant>>,
    /// One of the markers that have shown that most nodes use this store.
    seen_marker: OnceLock<String>,
}

/// The folder with a marker for each topic that may have objects.
pub(super) fn topics_prefix(local: &ServingNode) -> String {
    format!("{}/topics/", local.host.identity().cluster)
}

fn nodes_prefix(local: &ServingNode) -> String {
    format!("{}/nodes/", local.host.identity().cluster)
}

impl Bucket {
    pub(super) fn new(options: TierOptions, cold: Cold) -> Self {
        let shares = usize::try_from(limits::TIER_OBJECTS_IN_FLIGHT * SHARES).unwrap_or(1);
        Self {
            options,
            cold,
            memory: Semaphore::new(shares),
            next_upload: Mutex::default(),
            seen_marker: OnceLock::new(),
        }
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.options.store
    }

    /// How long an object stays after it has left its list. Recent catalogs may still name it.
    pub(super) const fn deletion_delay(&self) -> Duration {
        self.options.grace.saturating_add(self.options.interval.saturating_mul(3))
    }

    pub(super) async fn mark(&self, key: &str) -> Result<(), TierError> {
        requests::write(self.store(), key, vec![Bytes::from_static(b"duramen\n")]).await
    }

    /// Writes this node's marker as soon as the cluster has a tiered topic.
    pub(super) async fn register(&self, local: &ServingNode) {
        let key = format!("{}{}", nodes_prefix(local), local.host.identity().node);
        loop {
            let is_needed =
                local.metadata().state().topics().any(|it| TierConfig::is_enabled(&it.settings));
            if is_needed && self.mark(&key).await.is_ok() {
                return;
            }
            sleep(limits::TIER_RETRY).await;
        }
    }

    /// Checks that most nodes use this store. Otherwise, an upload would allow them to trim records
    /// that they cannot read afterwards. Later calls check that it is still the same store: a lost mount
    /// leaves an empty directory that accepts writes.
    pub(super) async fn check_shared(&self, local: &ServingNode) -> Result<(), TierError> {
        if let Some(key) = self.seen_marker.get() {
            return match requests::in_time(key, 0, self.store().size(key)).await {
                Err(TierError::Store { key, error: StoreError::Missing }) => {
                    Err(TierError::MarkerLost { key })
                }
                found => found.map(drop),
            };
        }
        match self.find_markers(local).await {
            // The first upload can be quicker than the markers.
            Err(TierError::NotShared { .. }) => sleep(2 * limits::TIER_RETRY).await,
            result => return result,
        }
        self.find_markers(local).await
    }

    async fn find_markers(&self, local: &ServingNode) -> Result<(), TierError> {
        let prefix = nodes_prefix(local);
        let markers = requests::keys(self.store(), &prefix, &|_| true).await?;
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
        for keys in keys.chunks(DELETIONS_IN_PARALLEL) {
            let deletions: Vec<_> = keys.iter().map(|key| self.delete_one(key)).collect();
            try_join_all(deletions).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_one(&self, key: &str) -> Result<(), TierError> {
        requests::in_time(key, 0, self.store().delete(key)).await
    }
}
