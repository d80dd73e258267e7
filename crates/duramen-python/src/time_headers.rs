//! The headers that delay a message or let it expire. A queue would ignore a value that it cannot
//! read, and deliver the message at once.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use duramen_client::{Client, ClientError, ProducerRecord, RecordHeader};
use duramen_env::panics::lock;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// As milliseconds, these times are in 1970. As seconds, they are from 2001 to 2286.
const UNIX_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the rule that a header of the record violates, if any.
fn violation(record: &ProducerRecord) -> Option<&'static str> {
    record.headers.iter().find_map(violation_of)
}

fn violation_of(header: &RecordHeader) -> Option<&'static str> {
    let rule = match header.key.as_str() {
        "delay" => "`delay` must be whole milliseconds; use the argument delay instead",
        "ttl" => "`ttl` must be whole milliseconds; use the argument ttl instead",
        "deliver-at" => {
            "`deliver-at` must be whole milliseconds since 1970; use the argument deliver_at instead"
        }
        _ => return None,
    };
    let text = std::str::from_utf8(header.value.as_deref()?).unwrap_or_default();
    let Ok(number) = text.trim().parse::<i64>() else { return Some(rule) };
    let is_seconds = header.key == "deliver-at" && UNIX_SECONDS.contains(&number);
    is_seconds.then_some(rule)
}

/// Refuses such records for topics with a queue. Elsewhere, the headers belong to the program.
pub(crate) struct TimeHeaderCheck {
    client: Client,
    /// The topics that have a queue, and when they were looked up.
    queued: Mutex<Option<(BTreeSet<String>, Instant)>>,
    /// Keeps the order of the records that wait for a lookup, and of those behind them.
    turn: Semaphore,
}

impl TimeHeaderCheck {
    pub(crate) fn new(client: &Client) -> Self {
        Self { client: client.clone(), queued: Mutex::default(), turn: Semaphore::new(1) }
    }

    /// Whether [`check`](Self::check) would pass the record without waiting.
    pub(crate) fn passes(&self, record: &ProducerRecord) -> bool {
        violation(record).is_none() && self.turn.available_permits() > 0
    }

    pub(crate) async fn check(
        &self,
        topic: &str,
        record: &ProducerRecord,
    ) -> Result<(), ClientError> {
        if self.passes(record) {
            return Ok(());
        }
        // The holder may be a call that this one has interrupted, from a signal or the log.
        let _turn = timeout(2 * LOOKUP_TIMEOUT, self.turn.acquire()).await;
        let Some(rule) = violation(record) else { return Ok(()) };
        if Box::pin(self.has_queue(topic)).await {
            return Err(ClientError::InvalidOption { option: "headers", rule });
        }
        Ok(())
    }

    async fn has_queue(&self, topic: &str) -> bool {
        let is_fresh =
            lock(&self.queued).as_ref().is_some_and(|it| it.1.elapsed() < LOOKUP_INTERVAL);
        if !is_fresh {
            let listed = timeout(LOOKUP_TIMEOUT, self.client.list_queues()).await;
            let mut queued = lock(&self.queued);
            // An outage must not fail a record that the producer would buffer.
            let mut topics = queued.take().map(|(topics, _)| topics).unwrap_or_default();
            if let Ok(Ok(queues)) = listed {
                topics = queues.into_iter().flat_map(|it| it.topics).map(|it| it.topic).collect();
            }
            *queued = Some((topics, Instant::now()));
        }
        lock(&self.queued).as_ref().is_some_and(|(topics, _)| topics.contains(topic))
    }
}
