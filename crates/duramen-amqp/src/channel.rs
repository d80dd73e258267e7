//! Executes the commands of one channel in their order.
//!
//! Publishes and acknowledgements that are already waiting form a batch, and share their commits.

mod consumer;
mod feed;
mod get;
mod publish;
mod stream;
mod transaction;

use std::collections::BTreeMap;
use std::sync::Arc;

use amq_protocol::protocol::basic::{self, AMQPMethod as Basic};
use amq_protocol::protocol::channel::{self, AMQPMethod as Control};
use amq_protocol::protocol::exchange::{self, AMQPMethod as Exchange};
use amq_protocol::protocol::queue::{self, AMQPMethod as Queue};
use amq_protocol::protocol::{AMQPClass, confirm};
use amq_protocol::types::ShortString;
use duramen_topology::{Change, Destination};
use tokio::sync::mpsc;

use self::consumer::Consumer;
use self::transaction::Transaction;
use crate::deliveries::{Deliveries, Ended};
use crate::error::{Code, Failure};
use crate::format::{self, MethodId, decode_method, has_prefetch_size, method_id, short};
use crate::limits;
use crate::node::client::Client;
use crate::reader::Command;
use crate::settle::{Answer, Verdict};

/// An error, and the method that caused it.
type Failed = (Failure, MethodId);

#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) client: Arc<Client>,
    pub(crate) number: u16,
    pub(crate) deliveries: Arc<Deliveries>,
    pub(crate) consumers: BTreeMap<String, Consumer>,
    /// Receives the consumers that end without a request.
    pub(crate) ended: mpsc::Sender<Ended>,
    /// The number of the last published message, if the client wants confirms.
    pub(crate) published: Option<u64>,
    /// `None` unless the client has selected transactions.
    pub(crate) transaction: Option<Transaction>,
    /// The queue behind `amq.rabbitmq.reply-to`, while the channel consumes it.
    pub(crate) reply_queue: Option<String>,
    /// The queue that an empty name stands for.
    last_queue: String,
    /// The command that has ended the last batch.
    next: Option<Command>,
    /// Whether the last command that waited for a reply was `basic.get`.
    is_polling: bool,
}

impl Channel {
    /// Runs a channel until it has no more commands.
    pub(crate) async fn run(
        client: Arc<Client>,
        number: u16,
        mut commands: mpsc::Receiver<Command>,
    ) {
        let deliveries = Arc::new(Deliveries::new(Arc::clone(&client), number));
        let listed = client.listed_channels.add(Arc::<Deliveries>::clone(&deliveries));
        let (ended, mut endings) = mpsc::channel(limits::CONSUMERS_MAX);
        let renewing = client
            .node
            .env
            .tasks
            .request("amqp-leases", Arc::clone(&deliveries).renew(ended.clone()));
        let mut this = Self {
            client,
            number,
            deliveries,
            consumers: BTreeMap::new(),
            ended,
            published: None,
            transaction: None,
            reply_queue: None,
            last_queue: String::new(),
            next: None,
            is_polling: false,
        };
        this.control(Control::OpenOk(channel::OpenOk {}));
        let served = this.serve(&mut commands, &mut endings).await;
        if let Err((failure, _)) = &served
            && !failure.is_of_channel()
        {
            this.client.fail(failure.clone());
        }
        drop(endings);
        drop(listed);
        this.stop_consumers().await;
        this.deliveries.requeue_all().await;
        drop(renewing);
        let mut is_asked = matches!(served, Ok(true));
        if let Err((failure, (class_id, method_id))) = served
            && failure.is_of_channel()
        {
            let (reply_code, reply_text) = (failure.code as u16, short(&failure.to_string()));
            this.control(Control::Close(channel::Close {
                reply_code,
                reply_text,
                class_id,
                method_id,
            }));
        }
        let is_close = |command: Command| method_id(&command.method) == format::CHANNEL_CLOSE;
        is_asked |= this.next.take().is_some_and(is_close);
        while let Some(command) = commands.recv().await {
            is_asked |= is_close(command);
        }
        if is_asked && this.client.failure().is_none() {
            this.control(Control::CloseOk(channel::CloseOk {}));
        }
    }

