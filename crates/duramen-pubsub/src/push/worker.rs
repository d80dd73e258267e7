//! Receives the messages of one push subscription, pushes them and settles them.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use duramen_broker::{ReceiveRequest, Received, SelfMetered};
use duramen_metadata::Queue;
use duramen_net::Account;
use duramen_queue::{Delivery, Outcome, Policy, Take, keys};
use duramen_types::label::PUSH_ENDPOINT;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::client::Failure;
use super::{Shared, is_pushed, request};
use crate::error::CallError;
use crate::names::Project;
use crate::push_hosts::Endpoint;
use crate::{limits, message, projects, pull, push_config, settings};

struct Worker {
    shared: Arc<Shared>,
    name: String,
    account: Account,
    /// Has a permit for each further request of this subscription.
    requests: Semaphore,
    /// The pushes that have failed in a row.
    failures: AtomicU32,
}

/// A subscription's settings at one time.
struct Target {
    queue: Arc<Queue>,
    /// Has the permissions and quotas of the user who has set the endpoint.
    session: SelfMetered,
    endpoint: Endpoint,
    deadline: Duration,
}

/// The right to one request, of the subscription and of the node.
type Slot<'a> = [SemaphorePermit<'a>; 2];

type Batch<'a> = (Target, Received, Vec<Slot<'a>>);

/// Runs until the queue no longer pushes or the listener stops, and the open requests have ended.
pub(super) async fn run(shared: Arc<Shared>, name: String) {
    let account = Account::open(&shared.memory);
    let mut stopping = shared.node.stopping.clone();
    let worker = &Worker {
        shared,
        name,
        account,
        requests: Semaphore::new(limits::SUBSCRIPTION_PUSHES),
        failures: AtomicU32::new(0),
    };
    let batches =
        futures::stream::unfold((), |()| async { Some((Box::pin(worker.next()).await?, ())) });
    batches
        .take_until(stopping.changed())
        .for_each_concurrent(None, |batch| worker.push_all(batch))
        .await;
}

impl Worker {
    /// Returns `None` if the queue no longer pushes.
    fn queue(&self) -> Option<Arc<Queue>> {
        let found = self
            .shared
            .node
            .broker
            .metadata()
            .read(|state| state.queues().get(&self.name).cloned());
        found.ok()?.filter(|it| is_pushed(it))
    }

