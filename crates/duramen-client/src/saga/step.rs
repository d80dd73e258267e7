//! What the handler of a saga gets, and what it decides.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{Offset, PartitionId, Timestamp};

use crate::{ConsumerRecord, ProducerRecord};

/// One message of a [`Saga`](crate::Saga), with the state of its key. All changes take effect together
/// after the handler has succeeded.
#[derive(Debug)]
#[non_exhaustive]
pub struct SagaStep<S> {
    /// The message or the timeout.
    pub record: ConsumerRecord,
    /// `None` before the saga has started and after it has completed. It is stored as JSON.
    pub state: Option<S>,
    /// The records to send, with their topics.
    pub outputs: Vec<(String, ProducerRecord)>,
    /// The timeouts that this step sets, or cancels with `None`.
    pub timeouts: BTreeMap<String, Option<Duration>>,
    /// Whether [`complete`](Self::complete) was called.
    pub is_complete: bool,
}

impl<S> SagaStep<S> {
    /// Creates a step for the test of a handler.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>, state: Option<S>) -> Self {
        let record = ConsumerRecord {
            topic: "saga".into(),
            partition: PartitionId::ZERO,
            offset: Offset::ZERO,
            timestamp: Timestamp::from_millis(0),
            key: Some(key.into()),
            value: Some(value.into()),
            headers: Vec::new(),
        };
        Self::of(record, state)
    }

    pub(super) const fn of(record: ConsumerRecord, state: Option<S>) -> Self {
        Self { record, state, outputs: Vec::new(), timeouts: BTreeMap::new(), is_complete: false }
    }

    /// Sends a record with the header `type`. Without a key, it gets that of the saga.
    pub fn send(&mut self, topic: impl Into<String>, kind: &str, mut record: ProducerRecord) {
        if record.key.is_none() {
            record.key.clone_from(&self.record.key);
        }
        // A saga would ignore the record, as a canceled timeout.
        record.headers.retain(|it| it.key != super::TIMEOUT);
        self.outputs.push((topic.into(), record.header(super::TYPE, kind.to_owned())));
    }

    /// Calls the handler `name` after a delay. It replaces a pending timeout with that name.
    pub fn set_timeout(&mut self, name: impl Into<String>, delay: Duration) {
        self.timeouts.insert(name.into(), Some(delay));
    }

    /// Cancels a timeout, if it is pending.
    pub fn cancel_timeout(&mut self, name: impl Into<String>) {
        self.timeouts.insert(name.into(), None);
    }

    /// Frees the state and cancels all timeouts. The outputs are still sent.
    pub fn complete(&mut self) {
        self.state = None;
        self.timeouts.clear();
        self.is_complete = true;
    }
}
