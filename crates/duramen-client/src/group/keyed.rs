//! Runs a handler for the records of a group consumer: in parallel, and in order for each key.

mod runner;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::MissedTickBehavior;

use super::GroupConsumer;
use crate::{ClientError, CommitMode, ConsumerRecord, HandlerError, limits};
use runner::Runner;

/// Options of [`GroupConsumer::run_keyed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyedOptions {
    /// Maximum number of handlers that run at the same time. Default 16.
    pub concurrency: usize,
    /// A handler is cancelled after this time, which counts as a failure. Default 30 s.
    pub handler_timeout: Duration,
    /// Delay between a failure and the record's next attempt. Default 1 s.
    pub retry_delay: Duration,
    /// How long handlers may continue after the shutdown or the revocation of their partition.
    /// Keep it below [`GroupOptions::revocation`](crate::GroupOptions::revocation). Default 5 s.
    pub grace: Duration,
}

impl Default for KeyedOptions {
    fn default() -> Self {
        Self {
            concurrency: limits::KEYED_CONCURRENCY,
            handler_timeout: limits::REQUEST_TIMEOUT,
            retry_delay: limits::KEYED_RETRY_DELAY,
            grace: limits::CLOSE_WAIT,
        }
    }
}

impl KeyedOptions {
    fn validate(&self) -> Result<(), ClientError> {
        let option = match self {
            Self { concurrency: 0, .. } => "concurrency",
            Self { handler_timeout: Duration::ZERO, .. } => "handler_timeout",
            Self { retry_delay: Duration::ZERO, .. } => "retry_delay",
            _ => return Ok(()),
        };
        Err(ClientError::InvalidOption { option, rule: "must be greater than zero" })
    }
}

/// The argument of a handler of [`GroupConsumer::run_keyed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyedRecord {
    /// The record.
    pub record: ConsumerRecord,
    /// The number of this attempt. It starts at 1 whenever the partition is assigned.
    pub attempt: u32,
}

impl Deref for KeyedRecord {
    type Target = ConsumerRecord;

    fn deref(&self) -> &ConsumerRecord {
        &self.record
    }
}

impl GroupConsumer {
    /// Calls `handler` for every record until `shutdown` completes, then closes the consumer.
    ///
    /// - Handlers run in parallel, each in its own task, and must not block their thread. Records
    ///   of a partition with the same key are handled one at a time, in order. Records without a
    ///   key have no order.
    /// - A record is committed when its handler and those of all earlier records of its partition
    ///   have returned `Ok`. The partition's next consumer handles uncommitted records again.
    /// - A handler that fails, panics or times out is logged, reported as
    ///   [`GroupEvent::HandlerFailed`](crate::GroupEvent::HandlerFailed) and retried without a
    ///   limit. To skip the record, check [`KeyedRecord::attempt`] and return `Ok`.
    /// - Other keys continue meanwhile. The record's partition pauses when it has used half of the
    ///   room that the others leave in [`unprocessed_max`](crate::GroupOptions::unprocessed_max).
    ///   Without any room, each other partition continues with one record at a time.
    /// - A partition also pauses while its unhandled records exceed its share of
    ///   [`buffer_bytes`](crate::GroupOptions::buffer_bytes).
    /// - While the session is unconfirmed, no handler starts. Running handlers continue, and may
    ///   overlap with those of the partition's next consumer.
    /// - After the shutdown or a revocation, the records up to the last started one get
    ///   [`KeyedOptions::grace`] to finish. Handlers of a lost partition are cancelled without it.
    ///
    /// The options `processing`, `commit_mode` and `max_processing` of the consumer do not apply.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`], an error of [`close`](Self::close), or the first error of
    /// [`next`](Self::next) that is not caused by a deleted topic.
    pub async fn run_keyed<H, F>(
        mut self,
        options: KeyedOptions,
        shutdown: impl Future,
        handler: H,
    ) -> Result<(), ClientError>
    where
        H: Fn(KeyedRecord) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        options.validate()?;
        self.explicit = true;
        {
            let mut core = self.shared.lock();
            core.options.commit_mode = CommitMode::Auto;
            core.options.max_processing = Duration::MAX;
            core.limits_partitions = true;
        }
        let handler = Arc::new(move |record| handler(record).boxed());
        let mut runner = Runner::new(Arc::clone(&self.shared), options, handler);
        let mut shutdown = std::pin::pin!(shutdown);
        let mut checks = tokio::time::interval(limits::KEYED_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut result = Ok(());
        while !runner.has_ended() {
            runner.start_handlers();
            let is_reading = !runner.is_stopping();
            tokio::select! {
                biased;
                _ = &mut shutdown, if is_reading => runner.stop(),
                _ = checks.tick() => runner.check_partitions(),
                () = runner.advance() => {}
                next = self.next(), if is_reading => match next {
                    Some(Ok(record)) => runner.add(record),
                    // The coordinator removes the partitions of a deleted topic.
                    Some(Err(
                        ClientError::UnknownTopic { .. } | ClientError::TopicRecreated { .. },
                    )) => {}
                    Some(Err(error)) => {
                        result = Err(error);
                        runner.stop();
                    }
                    None => runner.stop(),
                },
            }
        }
        drop(runner);
        result.and(self.close().await)
    }
}
