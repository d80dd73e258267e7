//! A producer for any number of topics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Semaphore;

use super::{Delivery, Producer, ProducerOptions, ProducerRecord, RecordMetadata};
use crate::cluster::{Cluster, lock};
use crate::{Client, ClientError, PartitionId, limits};

const CLOSED: ClientError = ClientError::Closed { what: "producer" };

/// Like a [`Producer`], with a topic for each record. All topics share one buffer of
/// [`ProducerOptions::in_flight_bytes`]. Clones share their state.
///
/// The first record of a topic waits until the topic is looked up. If a topic is re-created, one
/// `send` fails with [`ClientError::TopicRecreated`], and later ones use the new topic.
///
/// ```no_run
/// # async fn example(client: duramen_client::Client) -> Result<(), duramen_client::ClientError> {
/// use duramen_client::{ProducerOptions, ProducerRecord};
///
/// let producer = client.multi_producer(ProducerOptions::default())?;
/// producer.send_now("orders", ProducerRecord::new("a book")).await?;
/// producer.send_now("audit", ProducerRecord::new("ada has ordered")).await?;
/// producer.close().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct MultiProducer(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cluster: Arc<Cluster>,
    options: ProducerOptions,
    room: Arc<Semaphore>,
    topics: Mutex<Topics>,
    /// Lets concurrent first records of a topic share one lookup, and keep their order.
    opening: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Topics {
    producers: BTreeMap<String, Producer>,
    is_closed: bool,
}

impl Client {
    /// Creates a producer for up to 10,000 topics.
    ///
    /// # Errors
    /// [`ClientError::InvalidOption`].
    pub fn multi_producer(&self, options: ProducerOptions) -> Result<MultiProducer, ClientError> {
        options.validate()?;
        if options.position.is_some() {
            let rule = "needs a producer for one topic";
            return Err(ClientError::InvalidOption { option: "position", rule });
        }
        let cluster = Arc::clone(&self.cluster);
        let room = Arc::new(Semaphore::new(options.in_flight_bytes));
        let opening = tokio::sync::Mutex::default();
        Ok(MultiProducer(Arc::new(Shared {
            cluster,
            options,
            room,
            topics: Mutex::default(),
            opening,
        })))
    }
}

impl MultiProducer {
    /// Like [`Producer::send`].
    ///
    /// # Errors
    /// Those of that method, and of [`Client::producer`].
    pub async fn send(&self, topic: &str, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let producer = match self.known(topic)? {
            Some(producer) => producer,
            None => Box::pin(self.open(topic)).await?,
        };
        producer.send(record).await
    }

