//! Limits of the HTTP API, each with its reason.

use std::time::Duration;

/// Size of a request's body: the largest schema, even if most of its characters are escaped.
pub const BODY_BYTES_MAX: usize = 3 * duramen_schema::limits::SCHEMA_BYTES_MAX;

/// Size of a request with settings. It is parsed into a tree, which needs much more memory.
pub const SETTINGS_BYTES_MAX: usize = 4 << 10;

/// Size of the schemas in one list. A longer list must be read in pages.
pub const LIST_BYTES_MAX: usize = 8 << 20;

/// Memory per byte of a body: the body, its parsed form, and a copy that is sent to the leader.
pub const MEMORY_PER_BYTE: usize = 4;

/// Time for receiving a body, so that a stalled client does not hold memory.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest delay of a request by its caller's quota. With a longer debt, it is rejected.
pub const QUOTA_DELAY_MAX: Duration = Duration::from_millis(500);
