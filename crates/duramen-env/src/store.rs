//! An object store, such as a bucket of S3. The real one is in `duramen-store`, so that the SDK does
//! not depend on its libraries.

mod sim;

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::Boxed;
pub use sim::{SimStore, StoreCall, StoreCounts, StoreFault, StoreFaults};

/// Holds objects by name. A name consists of non-empty segments that are separated by `/`.
///
/// Every request of a node has a deadline. A write that failed or was dropped may still take effect, even
/// after later requests.
pub trait Store: Send + Sync + fmt::Debug {
    /// Creates or replaces an object, atomically and durably. Its content is the concatenation of
    /// `parts`. An upload over a network carries a checksum, which the implementation computes.
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>>;

    /// Like [`Self::put`], but fails with [`StoreError::Exists`] instead of replacing an object.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<(), StoreError>>;

    /// Returns a whole object. Fails with [`StoreError::TooLarge`] if it exceeds `bytes_max`.
    fn read<'a>(&'a self, name: &'a str, bytes_max: u64) -> Boxed<'a, Result<Bytes, StoreError>>;

    /// Returns exactly the bytes of a range. Fails if the range is empty or exceeds the object.
    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>>;

    /// Like [`Self::get`], but passes the bytes on in order as they arrive. It can fail after some.
    fn stream<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
        sink: Sink<'a>,
    ) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move { self.get(name, range).await.map(|bytes| sink(&bytes)) })
    }

    /// Returns the size of an object in bytes.
    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>>;

    /// Deletes an object. Succeeds if the object is missing.
    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>>;

    /// Deletes objects in any order, with as few requests as the store allows. It can fail after some.
    fn delete_all<'a>(&'a self, names: &'a [String]) -> Boxed<'a, Result<(), StoreError>> {
        Box::pin(async move {
            for name in names {
                self.delete(name).await?;
            }
            Ok(())
        })
    }

    /// Returns the folders at the top of the store, without listing their objects.
    fn folders(&self) -> Boxed<'_, Result<Vec<String>, StoreError>>;

    /// Returns one page of the objects whose names start with `prefix`. `page` is `None` for the
    /// first page, and then [`Page::next`]. Listed objects may be deleted between the calls.
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>>;
}

/// Receives the bytes of a download.
pub type Sink<'a> = &'a mut (dyn FnMut(&[u8]) + Send);

/// A part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The full names and the sizes in bytes. Any page may be empty.
    pub objects: Vec<(String, u64)>,
    /// The token for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// Why a request to a store failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreError {
    /// The object does not exist.
    Missing,
    /// The object that should be created exists.
    Exists,
    /// The object is larger than its reader allows.
    TooLarge,
    /// The credentials are wrong, have expired or lack a permission.
    Denied(String),
    /// The deadline has passed.
    TimedOut,
    /// Any other failure.
    Other(String),
}

impl StoreError {
    /// Creates the error for a range that is empty or exceeds its object.
    #[must_use]
    pub fn bad_range(range: &Range<u64>) -> Self {
        Self::Other(format!("the object has no bytes from {} to {}", range.start, range.end))
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("the object does not exist"),
            Self::Exists => f.write_str("the object exists already"),
            Self::TooLarge => f.write_str("the object is too large"),
            Self::Denied(reason) => write!(f, "the store denied access: {reason}"),
            Self::TimedOut => f.write_str("the store did not respond in time"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for StoreError {}
