//! A producer that writes to all partitions at a fixed rate.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use duramen_client::{Client, Delivery, PartitionId, ProducerOptions, ProducerRecord};
use tokio::task::JoinSet;

use super::TOPIC;
use crate::processes::Outcome;

/// Interval at which it sends records.
const TICK: Duration = Duration::from_millis(5);

/// Maximum number of records in flight.
const IN_FLIGHT_MAX: usize = 20_000;

/// A running producer.
pub(super) struct Feed {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    task: JoinSet<Outcome>,
}

impl Feed {
    /// Starts sending `per_second` records to all partitions in turn, until `most` records are
    /// sent.
    pub(super) fn start(client: Client, partitions: u32, per_second: u64, most: u64) -> Self {
        let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, counted) = (Arc::clone(&stop), Arc::clone(&sent));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let options = ProducerOptions::default();
            let producer = client.producer(TOPIC, options).await?;
            let mut in_flight: VecDeque<Delivery> = VecDeque::new();
            let mut tick = tokio::time::interval(TICK);
            let mut credit = 0;
            while !stopped.load(Ordering::Relaxed) && counted.load(Ordering::Relaxed) < most {
                tick.tick().await;
                credit += per_second * 5;
                while credit >= 1_000 && counted.load(Ordering::Relaxed) < most {
                    credit -= 1_000;
                    let number = counted.fetch_add(1, Ordering::Relaxed);
                    let partition = u32::try_from(number % u64::from(partitions)).unwrap_or(0);
                    let mut record = ProducerRecord::new(format!("record {number:>20}"));
                    record.partition = Some(PartitionId::new(partition));
                    in_flight.push_back(producer.send(record).await?);
                    if in_flight.len() >= IN_FLIGHT_MAX
                        && let Some(first) = in_flight.pop_front()
                    {
                        first.await?;
                    }
                }
            }
            for delivery in in_flight {
                delivery.await?;
            }
            Ok(())
        });
        Self { stop, sent, task }
    }

    /// Waits until all records are acknowledged. Returns their number.
    pub(super) async fn finish(mut self) -> Outcome<u64> {
        self.task.join_next().await.ok_or("nothing was sent")???;
        Ok(self.sent.load(Ordering::Relaxed))
    }

    /// Stops sending, then continues like [`Self::finish`].
    pub(super) async fn stop(self) -> Outcome<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.finish().await
    }
}
