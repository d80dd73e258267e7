//! Counts the callers that wait for something.

use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Waiters(Arc<()>);

/// Counts as a waiter until it is dropped.
#[derive(Debug)]
pub(crate) struct Waiter {
    _counted: Arc<()>,
}

impl Waiters {
    pub(crate) fn enter(&self) -> Waiter {
        Waiter { _counted: Arc::clone(&self.0) }
    }

    pub(crate) fn any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
