//! Tracks records in flight: those that were sent but not acknowledged yet.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::report::{Tally, Window};
use crate::{Error, Load};

/// Maximum time to wait for acknowledgements after the end of a measurement.
const FLUSH: Duration = Duration::from_secs(30);

/// Counts the outcomes of a sender's records and limits the number in flight.
pub(crate) struct SendTracker {
    window: Window,
    most: u32,
    /// One permit for each record that may still be sent.
    room: Semaphore,
    tally: Mutex<Tally>,
    /// Includes records outside the measured window.
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

impl SendTracker {
    pub(crate) fn new(load: &Load, window: Window) -> Result<Arc<Self>, Error> {
        Ok(Arc::new(Self {
            window,
            most: load.in_flight,
            room: Semaphore::new(usize::try_from(load.in_flight)?),
            tally: Mutex::new(Tally::new()),
            acknowledged: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        }))
    }

    /// Waits until another record may be sent.
    pub(crate) async fn begin(&self) {
        if let Ok(permit) = self.room.acquire().await {
            // `end` returns the permit when the response arrives.
            permit.forget();
        }
    }

    /// Records the results of some records: their latencies or errors.
    pub(crate) fn end(&self, results: impl IntoIterator<Item = Result<Duration, String>>) {
        let is_counted = self.window.contains(Instant::now());
        let mut tally = self.tally();
        let mut ended = 0;
        for result in results {
            ended += 1;
            match result {
                Ok(took) => {
                    self.acknowledged.fetch_add(1, Ordering::AcqRel);
                    if is_counted {
                        tally.count(took);
                    }
                }
                Err(error) => tally.fail(error),
            }
        }
        drop(tally);
        self.room.add_permits(ended);
    }

    /// Waits for the records in flight. Returns the results, and the number of acknowledged records
    /// including those outside the window.
    pub(crate) async fn finish(&self) -> (Tally, u64) {
        let all = timeout(FLUSH, self.room.acquire_many(self.most)).await;
        let mut tally = std::mem::replace(&mut *self.tally(), Tally::new());
        if all.is_err() {
            let most = usize::try_from(self.most).unwrap_or(0);
            let missing = most.saturating_sub(self.room.available_permits());
            tally.fail(format!("{missing} records were not acknowledged"));
        }
        self.is_over.store(true, Ordering::Release);
        (tally, self.acknowledged.load(Ordering::Acquire))
    }

    /// Returns the number of acknowledged records, once `finish` has completed.
    pub(crate) fn finished(&self) -> Option<u64> {
        let is_over = self.is_over.load(Ordering::Acquire);
        is_over.then(|| self.acknowledged.load(Ordering::Acquire))
    }

    /// Returns the results so far.
    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("a panic ends the process")
    }
}
