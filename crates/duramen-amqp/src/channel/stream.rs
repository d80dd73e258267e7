//! Feeds a consumer from a position in a topic. It leases nothing, and an answer only returns credit.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use amq_protocol::types::{AMQPValue, ShortString};
use duramen_broker::{
    BrokerError, FetchLimits, PartitionName, PlainRecord, Position, PrivateBatches,
};
use duramen_metadata::Topic;
use duramen_net::Charge;
use duramen_topology::names;
use duramen_types::Offset;
use tokio::time::{sleep, timeout};

use super::consumer::delivery;
use crate::arguments::stream::{Reading, Start};
use crate::deliveries::{ConsumerId, Deliveries};
use crate::error::{Code, Failure};
use crate::format::Content;
use crate::limits;
use crate::message::Message;
use crate::node::with_retries;
use crate::streams::partition_of;

/// The task of a consumer.
pub(super) struct StreamFeed {
    deliveries: Arc<Deliveries>,
    id: ConsumerId,
    tag: ShortString,
    /// The full name that the client has given.
    name: String,
    partition: PartitionName,
    reading: Reading,
    /// The next offset to read.
    next: Offset,
    /// The records that wait for credit, and their memory.
    unsent: VecDeque<PlainRecord>,
    charge: Option<Charge>,
}

impl StreamFeed {
    /// Finds the start, so that the consumer misses nothing that is published after this call.
    pub(super) async fn open(
        deliveries: Arc<Deliveries>,
        (id, tag): (ConsumerId, ShortString),
        (name, topic): (String, &Topic),
        reading: Reading,
    ) -> Result<Self, Failure> {
        let partition = partition_of(topic);
        let client = Arc::clone(&deliveries.client);
        let position = match reading.start {
            Start::At(position) => position,
            Start::Ago(millis) => {
                let now = client.node.broker.agreed_now().await?;
                Position::Timestamp(now.saturating_add_millis(-millis))
            }
        };
        let session = client.session();
        // An offset may lie outside of the topic, which only the reading shows.
        let asked =
            if matches!(position, Position::Offset(_)) { Position::First } else { position };
        let log = client.node.broker.log();
        let locate = || log.locate_anywhere(&session, (&partition, asked), Duration::ZERO);
        let (mut next, _) = with_retries(locate).await?;
        if let Position::Offset(offset) = position {
            next = next.max(offset);
        }
        let unsent = VecDeque::new();
        Ok(Self { deliveries, id, tag, name, partition, reading, next, unsent, charge: None })
    }

    /// Returns when the topic is deleted. It may be dropped at any time.
    pub(super) async fn run(&mut self) -> Result<(), Failure> {
        let node = Arc::clone(&self.deliveries.client.node);
        loop {
            let topic = node.known_topic(&self.partition.topic);
            let Some(topic) = topic.filter(|it| it.id == self.partition.topic_id) else {
                return Ok(());
            };
            check_partitions(&topic)?;
            match self.step().await {
                Err(failure) if failure.is_temporary || failure.code == Code::NotFound => {
                    sleep(limits::RETRY_PAUSE).await;
                }
                other => other?,
            }
        }
    }

    async fn step(&mut self) -> Result<(), Failure> {
        let deliveries = Arc::clone(&self.deliveries);
        let ready = async {
            deliveries.credit(self.id).await;
            deliveries.client.outbox.room().await;
            deliveries.client.session().reads().wait().await;
        };
        if timeout(limits::STREAM_PATIENCE, ready).await.is_err() {
            self.forget_unsent();
            return Ok(());
        }
        if self.unsent.is_empty() {
            self.read().await?;
        }
        self.send()
    }

    /// Frees the memory of records that will be read again.
    fn forget_unsent(&mut self) {
        if let Some(first) = self.unsent.front() {
            self.next = first.offset;
        }
        self.unsent = VecDeque::new();
        self.charge = None;
    }

    async fn read(&mut self) -> Result<(), Failure> {
        let client = Arc::clone(&self.deliveries.client);
        let log = client.node.broker.log();
        let session = client.session();
        let wanted = FetchLimits {
            bytes_max: limits::STREAM_READ_BYTES,
            bytes_min: 1,
            wait_max: limits::STREAM_PATIENCE,
        };
        let start = (&self.partition, Position::Offset(self.next));
        let fetching =
            log.fetch_anywhere(&session, start, wanted, PrivateBatches::Hidden, &client.account);
        let fetched = match fetching.await {
            Err(BrokerError::OffsetOutOfRange { log_start_offset, .. }) => {
                // Retention has passed the consumer, or it waits for a later offset.
                self.next = self.next.max(log_start_offset);
                sleep(limits::RETRY_PAUSE).await;
                return Ok(());
            }
            fetched => fetched?,
        };
        let plain = log.plain_records(&fetched).await?;
        let stored_bytes = fetched.batches.iter().map(bytes::Bytes::len).sum();
        drop(fetched);
        self.next = self.next.max(plain.next_offset);
        self.unsent = plain.records.into();
        self.unsent.retain(|record| self.reading.selects(record));
        self.charge = client.account.take_now(plain.bytes.max(stored_bytes));
        Ok(())
    }

    fn send(&mut self) -> Result<(), Failure> {
        let client = Arc::clone(&self.deliveries.client);
        let deliveries = Arc::clone(&self.deliveries);
        let credit = deliveries.try_reserve(self.id);
        let count = credit.messages.min(self.unsent.len());
        for record in self.unsent.drain(..count) {
            let id = || format!("{}/0/{}", self.partition.topic, record.offset);
            let mut message = Message::from_record(&record, names::local(&self.name), id);
            let offset = i64::try_from(record.offset.get()).unwrap_or(i64::MAX);
            message.set_header("x-stream-offset", AMQPValue::LongLongInt(offset));
            let properties = message.encode_properties()?;
            if properties.len() > limits::PROPERTIES_BYTES_MAX {
                let reason = format!("the properties at offset {offset} exceed a frame");
                return Err(Code::PreconditionFailed.because(reason));
            }
            let content = Content { properties: &properties, body: &message.body };
            let method = |tag| delivery(&self.tag, &message, tag, false);
            deliveries.send_read(self.id, method, content);
            client.session().reads().count(properties.len() + message.body.len());
        }
        match self.charge.take() {
            Some(charge) if self.unsent.is_empty() => client.outbox.keep(charge),
            Some(charge) => self.charge = Some(charge),
            None => self.forget_unsent(),
        }
        Ok(())
    }
}

/// With a further partition, a consumer would miss records.
pub(super) fn check_partitions(topic: &Topic) -> Result<(), Failure> {
    if topic.partitions.len() == 1 {
        return Ok(());
    }
    let reason =
        format!("a stream needs a topic with one partition, and '{}' has more", topic.name);
    Err(Code::PreconditionFailed.because(reason))
}
