//! Finds the records of a conversation in fetched batches.

use std::ops::Range;

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_broker::limits::DECOMPRESSED_BYTES_MAX;
use duramen_queue::headers::{CAUSE, CONVERSATION, DEAD_SOURCE};
use duramen_record::{RecordView, split_batches};
use duramen_report::trace::TracedMessage;
use duramen_types::Offset;
use memchr::memmem::Finder;
use tokio::time::Instant;

use crate::limits;

const TYPE: &str = "type";
/// `VERSION-TRACE-SPAN-FLAGS`.
const TRACE_PARENT: &str = "traceparent";
/// The SDKs give a saga's timeouts the value `OFFSET/DUE`.
const TIMEOUT: &str = "duramen-timeout";

/// The id that is searched for.
pub(super) struct Wanted(Finder<'static>);

/// A record with the id.
pub(super) struct Match {
    pub(super) message: TracedMessage,
    pub(super) timeout: Option<Timeout>,
}

/// Identifies the timeout of a saga.
pub(super) struct Timeout {
    pub(super) key: Vec<u8>,
    pub(super) due: i64,
}

/// The result of examining one fetch.
pub(super) struct Examined {
    /// Their topics and partitions are not set.
    pub(super) matches: Vec<Match>,
    pub(super) next: Offset,
}

impl Wanted {
    pub(super) fn new(id: &str) -> Self {
        Self(Finder::new(id).into_owned())
    }

    /// Examines the records in a range, or those at its start if that takes long or finds too many.
    pub(super) fn examine(
        &self,
        entries: Vec<Bytes>,
        range: Range<Offset>,
    ) -> Result<Examined, BrokerError> {
        let started = Instant::now();
        let mut matches = Vec::new();
        for batch in entries.into_iter().flat_map(split_batches) {
            let batch = batch?;
            let payload = batch.payload(DECOMPRESSED_BYTES_MAX)?;
            // Few batches contain the id, and looking for it is much faster than parsing them.
            if self.0.find(&payload).is_some() {
                for record in batch.records(&payload) {
                    let record = record?;
                    if !range.contains(&record.offset) || !self.matches(&record) {
                        continue;
                    }
                    if matches.len() > limits::TRACE_MESSAGES {
                        return Ok(Examined { matches, next: record.offset });
                    }
                    matches.push(describe(&record));
                }
            }
            let next = batch.header().next_offset();
            let is_late = next > range.start && started.elapsed() >= limits::EXAMINE_TIME;
            if next >= range.end || is_late {
                return Ok(Examined { matches, next: next.min(range.end) });
            }
        }
        Ok(Examined { matches, next: range.end })
    }

    fn matches(&self, record: &RecordView<'_>) -> bool {
        let id = Some(self.0.needle());
        // A saga names a new conversation after the key, so this finds the record that began it.
        let conversation = header(record, CONVERSATION).or(record.key);
        let parent = header(record, TRACE_PARENT);
        let trace = parent.and_then(|it| it.split(|byte| *byte == b'-').nth(1));
        conversation == id || trace == id
    }
}

fn describe(record: &RecordView<'_>) -> Match {
    let dead_source = header(record, DEAD_SOURCE);
    let original = dead_source.and_then(|it| it.rsplit(|byte| *byte == b' ').next());
    let message = TracedMessage {
        offset: record.offset.get(),
        timestamp: record.timestamp.as_millis(),
        key: record.key.map(cut),
        kind: header(record, TYPE).map(cut),
        cause: header(record, CAUSE).or(original).map(cut),
        ..TracedMessage::default()
    };
    Match { message, timeout: timeout(record) }
}

fn timeout(record: &RecordView<'_>) -> Option<Timeout> {
    let mark = str::from_utf8(header(record, TIMEOUT)?).ok()?;
    let due = mark.split_once('/')?.1.parse().ok()?;
    let key = record.key.filter(|key| key.len() <= limits::TRACE_TEXT_BYTES)?;
    Some(Timeout { key: key.to_vec(), due })
}

fn header<'a>(record: &RecordView<'a>, name: &str) -> Option<&'a [u8]> {
    record.headers.clone().filter(|it| it.key == name.as_bytes()).last()?.value
}

pub(super) fn cut(bytes: &[u8]) -> String {
    match bytes.split_at_checked(limits::TRACE_TEXT_BYTES) {
        Some((start, [_, ..])) => format!("{}…", String::from_utf8_lossy(start)),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}
