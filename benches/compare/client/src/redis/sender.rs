//! A producer that counts the outcomes of its records.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisResult};
use tokio::task::unconstrained;

use super::{VALUE, stream};
use crate::report::{Tally, Window};
use crate::tracker::SendTracker;
use crate::{Error, Load};

/// Sends pipelines as fast as the limit of records in flight allows.
pub(super) struct Sender {
    connection: MultiplexedConnection,
    keys: Vec<String>,
    /// Number of records per pipeline.
    most: usize,
    is_transactional: bool,
    next: Batch,
    /// Includes records that wait for their pipeline to fill up.
    tracker: Arc<SendTracker>,
}

/// A pipeline of records.
struct Batch {
    pipeline: Pipeline,
    /// When each record was added.
    taken: Vec<Instant>,
}

impl Sender {
    /// Creates a sender with `records` per pipeline, limited by the number of records in flight.
    pub(super) fn new(
        connection: MultiplexedConnection,
        load: &Load,
        records: usize,
        window: Window,
    ) -> Result<Self, Error> {
        let most = records.min(usize::try_from(load.in_flight)?);
        // A transaction has no advantage for a single record.
        let is_transactional = load.transactions && most > 1;
        let next = Batch::new(most, is_transactional);
        let keys = (0..load.partitions).map(stream).collect();
        let tracker = SendTracker::new(load, window)?;
        Ok(Self { connection, keys, most, is_transactional, next, tracker })
    }

    /// Sends a record. Waits while too many are in flight.
    pub(super) async fn send(&mut self, number: u64, value: Bytes) {
        self.tracker.begin().await;
        let partitions = u64::try_from(self.keys.len()).unwrap_or(1);
        let partition = usize::try_from(number % partitions).unwrap_or(0);
        self.next.add(&self.keys[partition], &value);
        if self.next.taken.len() >= self.most {
            self.flush();
        }
    }

    /// Sends the current pipeline.
    fn flush(&mut self) {
        let next = Batch::new(self.most, self.is_transactional);
        let batch = std::mem::replace(&mut self.next, next);
        if batch.taken.is_empty() {
            return;
        }
        let settling = settle(self.tracker.clone(), self.connection.clone(), batch);
        let mut settling = Box::pin(unconstrained(settling));
        // The first poll adds the pipeline to the connection's queue, which preserves the order.
        if (&mut settling).now_or_never().is_none() {
            tokio::spawn(settling);
        }
    }

    pub(super) fn tracker(&self) -> Arc<SendTracker> {
        self.tracker.clone()
    }

    /// Sends the current pipeline and waits for the records in flight. See [`SendTracker::finish`].
    pub(super) async fn finish(mut self) -> (Tally, u64) {
        self.flush();
        self.tracker.finish().await
    }
}

impl Batch {
    fn new(records: usize, is_transactional: bool) -> Self {
        let mut pipeline = Pipeline::with_capacity(records);
        if is_transactional {
            pipeline.atomic();
        }
        // Return a separate result for each record.
        pipeline.ignore_errors();
        Self { pipeline, taken: Vec::with_capacity(records) }
    }

    fn add(&mut self, key: &str, value: &Bytes) {
        self.taken.push(Instant::now());
        self.pipeline.cmd("XADD").arg(key).arg("*").arg(VALUE).arg(&value[..]);
    }
}

/// Sends a pipeline and counts its results.
async fn settle(tracker: Arc<SendTracker>, mut connection: MultiplexedConnection, batch: Batch) {
    let answers: RedisResult<Vec<RedisResult<()>>> =
        batch.pipeline.query_async(&mut connection).await;
    let now = Instant::now();
    let took = |taken: &Instant| now.duration_since(*taken);
    let failed = |error: String| tracker.end(batch.taken.iter().map(|_| Err(error.clone())));
    match answers {
        Ok(answers) if answers.len() == batch.taken.len() => {
            let pairs = answers.into_iter().zip(&batch.taken);
            tracker.end(pairs.map(|(answer, taken)| {
                answer.map(|()| took(taken)).map_err(|error| error.to_string())
            }));
        }
        Ok(_) => failed("the number of responses differs from the number of records".to_owned()),
        Err(error) => failed(error.to_string()),
    }
}
