//! Stops the node after an error that makes it impossible to continue, such as a failed sync or a
//! lost disk.

use std::sync::Arc;

use tokio::sync::watch;

/// A signal that is triggered at most once, with a reason. Clones share it.
#[derive(Clone, Debug)]
pub struct FailStop {
    reason: Arc<watch::Sender<Option<String>>>,
}

impl FailStop {
    /// Creates a signal that has not been triggered.
    #[must_use]
    pub fn new() -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)) }
    }

    /// Triggers the signal. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        self.reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(reason, "stopping this node");
            *current = Some(reason);
            true
        });
    }

    /// The reason, if the signal was triggered.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Returns the reason as an error, if the signal was triggered.
    pub(crate) fn check(&self) -> std::io::Result<()> {
        self.reason().map_or(Ok(()), |reason| Err(std::io::Error::other(reason)))
    }

    /// Waits until the signal is triggered.
    pub async fn failed(&self) -> String {
        let mut reason = self.reason.subscribe();
        let thrown = reason.wait_for(Option::is_some).await;
        thrown.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }
}

impl Default for FailStop {
    fn default() -> Self {
        Self::new()
    }
}
