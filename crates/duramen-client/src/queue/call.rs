//! Sends the calls of workers to a partition's leader, or to another node, which forwards them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use duramen_proto::v1::{self, ErrorCode};
use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};

use super::message::Place;
use super::rotation::{Rotation, Share};
use super::{Message, Queue, ReceiveOptions, SettleResult};
use crate::cluster::{Node, PinnedTopic, attempt_until, lock};
use crate::failure::Failure;
use crate::retry::Attempts;
use crate::{ClientError, limits};

/// Where the calls of a queue go. Stale routes only cost the forwarding.
#[derive(Debug, Default)]
pub(super) struct Routes {
    rotation: Rotation,
    /// When to look up the topics and their leaders again; `None` = now.
    pub(super) refresh_at: Option<Instant>,
    /// Addresses that did not respond, and when to try them again.
    avoided: BTreeMap<Arc<str>, Instant>,
}

/// The result of the successful attempt of a call.
#[derive(Debug)]
pub(super) struct Answer<T> {
    pub(super) value: T,
    /// When this attempt began.
    pub(super) started: Instant,
    /// Whether an earlier attempt failed. It may have taken effect.
    pub(super) is_repeat: bool,
}

impl Queue {
    /// Asks the next partition for messages. See [`Rotation::next`] for `least`.
    pub(super) async fn receive_next(
        &self,
        options: &ReceiveOptions,
        least: usize,
    ) -> Result<Vec<Message>, ClientError> {
        let wait_end = Instant::now() + options.max_wait;
        Box::pin(self.refresh_routes()).await;
        let next = lock(&self.routes).rotation.next(options.max_messages, least);
        let (place, count) = next.unwrap_or_else(|| (Place::new("", 0), options.max_messages));
        let call = |node: Arc<Node>| {
            let request = v1::ReceiveRequest {
                queue: self.name.to_string(),
                max_messages: saturate(count),
                max_wait_ms: millis_until(wait_end),
                worker: options.worker.as_deref().unwrap_or(&self.worker).to_owned(),
                lease_ms: saturate(options.lease.unwrap_or_default().as_millis()),
                max_bytes: saturate(options.max_bytes.min(limits::RECEIVE_BYTES)),
                preferred_topic: place.topic.to_string(),
                preferred_partition: place.partition.get(),
                worker_priority: self.worker_priority,
                key_series: self.key_series,
                with_state: self.with_state,
            };
            async move { node.messages().receive(request).await }
        };
        let answer = self.call_waiting(&place, "receive messages", options.max_wait, call).await?;
        if answer.value.messages.len() > count {
            return Err(ClientError::Protocol { what: "more messages than requested" });
        }
        Message::from_response(answer.value, answer.started, Instant::now())
    }

    /// Sends settlements of one partition that fit into one call.
    pub(super) async fn settle_at(
        &self,
        place: &Place,
        settlements: &[v1::Settlement],
    ) -> Result<Answer<Vec<SettleResult>>, ClientError> {
        let allowed = self.cluster.options.request_timeout;
        let attempts = Attempts::new("settle messages", allowed);
        let patience = limits::SETTLE_ATTEMPT.min(allowed / limits::ATTEMPTS_PER_CALL);
        let call = |node: Arc<Node>| {
            let (queue, settlements) = (self.name.to_string(), settlements.to_vec());
            async move { node.messages().settle(v1::SettleRequest { queue, settlements }).await }
        };
        let Answer { value, started, is_repeat } =
            self.call_leader(place, attempts, patience, call).await?;
        let results = value.results.into_iter().map(SettleResult::from_wire);
        let value = results
            .collect::<Option<Vec<_>>>()
            .filter(|results| results.len() == settlements.len())
            .ok_or(ClientError::Protocol { what: "not one known result for each settlement" })?;
        Ok(Answer { value, started, is_repeat })
    }

    /// Returns the partition with the session of a key, or else the next in turn.
    pub(super) async fn session_place(&self, key: Option<&[u8]>) -> Place {
        Box::pin(self.refresh_routes()).await;
        let rotation = &mut lock(&self.routes).rotation;
        let place = match key {
            Some(key) => rotation.home(key),
            None => rotation.next(1, 1).map(|(place, _)| place),
        };
        place.unwrap_or_else(|| Place::new("", 0))
    }

