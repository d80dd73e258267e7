//! Finds the expired messages of queues with a dead-letter exchange.
//!
//! A queue from feature level 9 on makes them dead letters, which the listeners claim. An older
//! queue is [`polled`].

pub(crate) mod polled;

use std::sync::Arc;
use std::time::Duration;

use duramen_auth::{Mode, Proof};
use duramen_broker::{Operation, Resource, Session, Source};
use duramen_env::TaskHandle;
use duramen_env::panics::lock;
use duramen_env::planted::{Planted, is_planted};
use duramen_net::Account;
use duramen_queue::DeadCause;
use futures::future::{BoxFuture, select_all};
use tokio::time::sleep;

use super::dead_letters::{Cause, DeadLetter};
use crate::error::{Code, Failure};
use crate::labels::{BURIES, DEAD_EXCHANGE, Declared};
use crate::limits;
use crate::node::{Node, with_retries};

impl Node {
    /// Starts to dead-letter the expired messages of a queue that a client uses.
    pub(crate) fn expire_messages(self: &Arc<Self>, client: &Session, queue: &Declared) {
        self.start_expirer(Some(client), queue);
    }

    /// Starts to dead-letter the expired messages of a queue, unless this node does so already.
    pub(crate) fn start_expirer(self: &Arc<Self>, client: Option<&Session>, queue: &Declared) {
        if self.expiring_session(client, queue).is_none() {
            return;
        }
        let mut tasks = lock(&self.expirers.0);
        if tasks.get(&queue.id()).is_none_or(TaskHandle::is_finished) {
            let client = client.map(|it| it.for_call(""));
            let running = run_expirer(Arc::clone(self), client, queue.clone());
            tasks.insert(queue.id(), self.env.tasks.request("amqp-expirer", running));
        }
    }

    /// Returns the session that takes the expired messages of a queue, if there is one.
    ///
    /// The node takes them if the setting has an owner, who then stores them. Otherwise a client must
    /// lend its permissions. With those of the node, any user who may declare a queue could write to
    /// every other queue.
    fn expiring_session<'a>(
        &'a self,
        client: Option<&'a Session>,
        queue: &Declared,
    ) -> Option<&'a Session> {
        if !queue.has(DEAD_EXCHANGE) {
            return None;
        }
        if queue.0.owners.dead_exchange.is_some()
            || self.broker.gate().security_mode() != Mode::Enforce
        {
            return Some(&self.own);
        }
        client.filter(|it| {
            !matches!(it.identity().proof, Proof::Node(_))
                && it.allows(Operation::Read, Resource::Queue(queue.name()))
        })
    }

    /// Moves the dead letters of a partition to the exchange, until the queue changes.
    async fn move_buried(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        source: &Source,
        sources: usize,
    ) -> Result<(), Failure> {
        let (queues, claimant) = (self.broker.queues(), self.broker.housekeeping().node_id().get());
        loop {
            let payer = self.dead_letter_owner(queue).unwrap_or_else(|| session.clone());
            payer.writes().wait_for_short_debt().await;
            let claimed =
                queues.claim_dead_letters(session, queue.name(), source, claimant).await?;
            if self.current(queue)?.is_none_or(|it| it.0 != queue.0)
                || self.broker.queues().find_queue(&self.own, queue.name()).await?.1.len()
                    != sources
            {
                return Ok(());
            }
            if claimed.is_empty() {
                continue;
            }
            let offsets: Vec<_> = claimed.iter().map(|it| it.record.offset).collect();
            let discard = || {
                queues.discard_dead_letters(
                    session,
                    queue.name(),
                    source,
                    claimant,
                    offsets.clone(),
                )
            };
            if is_planted(Planted::DiscardBeforeCopy) {
                discard().await?;
            }
            let messages = claimed.iter().map(|it| {
                let cause = if it.cause == Some(DeadCause::Overflow) {
                    Cause::Overflow
                } else {
                    Cause::Expired
                };
                let id = format!("{}/{}/{}", source.topic, source.id.partition, it.record.offset);
                DeadLetter { record: it.record.clone(), id, cause }
            });
            let messages = messages.collect();
            self.store_dead_letters(session, queue, messages).await?;
            with_retries(discard).await?;
        }
    }
}

/// Runs until the queue is deleted or the caller lacks a permission. The result is boxed, because a
/// dead letter can start another such task.
fn run_expirer(
    node: Arc<Node>,
    client: Option<Session>,
    queue: Declared,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let account = Account::open(node.broker.client_memory());
        while let Ok(Some(queue)) = node.current(&queue) {
            let Some(session) = node.expiring_session(client.as_ref(), &queue) else { return };
            let round = async {
                let sources = node.broker.queues().find_queue(session, queue.name()).await?.1;
                if queue.is_set(BURIES) && !sources.is_empty() {
                    let all: Vec<_> = sources
                        .iter()
                        .map(|it| Box::pin(node.move_buried(session, &queue, it, sources.len())))
                        .collect();
                    return select_all(all).await.0.map(|()| Duration::ZERO);
                }
                node.poll_expired(session, &queue, &sources, &account).await
            };
            match Box::pin(round).await {
                Ok(wait) => sleep(wait).await,
                Err(error) if error.is_temporary || error.code == Code::NotFound => {
                    sleep(limits::EXPIRY_INTERVAL).await;
                }
                Err(error) => {
                    tracing::warn!(queue = queue.name(), %error, "could not dead-letter expired messages");
                    // A busy client would otherwise start the task again at once.
                    return sleep(limits::NODE_GONE_AFTER).await;
                }
            }
        }
    })
}