    /// Like [`Producer::send_now`].
    ///
    /// # Errors
    /// The errors of [`send`](Self::send) and of its delivery.
    pub async fn send_now(
        &self,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<RecordMetadata, ClientError> {
        let delivery = self.send(topic, record).await?;
        self.end_linger(topic, delivery.partition());
        delivery.await
    }

    /// Like [`Producer::try_send`].
    ///
    /// # Errors
    /// Those of that method. [`ClientError::BufferFull`] also if no `send` has looked up the topic.
    pub fn try_send(&self, topic: &str, record: &ProducerRecord) -> Result<Delivery, ClientError> {
        self.known(topic)?.ok_or(ClientError::BufferFull)?.try_send(record)
    }

    /// Like [`Producer::end_linger`].
    pub fn end_linger(&self, topic: &str, partition: PartitionId) {
        if let Some(producer) = lock(&self.0.topics).producers.get(topic) {
            producer.end_linger(partition);
        }
    }

    /// Like [`Producer::flush`].
    pub async fn flush(&self) {
        let producers: Vec<_> = lock(&self.0.topics).producers.values().cloned().collect();
        join_all(producers.iter().map(Producer::flush)).await;
    }

    /// Like [`Producer::close`].
    ///
    /// # Errors
    /// The first error of a topic that no `send` has returned.
    pub async fn close(self) -> Result<(), ClientError> {
        join_all(self.stop().into_iter().map(Producer::close)).await.into_iter().collect()
    }

    /// Like [`Producer::close_within`].
    ///
    /// # Errors
    /// [`ClientError::Unfinished`], or those of [`close`](Self::close).
    pub async fn close_within(self, limit: Duration) -> Result<(), ClientError> {
        let closing = self.stop().into_iter().map(|producer| producer.close_within(limit));
        let mut result = Ok(());
        let mut unfinished = 0;
        for closed in join_all(closing).await {
            match closed {
                Err(ClientError::Unfinished { records }) => unfinished += records,
                other => result = result.and(other),
            }
        }
        if unfinished > 0 {
            return Err(ClientError::Unfinished { records: unfinished });
        }
        result
    }

    /// Accepts no more records. Returns the producers to close.
    fn stop(&self) -> Vec<Producer> {
        let mut topics = lock(&self.0.topics);
        topics.is_closed = true;
        topics.producers.values().cloned().collect()
    }

    /// Returns the producer of a topic. One that has stopped is forgotten, and returns its error.
    fn known(&self, topic: &str) -> Result<Option<Producer>, ClientError> {
        let mut topics = lock(&self.0.topics);
        if topics.is_closed {
            return Err(CLOSED);
        }
        let Some(producer) = topics.producers.get(topic).cloned() else { return Ok(None) };
        if let Err(error) = producer.shared.check_open() {
            topics.producers.remove(topic);
            return Err(error);
        }
        Ok(Some(producer))
    }

    async fn open(&self, topic: &str) -> Result<Producer, ClientError> {
        let Shared { cluster, options, room, topics, opening } = &*self.0;
        let late = ClientError::Timeout {
            what: "look up the topic",
            after: cluster.options.request_timeout,
            maybe_done: false,
            last: None,
        };
        let turn = tokio::time::timeout(cluster.options.request_timeout, opening.lock());
        let _turn = turn.await.map_err(|_| late)?;
        if let Some(producer) = self.known(topic)? {
            return Ok(producer);
        }
        let producer =
            Producer::with_room(Arc::clone(cluster), topic, options.clone(), Arc::clone(room))
                .await?;
        let mut topics = lock(topics);
        if topics.is_closed {
            return Err(CLOSED);
        }
        if topics.producers.len() >= limits::PRODUCER_TOPICS_MAX {
            let rule = "a producer can write to at most 10,000 topics";
            return Err(ClientError::InvalidOption { option: "topic", rule });
        }
        topics.producers.insert(topic.to_owned(), producer.clone());
        Ok(producer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;

    async fn start(options: ProducerOptions) -> (Fake, MultiProducer) {
        let fake = Fake::in_memory(1, 1).await;
        fake.lock().create("u", 1);
        let producer = fake.client().await.multi_producer(options).unwrap();
        (fake, producer)
    }

    #[tokio::test(start_paused = true)]
    async fn close_delivers_the_records_of_all_topics() {
        let (fake, producer) = start(ProducerOptions::default()).await;
        for (topic, value) in [("t", "a"), ("u", "b"), ("t", "c")] {
            drop(producer.send(topic, ProducerRecord::new(value)).await.unwrap());
        }
        let unknown = producer.send("typo", ProducerRecord::new("x")).await;
        assert!(matches!(unknown, Err(ClientError::UnknownTopic { .. })));
        producer.clone().close().await.unwrap();
        assert_eq!(fake.values(0), ["a", "c"]);
        assert_eq!(fake.lock().partition("u", 0).values(), ["b"]);
        let late = producer.send("t", ProducerRecord::new("x")).await;
        assert!(matches!(late, Err(ClientError::Closed { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn topics_share_one_buffer() {
        let options = ProducerOptions { in_flight_bytes: 1, ..ProducerOptions::default() };
        let (_fake, producer) = start(options).await;
        let record = ProducerRecord::new("a");
        producer.send_now("u", record.clone()).await.unwrap();
        let delivery = producer.send("t", record.clone()).await.unwrap();
        assert!(matches!(producer.try_send("u", &record), Err(ClientError::BufferFull)));
        delivery.await.unwrap();
        producer.try_send("u", &record).unwrap().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn recreated_topic_is_reported_and_then_used() {
        let (fake, producer) = start(ProducerOptions::default()).await;
        producer.send_now("t", ProducerRecord::new("old")).await.unwrap();
        fake.lock().create("t", 1);
        for _ in ["the delivery", "the next send"] {
            let result = producer.send_now("t", ProducerRecord::new("refused")).await;
            assert!(matches!(result, Err(ClientError::TopicRecreated { .. })), "{result:?}");
        }
        producer.send_now("t", ProducerRecord::new("new")).await.unwrap();
        assert_eq!(fake.values(0), ["new"]);
    }
}
