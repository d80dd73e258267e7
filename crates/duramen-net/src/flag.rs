//! A flag that wakes the reader of a connection.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::task::AtomicWaker;

/// A flag that wakes the reader of a connection when it is set.
#[derive(Debug, Default)]
pub(crate) struct Flag {
    is_set: AtomicBool,
    pub(crate) reader: AtomicWaker,
}

impl Flag {
    #[cfg(feature = "server")]
    pub(crate) fn set(&self) {
        if !self.is_set() {
            self.is_set.store(true, Ordering::Release);
            self.reader.wake();
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }
}
