//! Feeds one consumer.
//!
//! A consumer waits without leasing anything, while the leader keeps its share of the messages for
//! it. Cancelling it therefore neither delays a message nor marks one as redelivered.

use std::sync::Arc;
use std::time::Duration;

use amq_protocol::types::ShortString;
use duramen_broker::ReceiveRequest;
use duramen_queue::{Outcome, Standing};
use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::consumer::{Keeper, delivery};
use crate::arguments::ConsumerArguments;
use crate::deliveries::{ConsumerId, Deliveries, ready_messages};
use crate::error::{Code, Failure};
use crate::labels::Declared;
use crate::limits;
use crate::message::Message;
use crate::node::client::Client;

/// The task of a consumer.
pub(crate) struct Feed {
    pub(crate) deliveries: Arc<Deliveries>,
    pub(crate) id: ConsumerId,
    pub(crate) tag: ShortString,
    pub(crate) queue: Declared,
    pub(crate) needs_ack: bool,
    pub(crate) arguments: ConsumerArguments,
    pub(crate) stopped: watch::Receiver<bool>,
}

impl Feed {
    pub(crate) fn request(&self, count: usize) -> ReceiveRequest {
        let standing =
            Standing { priority: self.arguments.priority, returns_within: limits::RETURN_TIME };
        ReceiveRequest {
            standing,
            ..ready_messages(&self.deliveries.client.session(), self.id, count, None)
        }
    }

    /// Makes the consumer known to the leader, so that it has its turn for all later messages. The
    /// only consumer of a new queue does not wait for the first leader, unless the turn matters.
    pub(crate) async fn join(&self, is_alone: bool) {
        let (node, queue) = (&self.deliveries.client.node, &self.queue);
        let is_new =
            node.own_topics(queue).any(|topic| topic.partitions.iter().any(|it| !it.formed));
        let is_plain = is_alone
            && self.arguments.priority == 0
            && !queue.has_one_worker()
            && queue.unenforced_ttl_ms() != Some(0)
            && !queue.has(duramen_queue::keys::MAX_LENGTH.name());
        if node.has_level_nine()
            && !(is_new && is_plain)
            && let Some(credit) = self.credit().now_or_never()
        {
            drop(timeout(limits::JOIN_WAIT, self.watch(credit, Duration::ZERO)).await);
        }
    }

    /// Waits until the client can take messages, and returns how many.
    async fn credit(&self) -> usize {
        self.deliveries.client.outbox.room().await;
        let credit =
            if self.needs_ack { self.deliveries.credit(self.id).await } else { usize::MAX };
        credit.min(limits::BATCH_MESSAGES)
    }

    async fn watch(&self, credit: usize, wait: Duration) -> Result<bool, Failure> {
        let (client, mut request) = (&self.deliveries.client, self.request(credit));
        request.take.wait = wait;
        Ok(client
            .node
            .broker
            .queues()
            .wait_for_message(&client.session(), self.queue.name(), &request)
            .await?)
    }

    /// Returns when the consumer is stopped or its queue is deleted.
    pub(crate) async fn run(&mut self) -> Result<(), Failure> {
        let client = Arc::clone(&self.deliveries.client);
        let (mut has_more, mut is_announced) = (false, false);
        while self.stopping().now_or_never().is_none() {
            let Some(queue) = client.node.current(&self.queue)? else { break };
            self.queue = queue;
            let result = match has_more {
                true => self.deliver(is_announced).await,
                false => tokio::select! {
                    biased;
                    () = self.stopping() => break,
                    found = self.credit().then(|credit| self.watch(credit, Duration::MAX)) => found,
                },
            };
            match result {
                Ok(found) => (is_announced, has_more) = (!has_more, found),
                Err(failure) if failure.is_temporary || failure.code == Code::NotFound => {
                    sleep(limits::RETRY_PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    pub(crate) async fn stopping(&self) {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            _ = stopped.wait_for(|stop| *stop) => {}
            () = self.deliveries.client.closing() => {}
        }
    }

    /// Waits for credit and sends the ready messages. Returns whether the queue may have more.
    async fn deliver(&self, is_announced: bool) -> Result<bool, Failure> {
        let client = &self.deliveries.client;
        let Client { node, account, .. } = &**client;
        let reserving = async {
            let credit = self.needs_ack.then(|| self.deliveries.reserve(self.id));
            let credit = futures::future::OptionFuture::from(credit).await;
            client.outbox.room().await;
            client.session().reads().wait().await;
            credit
        };
        let credit = tokio::select! {
            biased;
            () = self.stopping() => return Ok(false),
            credit = reserving => credit,
        };
        let count = credit.as_ref().map_or(limits::BATCH_MESSAGES, |credit| credit.messages);
        let (session, request) = (&client.session(), self.request(count));
        let Some(mut taken) = node.take(session, &self.queue, &request, account).await? else {
            drop(credit);
            if is_announced {
                sleep(limits::EMPTY_TAKE_PAUSE).await;
            }
            return Ok(false);
        };
        if self.stopping().now_or_never().is_some() {
            let releases = taken.messages.into_iter().map(|it| (it.lease, Outcome::Release));
            return node.settle(session, releases.collect()).await.map(|()| false);
        }
        if let Some(deadline) = self.arguments.timeout.map(|timeout| Instant::now() + timeout) {
            for lease in taken.messages.iter_mut().map(|it| &mut it.lease) {
                lease.deadline = Some(lease.deadline.map_or(deadline, |it| it.min(deadline)));
            }
        }
        let has_more = taken.messages.len() == count;
        let method =
            |message: &Message, tag, redelivered| delivery(&self.tag, message, tag, redelivered);
        let keeper = if self.needs_ack { Keeper::Consumer(self.id) } else { Keeper::None };
        self.deliveries.deliver(taken, keeper, method).await?;
        Ok(has_more)
    }
}
