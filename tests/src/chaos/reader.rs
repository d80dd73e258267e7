//! Consumers that read during a run.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Client, Consumer, ConsumerOptions, Offset, PartitionId, Start};
use tokio::sync::watch;

use crate::workload::Reader;

/// Delay before another attempt to create a consumer.
const RETRY: Duration = Duration::from_millis(50);

/// How long a poll waits for its first record.
const POLL: Duration = Duration::from_millis(200);

/// Maximum number of batches per poll.
const BATCHES_MAX: usize = 16;

/// Number of polls between two jumps back.
const POLLS_BETWEEN_JUMPS: u32 = 50;

/// Number of records to jump back: several segments, but not so many that the reader never reaches
/// new records.
const JUMP_RECORDS: u64 = 3_000;

/// A consumer of all partitions.
pub(super) struct LiveReader {
    pub(super) reader: Reader,
    pub(super) partitions: u32,
    pub(super) stop: watch::Receiver<bool>,
    /// Whether it occasionally jumps back in a partition.
    pub(super) jumps: bool,
}

impl LiveReader {
    /// Reads from the first record on until it is stopped.
    pub(super) async fn run(self, client: Client, topic: String) {
        let mut positions = BTreeMap::new();
        self.reader.record_assign((0..self.partitions).map(PartitionId::new), true);
        while !*self.stop.borrow() {
            let mut options = ConsumerOptions::default().start(Start::First);
            for (partition, offset) in &positions {
                options = options.start_partition(*partition, Start::Offset(Offset::new(*offset)));
            }
            match client.consumer(&topic, options).await {
                Ok(consumer) => self.read(consumer, &mut positions).await,
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
    }

    async fn read(&self, mut consumer: Consumer, positions: &mut BTreeMap<PartitionId, u64>) {
        let mut polls = 0;
        while !*self.stop.borrow() {
            let (batches, end) = self.reader.poll(&mut consumer, POLL, BATCHES_MAX).await;
            for batch in &batches {
                positions
                    .extend(batch.views().map(|view| (batch.partition(), view.offset.get() + 1)));
            }
            if end.is_some() {
                return;
            }
            polls += 1;
            if self.jumps && polls % POLLS_BETWEEN_JUMPS == 0 {
                let partition = PartitionId::new(polls / POLLS_BETWEEN_JUMPS % self.partitions);
                let back =
                    positions.get(&partition).map_or(0, |at| at.saturating_sub(JUMP_RECORDS));
                if consumer.seek(partition, Start::Offset(Offset::new(back))).await.is_err() {
                    return;
                }
                positions.insert(partition, back);
                self.reader.record_seek(partition);
            }
        }
    }
}
