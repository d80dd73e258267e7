//! Counts the memory of the commands that a connection has received and not yet executed.
//!
//! All commands share one charge. With separate charges, two incomplete messages of different
//! channels could wait for each other's memory.

use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use duramen_net::{Account, Charge};
use tokio::time::{Instant, sleep};

use crate::error::{Code, Failure};
use crate::limits;

#[derive(Clone, Debug)]
pub(crate) struct Intake(Arc<Mutex<Total>>);

#[derive(Debug)]
struct Total {
    bytes: usize,
    /// The part of `bytes` that waits for `tx.commit`.
    uncommitted: usize,
    charge: Charge,
}

impl Intake {
    pub(crate) fn new(account: &Account) -> Self {
        Self(Arc::new(Mutex::new(Total { bytes: 0, uncommitted: 0, charge: account.empty() })))
    }

    /// The memory of the commands that need no further input.
    pub(crate) fn bytes(&self) -> usize {
        let total = lock(&self.0);
        total.bytes - total.uncommitted
    }

    /// Returns an empty share.
    pub(crate) fn share(&self) -> Share {
        Share { intake: self.clone(), bytes: 0, is_uncommitted: false }
    }
}

/// The memory of one command. Dropping it ends the charge.
#[derive(Debug)]
pub(crate) struct Share {
    intake: Intake,
    bytes: usize,
    is_uncommitted: bool,
}

impl Share {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges further bytes. Waits for a limited time if the node has no memory.
    pub(crate) async fn grow(&mut self, bytes: usize) -> Result<(), Failure> {
        let started = Instant::now();
        while !self.try_grow(bytes) {
            if started.elapsed() >= limits::TRANSFER_TIMEOUT {
                return Err(Code::ResourceError.because("the node has no memory for the command"));
            }
            sleep(limits::MEMORY_PAUSE).await;
        }
        Ok(())
    }

    /// Keeps a complete command for a transaction, without holding up the connection's input.
    pub(crate) fn keep_uncommitted(&mut self) -> Result<(), Failure> {
        let (mut total, most) = (lock(&self.intake.0), limits::TRANSACTION_BYTES_MAX);
        if total.uncommitted + self.bytes > most {
            return Err(Code::PreconditionFailed
                .because(format!("the open transactions of a connection may have {most} bytes")));
        }
        total.uncommitted += self.bytes;
        self.is_uncommitted = true;
        Ok(())
    }

    fn try_grow(&mut self, bytes: usize) -> bool {
        let mut total = lock(&self.intake.0);
        let needed = total.bytes + bytes;
        let has_room = total.charge.cover(needed);
        if has_room {
            total.bytes = needed;
            self.bytes += bytes;
        }
        has_room
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut total = lock(&self.intake.0);
        total.bytes -= self.bytes;
        if self.is_uncommitted {
            total.uncommitted -= self.bytes;
        }
        let left = total.bytes;
        let has_shrunk = total.charge.cover(left);
        debug_assert!(has_shrunk);
    }
}