    /// Returns whether the client has asked to close the channel.
    async fn serve(
        &mut self,
        commands: &mut mpsc::Receiver<Command>,
        endings: &mut mpsc::Receiver<Ended>,
    ) -> Result<bool, Failed> {
        loop {
            let first = match self.next.take() {
                Some(command) => command,
                None => tokio::select! {
                    biased;
                    Some(ended) = endings.recv() => {
                        self.consumer_ended(ended).map_err(|failure| (failure, (0, 0)))?;
                        continue;
                    }
                    command = commands.recv() => match command {
                        Some(command) => command,
                        None => return Ok(false),
                    },
                },
            };
            let id = method_id(&first.method);
            if !is_batched(id) {
                self.client.room().await;
            }
            if id == format::CHANNEL_CLOSE || self.client.failure().is_some() {
                return Ok(id == format::CHANNEL_CLOSE);
            }
            self.client.session().requests().wait().await;
            self.client.session().requests().count(1);
            if !is_batched(id) {
                self.is_polling = id == format::GET;
                Box::pin(self.execute(&first.method)).await.map_err(|failure| (failure, id))?;
                continue;
            }
            let mut batch = vec![first];
            while batch.len() < limits::BATCH_MESSAGES
                && let Ok(command) = commands.try_recv()
            {
                if !is_batched(method_id(&command.method)) {
                    self.next = Some(command);
                    break;
                }
                batch.push(command);
            }
            if self.is_polling && id == format::ACK && batch.len() == 1 && self.next.is_none() {
                self.wait_for_next_get(commands).await;
            }
            Box::pin(self.execute_batch(batch)).await?;
        }
    }

    /// Stores the messages before it settles, so that a worker cannot lose the result of a task.
    async fn execute_batch(&mut self, batch: Vec<Command>) -> Result<(), Failed> {
        let (mut messages, mut answers) = (Vec::new(), Vec::new());
        for command in batch {
            let (id, invalid) = (method_id(&command.method), |it| (it, (0, 0)));
            let (tag, multiple, verdict) = match decode_method(&command.method).map_err(invalid)? {
                AMQPClass::Basic(Basic::Publish(method)) => {
                    messages.push((method, command));
                    continue;
                }
                AMQPClass::Basic(Basic::Ack(it)) => (it.delivery_tag, it.multiple, Verdict::Done),
                AMQPClass::Basic(Basic::Nack(it)) => {
                    (it.delivery_tag, it.multiple, Verdict::refused(it.requeue))
                }
                AMQPClass::Basic(Basic::Reject(it)) => {
                    (it.delivery_tag, false, Verdict::refused(it.requeue))
                }
                _ => return Err((invalid_method(), id)),
            };
            answers.push((messages.len(), id, Answer { tag, multiple, verdict }));
        }
        if self.transaction.is_some() {
            let id = answers.last().map_or(format::PUBLISH, |(_, id, _)| *id);
            let answers: Vec<_> = answers.into_iter().map(|(.., answer)| answer).collect();
            return self.add_to_transaction(messages, &answers).map_err(|failure| (failure, id));
        }
        // A batch without output must not wait until the client has read its deliveries.
        if messages.iter().any(|(method, _)| method.mandatory || self.published.is_some()) {
            self.client.room().await;
            if self.client.failure().is_some() {
                return Ok(());
            }
        }
        let published = self.publish(messages).await;
        let (Ok(stored) | Err((stored, _))) = published;
        if published.is_err() {
            answers.retain(|(earlier_messages, ..)| *earlier_messages <= stored);
        }
        let id = answers.last().map_or(format::ACK, |(_, id, _)| *id);
        let answers =
            answers.into_iter().map(|(earlier, _, it)| checked(it, earlier, stored)).collect();
        match published {
            Ok(_) => self.settle_and_get(answers, id).await,
            Err((_, failure)) => {
                self.deliveries.settle(answers).await.map_err(|failure| (failure, id))?;
                Err((failure, format::PUBLISH))
            }
        }
    }

