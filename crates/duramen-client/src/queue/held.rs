//! The messages that a worker holds. Decides what to receive, run, extend and settle, without I/O.
//!
//! A message is first *prefetched*, then *running* in a handler, then *unsent* until the cluster
//! has answered its settlement. Its lease is extended in all three states.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::Outcome;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::call::{Answer, saturate};
use super::unsent::{Kind, LaneId, Unsent};
use super::{Message, Receipt, ReceiveOptions, SettleResult, Settled, Settlement, WorkOptions};
use crate::{ClientError, limits};

/// What became of a worker's messages. An outcome counts when the cluster has answered it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkCounts {
    /// Finished messages.
    pub done: u64,
    /// Failed attempts, including last attempts.
    pub retried: u64,
    /// Rejected messages.
    pub rejected: u64,
    /// Messages whose lease ended before their handler started or their outcome arrived.
    pub leases_lost: u64,
}

impl WorkCounts {
    fn add(&mut self, settlement: &Settlement, is_accepted: bool) {
        match settlement.wire.outcome() {
            Outcome::Release | Outcome::Extend => {}
            _ if !is_accepted => self.leases_lost += 1,
            Outcome::Done | Outcome::Step => self.done += 1,
            Outcome::Retry => self.retried += 1,
            Outcome::Reject => self.rejected += 1,
        }
    }
}

#[derive(Debug)]
pub(super) struct Held {
    pub(super) options: WorkOptions,
    pub(super) unsent: Unsent,
    pub(super) counts: WorkCounts,
    prefetched: VecDeque<Message>,
    prefetched_bytes: usize,
    /// Calls of the handler by their ids, which increase with time.
    running: BTreeMap<u64, Running>,
    /// The number of messages that were given to handlers.
    started: u64,
    /// Moving average of a handler's time per message.
    message_time: Option<Duration>,
    extend_at: Option<Instant>,
    /// Whether the last response had a message that may crash the worker.
    got_suspect: bool,
    /// Set when the worker stops: the time at which running handlers are canceled.
    grace_end: Option<Instant>,
}

#[derive(Debug)]
struct Running {
    receipts: Vec<Receipt>,
    since: Instant,
    _cancel_on_drop: oneshot::Sender<()>,
}

/// A call of the handler that is to be started.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) id: u64,
    pub(super) messages: Vec<Message>,
    pub(super) canceled: oneshot::Receiver<()>,
}

impl Held {
    pub(super) fn new(options: WorkOptions) -> Self {
        Self {
            options,
            unsent: Unsent::default(),
            counts: WorkCounts::default(),
            prefetched: VecDeque::new(),
            prefetched_bytes: 0,
            running: BTreeMap::new(),
            started: 0,
            message_time: None,
            extend_at: None,
            got_suspect: false,
            grace_end: None,
        }
    }

    /// The number of messages that may still be given to handlers.
    fn remaining(&self) -> usize {
        let limit = if self.grace_end.is_some() { Some(0) } else { self.options.max_messages };
        let remaining = limit.unwrap_or(u64::MAX).saturating_sub(self.started);
        usize::try_from(remaining).unwrap_or(usize::MAX)
    }

    /// Whether no handler runs and none will start.
    pub(super) fn is_drained(&self) -> bool {
        self.remaining() == 0 && self.running.is_empty()
    }

    /// The number of messages to hold beyond those for free handlers.
    fn prefetch(&self) -> usize {
        let WorkOptions { concurrency, batch_messages, prefetch, .. } = self.options;
        let adaptive = self.message_time.map_or(0, |time| {
            let time_available = limits::PREFETCH_TIME * saturate(concurrency);
            let count = saturate(time_available.as_nanos() / time.as_nanos().max(1)) as usize;
            let count = count.min(limits::PREFETCH_MESSAGES.max(2 * batch_messages));
            count - count % batch_messages
        });
        prefetch.unwrap_or(adaptive)
    }

