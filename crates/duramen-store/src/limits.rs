//! Limits and timings of object stores, with their reasons.

use std::time::Duration;

/// A request to S3 fails after this time without progress.
pub(crate) const S3_STALL: Duration = Duration::from_secs(30);

/// The slowest upload whose response is awaited. Four of them need a link of 260 kbit/s.
pub(crate) const S3_BYTES_PER_SECOND_MIN: u64 = 8 << 10;
