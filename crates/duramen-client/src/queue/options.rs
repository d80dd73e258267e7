//! Options of the calls to a queue, and of workers.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_types::Timestamp;

use crate::{ClientError, JobAction, MessageId, MessageState, QueueTopic, limits};

/// Options of a [`Worker`](crate::Worker).
#[derive(Clone, Debug)]
pub struct WorkOptions {
    /// Calls of the handler that run at the same time. Default 1.
    pub concurrency: usize,
    /// The most messages in one call of a batch handler. Default 500.
    pub batch_messages: usize,
    /// Messages to lease before a handler is free; `None` = what the handlers finish in 50 ms, up
    /// to 200 messages or two batches.
    pub prefetch: Option<usize>,
    /// Approximate limit for the size of prefetched messages. Default 32 MiB.
    pub prefetch_bytes: usize,
    /// After this time, a handler is canceled and its messages are retried. Default 1 h.
    pub handler_timeout: Duration,
    /// The worker finishes after handling this many deliveries, and leases no more than it needs.
    pub max_messages: Option<u64>,
    /// The length of a lease, from 1 s to 12 h; `None` = the queue's.
    pub lease: Option<Duration>,
    /// The worker's name in explanations; `None` = the client id and a random number.
    pub worker: Option<String>,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Self {
            concurrency: 1,
            batch_messages: limits::BATCH_MESSAGES,
            prefetch: None,
            prefetch_bytes: limits::BUFFER_BYTES,
            handler_timeout: limits::HANDLER_TIMEOUT,
            max_messages: None,
            lease: None,
            worker: None,
        }
    }
}

impl WorkOptions {
    /// Sets [`concurrency`](field@Self::concurrency).
    #[must_use]
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Sets [`batch_messages`](field@Self::batch_messages).
    #[must_use]
    pub fn batch_messages(self, batch_messages: usize) -> Self {
        Self { batch_messages, ..self }
    }

    /// Sets [`prefetch`](field@Self::prefetch).
    #[must_use]
    pub fn prefetch(self, prefetch: usize) -> Self {
        Self { prefetch: Some(prefetch), ..self }
    }

    /// Sets [`prefetch_bytes`](field@Self::prefetch_bytes).
    #[must_use]
    pub fn prefetch_bytes(self, prefetch_bytes: usize) -> Self {
        Self { prefetch_bytes, ..self }
    }

    /// Sets [`handler_timeout`](field@Self::handler_timeout).
    #[must_use]
    pub fn handler_timeout(self, handler_timeout: Duration) -> Self {
        Self { handler_timeout, ..self }
    }

    /// Sets [`max_messages`](field@Self::max_messages).
    #[must_use]
    pub fn max_messages(self, max_messages: u64) -> Self {
        Self { max_messages: Some(max_messages), ..self }
    }

    /// Sets [`lease`](field@Self::lease).
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Sets [`worker`](field@Self::worker).
    #[must_use]
    pub fn worker(self, worker: impl Into<String>) -> Self {
        Self { worker: Some(worker.into()), ..self }
    }

    pub(super) fn validate(&self) -> Result<(), ClientError> {
        let concurrency = 1..=limits::CONCURRENCY_LIMIT;
        check(concurrency.contains(&self.concurrency), "concurrency", "must be from 1 to 100,000")?;
        check_count(self.batch_messages, "batch_messages")?;
        check(self.prefetch_bytes > 0, "prefetch_bytes", "must be greater than zero")?;
        check(!self.handler_timeout.is_zero(), "handler_timeout", "must be greater than zero")?;
        check_lease(self.lease, self.worker.as_deref())
    }
}

/// Options of [`Queue::receive`](crate::Queue::receive).
#[derive(Clone, Debug)]
pub struct ReceiveOptions {
    /// The most messages to lease, up to 10,000. Default 1.
    pub max_messages: usize,
    /// How long to wait for the first message, up to 60 s. Default 0.
    pub max_wait: Duration,
    /// Approximate size of the messages. A larger message is returned alone. Default and maximum 3
    /// MiB.
    pub max_bytes: usize,
    /// The length of a lease, from 1 s to 12 h; `None` = the queue's.
    pub lease: Option<Duration>,
    /// The worker's name in explanations; `None` = the client id and a random number.
    pub worker: Option<String>,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        Self {
            max_messages: 1,
            max_wait: Duration::ZERO,
            max_bytes: limits::RECEIVE_BYTES,
            lease: None,
            worker: None,
        }
    }
}

impl ReceiveOptions {
    /// Sets [`max_messages`](field@Self::max_messages).
    #[must_use]
    pub fn max_messages(self, max_messages: usize) -> Self {
        Self { max_messages, ..self }
    }

    /// Sets [`max_wait`](field@Self::max_wait).
    #[must_use]
    pub fn max_wait(self, max_wait: Duration) -> Self {
        Self { max_wait, ..self }
    }

