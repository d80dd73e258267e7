//! Routes published messages, stores them in their queues, and confirms them.
//!
//! A channel stores one batch at a time, so its messages keep their order in every queue.

use std::sync::{Arc, OnceLock};

use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use amq_protocol::types::ShortString;
use duramen_auth::Mode;
use duramen_broker::{Session, Work};
use duramen_env::planted::{Planted, is_planted};

use super::Channel;
use crate::error::{Code, Failure};
use crate::format::{Content, decode_properties, short, split_header};
use crate::limits;
use crate::message::Message;
use crate::queues::DIRECT_REPLY_TO;
use crate::reader::Command;
use crate::routing::Answering;
use crate::routing::batch::Batch;

/// The reply code of a mandatory message without a queue.
const NO_ROUTE: u16 = 312;

/// The messages of one call.
struct Progress {
    rest: std::vec::IntoIter<(basic::Publish, Command)>,
    /// The messages before the first one that has failed.
    stored: usize,
    has_failed: bool,
}

impl Channel {
    /// Publishes messages. Returns the number of messages stored before the first failure. An
    /// error contains that number too.
    pub(crate) async fn publish(
        &mut self,
        messages: Vec<(basic::Publish, Command)>,
    ) -> Result<usize, (usize, Failure)> {
        let mut progress = Progress { rest: messages.into_iter(), stored: 0, has_failed: false };
        while progress.rest.len() > 0 {
            self.publish_batch(&mut progress)
                .await
                .map_err(|failure| (progress.stored, failure))?;
        }
        Ok(progress.stored)
    }

    async fn publish_batch(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let client = Arc::clone(&self.client);
        let (node, session) = (&client.node, &client.session());
        session.writes().wait().await;
        let (mut batch, mut added) = (Batch::default(), Vec::new());
        let (mut work, mut routed) = (Work::new(session), Ok(()));
        let mut sent = 0;
        while routed.is_ok()
            && batch.copies < limits::BATCH_COPIES
            && let Some((method, command)) = progress.rest.next()
        {
            sent += command.method.len() + command.header.len() + command.body.len();
            let adding = self.add(session, &mut batch, &method, &command, &mut work).await;
            routed = adding
                .map(|is_routed| added.push((method.mandatory && !is_routed, method, command)));
        }
        // Other channels may have used up the quota during the routing.
        session.writes().pay(batch.bytes.max(sent)).await;
        let rejected = batch.reject_overflow(node, session).await?;
        if is_planted(Planted::ConfirmBeforeStore) {
            self.confirm(std::mem::take(&mut added).len());
        }
        let blocked = OnceLock::new();
        let failures = batch
            .store(&client, session, &|| {
                blocked.get_or_init(|| client.block());
            })
            .await;
        drop(blocked);
        let mut unconfirmed = 0;
        for (index, (is_returned, method, command)) in added.into_iter().enumerate() {
            // As in RabbitMQ, a client without confirms does not learn that a full queue has rejected it.
            let is_rejected = rejected.contains(&index) && self.wants_outcome();
            if is_rejected || failures.contains_key(&index) {
                progress.has_failed = true;
                self.confirm(std::mem::take(&mut unconfirmed));
                self.refuse(failures.get(&index))?;
                continue;
            }
            if is_returned {
                self.send_return(&method, command);
            }
            unconfirmed += 1;
            progress.stored += usize::from(!progress.has_failed);
        }
        self.confirm(unconfirmed);
        routed
    }

    const fn wants_outcome(&self) -> bool {
        self.published.is_some() || self.transaction.is_some()
    }

    /// Tells the client that the next message is not in all its queues. Without a failure, one is full.
    fn refuse(&mut self, failure: Option<&Failure>) -> Result<(), Failure> {
        let Some(last) =
            self.published.as_mut().filter(|_| failure.is_none_or(|it| it.is_temporary))
        else {
            let full =
                || Code::PreconditionFailed.because("partial tx completion: a queue is full");
            return Err(failure.cloned().unwrap_or_else(full));
        };
        *last += 1;
        let nack = basic::Nack { delivery_tag: *last, multiple: false, requeue: false };
        self.send(Basic::Nack(nack));
        Ok(())
    }

    /// Routes a message and adds it to the batch. Returns whether it has a queue.
    async fn add(
        &self,
        session: &Session,
        batch: &mut Batch,
        method: &basic::Publish,
        command: &Command,
        work: &mut Work<'_>,
    ) -> Result<bool, Failure> {
        work.spend(command.header.len()).await;
        let message = self.decode(method, command)?;
        let answering = if method.mandatory {
            Answering::Routes
        } else if self.wants_outcome() {
            Answering::Outcome
        } else {
            Answering::Nothing
        };
        self.client.route(session, batch, message, answering, work).await
    }

    fn decode(&self, method: &basic::Publish, command: &Command) -> Result<Message, Failure> {
        if method.immediate {
            return Err(Failure::unsupported("the flag 'immediate'"));
        }
        let (size, properties) = split_header(&command.header)?;
        let most = self.client.node.body_bytes_max();
        if size > most as u64 {
            let reason = format!("message size {size} is larger than max size {most}");
            return Err(Code::PreconditionFailed.because(reason));
        }
        let mut all = decode_properties(properties)?;
        let is_checked = self.client.node.broker.gate().security_mode() == Mode::Enforce;
        if is_checked
            && all.user_id().as_ref().is_some_and(|it| it.as_str() != self.client.session().name())
        {
            return Err(Code::PreconditionFailed.because("user_id must be the name of the login"));
        }
        if all.reply_to().as_ref().map(ShortString::as_str) == Some(DIRECT_REPLY_TO) {
            let missing = || Code::PreconditionFailed.because("fast reply consumer does not exist");
            all = all.with_reply_to(short(self.reply_queue.as_ref().ok_or_else(missing)?));
        }
        let message = Message::new(method.routing_key.as_str(), &all, command.body.clone());
        Ok(Message { exchange: method.exchange.to_string(), ..message })
    }

    /// Confirms the next messages, if the client wants confirms.
    fn confirm(&mut self, count: usize) {
        if let Some(last) = self.published.as_mut().filter(|_| count > 0) {
            *last += count as u64;
            let ack = basic::Ack { delivery_tag: *last, multiple: count > 1 };
            self.send(Basic::Ack(ack));
        }
    }

    fn send_return(&self, method: &basic::Publish, command: Command) {
        let returned = Basic::Return(basic::Return {
            reply_code: NO_ROUTE,
            reply_text: short("NO_ROUTE"),
            exchange: short(method.exchange.as_str()),
            routing_key: short(method.routing_key.as_str()),
        });
        if let Ok((_, properties)) = split_header(&command.header) {
            let content = Content { properties, body: &command.body };
            self.client.outbox.send_message(self.number, returned, content);
            self.client.outbox.keep(command.share);
        }
    }
}
