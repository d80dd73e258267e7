//! Uploads the records of tiered topics, and deletes their objects. The folder `cold` reads them.

mod bucket;
mod cleanup;
mod deleted_topics;
mod expiry;
mod job;
mod report;
mod schedule;
mod status;
mod upload;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use duramen_boxed::boxed;

use self::bucket::Bucket;
pub(crate) use self::job::ReplicaTier;
pub use self::status::TierStatus;
use crate::access::gate::Gate;
use crate::access::serving_node::ServingNode;
use crate::cold::{Cold, TierError};
use crate::error::BrokerError;
use crate::options::TierOptions;
use crate::queues::Queues;

/// Moves the records of the partitions that this node leads to the object store.
#[derive(Debug)]
pub struct Tier {
    gate: Arc<Gate>,
    bucket: Option<Arc<Bucket>>,
    /// The bytes per day that this node's tiered replicas receive.
    growth_per_day: AtomicU64,
}

impl Tier {
    pub(crate) fn new(gate: Arc<Gate>, options: Option<TierOptions>, cold: Cold) -> Self {
        Self {
            gate,
            bucket: options.map(|options| Arc::new(Bucket::new(options, cold))),
            growth_per_day: AtomicU64::new(0),
        }
    }

    /// The options of this node's store, if it has one.
    #[must_use]
    pub fn options(&self) -> Option<&TierOptions> {
        self.bucket.as_ref().map(|it| &it.options)
    }

    /// Checks that this node's store is the one that most nodes use, and not an empty mount point.
    ///
    /// # Errors
    /// [`BrokerError::Tier`] if it is not, or if it does not answer.
    #[boxed]
    pub async fn check_store(&self) -> Result<(), BrokerError> {
        let bucket = self.bucket.as_ref().ok_or(TierError::NoStore)?;
        Ok(bucket.check_shared(self.gate.local()?).await?)
    }

    /// Uploads and deletes. Never returns.
    pub(crate) async fn run(&self, local: &Arc<ServingNode>, queues: &Queues) {
        let Some(bucket) = &self.bucket else { return std::future::pending().await };
        tokio::join!(
            Box::pin(bucket.register(local)),
            Box::pin(schedule::run(bucket, local, queues, schedule::Lane::Upload)),
            Box::pin(schedule::run(bucket, local, queues, schedule::Lane::Cleanup)),
            Box::pin(deleted_topics::run(bucket, local)),
        );
    }
}
