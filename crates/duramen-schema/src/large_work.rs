//! Lets one thread at a time work with large schemas, because a comparison can take 150 MiB.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// The queue of a node's threads that have large schemas.
#[derive(Debug, Default)]
pub struct LargeWork {
    turns: Mutex<Turns>,
    turn_ended: Condvar,
}

#[derive(Debug, Default)]
struct Turns {
    requested: u64,
    ended: u64,
}

/// The next thread continues when this is dropped.
#[derive(Debug)]
pub(crate) struct Turn(Arc<LargeWork>);

impl LargeWork {
    /// Blocks until all earlier turns have ended. The budget of each bounds its duration.
    pub(crate) fn wait_for_turn(self: &Arc<Self>) -> Turn {
        let mut turns = self.turns();
        let earlier = turns.requested;
        turns.requested += 1;
        drop(self.turn_ended.wait_while(turns, |it| it.ended < earlier));
        Turn(Arc::clone(self))
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.turns().ended += 1;
        self.0.turn_ended.notify_all();
    }
}
