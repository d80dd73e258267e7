//! Limits and timings of object stores, with their reasons.

use std::time::Duration;

/// A request to S3 fails after this time without progress.
pub(crate) const S3_STALL: Duration = Duration::from_secs(30);

/// The slowest upload whose response is awaited. Four of them need a link of 260 kbit/s.
pub(crate) const S3_BYTES_PER_SECOND_MIN: u64 = 8 << 10;

/// A tier's request fails after this time, plus the time for its bytes.
pub(crate) const REQUEST_TIME: Duration = Duration::from_secs(30);

/// The slowest transfer of a tier. An object of 64 MiB gets about two minutes.
pub(crate) const BYTES_PER_SECOND_MIN: u64 = 512 << 10;

/// A tier's client repeats a request only briefly, because the broker reports errors and retries.
pub(crate) const RETRY_TIME: Duration = Duration::from_secs(3);

/// Threads that use a directory at once. A hanging mount must not take the threads of the logs.
pub(crate) const DIR_THREADS: usize = 8;

/// Objects in a page of a directory's listing. Each page scans the directory, so pages are large.
pub(crate) const DIR_PAGE_OBJECTS: usize = 10_000;

/// An incomplete file of this age was left by a crash: its request has long timed out.
pub(crate) const ABANDONED_AGE: Duration = Duration::from_secs(3600);
