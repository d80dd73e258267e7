//! Limits of tiered storage.

use std::time::Duration;

/// How long a call waits for the store. It is shorter than the timeout of a forwarded call.
pub const TIER_READ_WAIT: Duration = Duration::from_secs(4);

/// The deadline of a request to the store, besides one second for each 256 KiB that it transfers.
pub const TIER_REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a failed request, so that clients cannot flood a store that is in trouble.
pub const TIER_RETRY: Duration = Duration::from_secs(1);

/// How often a node checks a store that works. Each check costs two requests.
pub const TIER_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How often a node asks the others about their stores, and checks its own while any of them fails.
pub const TIER_PEER_INTERVAL: Duration = Duration::from_secs(3);

/// How long a node waits for such an answer, which comes from memory.
pub const TIER_PEER_WAIT: Duration = Duration::from_secs(2);

/// How long the first check waits for nodes that are down, which may know an object.
pub const TIER_START_WAIT: Duration = Duration::from_secs(10);

/// How long it waits for running nodes to open their replicas, unless an object is known.
pub const TIER_REPLICAS_WAIT: Duration = Duration::from_secs(600);

/// How long a new store may lack the markers of the other nodes before that is a failure.
pub const TIER_MARKER_WAIT: Duration = Duration::from_secs(3);

/// Failed checks in a row before a node hands its leaderships over. Single requests fail anywhere.
pub const TIER_HAND_OVER_FAILURES: u32 = 3;

/// How long a failed read is reported, unless it is repeated with success.
pub const TIER_READ_FAILURE_KEPT: Duration = Duration::from_secs(600);

/// Blocks, footers and pages that are loading or waiting for memory. This also bounds the connections.
pub const TIER_LOADS_MAX: usize = 256;

/// How far a sequential reader loads ahead: enough for 800 MiB/s at 50 ms a request.
pub const TIER_AHEAD_BYTES: u64 = 40 << 20;

/// The approximate size of a request that loads ahead. Stores charge for each request.
pub const TIER_REQUEST_BYTES: u64 = 8 << 20;

/// The maximum number of objects that a reader loads ahead.
pub const TIER_AHEAD_OBJECTS: usize = 32;

/// How long the cache protects a part that its reader has not fetched yet.
pub const TIER_UNREAD_KEPT: Duration = Duration::from_secs(3);

/// How often a node looks for uploads and deletions. This needs no request.
pub const TIER_INTERVAL: Duration = Duration::from_secs(1);

/// Uploads of a node at a time, and also cleanups. A few that hang leave room for the others.
pub const TIER_JOBS_MAX: usize = 8;

/// The uploads of a node hold the bytes of this many full objects, mostly in mapped segments.
pub const TIER_OBJECTS_IN_FLIGHT: u64 = 3;

/// Above this size of a partition's copies, its queues copy no further record that the tier has.
pub const TIER_COPIES_BYTES_MAX: u64 = 64 << 20;

/// The free space above the reserve that such copies leave to producers.
pub const TIER_COPY_HEADROOM_BYTES: u64 = 64 << 20;

/// Offsets that one attempt to copy messages from the tier covers, so that it usually takes one round.
pub const TIER_COPY_STEP_RECORDS: u64 = 10_000;
