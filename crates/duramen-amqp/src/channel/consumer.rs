//! Delivers messages: `basic.consume` and `basic.get`.

use std::sync::Arc;
use std::time::Duration;

use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use amq_protocol::protocol::queue;
use amq_protocol::types::{AMQPValue, ShortString};
use duramen_broker::{Operation, ReceiveRequest, Received, Session, Taking};
use duramen_env::TaskHandle;
use duramen_net::{Account, Charge};
use duramen_queue::Outcome;
use duramen_types::FeatureLevel;
use futures::FutureExt as _;
use futures::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;

use super::Channel;
use super::feed::Feed;
use super::stream::{StreamFeed, check_partitions};
use crate::arguments::stream::{Reading, has_offset};
use crate::deliveries::{ConsumerId, Deliveries, Ended, Lease};
use crate::error::{Code, Failure};
use crate::format::{Content, short};
use crate::labels::{Declared, topic_name};
use crate::message::Message;
use crate::node::running::ConsumerDetails;
use crate::node::{Node, with_retries};
use crate::queues::DIRECT_REPLY_TO;
use crate::{arguments, limits};

/// A running consumer.
#[derive(Debug)]
pub(crate) struct Consumer {
    id: ConsumerId,
    details: Arc<ConsumerDetails>,
    stop: watch::Sender<bool>,
    task: TaskHandle<()>,
}

/// A leased message.
#[derive(Debug)]
pub(crate) struct Leased {
    pub(crate) lease: Lease,
    /// Without its headers, which can take a hundred times the memory of their encoding.
    message: Message,
    properties: Result<Vec<u8>, Failure>,
}

/// The messages that one call has leased and that may be delivered.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) messages: Vec<Leased>,
    pub(crate) charge: Charge,
}

impl Channel {
    pub(crate) async fn consume(&mut self, consume: basic::Consume) -> Result<(), Failure> {
        let (client, node) = (Arc::clone(&self.client), Arc::clone(&self.client.node));
        let tag = match short(consume.consumer_tag.as_str()) {
            given if given.is_empty() => short(&node.random_name("amq.ctag-")),
            given => given,
        };
        if self.consumers.contains_key(tag.as_str()) {
            return Err(Code::NotAllowed.because(format!("attempt to reuse consumer tag '{tag}'")));
        }
        let permit = Arc::clone(&client.consumers).try_acquire_owned().map_err(|_| {
            let most = limits::CONSUMERS_MAX;
            Code::PreconditionFailed.because(format!("a connection may have {most} consumers"))
        })?;
        if has_offset(&consume.arguments) || client.names_stream(consume.queue.as_str()).await? {
            return Box::pin(self.consume_stream(&consume, tag, permit)).await;
        }
        let arguments = arguments::of_consumer(&consume.arguments)?;
        if arguments.priority != 0 && !node.has_level_nine() {
            return Err(Failure::unsupported(format!(
                "x-priority below feature level {}",
                FeatureLevel::NINE
            )));
        }
        let name = match consume.queue.as_str() {
            DIRECT_REPLY_TO => self.declare_reply_queue(&consume).await?,
            name => name.to_owned(),
        };
        let queue = client.open_queue(Operation::Read, &name).await?;
        let counted =
            with_retries(|| node.broker.queues().add_consumer(&queue.0, consume.exclusive)).await?;
        let counted = counted.ok_or_else(|| Failure::in_exclusive_use(queue.local_name()))?;
        node.expire_messages(&client.session(), &queue);

        let (id, (stop, stopped)) = (node.env.random.next_u64(), watch::channel(false));
        let mut feed = Feed {
            deliveries: Arc::clone(&self.deliveries),
            id,
            tag: tag.clone(),
            queue: queue.clone(),
            needs_ack: !consume.no_ack,
            arguments,
            stopped,
        };
        Box::pin(feed.join(counted.is_alone)).await;
        let details = self.list_consumer(&consume, &tag, name);
        if !consume.nowait {
            self.send(Basic::ConsumeOk(basic::ConsumeOk { consumer_tag: tag.clone() }));
        }
        let ended = self.ended.clone();
        let task = client.node.env.tasks.request("amqp-consumer", async move {
            let result = Box::pin(feed.run()).await;
            node.broker
                .queues()
                .leave(&node.own, feed.queue.name(), &feed.request(1).take.worker)
                .await;
            let taking = if feed.needs_ack { Taking::Acknowledged } else { Taking::Unacknowledged };
            node.broker.queues().remove_consumer(counted, taking).await;
            if feed.stopping().now_or_never().is_none() {
                tokio::select! {
                    _ = ended.send(Ended { id, result }) => {}
                    () = feed.stopping() => {}
                }
            }
            drop(permit);
        });
        self.consumers.insert(tag.into(), Consumer { id, details, stop, task });
        Ok(())
    }

