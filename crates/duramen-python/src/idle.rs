//! Ends a loop with a timeout only if the cluster confirms that there is nothing to read.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use duramen_client::ClientError;
use duramen_env::Tasks;
use duramen_env::panics::lock;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::call::ABORTED;

/// A program that polls with short timeouts asks the cluster only this often.
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Twice the default time that a member has to return a partition, or a transaction to end.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// The answer to whether a consumer is idle.
pub(crate) type Check = BoxFuture<'static, Result<bool, ClientError>>;

/// The cluster's last confirmation that a consumer is idle.
#[derive(Default)]
pub(crate) struct Idle {
    confirmed_at: Mutex<Option<Instant>>,
    /// Cleared for each record, so it needs no lock.
    still_holds: AtomicBool,
}

impl Idle {
    /// Waits for `timeout`, and then until the consumer is idle. The caller reads meanwhile.
    pub(crate) async fn wait<F: Future<Output = Check>>(
        &self,
        timeout: Option<Duration>,
        ask: impl Fn() -> F,
    ) -> Result<(), ClientError> {
        let Some(timeout) = timeout else { return std::future::pending().await };
        sleep(timeout).await;
        let is_recent = lock(&self.confirmed_at).is_some_and(|at| at.elapsed() < CONFIRMED_FOR);
        if is_recent && self.still_holds.load(Ordering::Relaxed) {
            return Ok(());
        }
        let began = Instant::now();
        while began.elapsed() < WAIT_MAX {
            let check = Tasks::real().request("python-idle", ask().await);
            if check.finished().await.ok().flatten().ok_or(ABORTED)?? {
                *lock(&self.confirmed_at) = Some(Instant::now());
                self.still_holds.store(true, Ordering::Relaxed);
                return Ok(());
            }
            sleep(RETRY_INTERVAL).await;
        }
        let what = "wait for a rebalance or an open transaction";
        Err(ClientError::Timeout { what, after: WAIT_MAX, maybe_done: false, last: None })
    }

    /// Forgets the confirmation, because there may be more to read.
    pub(crate) fn reset(&self) {
        self.still_holds.store(false, Ordering::Relaxed);
    }
}
