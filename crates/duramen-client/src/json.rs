//! Records whose values are JSON.

use serde::{Deserialize, Serialize};

use crate::{ConsumerRecord, ProducerRecord};

impl ProducerRecord {
    /// Creates a record whose value is JSON. Needs the feature `json`.
    ///
    /// # Errors
    /// If JSON cannot hold the value, such as a map whose keys are not text.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, serde_json::Error> {
        serde_json::to_vec(value).map(Self::new)
    }
}

impl ConsumerRecord {
    /// Parses the value as JSON. A null value counts as `null`. Needs the feature `json`.
    ///
    /// # Errors
    /// If the value is not JSON, or does not fit the type.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(self.value.as_deref().unwrap_or(b"null"))
    }
}

#[cfg(test)]
mod tests {
    use crate::fake::Fake;
    use crate::{ConsumerOptions, ProducerOptions, ProducerRecord};

    #[tokio::test(start_paused = true)]
    async fn value_returns_with_its_type() {
        let fake = Fake::in_memory(1, 1).await;
        let client = fake.client().await;
        let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
        producer.send_now(ProducerRecord::json(&("ada", 3)).unwrap()).await.unwrap();
        producer.send_now(ProducerRecord::default()).await.unwrap();
        let mut consumer = client.consumer("t", ConsumerOptions::default()).await.unwrap();
        let order = consumer.next().await.unwrap().unwrap();
        assert_eq!(order.json::<(&str, u8)>().unwrap(), ("ada", 3));
        assert!(order.json::<u8>().is_err());
        let null = consumer.next().await.unwrap().unwrap();
        assert_eq!(null.json::<Option<u8>>().unwrap(), None);
    }
}
