//! Uploads the records of tiered topics, and deletes their objects. The folder `cold` reads them.

mod bucket;
mod catalogs;
mod cleanup;
mod deleted_topics;
mod expiry;
mod health;
mod job;
mod lost;
mod monitor;
mod report;
mod schedule;
mod status;
mod upload;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use duramen_boxed::boxed;
use duramen_env::panics::lock;
use duramen_metadata::{TierConfig, Topic};
use duramen_types::NodeId;

use self::bucket::Bucket;
pub use self::catalogs::CatalogStatus;
pub(crate) use self::expiry::{holding_message, is_all_expired};
use self::health::Health;
pub(crate) use self::job::ReplicaTier;
pub use self::status::TierStatus;
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::cold::{Cold, TierError};
use crate::error::BrokerError;
use crate::forward::format::{Presence, StoreState};
use crate::options::TierOptions;
use crate::queues::Queues;

/// Moves the records of the partitions that this node leads to the object store.
#[derive(Debug)]
pub struct Tier {
    gate: Arc<Gate>,
    bucket: Option<Arc<Bucket>>,
    health: Arc<Health>,
    /// `None` unless this node writes the catalogs.
    catalogs: Mutex<Option<CatalogStatus>>,
    /// The bytes per day that this node's tiered replicas receive.
    growth_per_day: AtomicU64,
}

impl Tier {
    pub(crate) fn new(gate: Arc<Gate>, options: Option<TierOptions>, cold: Cold) -> Self {
        let health = Arc::new(Health::default());
        Self {
            gate,
            bucket: options
                .map(|options| Arc::new(Bucket::new(options, cold, Arc::clone(&health)))),
            health,
            catalogs: Mutex::default(),
            growth_per_day: AtomicU64::new(0),
        }
    }

    /// The options of this node's store, if it has one.
    #[must_use]
    pub fn options(&self) -> Option<&TierOptions> {
        self.bucket.as_ref().map(|it| &it.options)
    }

    /// Checks that this node's store is the one that has the cluster's objects, and that most nodes use.
    ///
    /// # Errors
    /// [`BrokerError::Tier`] if it is not, or if it does not answer.
    #[boxed]
    pub async fn check_store(&self) -> Result<(), BrokerError> {
        let bucket = self.bucket.as_ref().ok_or(TierError::NoStore)?;
        Ok(bucket.confirm(self.gate.local()?).await.inspect_err(|_| self.health.doubt())?)
    }

    /// Sets what operators see of the catalogs; `None` if this node does not write them.
    pub fn set_catalog_status(&self, status: Option<CatalogStatus>) {
        *lock(&self.catalogs) = status;
    }

    pub(crate) fn store_state(&self) -> StoreState {
        self.health.state()
    }

    /// Looks for an object that another node misses.
    pub(crate) async fn presence(&self, local: &ServingNode, key: &str) -> Presence {
        let Some(bucket) = &self.bucket else { return Presence::Unknown };
        bucket.presence(local, key).await.unwrap_or(Presence::Unknown)
    }

    /// Returns `false` if the other node would hand the leadership over again.
    pub(crate) fn may_return_leadership(&self, topic: &Topic, to: NodeId) -> bool {
        !(TierConfig::is_enabled(&topic.settings) && self.health.is_better_than(to))
    }

    /// Uploads and deletes. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>, queues: &Queues) {
        let monitor = Box::pin(monitor::run(&self.health, self.bucket.as_deref(), local));
        let Some(bucket) = &self.bucket else { return monitor.await };
        tokio::join!(
            monitor,
            Box::pin(schedule::run(bucket, local, queues, schedule::Lane::Upload)),
            Box::pin(schedule::run(bucket, local, queues, schedule::Lane::Cleanup)),
            Box::pin(deleted_topics::run(bucket, local)),
        );
    }
}
