//! The calls of listeners whose consumers stay connected.
//! All but [`Queues::wait_for_message`] need feature level 9.

use std::time::Duration;

use duramen_boxed::boxed;
use duramen_node::choose_node;
use duramen_queue::{Call, Reply};
use duramen_types::FeatureLevel;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::Queues;
use super::lease::ReceiveRequest;
use super::sources::{OpenQueue, Source};
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;
use crate::parallel::in_parallel;

impl Queues {
    /// Waits until a queue has a message for a worker, at most as long as the request says. Unlike
    /// [`Self::receive`], this leases nothing, so the caller can cancel it.
    ///
    /// # Errors
    /// [`BrokerError`]. Partitions without a leader are skipped if any other one answers.
    #[boxed]
    pub async fn wait_for_message(
        &self,
        session: &Session,
        name: &str,
        request: &ReceiveRequest,
    ) -> Result<bool, BrokerError> {
        let open = self.open_queue(session, Operation::Read, name).await?;
        if !request.is_counted {
            open.note_poll();
        }
        let mut sources = open.sources();
        let standing = request.standing_in(&open, sources.len())?;
        let watching = |longest| request.watching(standing, request.take.wait.min(longest));
        if let ([only], Some(_)) = (sources.as_slice(), standing) {
            let reply = open.call_long(only, watching(limits::LONG_WAIT)).await?;
            return Ok(reply == Some(Reply::Available(true)));
        }
        let first = open.local.env.random.below(sources.len() as u64);
        sources.rotate_left(usize::try_from(first).unwrap_or(0));
        let watch = |it: &Source| {
            open.call_within((it.id, it.ledger), watching(limits::WAIT_SLICE), Duration::ZERO)
        };
        let mut watches: FuturesUnordered<_> =
            sources.iter().take(limits::PARTITIONS_WATCHED).map(watch).collect();
        let mut result = Err(BrokerError::NoLeader);
        while let Some(reply) = watches.next().await {
            if matches!(reply, Ok(Reply::Available(true))) {
                return Ok(true);
            }
            result = result.or(reply.map(|_| false));
        }
        result
    }

    /// Tells the reachable leaders that a worker has stopped, so that the others need not wait for it.
    #[boxed]
    pub async fn leave(&self, session: &Session, name: &str, worker: &str) {
        let Ok(open) = self.open_at_level_nine(session, Operation::Read, name).await else {
            return;
        };
        let leave = |it: Source| {
            open.call_within((it.id, it.ledger), Call::Leave(worker.to_owned()), Duration::ZERO)
        };
        drop(
            tokio::time::timeout(
                limits::WAIT_SLICE,
                in_parallel(open.sources().into_iter().map(leave)),
            )
            .await,
        );
    }

    /// Removes the ready messages of a queue, and returns their number.
    ///
    /// # Errors
    /// [`BrokerError`]. Some messages may be removed.
    #[boxed]
    pub async fn purge_ready(&self, session: &Session, name: &str) -> Result<u64, BrokerError> {
        let open = self.open_at_level_nine(session, Operation::Alter, name).await?;
        in_parallel(open.sources().iter().map(|source| open.purge(source))).await.into_iter().sum()
    }

    pub(super) async fn open_at_level_nine(
        &self,
        session: &Session,
        operation: Operation,
        name: &str,
    ) -> Result<OpenQueue<'_>, BrokerError> {
        self.gate.local()?.metadata().state().require(FeatureLevel::NINE)?;
        self.open_queue(session, operation, name).await
    }
}

impl OpenQueue<'_> {
    /// Makes a call that waits long. Returns `None` soon after the queue's partitions, their leader or the
    /// feature level have changed, because a frozen node does not end the call.
    pub(super) async fn call_long(
        &self,
        source: &Source,
        call: Call,
    ) -> Result<Option<Reply>, BrokerError> {
        let target = || {
            let node = choose_node(self.local, source.id);
            let state = self.local.metadata().state();
            let topics = state.queues().get(&self.queue.name).map(|it| it.topics.len());
            (
                node,
                state.level(),
                topics,
                state.topic_by_id(source.id.topic).map(|it| it.partitions.len()),
            )
        };
        let first = target();
        let moved = async {
            loop {
                tokio::time::sleep(limits::WAIT_SLICE).await;
                if target() != first {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            reply = self.call(source, call) => reply.map(Some),
            () = moved => Ok(None),
        }
    }

    async fn purge(&self, source: &Source) -> Result<u64, BrokerError> {
        let (mut total, mut before) = (0, None);
        loop {
            let Reply::Purged { removed, next } =
                self.call_examined(source, Call::Purge(before)).await?
            else {
                return Err(BrokerError::UnexpectedAnswer);
            };
            total += removed;
            before = next;
            if before.is_none() {
                return Ok(total);
            }
        }
    }
}
