//! A worker that records which messages reach its handlers, and when.

use duramen_client::{Message, Queue, Settled, WorkOptions, Worker};
use duramen_env::{Clock as _, RealClock};
use tokio::sync::watch;

use super::steps::number_of;
use crate::processes::{DEADLINE, Outcome};

/// Returns the wall-clock time, which the nodes share, in milliseconds.
pub(super) fn now_ms() -> u64 {
    RealClock::new().now().as_millis().unsigned_abs()
}

/// A delivery that has reached a handler.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handled {
    pub(super) number: u64,
    pub(super) time_ms: u64,
}

/// A worker for numbered messages. Dropping it is like a crash.
pub(super) struct TracedWorker {
    trace: watch::Receiver<Vec<Handled>>,
    _worker: Worker,
}

impl TracedWorker {
    pub(super) fn start(
        queue: &Queue,
        batch_messages: usize,
        decide: impl Fn(&Message) -> Settled + Send + Sync + 'static,
    ) -> Outcome<Self> {
        let (sender, trace) = watch::channel(Vec::new());
        let options = WorkOptions::default().concurrency(4).batch_messages(batch_messages);
        let worker = queue.work_batches(options, move |messages| {
            let time_ms = now_ms();
            let handled = messages.iter().map(|it| Handled { number: number_of(it), time_ms });
            sender.send_modify(|trace| trace.extend(handled));
            std::future::ready(Ok(messages.iter().map(&decide).collect()))
        })?;
        Ok(Self { trace, _worker: worker })
    }

    /// Waits for a total number of deliveries. Fails if they stop before.
    pub(super) async fn wait_for(&mut self, total: u64) -> Outcome {
        loop {
            let count = self.trace.borrow_and_update().len() as u64;
            if count >= total {
                return Ok(());
            }
            let changed = tokio::time::timeout(DEADLINE, self.trace.changed()).await;
            changed.map_err(|_| format!("deliveries stopped at {count} of {total}"))??;
        }
    }

    /// Returns the deliveries so far, in their order.
    pub(super) fn trace(&self) -> Vec<Handled> {
        self.trace.borrow().clone()
    }
}
