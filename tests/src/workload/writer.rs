//! Sends records with a producer and records their outcomes.

use std::time::Duration;

use duramen_checker::{Fate, Key, Placed, Process};
use duramen_client::{
    ClientError, ErrorKind, PartitionId, Producer, ProducerRecord, RecordMetadata,
};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::content::content_of;
use super::recorder::{PendingSend, Recorder};

/// The SDK's result for one record.
pub(crate) type SendResult = Result<RecordMetadata, ClientError>;

/// Decides when and where a [`Writer`] sends records.
pub(crate) trait Schedule {
    /// Returns the delay before the next record, or `None` if the load has ended.
    fn next_pause(&mut self) -> Option<Duration>;

    /// Returns the partition of the next record.
    fn next_partition(&mut self) -> PartitionId;

    /// Receives the result for a record. Returns whether to continue with the same producer.
    fn on_result(&mut self, send: PendingSend, result: &SendResult) -> bool;
}

/// A producer whose sends are recorded.
pub(crate) struct Writer {
    pub(crate) producer: Producer,
    pub(crate) recorder: Recorder,
    pub(crate) process: Process,
    /// The key of the topic's partition 0. The other partitions have the following keys.
    pub(crate) first_key: Key,
    pub(crate) value_bytes: usize,
}

impl Writer {
    /// Sends records until the schedule ends, with at most `window` of them in flight. Then waits
    /// for all outcomes.
    pub(crate) async fn run(&self, window: usize, schedule: &mut impl Schedule) {
        let mut in_flight = FuturesUnordered::new();
        'sending: while let Some(pause) = schedule.next_pause() {
            let until = Instant::now() + pause;
            loop {
                let has_room = in_flight.len() < window;
                let (send, result) = tokio::select! {
                    biased;
                    Some(completed) = in_flight.next() => completed,
                    // Even an expired timer may wait for the next tick of the clock.
                    () = async {}, if has_room && pause.is_zero() => break,
                    () = sleep_until(until), if has_room => break,
                };
                if !schedule.on_result(send, &result) {
                    break 'sending;
                }
            }
            in_flight.push(self.send(schedule.next_partition()).await);
        }
        while let Some((send, result)) = in_flight.next().await {
            schedule.on_result(send, &result);
        }
    }

    /// Passes one record to the producer. The returned future waits for the outcome and records it.
    pub(crate) async fn send(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = (PendingSend, SendResult)> {
        let send = self.recorder.begin_send(self.process, self.first_key + partition.get());
        let record = ProducerRecord::new(content_of(send.value, self.value_bytes));
        let delivery = self.producer.send(record.partition(partition)).await;
        async move {
            let result = async { delivery?.await }.await;
            self.recorder.end_send(send, fate_of(&result));
            (send, result)
        }
    }
}

fn fate_of(result: &SendResult) -> Fate {
    match result {
        Ok(stored) => {
            let (offset, epoch) = (Some(stored.offset.get()), stored.leader_epoch.get());
            Fate::Acknowledged(Placed { offset, epoch })
        }
        Err(error) if error.kind() == ErrorKind::UnknownOutcome => Fate::Unknown,
        Err(_) => Fate::Failed,
    }
}
