//! Charges the memory of links, channels and other state that says nothing about a stalled client.
//!
//! All of it is one charge, because the search for stalled connections spends a turn on each account.

use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_net::Charge;

use crate::error::Failure;

/// Returns the work of decoding or copying something that takes this much memory.
pub(crate) const fn work_of(bytes: usize) -> usize {
    bytes / 4
}

/// A part of the common charge, until it is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    common: Arc<Mutex<Charge>>,
    bytes: usize,
}

impl Share {
    pub(crate) fn take(common: &Arc<Mutex<Charge>>, bytes: usize) -> Result<Self, Failure> {
        let mut charge = lock(common);
        let total = charge.bytes() + bytes;
        if !charge.resize(total) {
            return Err(Failure::no_memory());
        }
        Ok(Self { common: Arc::clone(common), bytes })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut charge = lock(&self.common);
        let rest = charge.bytes() - self.bytes;
        let has_shrunk = charge.resize(rest);
        debug_assert!(has_shrunk);
    }
}
