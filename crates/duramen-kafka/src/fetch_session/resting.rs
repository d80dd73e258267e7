//! The partitions of a session that a fetch need not read, because the client has all their records.

use duramen_env::Boxed;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::Instant;

use super::Key;
use crate::limits;

/// Waits for news in many partitions, at a cost that does not depend on their number.
#[derive(Debug)]
pub(super) struct Resting {
    news: FuturesUnordered<Boxed<'static, Key>>,
    /// When all partitions are read again. A lost lease or permission causes no news.
    until: Instant,
}

impl Resting {
    pub(super) fn new() -> Self {
        Self { news: FuturesUnordered::new(), until: Instant::now() + limits::FETCH_REST }
    }

    pub(super) fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    pub(super) fn add(&mut self, key: Key, news: Boxed<'static>) {
        self.news.push(Box::pin(news.map(|()| key)));
    }

    /// Returns a partition that has news now.
    pub(super) fn take_woken(&mut self) -> Option<Key> {
        // The runtime would report no news once the task has used its share of work.
        tokio::task::unconstrained(self.news.next()).now_or_never().flatten()
    }

    /// Waits for a partition with news. Returns `None` when the rest is over, and never if no
    /// partition rests.
    pub(super) async fn woken(&mut self) -> Option<Key> {
        if self.news.is_empty() {
            return std::future::pending().await;
        }
        tokio::time::timeout_at(self.until, self.news.next()).await.ok().flatten()
    }
}