    async fn execute(&mut self, payload: &[u8]) -> Result<(), Failure> {
        let reply = match decode_method(payload)? {
            AMQPClass::Basic(Basic::Qos(_)) if has_prefetch_size(payload) => {
                return Err(Failure::unsupported("prefetch_size"));
            }
            AMQPClass::Basic(method) => self.execute_basic(method).await?.map(AMQPClass::Basic),
            AMQPClass::Queue(method) => self.execute_queue(method).await?.map(AMQPClass::Queue),
            AMQPClass::Exchange(it) => self.execute_exchange(it).await?.map(AMQPClass::Exchange),
            AMQPClass::Confirm(_) if self.transaction.is_some() => {
                return Err(
                    Code::PreconditionFailed.because("cannot switch from tx to confirm mode")
                );
            }
            AMQPClass::Confirm(confirm::AMQPMethod::Select(select)) => {
                self.published.get_or_insert(0);
                let reply = confirm::AMQPMethod::SelectOk(confirm::SelectOk {});
                (!select.nowait).then_some(AMQPClass::Confirm(reply))
            }
            AMQPClass::Channel(Control::Flow(channel::Flow { active: true })) => {
                Some(AMQPClass::Channel(Control::FlowOk(channel::FlowOk { active: true })))
            }
            AMQPClass::Channel(Control::Flow(_)) => {
                return Err(Failure::unsupported("channel.flow"));
            }
            AMQPClass::Tx(method) => Some(AMQPClass::Tx(self.execute_tx(method).await?)),
            _ => return Err(invalid_method()),
        };
        if let Some(reply) = reply {
            self.client.outbox.send(self.number, &reply);
        }
        Ok(())
    }

    async fn execute_basic(&mut self, method: Basic) -> Result<Option<Basic>, Failure> {
        let everything = || vec![Answer { tag: 0, multiple: true, verdict: Verdict::Requeue }];
        Ok(match method {
            Basic::Qos(qos) => {
                self.deliveries.set_prefetch(&qos);
                Some(Basic::QosOk(basic::QosOk {}))
            }
            Basic::Consume(mut consume) => {
                consume.queue = self.queue_name(consume.queue);
                self.consume(consume).await?;
                None
            }
            Basic::Cancel(basic::Cancel { consumer_tag, nowait }) => {
                self.cancel(consumer_tag.as_str()).await;
                let consumer_tag = short(consumer_tag.as_str());
                (!nowait).then_some(Basic::CancelOk(basic::CancelOk { consumer_tag }))
            }
            Basic::Get(get) => {
                let name = self.queue_name(get.queue);
                let found = self.get(name.as_str(), get.no_ack, std::future::ready(Ok(()))).await?;
                (!found).then_some(Basic::GetEmpty(basic::GetEmpty {}))
            }
            Basic::Recover(basic::Recover { requeue: true }) => {
                self.deliveries.settle(everything()).await?;
                Some(Basic::RecoverOk(basic::RecoverOk {}))
            }
            Basic::RecoverAsync(basic::RecoverAsync { requeue: true }) => {
                self.deliveries.settle(everything()).await?;
                None
            }
            Basic::Recover(_) | Basic::RecoverAsync(_) => {
                return Err(Failure::unsupported("recover without requeue"));
            }
            // Some clients answer the node's `basic.cancel`.
            Basic::CancelOk(_) => None,
            _ => return Err(invalid_method()),
        })
    }

