//! Spreads long-lived streams over connections, because a node limits the streams of each one.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use duramen_net::limits::CONCURRENT_STREAMS_MAX;

/// Connections to one node. Each stream holds one reference to its connection, so the pool grows
/// only with the number of streams that are open together.
pub(super) struct Pool<T> {
    create: Box<dyn Fn() -> T + Send + Sync>,
    connections: Mutex<Vec<Arc<T>>>,
}

impl<T> Pool<T> {
    pub(super) fn new(create: impl Fn() -> T + Send + Sync + 'static) -> Self {
        Self { create: Box::new(create), connections: Mutex::default() }
    }

    /// Reserves one stream on a connection until the returned reference is dropped.
    pub(super) fn reserve(&self) -> Arc<T> {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room =
            |connection: &&Arc<T>| Arc::strong_count(connection) < CONCURRENT_STREAMS_MAX as usize;
        if let Some(connection) = connections.iter().find(has_room) {
            return Arc::clone(connection);
        }
        let connection = Arc::new((self.create)());
        connections.push(Arc::clone(&connection));
        connection
    }
}

impl<T> fmt::Debug for Pool<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Pool").finish_non_exhaustive()
    }
}
