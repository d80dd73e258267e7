//! Decides which records of `run_keyed` are handled next, and runs their handlers.
//!
//! ```text
//!   waiting for its key ──▶ ready ──▶ running ──▶ processed
//!                             ▲          │ failure
//!                             └─ delayed ◀
//! ```
//! At most one record of a key is ready, running or delayed. The consumer's `unprocessed_max`
//! limits the number of all records.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use duramen_types::{Offset, TopicPartition};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{KeyedOptions, KeyedRecord};
use crate::group::shared::Shared;
use crate::handler::{error_text, panic_text};
use crate::{GroupEvent, GroupRecord, HandlerError, NamedPartition};

type Handler =
    Arc<dyn Fn(KeyedRecord) -> BoxFuture<'static, Result<(), HandlerError>> + Send + Sync>;

/// A partition with the number that identifies its current grant and position.
type Grant = (TopicPartition, u64);

pub(super) struct Runner {
    shared: Arc<Shared>,
    options: KeyedOptions,
    handler: Handler,
    partitions: BTreeMap<Grant, Partition>,
    /// Ordered by number, so that the oldest records run first and commits advance.
    ready: BTreeMap<u64, Job>,
    running: FuturesUnordered<BoxFuture<'static, (Job, Result<(), String>)>>,
    delayed: FuturesUnordered<BoxFuture<'static, Job>>,
    last_number: u64,
    stopping_since: Option<Instant>,
}

#[derive(Default)]
struct Partition {
    /// The later records of each key that has a ready, running or delayed record.
    waiting: BTreeMap<Bytes, VecDeque<Job>>,
    last_started: Option<Offset>,
    /// When the revocation or the shutdown was noticed.
    draining_since: Option<Instant>,
    /// Cancels the partition's jobs. Each job has a receiver.
    cancel: watch::Sender<bool>,
}

/// An unprocessed record.
struct Job {
    number: u64,
    grant: Grant,
    record: KeyedRecord,
    is_cancelled: watch::Receiver<bool>,
}

impl Job {
    fn cancelled(&self) -> impl Future<Output = ()> + use<> {
        let mut receiver = self.is_cancelled.clone();
        async move { drop(receiver.wait_for(|is_cancelled| *is_cancelled).await) }
    }
}

impl Runner {
    pub(super) fn new(shared: Arc<Shared>, options: KeyedOptions, handler: Handler) -> Self {
        Self {
            shared,
            options,
            handler,
            partitions: BTreeMap::new(),
            ready: BTreeMap::new(),
            running: FuturesUnordered::new(),
            delayed: FuturesUnordered::new(),
            last_number: 0,
            stopping_since: None,
        }
    }