    /// Returns what to receive next. The caller has at most one such call in flight.
    pub(super) fn next_receive(&self) -> Option<ReceiveOptions> {
        let (options, prefetch) = (&self.options, self.prefetch());
        let free = (options.concurrency - self.running.len()) * options.batch_messages;
        let wanted = free.saturating_add(prefetch).min(self.remaining());
        let wanted = wanted.saturating_sub(self.prefetched.len());
        // Refilling only a half-empty buffer avoids many small calls.
        let is_low = self.prefetched.len() <= prefetch / 2
            && self.prefetched_bytes <= options.prefetch_bytes / 2;
        (wanted > 0
            && !(self.got_suspect && self.holds_suspect())
            && is_low
            && !self.unsent.is_full())
        .then(|| ReceiveOptions {
            max_messages: wanted.min(limits::CALL_MESSAGES),
            max_wait: limits::WORKER_WAIT,
            max_bytes: options.prefetch_bytes - self.prefetched_bytes,
            lease: options.lease,
            worker: options.worker.clone(),
        })
    }

    /// Adds the messages of one response.
    pub(super) fn received(&mut self, messages: Vec<Message>) {
        let Some(lease) = messages.first().map(|first| &first.receipt.lease) else { return };
        self.got_suspect = lease.is_suspect;
        self.extend_by(lease.start + lease.length / 3);
        self.prefetched_bytes += messages.iter().map(Message::bytes).sum::<usize>();
        self.prefetched.extend(messages);
        if self.grace_end.is_some() {
            self.release_while(|_| true);
        }
    }

    fn pop_if(&mut self, condition: impl Fn(&Message) -> bool) -> Option<Message> {
        let message = self.prefetched.pop_front_if(|message| condition(message))?;
        self.prefetched_bytes -= message.bytes();
        Some(message)
    }

    /// Releases the oldest prefetched messages. Returns their number.
    fn release_while(&mut self, condition: impl Fn(&Message) -> bool) -> u64 {
        let mut count = 0;
        while let Some(message) = self.pop_if(&condition) {
            self.unsent.push(Kind::Outcomes, message.release());
            count += 1;
        }
        count
    }

    /// Returns messages for a free handler. They come from one response, so a message that the
    /// leader delivered alone is also handled alone.
    pub(super) fn next_run(&mut self, now: Instant) -> Option<Run> {
        if self.running.len() >= self.options.concurrency {
            return None;
        }
        // A new leader restarts all leases, so these messages may still be leased.
        self.counts.leases_lost += self.release_while(|message| message.lease_end <= now);
        let lease = Arc::clone(&self.prefetched.front()?.receipt.lease);
        let fits = |it: &Message| now < it.lease_end && Arc::ptr_eq(&it.receipt.lease, &lease);
        let count = self.options.batch_messages.min(self.prefetched.len());
        let mut messages = Vec::with_capacity(count);
        messages.extend(std::iter::from_fn(|| self.pop_if(fits)).take(count));
        let receipts = messages.iter().map(|message| message.receipt.clone()).collect();
        let (cancel, canceled) = oneshot::channel();
        let id = self.started;
        self.started += messages.len() as u64;
        self.running.insert(id, Running { receipts, since: now, _cancel_on_drop: cancel });
        Some(Run { id, messages, canceled })
    }

    /// Ends a call of the handler, unless it was canceled before.
    pub(super) fn handled(&mut self, id: u64, result: Result<Vec<Settled>, String>, now: Instant) {
        let Some(Running { receipts, since, .. }) = self.running.remove(&id) else { return };
        let count = receipts.len();
        let time = (now - since) / saturate(count);
        self.message_time = Some(self.message_time.map_or(time, |old| (old * 7 + time) / 8));
        let result = result.and_then(|outcomes| match outcomes.len() {
            length if length == count => Ok(outcomes),
            length => Err(format!("the handler returned {length} outcomes for {count} messages")),
        });
        let outcomes = result.unwrap_or_else(|reason| {
            let topic = receipts.first().map(|receipt| &*receipt.lease.place.topic);
            tracing::warn!(topic, reason, "handler failed; retrying");
            vec![Settled::retry(reason); count]
        });
        for (receipt, outcome) in receipts.into_iter().zip(outcomes) {
            self.unsent.push(Kind::Outcomes, receipt.settled(outcome));
        }
    }

