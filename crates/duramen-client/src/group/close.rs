//! The ways to end a group consumer.

use super::GroupConsumer;
use crate::ClientError;

impl GroupConsumer {
    /// Ends the consumer as a crash does, without committing or leaving. Its partitions stay
    /// assigned until the session expires.
    pub fn abort(mut self) {
        self.member = None;
    }

    /// Stops returning records, commits the processed ones and leaves the group, so that other
    /// members take over at once. The last returned record counts as processed only if
    /// [`done`](crate::GroupRecord::done) was called on it. Cancelling the call has the effect of
    /// [`abort`](Self::abort).
    ///
    /// # Errors
    /// [`ClientError::Timeout`] after [`close_timeout`](crate::GroupOptions::close_timeout). The
    /// session then expires on its own.
    pub async fn close(self) -> Result<(), ClientError> {
        self.leave(false).await
    }

    /// Like [`close`](Self::close), for a static member that will restart: its partitions stay
    /// assigned to it until the session expires.
    ///
    /// # Errors
    /// The same as [`close`](Self::close).
    pub async fn close_for_restart(self) -> Result<(), ClientError> {
        self.leave(true).await
    }

    async fn leave(mut self, returns: bool) -> Result<(), ClientError> {
        let after = {
            let mut core = self.shared.lock();
            core.close(returns);
            core.options.close_timeout
        };
        self.shared.changed.notify_one();
        let Some(member) = self.member.take() else { return Ok(()) };
        let left = tokio::time::timeout(after, member.join()).await;
        self.shared.abandon();
        if let Some(listener) = self.listener.take() {
            // The listener only has to handle the queued events.
            drop(tokio::time::timeout(after, listener.finished()).await);
        }
        left.map(drop).map_err(|_elapsed| ClientError::Timeout {
            what: "leave the group",
            after,
            maybe_done: true,
            last: None,
        })
    }
}

impl Drop for GroupConsumer {
    fn drop(&mut self) {
        let Some(member) = self.member.take() else { return self.shared.abandon() };
        let mut core = self.shared.lock();
        let returns = core.options.instance_id.is_some();
        core.close(returns);
        drop(core);
        self.shared.changed.notify_one();
        self.shared.dropped.notify_one();
        member.detach();
    }
}
