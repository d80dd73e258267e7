//! Runs the calls for many partitions at the same time.

use futures::StreamExt as _;
use futures::future::BoxFuture;

use crate::limits;

/// Runs one call for each partition, a limited number at a time. The results keep their order.
pub(crate) fn in_parallel<'a, T: Send + 'a, F: Future<Output = T> + Send + 'a>(
    calls: impl IntoIterator<Item = F>,
) -> BoxFuture<'a, Vec<T>> {
    let calls: Vec<F> = calls.into_iter().collect();
    Box::pin(futures::stream::iter(calls).buffered(limits::PARTITIONS_IN_PARALLEL).collect())
}
