//! The options of tiered storage and of consumer groups.

use std::sync::Arc;
use std::time::Duration;

use duramen_env::store::Store;
use duramen_group::Assignor;

/// The options of tiered storage. All nodes of a cluster must use the same store.
#[derive(Clone, Debug)]
pub struct TierOptions {
    /// Holds the objects.
    pub store: Arc<dyn Store>,
    /// The store's location for display. It contains no secrets.
    pub url: String,
    /// A partition uploads an object when this many bytes are waiting.
    pub object_bytes: u64,
    /// The longest time that a record waits for its upload.
    pub interval: Duration,
    /// How long an object stays after it is no longer needed.
    pub grace: Duration,
    /// The memory for data that was read from the store.
    pub cache_bytes: u64,
    /// The limit of this node's uploads; `None` = unlimited.
    pub upload_bytes_per_second: Option<u64>,
}

impl TierOptions {
    /// The default of `object_bytes`: large objects need few requests, which cost money.
    pub const OBJECT_BYTES: u64 = 64 << 20;
    /// The default of `interval`: a slow partition makes about 720 uploads a month.
    pub const INTERVAL: Duration = Duration::from_secs(3600);
    /// The default of `grace`: much longer than any request.
    pub const GRACE: Duration = Duration::from_secs(3600);
    /// The default of `cache_bytes`: with one upload, the tier stays below 256 MiB.
    pub const CACHE_BYTES: u64 = 72 << 20;

    /// Returns the default options for a store.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, url: impl Into<String>) -> Self {
        Self {
            store,
            url: url.into(),
            object_bytes: Self::OBJECT_BYTES,
            interval: Self::INTERVAL,
            grace: Self::GRACE,
            cache_bytes: Self::CACHE_BYTES,
            upload_bytes_per_second: None,
        }
    }
}

/// The options of the consumer groups that a node coordinates.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// How long the first rebalance of an empty group of Kafka clients waits for more members.
    pub initial_delay: Duration,
    /// A group without members and commits is deleted after this time; [`Duration::MAX`] for never.
    pub retention: Duration,
    /// Number of consumer group shards if this node creates them; `None` for the default.
    pub shards: Option<u32>,
    /// Computes the assignments of the groups that this node coordinates.
    pub assignor: &'static dyn Assignor,
}
