//! Gives each request of a node a deadline. Commands use their store without one.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_env::Boxed;
use duramen_env::store::{Page, Sink, Store, StoreError};
use tokio::time::timeout;

use crate::limits;

#[derive(Debug)]
pub(crate) struct WithDeadlines(pub(crate) Arc<dyn Store>);

/// Limits a request that transfers this many bytes.
fn in_time<'a, T: 'a>(
    bytes: u64,
    request: Boxed<'a, Result<T, StoreError>>,
) -> Boxed<'a, Result<T, StoreError>> {
    let time = limits::TIER_REQUEST_TIMEOUT + Duration::from_secs(bytes >> 18);
    Box::pin(async move { timeout(time, request).await.unwrap_or(Err(StoreError::TimedOut)) })
}

impl Store for WithDeadlines {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> Boxed<'a, Result<(), StoreError>> {
        in_time(parts.iter().map(|it| it.len() as u64).sum(), self.0.put(name, parts))
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Boxed<'a, Result<(), StoreError>> {
        in_time(content.len() as u64, self.0.create(name, content))
    }

    fn read<'a>(&'a self, name: &'a str, bytes_max: u64) -> Boxed<'a, Result<Bytes, StoreError>> {
        in_time(bytes_max, self.0.read(name, bytes_max))
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> Boxed<'a, Result<Bytes, StoreError>> {
        in_time(range.end.saturating_sub(range.start), self.0.get(name, range))
    }

    fn stream<'a>(
        &'a self,
        name: &'a str,
        range: Range<u64>,
        sink: Sink<'a>,
    ) -> Boxed<'a, Result<(), StoreError>> {
        in_time(range.end.saturating_sub(range.start), self.0.stream(name, range, sink))
    }

    fn size<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<u64, StoreError>> {
        in_time(0, self.0.size(name))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Boxed<'a, Result<(), StoreError>> {
        in_time(0, self.0.delete(name))
    }

    fn delete_all<'a>(&'a self, names: &'a [String]) -> Boxed<'a, Result<(), StoreError>> {
        in_time(0, self.0.delete_all(names))
    }

    fn folders(&self) -> Boxed<'_, Result<Vec<String>, StoreError>> {
        in_time(0, self.0.folders())
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        page: Option<&'a str>,
    ) -> Boxed<'a, Result<Page, StoreError>> {
        in_time(0, self.0.list(prefix, page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cold::requests::named;

    #[tokio::test(start_paused = true)]
    async fn slow_request_fails_only_in_a_node() {
        let slow = || {
            Box::pin(async {
                tokio::time::sleep(2 * limits::TIER_REQUEST_TIMEOUT).await;
                Ok::<(), StoreError>(())
            })
        };
        assert_eq!(named("key", slow()).await, Ok(()));
        assert_eq!(in_time(0, slow()).await, Err(StoreError::TimedOut));
    }
}
