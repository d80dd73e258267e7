//! Limits how much CPU-heavy work runs for clients at the same time.

use std::sync::Arc;

use duramen_env::Tasks;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fixed number of slots for work outside the async threads.
#[derive(Debug)]
pub(crate) struct ComputeSlots {
    tasks: Tasks,
    free: Arc<Semaphore>,
}

/// A reserved slot.
pub(crate) struct Slot<'a> {
    tasks: &'a Tasks,
    permit: Option<OwnedSemaphorePermit>,
}

impl ComputeSlots {
    pub(crate) fn new(tasks: Tasks, slots: usize) -> Self {
        Self { tasks, free: Arc::new(Semaphore::new(slots)) }
    }

    /// Waits for a free slot.
    pub(crate) async fn reserve(&self) -> Slot<'_> {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.free).acquire_owned().await.ok();
        Slot { tasks: &self.tasks, permit }
    }
}

impl Slot<'_> {
    /// Runs `work` on another thread. The work continues if the caller is cancelled, so the slot
    /// stays reserved until the work ends.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.permit;
        let holding_slot = move || {
            let _permit = permit;
            work()
        };
        self.tasks.compute(name, holding_slot).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn work_of_a_cancelled_request_keeps_its_slot() {
        let slots = ComputeSlots::new(Tasks::real(), 1);
        let (finish, finished) = tokio::sync::oneshot::channel::<()>();
        let request = slots.reserve().await.run("test", move || finished.blocking_recv());
        assert!(request.now_or_never().is_none());
        assert!(slots.reserve().now_or_never().is_none(), "the work is still running");
        drop(finish);
        slots.reserve().await;
    }
}
