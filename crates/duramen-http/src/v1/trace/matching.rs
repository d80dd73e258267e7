//! Decides which records belong to a conversation.

use std::ops::Range;

use bytes::Bytes;
use duramen_broker::limits::DECOMPRESSED_BYTES_MAX;
use duramen_broker::{BrokerError, PlainRecord};
use duramen_queue::headers::{CAUSE, CONVERSATION, DEAD_SOURCE, DELAY, TRACE_PARENT};
use duramen_record::split_batches;
use duramen_report::trace::TracedMessage;
use duramen_types::{Offset, Timestamp};
use memchr::memmem::Finder;
use tokio::time::Instant;

use crate::limits;

const TYPE: &str = "type";
/// The SDKs give a saga's timeouts the value `OFFSET/DUE`.
const TIMEOUT: &str = "duramen-timeout";

/// The records that are searched for.
pub(super) struct Wanted {
    id: Finder<'static>,
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
}

/// A record with the id. Its topic and partition are set later.
pub(super) struct Match {
    pub(super) message: TracedMessage,
    pub(super) timer: Option<Timer>,
}

/// The delayed message for a saga's timeout. When it is due, the saga sends the timeout to itself.
pub(super) struct Timer {
    pub(super) key: Vec<u8>,
    pub(super) due: i64,
}

/// The result of examining one fetch.
pub(super) struct Examined {
    pub(super) matches: Vec<Match>,
    pub(super) next: Offset,
}

impl Wanted {
    pub(super) fn new(id: &str, since: Option<Timestamp>, until: Option<Timestamp>) -> Self {
        Self { id: Finder::new(id).into_owned(), since, until }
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
            if self.id.find(&payload).is_some() {
                for record in batch.records(&payload) {
                    let record = record?;
                    if !range.contains(&record.offset) {
                        continue;
                    }
                    if matches.len() > limits::TRACE_MESSAGES {
                        return Ok(Examined { matches, next: record.offset });
                    }
                    let header = |name: &str| {
                        record.headers.clone().filter(|it| it.key == name.as_bytes()).last()?.value
                    };
                    matches.extend(self.test(record.offset, record.timestamp, record.key, &header));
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

    pub(super) fn examine_one(&self, record: &PlainRecord) -> Option<Match> {
        let header = |name: &str| record.header(name).map(|value| &value[..]);
        self.test(record.offset, record.timestamp, record.key.as_deref(), &header)
    }

    fn test<'a>(
        &self,
        offset: Offset,
        time: Timestamp,
        key: Option<&'a [u8]>,
        header: &impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Option<Match> {
        let id = Some(self.id.needle());
        let conversation = header(CONVERSATION);
        // The value is `VERSION-TRACE-SPAN-FLAGS`.
        let trace = header(TRACE_PARENT).and_then(|it| it.split(|byte| *byte == b'-').nth(1));
        let is_in_time = Some(time) >= self.since && self.until.is_none_or(|until| time < until);
        if !is_in_time || ![conversation, trace, key].contains(&id) {
            return None;
        }
        let original = header(DEAD_SOURCE).and_then(|it| it.rsplit(|byte| *byte == b' ').next());
        let message = TracedMessage {
            offset: offset.get(),
            timestamp: time.as_millis(),
            key: key.map(cut),
            kind: header(TYPE).map(cut),
            conversation: conversation.map(cut),
            cause: header(CAUSE).or(original).map(cut),
            ..TracedMessage::default()
        };
        let mark = header(DELAY).and(header(TIMEOUT));
        Some(Match { message, timer: key.zip(mark).and_then(|(key, mark)| timer(key, mark)) })
    }
}

fn timer(key: &[u8], mark: &[u8]) -> Option<Timer> {
    let due = str::from_utf8(mark).ok()?.split_once('/')?.1.parse().ok()?;
    (key.len() <= limits::TRACE_TEXT_BYTES).then(|| Timer { key: key.to_vec(), due })
}

pub(super) fn cut(bytes: &[u8]) -> String {
    match bytes.split_at_checked(limits::TRACE_TEXT_BYTES) {
        Some((start, [_, ..])) => format!("{}…", String::from_utf8_lossy(start)),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}
