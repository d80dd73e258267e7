//! Stops the node after an error that makes it impossible to continue, such as a failed sync or a
//! lost disk.

use std::error::Error;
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

    /// Triggers the signal after an error. The reason includes its causes, such as the disk's error.
    pub(crate) fn fail_after(&self, what: &str, error: &dyn Error) {
        self.fail(format!("{what}: {}", with_causes(error)));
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

/// Formats an error and its causes.
pub fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use duramen_log::LogError;

    use super::*;

    #[test]
    fn reason_names_the_error_of_the_disk() {
        let source = io::Error::other("bad sector");
        let error = io::Error::other(LogError::Io { action: "write the journal", source });
        let stop = FailStop::new();
        stop.fail_after("no sync", &error);
        assert_eq!(stop.reason().unwrap(), "no sync: could not write the journal: bad sector");
    }
}
