//! Routes published messages, stores them in the topics of their queues, and confirms them.
//!
//! A channel stores one batch at a time, so its messages keep their order in every queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use amq_protocol::types::ShortString;
use duramen_auth::Mode;
use duramen_broker::{Operation, PlainRecord, Resource, Session};
use duramen_queue::headers::TTL;
use futures::StreamExt as _;

use crate::channel::Channel;
use crate::error::{Code, Failure, ignore_missing};
use crate::format::{Content, decode_properties, short, split_header};
use crate::labels::{DEAD_EXCHANGE, Declared, INTERNAL, exchange_queue, topic_name};
use crate::limits;
use crate::message::Message;
use crate::meter::Meter;
use crate::node::Node;
use crate::queues::DIRECT_REPLY_TO;
use crate::reader::Command;

/// The reply code of a mandatory message without a queue.
const NO_ROUTE: u16 = 312;

/// Messages, and the topics that receive them.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    records: Vec<PlainRecord>,
    /// The size of all copies. A message without a queue counts once.
    pub(crate) bytes: usize,
    /// For each topic, the indexes of its records and their times to live.
    topics: BTreeMap<String, Vec<(usize, Option<i64>)>>,
}

impl Batch {
    /// Adds a message for some queues. Nothing is added unless the caller may write to all.
    pub(crate) fn add(
        &mut self,
        node: &Arc<Node>,
        session: &Session,
        mut message: Message,
        queues: &[Declared],
    ) -> Result<(), Failure> {
        let (own_ttl, priority) = (message.ttl_ms()?, message.properties.priority().unwrap_or(0));
        let mut copies = Vec::with_capacity(queues.len());
        for queue in queues {
            let topic = topic_name(queue.name(), queue.level(priority));
            if !self.topics.contains_key(&topic) {
                node.check_destination(session, queue, &topic)?;
                node.expire_messages(session, queue);
            }
            // The queue would drop an expired message that the listener must dead-letter.
            copies.push((topic, queue.ttl_ms(own_ttl).filter(|_| !queue.has(DEAD_EXCHANGE))));
        }
        message.remove_header("BCC");
        let record = PlainRecord { timestamp: node.env.clock.now(), ..message.to_record()? };
        for (topic, ttl) in copies {
            self.topics.entry(topic).or_default().push((self.records.len(), ttl));
        }
        self.bytes += record.memory_bytes() * queues.len().max(1);
        self.records.push(record);
        Ok(())
    }

    /// Returns the topics that receive a copy.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topics.keys().map(String::as_str)
    }

    /// Stores all copies on a majority. Returns the error of each message that lacks a copy.
    pub(crate) async fn store(&self, node: &Node, session: &Session) -> BTreeMap<usize, Failure> {
        let copy = |&(index, ttl): &(usize, Option<i64>)| {
            let mut record = self.records[index].clone();
            ttl.into_iter().for_each(|millis| record.set_header(TTL, millis.to_string()));
            record
        };
        let mut calls = Vec::new();
        for (topic, copies) in &self.topics {
            calls.push(async move {
                let storing =
                    node.broker.log().publish(session, topic, copies.iter().map(copy).collect());
                // Messages for a queue that was deleted after routing are dropped.
                (copies, ignore_missing(storing.await))
            });
        }
        let bytes: usize = self.records.iter().map(PlainRecord::memory_bytes).sum();
        let parallel = (limits::STORING_BYTES / bytes.max(1)).clamp(1, limits::TOPICS_IN_PARALLEL);
        let mut results = futures::stream::iter(calls).buffer_unordered(parallel);
        let mut failures = BTreeMap::new();
        while let Some((copies, result)) = results.next().await {
            if let Err(failure) = result {
                failures.extend(copies.iter().map(|(index, _)| (*index, failure.clone())));
            }
        }
        failures
    }
}

impl Node {
    fn check_destination(
        &self,
        session: &Session,
        queue: &Declared,
        topic: &str,
    ) -> Result<(), Failure> {
        session.authorize(Operation::Write, Resource::Topic(topic))?;
        let found = self.broker.queues().known_topic(&self.own, topic)?;
        let is_read = found.is_some_and(|it| queue.0.topics.contains_key(&it.id));
        // The queue may have been deleted since the message was routed.
        if is_read || self.known_queue(queue.name())?.is_none_or(|it| it.id() != queue.id()) {
            return Ok(());
        }
        let reason = format!("queue '{}' does not read the topic '{topic}'", queue.name());
        Err(Code::PreconditionFailed.because(reason))
    }
}