    pub(super) fn stop(&mut self) {
        self.stopping_since = Some(Instant::now());
        self.check_partitions();
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub(super) fn has_ended(&self) -> bool {
        let is_idle = self.ready.is_empty() && self.running.is_empty() && self.delayed.is_empty();
        self.stopping_since.is_some_and(|since| is_idle || since.elapsed() >= self.options.grace)
    }

    pub(super) fn add(&mut self, record: GroupRecord) {
        let (record, ticket) = record.into_parts();
        let grant = ticket.into_grant();
        if !self.partitions.contains_key(&grant) {
            // Cancel the handlers of an earlier grant before their keys run again.
            self.check_partitions();
        }
        let partition = self.partitions.entry(grant).or_default();
        self.last_number += 1;
        let (record, is_cancelled) =
            (KeyedRecord { record, attempt: 1 }, partition.cancel.subscribe());
        let job = Job { number: self.last_number, grant, record, is_cancelled };
        if let Some(key) = job.record.key.clone() {
            match partition.waiting.entry(key) {
                Entry::Occupied(later) => return later.into_mut().push_back(job),
                Entry::Vacant(free) => free.insert(VecDeque::new()),
            };
        }
        self.ready.insert(job.number, job);
    }

    /// Drains revoked partitions, cancels lost ones, and releases both when no job is left.
    pub(super) fn check_partitions(&mut self) {
        self.partitions.retain(|grant, partition| {
            let (key, life) = *grant;
            let is_revoked = self.shared.lock().is_revoked(key, life);
            if is_revoked == Some(false) && self.stopping_since.is_none() {
                return true;
            }
            let since = partition.draining_since.get_or_insert_with(Instant::now);
            if is_revoked.is_none() || since.elapsed() >= self.options.grace {
                partition.cancel.send_replace(true);
                partition.last_started = None;
            }
            // An unhandled earlier record would prevent the commit of the started ones.
            let is_needed = |job: &Job| Some(job.record.offset) <= partition.last_started;
            partition.waiting.values_mut().for_each(|later| later.retain(is_needed));
            self.ready.retain(|_, job| job.grant != *grant || is_needed(job));
            let has_jobs = !partition.cancel.is_closed();
            if !has_jobs && self.shared.lock().discard_unprocessed(key, life) {
                self.shared.changed.notify_one();
            }
            has_jobs
        });
    }

    /// Starts ready jobs while handlers are free and the session is certainly valid.
    pub(super) fn start_handlers(&mut self) {
        while self.running.len() < self.options.concurrency
            && let Some(first) = self.ready.first_entry()
            && self.shared.is_current(first.get().grant.0, first.get().grant.1)
        {
            let job = first.remove();
            self.start_handler(job);
        }
    }

    fn start_handler(&mut self, job: Job) {
        if let Some(partition) = self.partitions.get_mut(&job.grant) {
            partition.last_started = partition.last_started.max(Some(job.record.offset));
        }
        let (handler, record) = (Arc::clone(&self.handler), job.record.clone());
        let (cancelled, limit) = (job.cancelled(), self.options.handler_timeout);
        let task = self.shared.terms.cluster.env.tasks.request("client-handler", async move {
            tokio::select! {
                biased;
                () = cancelled => None,
                result = async { handler(record).await } => {
                    Some(result.map_err(|error| error_text(&*error)))
                }
                () = sleep(limit) => Some(Err(format!("the handler timed out after {limit:?}"))),
            }
        });
        self.running.push(Box::pin(task.finished().map(|ended| match ended {
            Ok(Some(Some(result))) => (job, result),
            Ok(_) => (job, Err("the handler was cancelled".to_owned())),
            Err(panic) => (job, Err(panic_text(&*panic))),
        })));
    }

    /// Waits until a handler or a retry delay ends, and updates its job. Cancel safe.
    pub(super) async fn advance(&mut self) {
        tokio::select! {
            biased;
            Some(job) = self.delayed.next() => self.retry(job),
            Some((job, result)) = self.running.next() => match result {
                Ok(()) => self.succeeded(&job),
                Err(reason) => self.failed(job, reason),
            },
            else => std::future::pending().await,
        }
    }

    fn succeeded(&mut self, job: &Job) {
        self.shared.done(job.grant.0, job.grant.1, job.record.offset);
        let Some(key) = &job.record.key else { return };
        let Some(partition) = self.partitions.get_mut(&job.grant) else { return };
        match partition.waiting.get_mut(key).and_then(VecDeque::pop_front) {
            Some(next) => drop(self.ready.insert(next.number, next)),
            None => drop(partition.waiting.remove(key)),
        }
    }

    fn failed(&mut self, job: Job, reason: String) {
        if *job.is_cancelled.borrow() {
            return;
        }
        let TopicPartition { topic: topic_id, partition } = job.grant.0;
        let (topic, offset) = (Arc::clone(&job.record.topic), job.record.offset);
        let attempt = job.record.attempt;
        tracing::warn!(%topic, %partition, %offset, attempt, reason, "handler failed; retrying");
        let partition = NamedPartition { topic, topic_id, partition };
        self.shared.lock().events.push(GroupEvent::HandlerFailed { partition, offset, reason });
        let delay = tokio::time::timeout(self.options.retry_delay, job.cancelled());
        self.delayed.push(delay.map(|_| job).boxed());
    }

    /// Queues a job behind all others, so that failing keys cannot keep the others from running.
    fn retry(&mut self, mut job: Job) {
        if *job.is_cancelled.borrow() {
            return;
        }
        self.last_number += 1;
        job.number = self.last_number;
        job.record.attempt = job.record.attempt.saturating_add(1);
        self.ready.insert(job.number, job);
    }
}
