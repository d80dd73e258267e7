//! A producer for any number of topics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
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
/// The first record of a topic waits until the topic is looked up. If a topic is re-created, the
/// records that were accepted for the old one fail with [`ClientError::TopicRecreated`], and so does
/// one more `send`. Later ones use the new topic.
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
}

#[derive(Debug, Default)]
struct Topics {
    producers: BTreeMap<String, Producer>,
    /// The topics whose first records still wait.
    lookups: BTreeMap<String, Weak<Lookup>>,
    is_closed: bool,
}

/// Keeps the order of the records that wait for one lookup. Holds the lookup's error.
type Lookup = tokio::sync::Mutex<Option<ClientError>>;

/// How a record gets to the producer of its topic.
enum Route {
    Ready(Producer),
    AfterLookup(Arc<Lookup>),
}

impl Topics {
    /// Returns the producer of a topic. One that has stopped is forgotten, and returns its error.
    fn known(&mut self, topic: &str) -> Result<Option<Producer>, ClientError> {
        if self.is_closed {
            return Err(CLOSED);
        }
        let Some(producer) = self.producers.get(topic).cloned() else { return Ok(None) };
        if let Err(error) = producer.shared.check_open() {
            self.producers.remove(topic);
            return Err(error);
        }
        Ok(Some(producer))
    }

    fn route(&mut self, topic: &str) -> Result<Route, ClientError> {
        if let Some(lookup) = self.lookups.get(topic).and_then(Weak::upgrade) {
            return Ok(Route::AfterLookup(lookup));
        }
        if let Some(producer) = self.known(topic)? {
            return Ok(Route::Ready(producer));
        }
        self.lookups.retain(|_, lookup| lookup.strong_count() > 0);
        let lookup = Arc::default();
        self.lookups.insert(topic.to_owned(), Arc::downgrade(&lookup));
        Ok(Route::AfterLookup(lookup))
    }

    fn add(&mut self, topic: &str, producer: Producer) -> Result<(), ClientError> {
        if self.is_closed {
            return Err(CLOSED);
        }
        if self.producers.len() >= limits::PRODUCER_TOPICS_MAX {
            // Calls get their clones under the same lock.
            let is_used = |producer: &Producer| Arc::strong_count(&producer.workers) > 1;
            self.producers.retain(|_, it| is_used(it) || it.shared.unresolved_records() > 0);
        }
        if self.producers.len() >= limits::PRODUCER_TOPICS_MAX {
            let rule = "at most 10,000 topics can have undelivered records";
            return Err(ClientError::InvalidOption { option: "topic", rule });
        }
        self.producers.insert(topic.to_owned(), producer);
        Ok(())
    }
}

impl Client {
    /// Creates a producer for any topics.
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
        Ok(MultiProducer(Arc::new(Shared { cluster, options, room, topics: Mutex::default() })))
    }
}

impl MultiProducer {
    /// Like [`Producer::send`].
    ///
    /// # Errors
    /// Those of that method, and of [`Client::producer`].
    pub async fn send(&self, topic: &str, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let route = lock(&self.0.topics).route(topic)?;
        match route {
            Route::Ready(producer) => producer.send(record).await,
            Route::AfterLookup(lookup) => Box::pin(self.send_in_turn(&lookup, topic, record)).await,
        }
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
    /// Those of that method. [`ClientError::BufferFull`] also until a `send` has looked up the topic.
    pub fn try_send(&self, topic: &str, record: &ProducerRecord) -> Result<Delivery, ClientError> {
        let route = lock(&self.0.topics).route(topic)?;
        match route {
            Route::Ready(producer) => producer.try_send(record),
            Route::AfterLookup(_) => Err(ClientError::BufferFull),
        }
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

    async fn send_in_turn(
        &self,
        lookup: &Lookup,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<Delivery, ClientError> {
        let mut failure = lookup.lock().await;
        if let Some(error) = &*failure {
            return Err(error.clone());
        }
        match self.open(topic).await {
            Ok(producer) => producer.send(record).await,
            Err(error) => {
                // Only the records that already wait share this error.
                lock(&self.0.topics).lookups.remove(topic);
                *failure = Some(error.clone());
                Err(error)
            }
        }
    }

    async fn open(&self, topic: &str) -> Result<Producer, ClientError> {
        let Shared { cluster, options, room, topics } = &*self.0;
        let known = lock(topics).known(topic)?;
        if let Some(producer) = known {
            return Ok(producer);
        }
        let producer =
            Producer::with_room(Arc::clone(cluster), topic, options.clone(), Arc::clone(room));
        let producer = producer.await?;
        lock(topics).add(topic, producer.clone())?;
        Ok(producer)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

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
    async fn later_record_does_not_overtake_those_that_wait_for_the_lookup() {
        let (fake, producer) = start(ProducerOptions::default()).await;
        let send = |value| Box::pin(producer.send("t", ProducerRecord::new(value)));
        let (mut first, mut second) = (send("a"), send("b"));
        assert!(
            first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none()
        );
        drop(first.await.unwrap());
        let (third, second) = tokio::join!(biased; send("c"), second);
        third.and(second).unwrap().await.unwrap();
        producer.flush().await;
        assert_eq!(fake.values(0), ["a", "b", "c"]);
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