    async fn next(&self) -> Option<Batch<'_>> {
        let mut reported = Code::Unavailable;
        loop {
            match self.receive(self.queue()?).await {
                Ok(Some(batch)) => return Some(batch),
                Ok(None) => {}
                Err(CallError(error)) => {
                    if ![Code::Unavailable, Code::NotFound, reported].contains(&error.code())
                        && self.queue().is_some()
                    {
                        tracing::warn!(
                            queue = self.name,
                            error = error.message(),
                            "could not push messages"
                        );
                        reported = error.code();
                    }
                    sleep(limits::PUSH_INTERVAL).await;
                }
            }
        }
    }

    fn target(&self, queue: Arc<Queue>) -> Result<Target, CallError> {
        let node = &self.shared.node;
        let session = match &queue.owners.push {
            Some(owner) => node.broker.gate().owner_session(owner),
            None => node.broker.gate().anonymous(Ipv4Addr::UNSPECIFIED.into()),
        };
        // Any protocol can write the label, so the check at its creation is not enough.
        let endpoint = node.push_hosts.admit(&queue.settings[PUSH_ENDPOINT])?;
        let deadline = Policy::parse(&queue.name, &queue.settings)?
            .lease
            .min(Duration::from_secs(limits::DEADLINE_SECONDS_MAX));
        Ok(Target { queue, session: session.self_metered(), endpoint, deadline })
    }

    async fn receive(&self, queue: Arc<Queue>) -> Result<Option<Batch<'_>>, CallError> {
        let target = self.target(queue)?;
        let queues = self.shared.node.broker.queues();
        let session = &target.session;
        let lease = Some(target.deadline + limits::PUSH_LEASE_MARGIN);
        let request = |messages_max, wait| {
            ReceiveRequest::from(Take {
                worker: String::new(),
                messages_max,
                bytes_max: limits::PULL_BYTES,
                wait,
                lease,
            })
        };
        // An idle subscription holds no slot.
        if !queues.wait_for_message(session, &self.name, &request(1, limits::PULL_WAIT)).await? {
            return Ok(None);
        }
        let (step, longest) = limits::PUSH_PAUSES.into_inner();
        if let failures @ 1.. = self.failures.load(Ordering::Relaxed) {
            sleep((step * failures).min(longest)).await;
        }
        session.reads().wait().await;
        let is_current = || self.queue().is_some_and(|it| it == target.queue);
        let Some(mut slots) = self.slots().await.filter(|_| is_current()) else { return Ok(None) };
        let Some(received) = queues
            .receive(session, &self.name, &request(slots.len(), Duration::ZERO), &self.account)
            .await?
        else {
            return Ok(None);
        };
        if !is_current() {
            return pull::release(queues, session, &self.name, &received).await.map(|()| None);
        }
        slots.truncate(received.taken.deliveries.len());
        Ok(Some((target, received, slots)))
    }

    /// Waits for slots. A subscription gets more than one only while half of the node's are free, so that a
    /// few endpoints that hang leave room for the others.
    async fn slots(&self) -> Option<Vec<Slot<'_>>> {
        let own = &self.requests;
        let all = &self.shared.requests;
        let has_room = || all.available_permits() > limits::NODE_PUSHES / 2;
        if !has_room() {
            drop(own.acquire_many(limits::SUBSCRIPTION_PUSHES.try_into().ok()?).await);
        }
        let mut slots = vec![[own.acquire().await.ok()?, all.acquire().await.ok()?]];
        while has_room()
            && let (Ok(own), Ok(all)) = (own.try_acquire(), all.try_acquire())
        {
            slots.push([own, all]);
        }
        Some(slots)
    }

    async fn push_all(&self, (target, received, slots): Batch<'_>) {
        join_all(
            received
                .taken
                .deliveries
                .iter()
                .zip(slots)
                .map(|(it, slot)| self.push(&target, &received, it, slot)),
        )
        .await;
    }

    async fn push(
        &self,
        target: &Target,
        received: &Received,
        delivery: &Delivery,
        _slot: Slot<'_>,
    ) {
        target.session.reads().count(delivery.record.memory_bytes());
        let sent = timeout(target.deadline, Box::pin(self.send(target, received, delivery))).await;
        let outcome = match sent.unwrap_or_else(|_| Err("no answer within the ack deadline".into()))
        {
            Ok(()) => {
                self.failures.store(0, Ordering::Relaxed);
                Outcome::DONE
            }
            Err(error) => {
                let error = format!("push to {}: {error}", target.endpoint.address);
                if self.failures.fetch_add(1, Ordering::Relaxed) == limits::PUSH_FAILURES_UNLOGGED {
                    tracing::warn!(queue = self.name, error, "a push endpoint keeps failing");
                }
                let has_policy =
                    settings::describe_retry(keys::RETRY.text(&target.queue.settings)).is_some();
                let (first, longest) = limits::PUSH_BACKOFFS.into_inner();
                let delay = first * 2_u32.saturating_pow(delivery.attempt.saturating_sub(1).into());
                Outcome::Retry { delay: (!has_policy).then_some(delay.min(longest)), error }
            }
        };
        // If this fails, the message returns when its lease ends.
        drop(
            self.shared
                .node
                .broker
                .queues()
                .settle(&target.session, &self.name, vec![(received.receipt(delivery.id), outcome)])
                .await,
        );
    }

    async fn send(
        &self,
        Target { queue, endpoint, .. }: &Target,
        received: &Received,
        delivery: &Delivery,
    ) -> Result<(), Failure> {
        let until = self.shared.node.broker.metadata().read(message::position_ids_until)?;
        let message = message::from_record(delivery.record.clone(), &received.source, until);
        let attempt = settings::has_dead_letter_topic(&queue.settings).then_some(delivery.attempt);
        let wrapper = push_config::of(&queue.settings).and_then(|it| it.wrapper);
        let request = request::build(
            &endpoint.url,
            wrapper,
            &projects::path(Project("-"), &**queue),
            message,
            attempt,
        )?;
        match self.shared.client.send(endpoint, request).await? {
            status if matches!(status.as_u16(), 200..=202 | 204) => Ok(()),
            status => Err(format!("the endpoint answered {status}").into()),
        }
    }
}