    /// Applies the answer to a lane's call.
    pub(super) fn settled(&mut self, lane: &LaneId, answer: Answer<Vec<SettleResult>>) {
        let mut results = answer.value.into_iter();
        let (mut extended, mut deferred) = (BTreeMap::new(), Vec::new());
        self.unsent.complete(lane, |settlement| match results.next() {
            result if settlement.is_extension() => {
                extended.insert(settlement.wire.receipt, result == Some(SettleResult::Accepted));
            }
            Some(SettleResult::Accepted) => self.counts.add(&settlement, true),
            Some(SettleResult::AlreadyEnded) => self.counts.add(&settlement, answer.is_repeat),
            Some(SettleResult::OutboxFull) => deferred.push(settlement),
            Some(SettleResult::LeaseLost) | None => self.counts.add(&settlement, false),
        });
        deferred.into_iter().for_each(|settlement| self.unsent.push(Kind::Deferred, settlement));
        if extended.is_empty() {
            return;
        }
        for message in &mut self.prefetched {
            match extended.get(&message.receipt.bytes) {
                Some(true) => message.lease_end = answer.started + message.receipt.lease.length,
                Some(false) => message.lease_end = answer.started,
                None => {}
            }
        }
    }

    /// Handles the rejection of a lane's call.
    pub(super) fn refused(&mut self, lane: &LaneId, error: &ClientError) {
        if !self.unsent.isolate(lane, error) {
            tracing::warn!(topic = &*lane.1.topic, %error, "could not settle messages");
            self.unsent.complete(lane, |settlement| self.counts.add(&settlement, false));
        }
    }

    /// Releases the prefetched messages and starts no more handlers.
    pub(super) fn stop(&mut self, grace_end: Instant) {
        self.grace_end = Some(grace_end);
        self.release_while(|_| true);
    }

    /// Returns when to cancel the oldest running handler, its id, and the reason.
    fn next_cancel(&self) -> Option<(Instant, u64, &'static str)> {
        let (id, running) = self.running.first_key_value()?;
        let timeout = running.since + self.options.handler_timeout.min(limits::FOREVER);
        Some(match self.grace_end {
            Some(end) if end < timeout => (end, *id, "the worker stopped before the handler ended"),
            _ => (timeout, *id, "the handler timed out"),
        })
    }

    /// Returns when [`tick`](Self::tick) has work to do.
    pub(super) fn due(&self) -> Option<Instant> {
        let oldest = self.prefetched.front().map(|message| message.receipt.lease.start);
        let release_at = oldest.map(|start| start + self.prefetched_age_max());
        [self.next_cancel().map(|(due, ..)| due), release_at, self.extend_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// How long a message may wait for a handler before it is released for other workers.
    fn prefetched_age_max(&self) -> Duration {
        let timeout = self.options.handler_timeout.min(limits::FOREVER);
        self.options.prefetch.map_or(limits::PREFETCHED_AGE_MAX, |_| timeout)
    }

    /// Whether a message that may crash the worker is not settled yet. It is always the newest one.
    fn holds_suspect(&self) -> bool {
        let newest = self.prefetched.back().map(|message| &message.receipt);
        let newest = newest.or_else(|| self.running.values().next_back()?.receipts.first());
        newest.is_some_and(|receipt| receipt.lease.is_suspect)
            || self.unsent.outcomes().any(|it| it.lease.is_suspect)
    }

    /// Cancels overdue handlers and extends leases.
    pub(super) fn tick(&mut self, now: Instant) {
        while let Some((_, id, reason)) = self.next_cancel().filter(|(due, ..)| *due <= now) {
            self.handled(id, Err(reason.to_owned()), now);
        }
        let age_max = self.prefetched_age_max();
        let is_busy = self.running.len() >= self.options.concurrency;
        if is_busy && self.release_while(|message| now - message.receipt.lease.start >= age_max) > 0
        {
            // The handlers have become slower than their average.
            self.message_time = None;
        }

        if self.extend_at.take_if(|due| *due <= now).is_none() {
            return;
        }
        let timeout = self.options.handler_timeout;
        let prefetched = self.prefetched.iter().map(|message| &message.receipt);
        let running = self.running.values().flat_map(|running| &running.receipts);
        let unsent = self
            .unsent
            .outcomes()
            .filter(|it| it.wire.outcome() != Outcome::Release && now - it.lease.start < timeout);
        let receipts: Vec<Receipt> =
            running.chain(prefetched).cloned().chain(unsent.map(Settlement::receipt)).collect();
        self.unsent.discard_extensions();
        for receipt in receipts {
            self.extend_by(now + receipt.lease.length / 3);
            self.unsent.push(Kind::Extensions, receipt.settled(Settled::extend(None)));
        }
    }

    /// Schedules the next extension of all leases for `due` at the latest.
    fn extend_by(&mut self, due: Instant) {
        self.extend_at = Some(self.extend_at.map_or(due, |earlier| earlier.min(due)));
    }
}