    async fn execute_queue(&mut self, method: Queue) -> Result<Option<Queue>, Failure> {
        let client = Arc::clone(&self.client);
        Ok(match method {
            Queue::Declare(mut declare) => {
                if declare.passive {
                    declare.queue = self.queue_name(declare.queue);
                }
                let declared = client.declare_queue(&declare).await?;
                self.last_queue = declared.queue.to_string();
                (!declare.nowait).then_some(Queue::DeclareOk(declared))
            }
            Queue::Bind(it) => {
                let is_implied = it.queue.is_empty() && it.routing_key.is_empty();
                let name = self.queue_name(it.queue);
                let key = if is_implied { &name } else { &it.routing_key };
                let to = Destination::Queue(name.to_string());
                client.bind(Change::Bind, &it.exchange, to, key, &it.arguments).await?;
                (!it.nowait).then_some(Queue::BindOk(queue::BindOk {}))
            }
            Queue::Unbind(it) => {
                let name = self.queue_name(it.queue);
                let to = Destination::Queue(name.to_string());
                client
                    .bind(Change::Unbind, &it.exchange, to, &it.routing_key, &it.arguments)
                    .await?;
                Some(Queue::UnbindOk(queue::UnbindOk {}))
            }
            Queue::Purge(it) => {
                let message_count = client.purge_queue(self.queue_name(it.queue).as_str()).await?;
                (!it.nowait).then_some(Queue::PurgeOk(queue::PurgeOk { message_count }))
            }
            Queue::Delete(mut it) => {
                it.queue = self.queue_name(it.queue);
                let message_count = client.delete_queue(&it).await?;
                (!it.nowait).then_some(Queue::DeleteOk(queue::DeleteOk { message_count }))
            }
            _ => return Err(invalid_method()),
        })
    }

    async fn execute_exchange(&self, method: Exchange) -> Result<Option<Exchange>, Failure> {
        let client = &self.client;
        Ok(match method {
            Exchange::Declare(it) => {
                client.declare_exchange(&it).await?;
                (!it.nowait).then_some(Exchange::DeclareOk(exchange::DeclareOk {}))
            }
            Exchange::Delete(it) => {
                client.delete_exchange(&it).await?;
                (!it.nowait).then_some(Exchange::DeleteOk(exchange::DeleteOk {}))
            }
            Exchange::Bind(it) => {
                let to = Destination::Exchange(it.destination.to_string());
                client.bind(Change::Bind, &it.source, to, &it.routing_key, &it.arguments).await?;
                (!it.nowait).then_some(Exchange::BindOk(exchange::BindOk {}))
            }
            Exchange::Unbind(it) => {
                let to = Destination::Exchange(it.destination.to_string());
                client.bind(Change::Unbind, &it.source, to, &it.routing_key, &it.arguments).await?;
                (!it.nowait).then_some(Exchange::UnbindOk(exchange::UnbindOk {}))
            }
            _ => return Err(invalid_method()),
        })
    }

    fn queue_name(&self, given: ShortString) -> ShortString {
        if given.is_empty() { short(&self.last_queue) } else { given }
    }

    pub(crate) fn send(&self, method: Basic) {
        self.client.outbox.send(self.number, &AMQPClass::Basic(method));
    }

    fn control(&self, method: Control) {
        self.client.outbox.send(self.number, &AMQPClass::Channel(method));
    }
}

/// Turns an acknowledgement into a requeue, unless all earlier messages of its batch are stored.
fn checked(answer: Answer, earlier_messages: usize, stored: usize) -> Answer {
    let is_early = answer.verdict == Verdict::Done && earlier_messages > stored;
    if is_early { Answer { verdict: Verdict::Requeue, ..answer } } else { answer }
}

const fn is_batched(id: MethodId) -> bool {
    matches!(id, format::PUBLISH | format::ACK | format::NACK | format::REJECT)
}

pub(crate) fn invalid_method() -> Failure {
    Code::CommandInvalid.because("a client must not send this method on a channel")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_after_a_failed_publish_requeues_its_message() {
        let verdict = |verdict, earlier_messages| {
            checked(Answer { tag: 1, multiple: false, verdict }, earlier_messages, 2).verdict
        };
        assert_eq!(verdict(Verdict::Done, 2), Verdict::Done);
        assert_eq!(verdict(Verdict::Done, 3), Verdict::Requeue);
        assert_eq!(verdict(Verdict::Reject, 3), Verdict::Reject);
    }
}
