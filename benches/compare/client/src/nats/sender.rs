//! A producer that counts the outcomes of its records.
//!
//! JetStream acknowledges a record with a message to the record's reply subject. The library's own
//! `publish` creates an inbox, a channel and a timer for each record, which would dominate the
//! measurement. This sender uses one subscription for all acknowledgements and is otherwise the
//! same on the wire.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_nats::{Client, Message, Subject, Subscriber};
use bytes::Bytes;
use futures::StreamExt;
use tokio::task::JoinHandle;

use super::stream;
use crate::report::{Tally, Window};
use crate::tracker::SendTracker;
use crate::{Error, Load};

/// Sends as fast as the limit of records in flight allows.
pub(super) struct Sender {
    client: Client,
    /// The reference point for all times.
    start: Instant,
    /// The prefix of all reply subjects. The record's time follows it.
    inbox: String,
    subjects: Vec<Subject>,
    tracker: Arc<SendTracker>,
    tallying: JoinHandle<()>,
}

impl Sender {
    pub(super) async fn new(client: Client, load: &Load, window: Window) -> Result<Self, Error> {
        let inbox = client.new_inbox();
        let acknowledgements = client.subscribe(format!("{inbox}.*")).await?;
        let start = Instant::now();
        let tracker = SendTracker::new(load, window)?;
        let prefix = inbox.len() + 1;
        let tallying = tokio::spawn(tally(tracker.clone(), acknowledgements, prefix, start));
        let subjects = (0..load.partitions).map(|partition| stream(partition).into()).collect();
        Ok(Self { client, start, inbox, subjects, tracker, tallying })
    }

    /// Sends a record. Waits while too many are in flight.
    pub(super) async fn send(&self, number: u64, value: Bytes) {
        self.tracker.begin().await;
        let partitions = u64::try_from(self.subjects.len()).unwrap_or(1);
        let partition = usize::try_from(number % partitions).unwrap_or(0);
        let sent = self.start.elapsed().as_micros();
        let reply = format!("{}.{sent}", self.inbox);
        let subject = self.subjects[partition].clone();
        if let Err(error) = self.client.publish_with_reply(subject, reply, value).await {
            self.tracker.end([Err(error.to_string())]);
        }
    }

    pub(super) fn tracker(&self) -> Arc<SendTracker> {
        self.tracker.clone()
    }

    /// Waits for the records in flight. See [`SendTracker::finish`].
    pub(super) async fn finish(self) -> (Tally, u64) {
        let counted = self.tracker.finish().await;
        self.tallying.abort();
        counted
    }
}

/// Counts the acknowledgements.
async fn tally(tracker: Arc<SendTracker>, mut answers: Subscriber, prefix: usize, start: Instant) {
    while let Some(message) = answers.next().await {
        let result = match sent_at(&message, prefix) {
            Some(sent) => Ok(start.elapsed().saturating_sub(sent)),
            None => {
                let answer = String::from_utf8_lossy(&message.payload);
                Err(format!("{:?} {answer}", message.status))
            }
        };
        tracker.end([result]);
    }
}

/// Returns when the acknowledged record was sent, or `None` if it was rejected.
fn sent_at(message: &Message, prefix: usize) -> Option<Duration> {
    let is_stored = message.status.is_none()
        && message.payload.starts_with(b"{\"stream\":")
        && !message.payload.windows(8).any(|part| part == b"\"error\":");
    let micros = message.subject.get(prefix..)?.parse().ok()?;
    is_stored.then(|| Duration::from_micros(micros))
}
