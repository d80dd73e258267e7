//! Limits and timings of the server process, with their reasons.

use std::time::Duration;

/// Maximum size of the key set that verifies tokens. Usual ones have a few kilobytes.
pub(crate) const JWKS_BYTES_MAX: usize = 1 << 20;

/// Maximum time to read or fetch the key set.
pub(crate) const JWKS_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the key set is fetched from a URL. Tokens with a withdrawn key are accepted until then.
pub(crate) const JWKS_FETCH_INTERVAL: Duration = Duration::from_secs(60);

/// The least time between two loads of the key set, which anybody can cause with a forged token. A
/// login can wait for the pause and a fetch.
pub(crate) const JWKS_PAUSE: Duration = Duration::from_secs(3);

/// How often the key set is read from a file, and how soon a failed fetch is retried.
pub(crate) const JWKS_READ_INTERVAL: Duration = Duration::from_secs(5);

/// Time for a server to close its logs. Each needs several fsyncs, and there may be thousands.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Default of `stop_wait`. With [`CLOSE_TIMEOUT`], it fits into the minute that supervisors allow.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(30);

/// How often `health --wait` and the reports to systemd check the node.
pub(crate) const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of one health check. Container engines allow a few seconds.
pub(crate) const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Bytes that `health` reads of a response, which is one line after its headers.
pub(crate) const HEALTH_RESPONSE_BYTES: u64 = 8 << 10;

/// The smallest `client_memory_bytes` that is accepted. A node raises it until the largest batch fits.
pub(crate) const CLIENT_MEMORY_SETTING_MIN: usize = 64 << 20;

/// A tier's object is in memory during its upload, which is a single request.
pub(crate) const TIER_OBJECT_BYTES_MAX: u64 = 1 << 30;

/// How often a node checks whether it writes the catalogs, and the shortest pause between two.
pub(crate) const CATALOG_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a failed catalog. It doubles up to the tier's interval, as requests cost money.
pub(crate) const CATALOG_RETRY: Duration = Duration::from_secs(10);
