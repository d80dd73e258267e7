//! Tells a topic without new records from one that cannot be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use super::Consumer;
use super::slot::{Backlog, Slot};
use crate::cluster::{Cluster, PinnedTopic};
use crate::{ClientError, Start, limits};

impl Consumer {
    /// Whether the consumer has returned all records that its partitions have now. Ask this when
    /// [`next`](Self::next) has been waiting for a while, because it also waits during an outage.
    /// After `false`, continue to read. A partition that has not reached its [`End`](crate::End) is
    /// not idle. Paused and failed partitions do not count.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if a leader does not answer, or existing records do not arrive.
    pub fn is_idle(&self) -> impl Future<Output = Result<bool, ClientError>> + Send + use<> {
        let cluster = Arc::clone(&self.cluster);
        let topic = self.topic.clone();
        let slots = self.slots.clone();
        let has_batch = self.current.is_some();
        async move {
            if has_batch {
                return Ok(false);
            }
            are_read(&cluster, &topic, &slots).await
        }
    }
}

/// Whether the slots are read up to the current ends of their partitions. Waits for their fetches.
pub(crate) async fn are_read(
    cluster: &Cluster,
    topic: &PinnedTopic,
    slots: &[Arc<Slot>],
) -> Result<bool, ClientError> {
    let mut asked = BTreeMap::new();
    for slot in slots.iter().filter(|slot| slot.is_active()) {
        asked.insert(slot.partition(), Start::Last(0));
    }
    let ends = cluster.list_offsets(topic, &asked).await.map_err(unconfirmed)?;
    let after = cluster.options.request_timeout;
    let began = Instant::now();
    for slot in slots {
        let end = ends.get(&slot.partition()).map(|found| found.high_watermark);
        loop {
            match slot.backlog(end.unwrap_or_default()) {
                Backlog::Empty => break,
                Backlog::Queued => return Ok(false),
                Backlog::Unfetched if began.elapsed() >= after => {
                    let what = "fetch the remaining records";
                    return Err(ClientError::Timeout {
                        what,
                        after,
                        maybe_done: false,
                        last: None,
                    });
                }
                Backlog::Unfetched => sleep(limits::IDLE_CHECK_INTERVAL).await,
            }
        }
    }
    // An open transaction may hold back the rest of a range.
    let awaits_end = slots.iter().any(|slot| slot.is_active() && slot.end().is_some());
    Ok(!awaits_end)
}

/// Rewords the timeout of a call that only reads.
pub(crate) fn unconfirmed(error: ClientError) -> ClientError {
    let ClientError::Timeout { after, last, .. } = error else { return error };
    ClientError::Timeout { what: "check for more records", after, maybe_done: false, last }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use crate::fake::Fake;
    use crate::{Compression, ConsumerOptions, Offset, PartitionId};

    #[tokio::test(start_paused = true)]
    async fn consumer_is_idle_only_after_its_last_record() {
        let fake = Fake::in_memory(1, 2).await;
        fake.store(0, &["a", "b"], Compression::None);
        fake.store(1, &["paused"], Compression::None);
        let client = fake.client().await;
        let mut consumer = client.consumer("t", ConsumerOptions::default()).await.unwrap();
        consumer.pause(PartitionId::new(1)).unwrap();
        for _ in 0..2 {
            assert!(!consumer.is_idle().await.unwrap());
            consumer.next().await.unwrap().unwrap();
        }
        assert!(consumer.next().now_or_never().is_none());
        assert!(consumer.is_idle().await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn consumer_is_not_idle_before_its_end() {
        let fake = Fake::in_memory(1, 1).await;
        fake.store(0, &["a"], Compression::None);
        let options = ConsumerOptions::default().until(PartitionId::new(0), Offset::new(2));
        let mut consumer = fake.client().await.consumer("t", options).await.unwrap();
        consumer.next().await.unwrap().unwrap();
        assert!(consumer.next().now_or_never().is_none());
        assert!(!consumer.is_idle().await.unwrap());
        fake.store(0, &["b"], Compression::None);
        consumer.next().await.unwrap().unwrap();
        assert!(consumer.next().await.is_none());
        assert!(consumer.is_idle().await.unwrap());
    }
}
