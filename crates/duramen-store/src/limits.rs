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

/// A command repeats a failed request for this long. One file takes minutes on a slow link.
pub(crate) const COMMAND_RETRY_TIME: Duration = Duration::from_secs(30 * 60);

/// The longest pause between two attempts, so that a command continues soon after an outage.
pub(crate) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);

/// Attempts to reach a store that has never answered. Its address is probably wrong.
pub(crate) const FIRST_CONTACT_ATTEMPTS: u32 = 10;

/// A command warns after this many failed attempts in a row, and after each multiple.
pub(crate) const ATTEMPTS_PER_WARNING: u32 = 8;

/// The most objects that S3 deletes with one request.
pub(crate) const DELETION_OBJECTS: usize = 1_000;

/// Single deletions at the same time, for providers that have no others.
pub(crate) const DELETIONS_IN_PARALLEL: usize = 16;

/// The length of an error's code. The longest ones of S3 have about 45 letters.
pub(crate) const ERROR_CODE_BYTES: usize = 64;

/// Threads that use a directory at once. A hanging mount must not take the threads of the logs.
pub(crate) const DIR_THREADS: usize = 8;

/// Objects in a page of a directory's listing. Each page sorts its folders again, so pages are large.
pub(crate) const DIR_PAGE_OBJECTS: usize = 10_000;

/// An incomplete file of this age was left by a crash: its request has long timed out.
pub(crate) const ABANDONED_AGE: Duration = Duration::from_secs(3600);