    /// Sets [`max_bytes`](field@Self::max_bytes).
    #[must_use]
    pub fn max_bytes(self, max_bytes: usize) -> Self {
        Self { max_bytes, ..self }
    }

    /// Sets [`lease`](field@Self::lease).
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease: Some(lease), ..self }
    }

    /// Sets [`worker`](field@Self::worker).
    #[must_use]
    pub fn worker(self, worker: impl Into<String>) -> Self {
        Self { worker: Some(worker.into()), ..self }
    }

    pub(super) fn validate(&self) -> Result<(), ClientError> {
        check_count(self.max_messages, "max_messages")?;
        check(self.max_wait <= limits::RECEIVE_WAIT_MAX, "max_wait", "must be at most 60 s")?;
        check(self.max_bytes > 0, "max_bytes", "must be greater than zero")?;
        check_lease(self.lease, self.worker.as_deref())
    }
}

/// The topics and settings of a new queue, or changes to those of an existing one.
#[derive(Clone, Debug, Default)]
pub struct QueueChange {
    /// Topics to add, or whose weight changes.
    pub topics: Vec<QueueTopic>,
    /// Settings with their new values.
    pub set: BTreeMap<String, String>,
    /// Topics to remove with their open messages.
    pub remove_topics: Vec<String>,
    /// Settings to reset to their defaults.
    pub unset: Vec<String>,
    /// Returns the result without changing anything.
    pub dry_run: bool,
}

impl QueueChange {
    /// Adds a topic with weight 1.
    #[must_use]
    pub fn topic(self, topic: impl Into<String>) -> Self {
        self.weighted_topic(topic, 1)
    }

    /// Adds a topic with its share of the deliveries, from 1 to 100.
    #[must_use]
    pub fn weighted_topic(mut self, topic: impl Into<String>, weight: u32) -> Self {
        self.topics.push(QueueTopic { topic: topic.into(), weight });
        self
    }

    /// Changes a setting.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.set.insert(key.into(), value.into());
        self
    }

    /// Removes a topic with its open messages.
    #[must_use]
    pub fn remove_topic(mut self, topic: impl Into<String>) -> Self {
        self.remove_topics.push(topic.into());
        self
    }

    /// Resets a setting to its default.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.unset.push(key.into());
        self
    }

    /// Only validates the change.
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self { dry_run: true, ..self }
    }
}

/// Options of [`Queue::peek`](crate::Queue::peek).
#[derive(Clone, Debug)]
pub struct PeekOptions {
    /// The state of the messages; `None` = any.
    pub state: Option<MessageState>,
    /// An expression like the setting `filter`; empty for all messages.
    pub filter: String,
    /// The first place to look at; `None` = the beginning.
    pub start: Option<MessageId>,
    /// The most messages in the page. Default 100.
    pub max_messages: usize,
}

impl Default for PeekOptions {
    fn default() -> Self {
        Self { state: None, filter: String::new(), start: None, max_messages: 100 }
    }
}

/// Options of [`Queue::start_job`](crate::Queue::start_job). The default redrives all dead letters.
#[derive(Clone, Debug, Default)]
pub struct JobOptions {
    /// What to do with the dead letters.
    pub action: JobAction,
    /// Makes a redrive move the messages to this topic.
    pub to_topic: Option<String>,
    /// An expression like the setting `filter`; empty for all messages.
    pub filter: String,
    /// Limits the job to one dead letter.
    pub message: Option<MessageId>,
    /// Limits the messages per second.
    pub rate: Option<u64>,
    /// Limits the total number of messages.
    pub max_messages: Option<u64>,
    /// Also redrives messages that were redriven three times before.
    pub force: bool,
    /// Returns the result without changing anything.
    pub dry_run: bool,
}

/// Where a queue starts after a reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueStart {
    /// At the first retained record.
    Earliest,
    /// After the last record.
    Latest,
    /// At the first record that was appended at this time or later.
    Time(Timestamp),
}

pub(super) fn check(
    holds: bool,
    option: &'static str,
    rule: &'static str,
) -> Result<(), ClientError> {
    if holds { Ok(()) } else { Err(ClientError::InvalidOption { option, rule }) }
}

fn check_count(messages: usize, option: &'static str) -> Result<(), ClientError> {
    check((1..=limits::CALL_MESSAGES).contains(&messages), option, "must be from 1 to 10,000")
}

fn check_lease(length: Option<Duration>, worker: Option<&str>) -> Result<(), ClientError> {
    let valid = limits::LEASE_MIN..=limits::LEASE_MAX;
    check(
        length.is_none_or(|length| valid.contains(&length)),
        "lease",
        "must be from 1 s to 12 h",
    )?;
    check(
        worker.map_or(0, str::len) <= limits::WORKER_NAME_BYTES,
        "worker",
        "must be at most 255 bytes",
    )
}
