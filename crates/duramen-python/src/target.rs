//! The Rust producer behind a Python producer, for one topic or for many.

use std::time::Duration;

use duramen_client::{ClientError, Delivery, MultiProducer, PartitionId, Producer, ProducerRecord};

/// A producer for one topic is only asked for that one.
#[derive(Clone)]
pub(crate) enum Target {
    One(Producer),
    Many(MultiProducer),
}

impl Target {
    pub(crate) fn try_send(
        &self,
        topic: &str,
        record: &ProducerRecord,
    ) -> Result<Delivery, ClientError> {
        match self {
            Self::One(producer) => producer.try_send(record),
            Self::Many(producer) => producer.try_send(topic, record),
        }
    }

    pub(crate) async fn send(
        &self,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<Delivery, ClientError> {
        match self {
            Self::One(producer) => producer.send(record).await,
            Self::Many(producer) => producer.send(topic, record).await,
        }
    }

    pub(crate) fn end_linger(&self, topic: &str, partition: PartitionId) {
        match self {
            Self::One(producer) => producer.end_linger(partition),
            Self::Many(producer) => producer.end_linger(topic, partition),
        }
    }

    pub(crate) async fn flush(&self) {
        match self {
            Self::One(producer) => producer.flush().await,
            Self::Many(producer) => producer.flush().await,
        }
    }

    pub(crate) async fn close(self, limit: Option<Duration>) -> Result<(), ClientError> {
        match (self, limit) {
            (Self::One(producer), None) => producer.close().await,
            (Self::One(producer), Some(limit)) => producer.close_within(limit).await,
            (Self::Many(producer), None) => producer.close().await,
            (Self::Many(producer), Some(limit)) => producer.close_within(limit).await,
        }
    }
}
