//! Counts the requests to the object store, by operation.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_env::store::{Page, Sink, Store, StoreError};

const REQUESTS: &str = "duramen_store_requests_total";
const BYTES: &str = "duramen_store_bytes_total";
const ERRORS: &str = "duramen_store_errors_total";
const DAMAGED: &str = "duramen_store_damaged_reads_total";

/// Counts reads that have found wrong bytes, or no object.
pub(crate) fn count_damaged(reads: u64) {
    metrics::counter!(DAMAGED).increment(reads);
}

/// A store whose requests appear in the metrics.
#[derive(Debug)]
pub(crate) struct CountedStore(pub(crate) Arc<dyn Store>);

/// Counts a request when it is dropped, because callers drop a request at its deadline.
struct Request {
    operation: &'static str,
    /// `None` unless the request has succeeded.
    bytes: Option<u64>,
}

impl Drop for Request {
    fn drop(&mut self) {
        let labels = [("operation", self.operation)];
        metrics::counter!(REQUESTS, &labels).increment(1);
        metrics::counter!(BYTES, &labels).increment(self.bytes.unwrap_or(0));
        metrics::counter!(ERRORS, &labels).increment(u64::from(self.bytes.is_none()));
    }
}

fn counted<'a, T: Send + 'a>(
    operation: &'static str,
    bytes: u64,
    call: Boxed<'a, Result<T, StoreError>>,
) -> Boxed<'a, Result<T, StoreError>> {
    Box::pin(async move {
        let mut request = Request { operation, bytes: None };
        let result = call.await;
        request.bytes = result.is_ok().then_some(bytes);
        drop(request);
        result
    })
}

impl Store for CountedStore {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        counted("put", bytes, self.0.put(name, parts))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        counted("get", range.end.saturating_sub(range.start), self.0.get(name, range))
    }

    fn stream<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
        sink: Sink<'a>,
    ) -> Boxed<'a, Result<(), StoreError>> {
        counted("get", range.end.saturating_sub(range.start), self.0.stream(name, range, sink))
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        counted("size", 0, self.0.size(name))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        counted("delete", 0, self.0.delete(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        counted("list", 0, self.0.list(prefix, page))
    }
}