    /// Starts a consumer that reads the topic of a name, whether that is a stream, a queue or neither.
    async fn consume_stream(
        &mut self,
        consume: &basic::Consume,
        tag: ShortString,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), Failure> {
        let client = Arc::clone(&self.client);
        let reading = Reading::parse(&consume.arguments)?;
        if consume.no_ack {
            return Err(Failure::unsupported("consumers of a stream without acknowledgements"));
        }
        if !self.deliveries.state.borrow().has_prefetch() {
            return Err(
                Code::PreconditionFailed.because("a consumer of a stream needs a prefetch count")
            );
        }
        let name = client.full(consume.queue.as_str()).into_owned();
        client.authorize(Operation::Read, &name)?;
        if let Some(queue) = client.node.known(&name)? {
            client.check_owner(&queue)?;
        }
        let topic = client.node.find(|| Ok(client.node.known_topic(&topic_name(&name, 0)))).await?;
        let topic = topic.ok_or_else(|| Failure::no_queue(consume.queue.as_str()))?;
        check_partitions(&topic)?;
        let id = client.node.env.random.next_u64();
        let deliveries = Arc::clone(&self.deliveries);
        let mut feed =
            StreamFeed::open(deliveries, (id, tag.clone()), (name, &topic), reading).await?;
        let details = self.list_consumer(consume, &tag, consume.queue.to_string());
        if !consume.nowait {
            self.send(Basic::ConsumeOk(basic::ConsumeOk { consumer_tag: tag.clone() }));
        }
        let (stop, mut stopped) = watch::channel(false);
        let ended = self.ended.clone();
        let task = self.client.node.env.tasks.request("amqp-consumer", async move {
            let feeding =
                async { ended.send(Ended { id, result: Box::pin(feed.run()).await }).await };
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => {}
                () = client.closing() => {}
                _ = feeding => {}
            }
            drop(permit);
        });
        self.consumers.insert(tag.into(), Consumer { id, details, stop, task });
        Ok(())
    }

    fn list_consumer(
        &self,
        consume: &basic::Consume,
        tag: &ShortString,
        queue: String,
    ) -> Arc<ConsumerDetails> {
        self.client.listed_consumers.add(ConsumerDetails {
            channel: self.number,
            tag: tag.to_string(),
            queue,
            needs_ack: !consume.no_ack,
            is_exclusive: consume.exclusive,
        })
    }

    /// Creates the temporary queue that stands behind `amq.rabbitmq.reply-to`.
    async fn declare_reply_queue(&mut self, consume: &basic::Consume) -> Result<String, Failure> {
        if !consume.no_ack || self.reply_queue.is_some() {
            let reason = "a channel has one reply consumer, which cannot acknowledge";
            return Err(Code::PreconditionFailed.because(reason));
        }
        let declare = queue::Declare { exclusive: true, auto_delete: true, ..Default::default() };
        let declared = self.client.declare_queue(&declare).await?;
        Ok(self.reply_queue.insert(declared.queue.into()).clone())
    }

    /// Stops a consumer. Its unacknowledged messages stay with the channel.
    pub(crate) async fn cancel(&mut self, tag: &str) {
        if let Some(consumer) = self.consumers.remove(tag) {
            self.reply_queue.take_if(|name| *name == consumer.details.queue);
            consumer.stop().await;
        }
    }

    pub(crate) async fn stop_consumers(&mut self) {
        join_all(std::mem::take(&mut self.consumers).into_values().map(Consumer::stop)).await;
    }

    pub(crate) fn consumer_ended(&mut self, ended: Ended) -> Result<(), Failure> {
        ended.result?;
        let tag =
            self.consumers.iter().find(|(_, it)| it.id == ended.id).map(|(tag, _)| short(tag));
        let Some(consumer_tag) = tag else { return Ok(()) };
        if let Some(consumer) = self.consumers.remove(consumer_tag.as_str()) {
            self.reply_queue.take_if(|name| *name == consumer.details.queue);
        }
        if self.client.peer.accepts_cancel {
            self.send(Basic::Cancel(basic::Cancel { consumer_tag, nowait: true }));
        }
        Ok(())
    }
}

impl Consumer {
    async fn stop(self) {
        self.stop.send_replace(true);
        drop(self.task.finished().await);
    }
}

