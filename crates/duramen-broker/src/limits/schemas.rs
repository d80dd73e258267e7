//! Limits of the schema registry's calls.

use std::time::Duration;

/// How long each step of a call may take. This is longer than the wait for a leader.
pub const SCHEMAS_WAIT: Duration = Duration::from_secs(8);

/// Lookups and compatibility checks of one user that run at the same time. Each may use a processor
/// for a second or two. The node runs one more, for other users.
pub const SCHEMA_CHECKS_IN_PARALLEL: usize = 2;
