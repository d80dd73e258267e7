//! Limits how many fetches read the disk at a time. A read returns at least one whole entry, which
//! may be far larger than the memory that its client was charged for.

use std::sync::Arc;

use duramen_env::Tasks;
use tokio::sync::Semaphore;

use crate::limits;

/// The turns of a node's fetches. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct DiskReads {
    tasks: Tasks,
    turns: Arc<Semaphore>,
}

impl DiskReads {
    pub(crate) fn new(tasks: Tasks) -> Self {
        Self { tasks, turns: Arc::new(Semaphore::new(limits::DISK_READS_IN_PARALLEL)) }
    }

    /// Runs a read in its turn. It has its own task, so that a caller who waits for a paused client
    /// holds no turn.
    pub(super) async fn run<T: Send + 'static>(
        self,
        read: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let Self { tasks, turns } = self;
        let reading = async move {
            let _turn = turns.acquire().await;
            read.await
        };
        match tasks.critical("fetch-turn", reading).join().await {
            Some(result) => result,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn reads_of_paused_callers_hold_no_turns() {
        let reads = DiskReads::new(Tasks::real());
        let mut paused = Vec::new();
        for _ in 0..2 * limits::DISK_READS_IN_PARALLEL {
            let mut read = Box::pin(reads.clone().run(tokio::task::yield_now()));
            assert!(read.as_mut().now_or_never().is_none());
            paused.push(read);
        }
        assert_eq!(reads.run(async { 7 }).await, 7);
        drop(paused);
    }
}
