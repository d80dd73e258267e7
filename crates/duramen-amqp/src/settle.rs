//! Records the answers of a client, and keeps the leases of the messages that it has not answered.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_broker::labels::amqp::counts_requeues;
use duramen_broker::{OutputTopic, Session};
use duramen_queue::Outcome;
use duramen_queue::limits::CALL_MESSAGES_MAX;
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::deliveries::{Deliveries, Ended, Lease};
use crate::error::{Code, Failure, ignore_missing};
use crate::labels::{DEAD_EXCHANGE, Declared};
use crate::limits;
use crate::node::{Node, with_retries};

/// What a client has decided about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Done,
    Requeue,
    Reject,
}

impl Verdict {
    pub(crate) const fn refused(requeue: bool) -> Self {
        if requeue { Self::Requeue } else { Self::Reject }
    }

    pub(crate) fn outcome(self, queue: &Declared) -> Outcome<OutputTopic> {
        match self {
            Self::Done => Outcome::DONE,
            Self::Reject => Outcome::Reject { error: String::new() },
            Self::Requeue if !counts_requeues(&queue.0.settings) => Outcome::Release,
            Self::Requeue => Outcome::Retry { delay: None, error: String::new() },
        }
    }
}

/// A `basic.ack`, `basic.nack` or `basic.reject`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    pub(crate) tag: u64,
    pub(crate) multiple: bool,
    pub(crate) verdict: Verdict,
}

/// A delivery tag whose answer is not recorded yet.
pub(crate) type Answered = (u64, Lease, Verdict);

/// A lease and its outcome.
pub(crate) type Settlement = (Lease, Outcome<OutputTopic>);

impl Deliveries {
    /// Records answers, up to the first one with an unknown tag.
    pub(crate) async fn settle(&self, answers: Vec<Answer>) -> Result<(), Failure> {
        let mut answered = Vec::new();
        let checked = self.mark(&answers, &mut answered);
        self.complete(answered).await.and(checked)
    }

    /// Marks messages as answered, up to the first answer with an unknown tag.
    pub(crate) fn mark(
        &self,
        answers: &[Answer],
        answered: &mut Vec<Answered>,
    ) -> Result<(), Failure> {
        let mut checked = Ok(());
        self.state.send_if_modified(|state| {
            checked = answers.iter().try_for_each(|&Answer { tag, multiple, verdict }| {
                answered.extend(
                    state.answer(tag, multiple)?.into_iter().map(|(tag, it)| (tag, it, verdict)),
                );
                Ok(())
            });
            false
        });
        checked
    }

    /// Records the answers of marked messages.
    pub(crate) async fn complete(&self, answered: Vec<Answered>) -> Result<(), Failure> {
        // A requeued message keeps its credit, or the next message would overtake it.
        let done = answered.iter().filter(|(.., verdict)| *verdict == Verdict::Done);
        self.state.send_modify(|state| done.for_each(|(tag, ..)| state.finish(*tag)));
        let (node, session) = (&self.client.node, &self.client.session());
        // Acknowledged leases are no longer extended, so they must not wait for dead letters.
        let (rejected, others): (Vec<_>, Vec<_>) =
            answered.into_iter().partition(|(_, lease, verdict)| {
                *verdict == Verdict::Reject
                    && lease.queue.has(DEAD_EXCHANGE)
                    && !node.has_level_fourteen()
            });
        self.record(others).await?;
        let (mut stored, mut moved) = (Vec::new(), Ok(()));
        for (tag, lease, _) in rejected {
            moved = Box::pin(node.dead_letter_rejected(session, &lease)).await;
            if moved.is_err() {
                // The error closes the channel, which requeues the remaining messages.
                break;
            }
            stored.push((tag, lease, Verdict::Done));
        }
        self.record(stored).await?;
        moved
    }

    /// Settles answered messages, and forgets their tags.
    async fn record(&self, answered: Vec<Answered>) -> Result<(), Failure> {
        let (mut tags, mut settlements) = (Vec::new(), Vec::new());
        for (tag, lease, verdict) in answered {
            if verdict != Verdict::Done {
                self.client
                    .node
                    .broker
                    .queues()
                    .lend_permissions(&self.client.session(), &lease.queue.0);
            }
            let outcome = verdict.outcome(&lease.queue);
            tags.push(tag);
            settlements.push((lease, outcome));
        }
        self.client.node.settle(&self.client.session(), settlements).await?;
        self.state.send_modify(|state| tags.into_iter().for_each(|tag| state.finish(tag)));
        Ok(())
    }

    /// Returns the messages of a closed channel to their queues.
    pub(crate) async fn requeue_all(&self) {
        let leases = self.state.send_replace(Default::default()).leases();
        let requeue = |lease: Lease| {
            let outcome = Verdict::Requeue.outcome(&lease.queue);
            (lease, outcome)
        };
        // The client may have lost its permission. After an error, the leases expire.
        let node = &self.client.node;
        if let Err(error) = node.settle(&node.own, leases.into_iter().map(requeue).collect()).await
        {
            tracing::debug!(%error, "could not requeue the messages of an AMQP channel");
        }
    }

    /// Extends the leases until the task is dropped. Closes the channel after a consumer timeout.
    pub(crate) async fn renew(self: Arc<Self>, ended: mpsc::Sender<Ended>) {
        let leases = || {
            let (all, now) = (self.state.borrow().leases(), Instant::now());
            if all.iter().any(|lease| lease.deadline.is_some_and(|deadline| deadline < now)) {
                let failure =
                    Code::PreconditionFailed.because("delivery acknowledgement timed out");
                drop(ended.try_send(Ended { id: 0, result: Err(failure) }));
            }
            all
        };
        let session = || self.client.session().into();
        self.client.node.renew(session, leases).await;
    }
}

impl Node {
    /// Extends leases at regular times. Never returns.
    pub(crate) async fn renew(
        &self,
        session: impl Fn() -> Session,
        leases: impl Fn() -> Vec<Lease>,
    ) {
        let mut ticks = interval_at(Instant::now() + limits::LEASE_RENEWAL, limits::LEASE_RENEWAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let extensions = leases().into_iter().map(|it| (it, Outcome::Extend(None))).collect();
            // A queue without a leader must not delay the next extension in the other queues.
            drop(timeout(limits::LEASE_RENEWAL, self.settle(&session(), extensions)).await);
        }
    }

    /// Records outcomes. Messages of deleted queues and lost leases are skipped.
    pub(crate) async fn settle(
        &self,
        session: &Session,
        all: Vec<Settlement>,
    ) -> Result<(), Failure> {
        let mut by_queue = BTreeMap::new();
        for (Lease { queue, receipt, .. }, outcome) in all {
            let (_, settlements) = by_queue.entry(queue.id()).or_insert((queue, Vec::new()));
            settlements.push((receipt, outcome));
        }
        let calls = by_queue.into_values().map(|(queue, settlements)| async move {
            for part in settlements.chunks(CALL_MESSAGES_MAX) {
                if self.current(&queue)?.is_some() {
                    let settle =
                        || self.broker.queues().settle(session, queue.name(), part.to_vec());
                    ignore_missing(with_retries(settle).await)?;
                }
            }
            Ok(())
        });
        let calls = futures::stream::iter(calls.collect::<Vec<_>>());
        let results: Vec<_> = calls.buffer_unordered(limits::TOPICS_IN_PARALLEL).collect().await;
        results.into_iter().collect()
    }
}