    /// Makes a call that the leader may hold for `wait`.
    pub(super) async fn call_waiting<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        place: &Place,
        what: &'static str,
        wait: Duration,
        call: impl Fn(Arc<Node>) -> F,
    ) -> Result<Answer<T>, ClientError> {
        let allowed = self.cluster.options.request_timeout;
        // An abandoned attempt may still take effect, so each one gets plenty of time.
        let patience = wait + allowed / limits::ATTEMPTS_PER_CALL;
        self.call_leader(place, Attempts::new(what, wait + allowed), patience, call).await
    }

    /// Calls the leader, and other nodes after failures. `patience` is the time limit of the first
    /// attempt. It doubles whenever it was too short.
    pub(super) async fn call_leader<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        place: &Place,
        mut attempts: Attempts,
        mut patience: Duration,
        call: impl Fn(Arc<Node>) -> F,
    ) -> Result<Answer<T>, ClientError> {
        let mut failures = 0;
        loop {
            let started = Instant::now();
            let node = self.cluster.node(&self.address(place, failures, started));
            let deadline = attempts.deadline().min(started + patience);
            let call = Box::pin(call(Arc::clone(&node)));
            let failure = match attempt_until(deadline, &node, call).await {
                Ok(value) => return Ok(Answer { value, started, is_repeat: failures > 0 }),
                Err(failure) => failure,
            };
            // The topic of an output is unknown. Waiting for it would delay other settlements.
            if failure.code() == Some(ErrorCode::UnknownTopic) {
                return Err(failure.into_error());
            }
            let now = Instant::now();
            if matches!(failure, Failure::NotSent(_) | Failure::Lost(_)) {
                let until = now + limits::ROUTES_INTERVAL;
                lock(&self.routes).avoided.insert(Arc::clone(node.address()), until);
            }
            if now >= deadline {
                patience *= 2;
            }
            if failures > 0 && now >= attempts.slow_at() {
                node.warn_slow(attempts.what());
            }
            failures += 1;
            self.cluster.prefer_other_than(node.address());
            self.cluster.check_login(&failure, attempts.deadline()).await?;
            attempts.again(failure, self.cluster.random()).await?;
        }
    }

    fn address(&self, place: &Place, failures: u32, now: Instant) -> Arc<str> {
        let replica = self.cluster.replica(&place.topic, place.partition, failures);
        let mut routes = lock(&self.routes);
        routes.avoided.retain(|_, until| now < *until);
        let replica = replica.filter(|address| !routes.avoided.contains_key(address));
        replica.unwrap_or_else(|| {
            routes.avoided.keys().for_each(|address| self.cluster.prefer_other_than(address));
            self.cluster.any_address()
        })
    }

    /// Looks up topics and leaders if that is due. Keeps the old routes after a failure.
    async fn refresh_routes(&self) {
        {
            let (mut routes, now) = (lock(&self.routes), Instant::now());
            if routes.refresh_at.is_some_and(|due| now < due) {
                return;
            }
            routes.refresh_at = Some(now + limits::ROUTES_INTERVAL);
        }
        match timeout(2 * limits::DESCRIBE_ATTEMPT, self.shares()).await {
            Ok(Ok(shares)) => lock(&self.routes).rotation.update(shares),
            // A worker needs no permission on the topics, because any node forwards its calls.
            Ok(Err(ClientError::Denied { .. })) => {
                lock(&self.routes).refresh_at =
                    Some(Instant::now() + limits::DENIED_ROUTES_INTERVAL);
            }
            failure => tracing::debug!(queue = self.name(), ?failure, "could not look up leaders"),
        }
    }

    async fn shares(&self) -> Result<Vec<Share>, ClientError> {
        self.cluster.describe_cluster().await?;
        let topics = self.definition().await?.topics;
        let pinned = join_all(topics.iter().map(|it| self.cluster.pin_topic(&it.topic))).await;
        let share = |(topic, pinned): (&v1::QueueTopic, Result<_, _>)| {
            let PinnedTopic { name, partitions, .. } = pinned?;
            Ok(Share::new(name, topic.weight, partitions, self.cluster.random().next_u64()))
        };
        topics.iter().zip(pinned).map(share).collect()
    }
}

/// Returns the rest of a wait, rounded up.
pub(super) fn millis_until(end: Instant) -> u32 {
    saturate(end.saturating_duration_since(Instant::now()).as_nanos().div_ceil(1_000_000))
}

/// Converts a number for a request.
pub(super) fn saturate(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}