/// Returns the method that precedes a message for a consumer.
pub(super) fn delivery(
    consumer: &ShortString,
    message: &Message,
    delivery_tag: u64,
    redelivered: bool,
) -> Basic {
    Basic::Deliver(basic::Deliver {
        consumer_tag: consumer.clone(),
        delivery_tag,
        redelivered,
        exchange: short(&message.exchange),
        routing_key: short(&message.routing_key),
    })
}

/// The owner of a delivered message until the client acknowledges it.
#[derive(Clone, Copy)]
pub(crate) enum Keeper {
    /// The client sends no acknowledgement, so the message ends at once.
    None,
    Channel,
    Consumer(ConsumerId),
}

impl Deliveries {
    /// Sends messages. Returns whether any message was sent.
    pub(crate) async fn deliver(
        &self,
        taken: Taken,
        keeper: Keeper,
        method: impl Fn(&Message, u64, bool) -> Basic,
    ) -> Result<bool, Failure> {
        let (mut settlements, mut bytes) = (Vec::new(), 0);
        for Leased { lease, message, properties } in taken.messages {
            let encoded = properties.and_then(|properties| {
                let too_large =
                    || Code::PreconditionFailed.because("the properties exceed a frame");
                (properties.len() <= limits::PROPERTIES_BYTES_MAX)
                    .then_some(properties)
                    .ok_or_else(too_large)
            });
            let properties = match encoded {
                Ok(properties) => properties,
                // No client can receive these properties.
                Err(failure) => {
                    settlements.push((lease, Outcome::Reject { error: failure.to_string() }));
                    continue;
                }
            };
            let redelivered = lease.receipt.delivery.number > 1;
            let held = match keeper {
                Keeper::None => None,
                Keeper::Channel => Some((lease.clone(), None)),
                Keeper::Consumer(id) => Some((lease.clone(), Some(id))),
            };
            settlements.extend(held.is_none().then_some((lease, Outcome::DONE)));
            let content = Content { properties: &properties, body: &message.body };
            self.send(held, |tag| method(&message, tag, redelivered), content);
            bytes += properties.len() + message.body.len();
        }
        self.client.outbox.keep(taken.charge);
        self.client.session().reads().count(bytes);
        self.client.node.settle(&self.client.session(), settlements).await.map(|()| bytes > 0)
    }
}

impl Node {
    /// Leases ready messages. Returns `None` if there are none. Expired messages and those beyond
    /// their delivery limit are dead-lettered.
    pub(crate) async fn take(
        self: &Arc<Self>,
        session: &Session,
        queue: &Declared,
        request: &ReceiveRequest,
        account: &Account,
    ) -> Result<Option<Taken>, Failure> {
        // Another client may have declared an exclusive queue with the same name.
        let current = self.current(queue)?.ok_or_else(|| Failure::no_queue(queue.name()))?;
        let receiving = self.broker.queues().receive(session, queue.name(), request, account);
        let Some(received) = receiving.await? else { return Ok(None) };
        let (mut messages, mut dead) = (Vec::new(), Vec::new());
        let deadline = current
            .consumer_timeout_ms()
            .and_then(|it| Instant::now().checked_add(Duration::from_millis(it)));
        for delivery in &received.taken.deliveries {
            let Received { source, .. } = &received;
            let (topic, receipt) = (Arc::clone(&source.topic), received.receipt(delivery.id));
            let lease = Lease { queue: queue.clone(), topic, receipt, deadline };
            let mut message = lease.message(&delivery.record);
            match self.dead_letter_cause(queue, delivery, &message) {
                Some(cause) => {
                    let letter = lease.dead_letter(&delivery.record, cause);
                    dead.push((lease, letter));
                }
                None => {
                    if let Some(count) = queue.delivery_count(delivery) {
                        message.set_header("x-delivery-count", AMQPValue::LongLongInt(count));
                    }
                    let properties = message.encode_properties();
                    message.headers = None;
                    messages.push(Leased { lease, message, properties });
                }
            }
        }
        // No channel extends these leases yet, and storing dead letters can take long.
        let dead_leases: Vec<_> = dead.iter().map(|(lease, _)| lease.clone()).collect();
        let leases = || messages.iter().map(|it| &it.lease).chain(&dead_leases).cloned().collect();
        let ended = tokio::select! {
            biased;
            ended = Box::pin(self.end_dead_letters(session, queue, dead)) => ended,
            () = Box::pin(self.renew(|| session.clone(), leases)) => Ok(()),
        };
        if let Err(failure) = ended {
            let releases = messages.into_iter().map(|it| (it.lease, Outcome::Release));
            return self.settle(session, releases.collect()).await.and(Err(failure));
        }
        Ok(Some(Taken { messages, charge: received.charge }))
    }
}
