//! The benchmark of RabbitMQ's quorum queues, using amqprs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use amqprs::callbacks::ChannelCallback;
use amqprs::channel::{
    BasicAckArguments, BasicConsumeArguments, BasicPublishArguments, BasicQosArguments, Channel,
    ConfirmSelectArguments, QueueDeclareArguments,
};
use amqprs::connection::{Connection, OpenConnectionArguments};
use amqprs::error::Error as AmqpError;
use amqprs::{Ack, BasicProperties, Cancel, CloseChannel, FieldTable, FieldValue, Nack, Return};
use bytes::Bytes;
use tokio::runtime::Runtime;

use crate::report::{Counted, Window, meter};
use crate::tracker::SendTracker;
use crate::{Error, Load};

const QUEUE: &str = "bench";

/// Measures a queue. Both clients connect to the node that creates the queue, which leads it.
pub(crate) fn queue(load: &Load) -> Result<Counted, Error> {
    Runtime::new()?.block_on(async {
        let (_producing, producer) = connect(&load.servers[0]).await?;
        let (_consuming, consumer) = connect(&load.servers[0]).await?;
        create_queue(&producer, load.replicas).await?;
        consumer.basic_qos(BasicQosArguments::new(0, load.prefetch, false)).await?;
        let (_, mut messages) =
            consumer.basic_consume_rx(BasicConsumeArguments::new(QUEUE, "")).await?;
        let window = Window::new(load);
        let confirms = Confirms { tracker: SendTracker::new(load, window)?, sent: Arc::default() };
        producer.register_callback(confirms.clone()).await?;
        producer.confirm_select(ConfirmSelectArguments::new(false)).await?;

        let metering = meter(window, &load.pids);
        let mut tag = 0;
        let send = async |value: Bytes| {
            confirms.tracker.begin().await;
            tag += 1;
            confirms.sent().insert(tag, Instant::now());
            let properties = BasicProperties::default().with_persistence(true).finish();
            let route = BasicPublishArguments::new("", QUEUE);
            Ok(producer.basic_publish(properties, value.into(), route).await?)
        };
        let receive = async |ends_batch| {
            let message = messages.recv().await.ok_or("the consumer ended")?;
            if ends_batch {
                let tag = message.deliver.ok_or("a message has no tag")?.delivery_tag();
                consumer.basic_ack(BasicAckArguments::new(tag, load.batch > 1)).await?;
            }
            Ok(message.content.unwrap_or_default().into())
        };
        let mut tally = crate::queue::run(load, window, send, receive).await?;
        tally.fail_all(&confirms.tracker.tally());
        Ok(Counted { tally, metered: metering.read()? })
    })
}

async fn connect(server: &str) -> Result<(Connection, Channel), Error> {
    let (host, port) = server.rsplit_once(':').ok_or("the address has no port")?;
    let arguments = OpenConnectionArguments::new(host, port.parse()?, "guest", "guest");
    let connection = Connection::open(&arguments).await?;
    let channel = connection.open_channel(None).await?;
    Ok((connection, channel))
}

async fn create_queue(channel: &Channel, replicas: u32) -> Result<(), Error> {
    let mut table = FieldTable::new();
    table.insert("x-queue-type".try_into()?, "quorum".into());
    table.insert("x-quorum-initial-group-size".try_into()?, FieldValue::l(replicas.into()));
    let queue = QueueDeclareArguments::durable_client_named(QUEUE).arguments(table).finish();
    channel.queue_declare(queue).await?;
    Ok(())
}

/// Counts publisher confirms.
#[derive(Clone)]
struct Confirms {
    tracker: Arc<SendTracker>,
    /// When each unconfirmed message was sent, by its tag.
    sent: Arc<Mutex<BTreeMap<u64, Instant>>>,
}

impl Confirms {
    fn sent(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        self.sent.lock().expect("a panic ends the process")
    }

    /// Removes the messages that a confirm refers to. Returns when they were sent.
    fn remove(&self, tag: u64, includes_earlier: bool) -> Vec<Instant> {
        let first = if includes_earlier { 0 } else { tag };
        self.sent().extract_if(first..=tag, |_, _| true).map(|(_, sent)| sent).collect()
    }
}

#[async_trait::async_trait]
impl ChannelCallback for Confirms {
    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        let confirmed = self.remove(ack.delivery_tag(), ack.mutiple());
        self.tracker.end(confirmed.iter().map(|sent| Ok(sent.elapsed())));
    }

    async fn publish_nack(&mut self, _: &Channel, nack: Nack) {
        let rejected = self.remove(nack.delivery_tag(), nack.multiple());
        self.tracker.end(rejected.iter().map(|_| Err("the queue rejected a message".to_owned())));
    }

    async fn close(&mut self, _: &Channel, close: CloseChannel) -> Result<(), AmqpError> {
        self.tracker.tally().fail(close.to_string());
        Ok(())
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> Result<(), AmqpError> {
        Ok(())
    }

    async fn flow(&mut self, _: &Channel, is_active: bool) -> Result<bool, AmqpError> {
        Ok(is_active)
    }

    async fn publish_return(&mut self, _: &Channel, _: Return, _: BasicProperties, _: Vec<u8>) {}
}