impl Channel {
    /// Publishes messages. Returns the number of messages stored before the first failure. An
    /// error contains that number too.
    pub(crate) async fn publish(
        &mut self,
        messages: Vec<(basic::Publish, Command)>,
    ) -> Result<usize, (usize, Failure)> {
        if messages.is_empty() {
            return Ok(0);
        }
        let client = Arc::clone(&self.client);
        client.session.writes().wait().await;
        let (mut batch, mut returned) = (Batch::default(), Vec::new());
        let (mut meter, mut result) = (Meter::new(&client.node, &client.session), Ok(()));
        let size = |it: &Command| it.method.len() + it.header.len() + it.body.len();
        let sent: usize = messages.iter().map(|(_, command)| size(command)).sum();
        for (method, command) in messages {
            match self.add(&mut batch, &method, &command, &mut meter).await {
                Ok(is_routed) => returned.push(((method.mandatory && !is_routed), method, command)),
                Err(failure) => {
                    result = Err(failure);
                    break;
                }
            }
        }
        // Other channels may have used up the quota during the routing.
        client.session.writes().pay(batch.bytes.max(sent)).await;
        let failures = batch.store(&client.node, &client.session).await;
        let (count, mut unconfirmed) = (returned.len(), 0);
        let stored = failures.keys().next().copied().unwrap_or(count);
        for (index, (is_returned, method, command)) in returned.into_iter().enumerate() {
            match failures.get(&index) {
                None if is_returned => self.send_return(&method, command),
                None => {}
                Some(failure) => {
                    self.confirm(index - unconfirmed);
                    unconfirmed = index + 1;
                    let Some(last) = self.published.as_mut().filter(|_| failure.is_temporary)
                    else {
                        return Err((stored, failure.clone()));
                    };
                    *last += 1;
                    let nack = basic::Nack { delivery_tag: *last, multiple: false, requeue: false };
                    self.send(Basic::Nack(nack));
                }
            }
        }
        self.confirm(count - unconfirmed);
        result.map(|()| stored).map_err(|failure| (stored, failure))
    }

    /// Routes a message and adds it to the batch. Returns whether it has a queue.
    async fn add(
        &self,
        batch: &mut Batch,
        method: &basic::Publish,
        command: &Command,
        meter: &mut Meter<'_>,
    ) -> Result<bool, Failure> {
        let (node, session) = (&self.client.node, &self.client.session);
        meter.spend(command.header.len()).await;
        let message = self.decode(method, command)?;
        if message.exchange.is_empty() {
            for topic in message.routing_keys()?.into_iter().map(|key| topic_name(key, 0)) {
                session.authorize(Operation::Write, Resource::Topic(&topic))?;
            }
        } else {
            let name = exchange_queue(&message.exchange);
            self.client.authorize(Operation::Describe, &name)?;
            if node.known(&name)?.is_some_and(|it| it.has(INTERNAL)) {
                return Err(Code::AccessRefused.because("cannot publish to an internal exchange"));
            }
        }
        let needs_fresh_metadata = method.mandatory || self.published.is_some();
        let mut queues = node.find_queues(&message, needs_fresh_metadata, meter).await?;
        if queues.is_none() {
            node.refresh().await?;
            queues = node.find_queues(&message, needs_fresh_metadata, meter).await?;
        }
        let queues = queues.ok_or_else(|| Failure::no_exchange(&message.exchange))?;
        batch.add(node, session, message, &queues)?;
        Ok(!queues.is_empty())
    }

    fn decode(&self, method: &basic::Publish, command: &Command) -> Result<Message, Failure> {
        if method.immediate {
            return Err(Failure::unsupported("the flag 'immediate'"));
        }
        let (size, properties) = split_header(&command.header)?;
        if size > limits::BODY_BYTES_MAX as u64 {
            let most = limits::BODY_BYTES_MAX;
            let reason = format!("message size {size} is larger than max size {most}");
            return Err(Code::PreconditionFailed.because(reason));
        }
        let mut all = decode_properties(properties)?;
        let is_checked = self.client.node.broker.gate().security_mode() == Mode::Enforce;
        if is_checked
            && all.user_id().as_ref().is_some_and(|it| it.as_str() != self.client.session.name())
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
