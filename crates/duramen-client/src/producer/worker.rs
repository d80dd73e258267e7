//! The worker of one partition. It sends a window of requests and handles the responses in order.
//!
//! Normally, batches that are due are sealed, sent and acknowledged in order. Batches that are due
//! at the same time share a request. If the first request in the window fails, nothing new is sent
//! until all others have a response. Then the failed batches are settled (see [`settle`]) and,
//! after a delay or a redirect, sent again before anything else. So the order of a partition's
//! batches never changes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use duramen_proto::v1::{self, ErrorCode, produce_request};
use duramen_record::ProducerStamp;
use duramen_types::{PartitionId, ProducerEpoch, ProducerId, Sequence};
use tokio::time::Instant;

use super::accumulator::NextBatch;
use super::in_flight::{InFlight, front_answer};
use super::pace::Pace;
use super::sealed::Sealed;
use super::settle::{Failed, Settled, Terms, settle};
use super::{Cell, Shared, end_of};
use crate::cluster::{Answer, ProduceStream, Route};
use crate::failure::Failure;
use crate::retry::Backoff;
use crate::{ClientError, limits};

/// The worker of one partition.
#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    partition: PartitionId,
    identity: Option<(ProducerId, ProducerEpoch)>,
    /// Whether a new producer id is needed before the next batch.
    renew: bool,
    next_sequence: Sequence,
    /// The requests in flight, ordered by sequence number.
    window: VecDeque<InFlight>,
    /// Limits the number of requests in flight after a node was overloaded.
    pace: Pace,
    /// Sealed batches to send or retry before any new ones.
    retry: VecDeque<Sealed>,
    /// The number of requests so far.
    requests: u64,
    stream: Option<Arc<ProduceStream>>,
    /// When the last response arrived, or the first request in flight was sent.
    heard: Instant,
    route: Route,
    /// The number of consecutive redirects that were followed immediately.
    redirects: u32,
    unknown_topic: u32,
    backoff: Backoff,
    /// The end of the last pause for a quota. Delivery timeouts restart there.
    throttled_until: Option<Instant>,
    last: Option<Arc<ClientError>>,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, partition: PartitionId) -> Self {
        let window_max = shared.options.window();
        let (identity, next_sequence) = shared.begin(partition);
        Self {
            identity,
            shared,
            partition,
            renew: false,
            next_sequence,
            window: VecDeque::new(),
            pace: Pace::new(window_max),
            retry: VecDeque::new(),
            requests: 0,
            stream: None,
            heard: Instant::now(),
            route: Route::default(),
            redirects: 0,
            unknown_topic: 0,
            backoff: Backoff::default(),
            throttled_until: None,
            last: None,
        }
    }

    /// Runs until the producer aborts it.
    pub(super) async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let Some(cell) = shared.cells.get(self.partition.get()) else {
            return;
        };
        loop {
            if let Some(error) = shared.dead.get() {
                self.fail_all(cell, error);
            }
            let ripe_at = self.fill(cell).await;
            let linger = async {
                match ripe_at {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let silent_at = self.heard + limits::SILENCE;
            let waits = !self.window.is_empty();
            tokio::select! {
                biased;
                answer = front_answer(&mut self.window) => self.on_front(answer).await,
                () = tokio::time::sleep_until(silent_at), if waits => self.on_silence().await,
                () = cell.wake.notified() => {}
                () = linger => {}
            }
        }
    }

    /// Sends requests while the window has space. Returns the time at which the next batch is due.
    async fn fill(&mut self, cell: &Cell) -> Option<Instant> {
        let has_work = !self.retry.is_empty() || !cell.lock().is_empty();
        if self.renew && self.window.is_empty() && has_work && !self.renew_identity(cell).await {
            return Some(Instant::now());
        }
        while self.window.len() < self.pace.window() {
            let (batches, ripe_at) = self.next_request(cell);
            if batches.is_empty() {
                return ripe_at;
            }
            self.submit(batches).await;
        }
        None
    }

    /// Returns the batches of the next request, and the time at which a lingering batch is due.
    fn next_request(&mut self, cell: &Cell) -> (Vec<Sealed>, Option<Instant>) {
        let now = Instant::now();
        let mut batches: Vec<Sealed> = Vec::new();
        let mut bytes = 0;
        while bytes < limits::REQUEST_BYTES
            && batches.len() < limits::REQUEST_BATCHES
            && self.shared.dead.get().is_none()
        {
            let next = match self.retry.pop_front() {
                Some(batch) => batch,
                None => match self.take_due(cell) {
                    NextBatch::Batch(open) => match self.seal(*open) {
                        Some(batch) => batch,
                        None => continue,
                    },
                    NextBatch::At(at) => return (batches, Some(at)),
                    NextBatch::Nothing => break,
                },
            };
            if let Some(first) = batches.first() {
                let is_too_much = bytes + next.bytes.len() > limits::REQUEST_BYTES;
                // An expired batch must fail alone.
                if is_too_much || first.expires <= now || !next.may_follow(first) {
                    self.retry.push_front(next);
                    break;
                }
            }
            bytes += next.bytes.len();
            batches.push(next);
        }
        (batches, None)
    }

    fn take_due(&self, cell: &Cell) -> NextBatch {
        // The record arrived after `fill` looked for work. It wakes the worker again.
        if self.renew {
            return NextBatch::Nothing;
        }
        if self.shared.is_flushing() {
            return cell.lock().take_due(Instant::now(), Duration::ZERO, 0);
        }
        // A small request costs a node about the same whatever its size. So if the node is busy, a
        // small batch waits for the partition's previous request, whose response wakes the worker.
        let waits = !self.window.is_empty() && self.stream.as_ref().is_some_and(|it| it.is_busy());
        let bytes_min = if waits { limits::SMALL_BATCH_BYTES } else { 0 };
        let mut batches = cell.lock();
        let linger = batches.linger(&self.shared.linger_deadline, self.shared.options.linger);
        batches.take_due(Instant::now(), linger, bytes_min)
    }

    fn seal(&mut self, open: super::accumulator::Open) -> Option<Sealed> {
        let base_sequence = self.next_sequence;
        let stamp = self.identity.map(|(id, epoch)| ProducerStamp { id, epoch, base_sequence });
        let since = self.throttled_until.map_or(open.since, |until| until.max(open.since));
        let expires = end_of(since, self.shared.options.delivery_timeout);
        let sealed = Sealed::seal(open, stamp, expires);
        let batch = sealed.map_err(|error| self.shared.on_unsent(error)).ok()?;
        self.next_sequence = self.next_sequence.advance(batch.records);
        Some(batch)
    }

    /// Sends a request and adds it to the window.
    async fn submit(&mut self, mut batches: Vec<Sealed>) {
        let Some(first) = batches.first() else { return };
        let expires = first.expires;
        let now = Instant::now();
        if now >= expires {
            self.window.push_back(InFlight::failed(batches, Failure::Expired));
            return;
        }
        self.requests += 1;
        let monitor = &self.shared.cluster.monitor;
        monitor.produce_retries.add(first.request.is_some().into());
        let is_alone = batches.len() == 1;
        for batch in &mut batches {
            monitor.bytes_sent.add(batch.bytes.len() as u64);
            batch.mark_sent(self.requests);
            batch.alone |= is_alone;
        }
        let cluster = &self.shared.cluster;
        let topic = &self.shared.topic;
        let allowed = cluster.options.request_timeout.min(expires - now);
        let request = v1::ProduceRequest {
            topic: topic.name.to_string(),
            topic_id: topic.id_bytes(),
            partition: self.partition.get(),
            timeout_ms: u32::try_from(allowed.as_millis()).unwrap_or(u32::MAX).max(1),
            metadata_index: cluster.metadata_index(),
            payload: Some(produce_request::Payload::Batches(payload(&batches))),
            ..v1::ProduceRequest::default()
        };
        if self.window.is_empty() {
            self.heard = now;
        }
        let stream = self.stream.get_or_insert_with(|| {
            let address = self.route.next(cluster, topic, self.partition);
            cluster.produce_stream(&address)
        });
        let submitted = tokio::time::timeout_at(expires, stream.submit(request)).await;
        let entry = match submitted {
            Ok(answer) => {
                let until = expires.min(now + allowed + limits::ANSWER_GRACE);
                InFlight { batches, answer, until }
            }
            Err(_elapsed) => InFlight::failed(batches, Failure::Expired),
        };
        self.window.push_back(entry);
    }

    /// Handles the response to the first request in the window.
    async fn on_front(&mut self, answer: Answer) {
        let Some(front) = self.window.pop_front() else { return };
        self.heard = Instant::now();
        match answer {
            Ok(ack) => {
                self.route.failures = 0;
                self.redirects = 0;
                self.unknown_topic = 0;
                self.backoff.reset();
                self.pace.accepted();
                front.succeed(&ack);
            }
            Err(failure) => {
                let mut failed = Vec::new();
                front.fail(&failure, &mut failed);
                while !self.window.is_empty() {
                    let answer = front_answer(&mut self.window).await;
                    let Some(next) = self.window.pop_front() else { break };
                    match answer {
                        Ok(ack) => next.succeed(&ack),
                        Err(failure) => next.fail(&failure, &mut failed),
                    }
                }
                self.recover(failed).await;
            }
        }
    }

    /// Called after a period without a response. If the leader is only slow, the producer keeps
    /// waiting. If another node has become the leader, the old one may be frozen, so the producer
    /// switches.
    async fn on_silence(&mut self) {
        // Without a stream, the window has only expired requests, which `run` handles first.
        let Some(stream) = self.stream.clone() else { return };
        let cluster = Arc::clone(&self.shared.cluster);
        let asking = cluster.is_led_elsewhere(&self.shared.topic, self.partition, stream.address());
        let asked = tokio::time::timeout(limits::SILENCE, asking).await;
        self.heard = Instant::now();
        if !matches!(asked, Ok(Ok(true))) {
            tracing::debug!(partition = %self.partition, ?asked, "no answer; waiting on");
            return;
        }
        let node = cluster.node(stream.address());
        let failure = Failure::Lost(node.disconnected("no answer, and another node leads now"));
        let mut failed = Vec::with_capacity(self.window.len());
        while let Some(mut next) = self.window.pop_front() {
            match next.answer.try_recv() {
                Ok(Ok(ack)) => next.succeed(&ack),
                Ok(Err(failure)) => next.fail(&failure, &mut failed),
                Err(_) => next.fail(&failure, &mut failed),
            }
        }
        self.recover(failed).await;
    }

    /// Decides what to do with failed batches and prepares the retries.
    async fn recover(&mut self, mut failed: Vec<Failed>) {
        let Some(first) = failed.first_mut() else { return };
        if first.failure.code() == Some(ErrorCode::UnknownTopic) {
            self.unknown_topic += 1;
            if self.unknown_topic > limits::UNKNOWN_TOPIC_RETRIES {
                let topic = Arc::clone(&self.shared.topic.name);
                first.failure = Failure::Final(ClientError::UnknownTopic { topic });
                self.unknown_topic = 0;
            }
        }
        let first = first.failure.clone();
        // Unsent retries follow the failed batches.
        let unsent = std::mem::take(&mut self.retry)
            .into_iter()
            .map(|batch| Failed { batch, failure: Failure::NotSent(first.clone().into_error()) });
        failed.extend(unsent);
        let topic = &self.shared.topic;
        tracing::debug!(
            topic = %topic.name, partition = %self.partition, failure = ?first,
            batches = failed.len(), "batches failed"
        );
        let redirected = self.shared.cluster.follow_redirect(topic, self.partition, &first);
        let terms = Terms {
            topic,
            partition: self.partition,
            delivery_timeout: self.shared.options.delivery_timeout,
            last: self.last.clone(),
            ends_at_failure: self.shared.options.position.is_some(),
        };
        let Settled { retry, renew, next_sequence, dead } = settle(failed, &terms);
        self.retry = retry;
        self.renew |= renew;
        self.next_sequence = next_sequence.unwrap_or(self.next_sequence);
        if let Some(error) = dead {
            self.shared.die(error);
        }
        if !first.is_transient() {
            return;
        }
        self.last = Some(Arc::new(first.clone().into_error()));
        if first.is_throttled() {
            self.restart_timeouts(Instant::now() + first.wait());
        }
        if first.is_about_load() {
            self.pace.refused();
            return self.pause(&first).await;
        }
        self.stream = None;
        if redirected && self.redirects < limits::REDIRECTS_AT_ONCE {
            self.redirects += 1;
            self.route.failures = 0;
            return;
        }
        self.route.failures += 1;
        self.pause(&first).await;
        self.refresh().await;
    }

    /// Keeps a quota from failing records. A possibly stored batch keeps its deadline, because the
    /// partition recognizes its duplicate only for a limited time.
    fn restart_timeouts(&mut self, at: Instant) {
        self.throttled_until = Some(at);
        for batch in self.retry.iter_mut().filter(|batch| !batch.maybe_stored) {
            batch.expires = end_of(at, self.shared.options.delivery_timeout);
        }
    }

    /// Waits before the next attempt, but not beyond the deadline of the oldest batch.
    async fn pause(&mut self, failure: &Failure) {
        let is_full = failure.code() == Some(ErrorCode::Overloaded);
        let longest = if is_full { limits::OVERLOADED_WAIT_MAX } else { limits::BACKOFF_MAX };
        let random = self.shared.cluster.random();
        let wait = self.backoff.next_below(longest, random).max(failure.wait());
        let until = Instant::now() + wait;
        let end = self.retry.front().map_or(until, |batch| batch.expires);
        tokio::time::sleep_until(until.min(end)).await;
    }

    /// Looks up the current leader. If this fails, the next failure triggers another attempt.
    async fn refresh(&mut self) {
        let cluster = &self.shared.cluster;
        let end = self.retry.front().map_or_else(
            || Instant::now() + cluster.options.request_timeout,
            |batch| batch.expires,
        );
        let refresh = tokio::time::timeout_at(end, cluster.refresh(&self.shared.topic));
        let Some(refreshed) = self.shared.unless_dead(refresh).await else { return };
        match refreshed {
            Ok(Err(
                error @ (ClientError::TopicRecreated { .. } | ClientError::UnknownTopic { .. }),
            )) => self.shared.die(error),
            Ok(Err(error)) if error.is_about_access() => {
                // The failed batches leave a gap in the sequence numbers.
                self.renew = self.identity.is_some();
                if self.shared.options.position.is_some() {
                    self.shared.die(error.clone());
                }
                self.retry.drain(..).for_each(|batch| batch.fail_with(&error));
            }
            Ok(Err(error)) => tracing::debug!(%error, "could not refresh the metadata"),
            Ok(Ok(())) | Err(_) => {}
        }
    }

    /// Requests a new producer id and renumbers the waiting batches from 0. Returns whether it
    /// succeeded.
    async fn renew_identity(&mut self, cell: &Cell) -> bool {
        let renewal = self.shared.unless_dead(self.shared.cluster.init_producer());
        let Some(renewed) = renewal.await else { return false };
        match renewed {
            Ok(identity) => {
                tracing::debug!(partition = %self.partition, id = %identity.0, "new producer id");
                self.identity = Some(identity);
                self.renew = false;
                self.next_sequence = Sequence::ZERO;
                for mut batch in std::mem::take(&mut self.retry) {
                    match batch.restamp(identity, self.next_sequence) {
                        Ok(()) => {
                            self.next_sequence = self.next_sequence.advance(batch.records);
                            self.retry.push_back(batch);
                        }
                        Err(error) => batch.fail(error),
                    }
                }
                true
            }
            Err(error) if error.is_about_access() => {
                self.fail_all(cell, &error);
                false
            }
            Err(error) => {
                self.last = Some(Arc::new(error.clone()));
                self.fail_expired(cell, &error);
                self.pause(&Failure::NotSent(error)).await;
                false
            }
        }
    }

    /// Fails batches that have expired while no producer id was available. They were not stored:
    /// possibly stored batches have already failed when the old id was discarded.
    fn fail_expired(&mut self, cell: &Cell, cause: &ClientError) {
        let after = self.shared.options.delivery_timeout;
        let now = Instant::now();
        let error = ClientError::Timeout {
            what: "deliver",
            after,
            maybe_done: false,
            last: Some(Arc::new(cause.clone())),
        };
        while let Some(batch) = self.retry.pop_front_if(|batch| batch.expires <= now) {
            batch.fail(error.clone());
        }
        let then = now.checked_sub(after).filter(|then| self.throttled_until < Some(*then));
        let Some(then) = then else { return };
        loop {
            let older = cell.lock().take_older(then);
            let Some(open) = older else { return };
            open.completer.complete(Err(error.clone()));
        }
    }

    fn fail_all(&mut self, cell: &Cell, error: &ClientError) {
        let in_flight = std::mem::take(&mut self.window).into_iter().flat_map(|one| one.batches);
        for mut batch in in_flight {
            batch.maybe_stored = true;
            batch.fail_with(error);
        }
        for batch in std::mem::take(&mut self.retry) {
            batch.fail_with(error);
        }
        let waiting: Vec<_> = cell.lock().take_all().collect();
        for open in waiting {
            open.completer.complete(Err(error.clone()));
        }
    }
}

/// Returns the payload of a request.
fn payload(batches: &[Sealed]) -> Bytes {
    match batches {
        [one] => one.bytes.clone(),
        several => {
            let bytes = several.iter().map(|batch| batch.bytes.len()).sum();
            let mut payload = BytesMut::with_capacity(bytes);
            several.iter().for_each(|batch| payload.extend_from_slice(&batch.bytes));
            payload.freeze()
        }
    }
}

#[cfg(test)]
mod tests;
