//! Limits of commits with outputs.

use std::time::Duration;

/// Size of the outputs of one commit. Even as batches of one partition, they fit into a produce
/// request.
pub const COMMIT_OUTPUT_BYTES_MAX: usize = 8 << 20;

/// How long a commit may take: longer than the wait for a leader, and shorter than an attempt of
/// the SDK.
pub const COMMIT_OUTPUTS_WAIT: Duration = Duration::from_secs(8);

/// The timeout of a commit's transaction in milliseconds. The coordinator aborts it much earlier:
/// as soon as no call uses it.
pub const COMMIT_TRANSACTION_MS: u32 = 60_000;
