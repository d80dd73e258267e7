//! The progress of a read in one partition, and the fetch that fills its buffer.
//!
//! Position ≤ `next`. The buffer holds the matches between the two.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use duramen_broker::{BrokerError, PlainRecords};
use duramen_metadata::Topic;
use duramen_net::charged;
use duramen_net::limits::UNCOUNTED_BYTES;
use tokio::time::Instant;

use super::format::{Decoders, Known, RecordJson, Size};
use super::scan::{self, SEARCH_FETCH_BYTES};
use super::search::Search;
use crate::limits;
use crate::v1::Context;

pub(super) struct Cursor {
    pub(super) partition: u32,
    /// The next offset to fetch, and the offset at which to stop.
    pub(super) next: u64,
    pub(super) end: u64,
    /// The time of the last examined record. It stands for that of the next match.
    pub(super) time: i64,
    pub(super) buffer: VecDeque<Match>,
    /// Since when the next record cannot be read, for lack of a leader or from the tier.
    pub(super) unreadable_since: Option<Instant>,
    /// Since when a tail has failed to find or read the partition's new records.
    pub(super) unavailable_since: Option<Instant>,
}

pub(super) struct Match {
    offset: u64,
    pub(super) time: i64,
    pub(super) line: Bytes,
}

/// Why a buffer was not filled.
pub(super) enum FillError {
    Broker(BrokerError),
    /// The filter needs the value of the next record, and its schema is unavailable.
    NoSchema,
}

impl From<BrokerError> for FillError {
    fn from(error: BrokerError) -> Self {
        Self::Broker(error)
    }
}

/// What all partitions of a read share.
pub(super) struct Source {
    pub(super) context: Context,
    pub(super) topic: Arc<Topic>,
    pub(super) search: Search,
    pub(super) size: Size,
    pub(super) decoders: Decoders,
    pub(super) _slot: Arc<()>,
}

impl Cursor {
    pub(super) const fn new(partition: u32, next: u64, end: u64) -> Self {
        Self {
            partition,
            next,
            end,
            time: i64::MIN,
            buffer: VecDeque::new(),
            unreadable_since: None,
            unavailable_since: None,
        }
    }

    pub(super) fn position(&self) -> u64 {
        self.buffer.front().map_or(self.next, |found| found.offset)
    }

    pub(super) fn needs_fetch(&self) -> bool {
        self.buffer.is_empty() && self.next < self.end
    }

    /// Whether a tail has not been able to read the partition for longer than an election takes.
    pub(super) fn is_unavailable(&self) -> bool {
        self.unavailable_since.is_some_and(|since| since.elapsed() >= limits::LEADER_WAIT)
    }

    /// Notes the end that the leader has reported to a tail, if there is a leader.
    pub(super) fn set_end(&mut self, end: Option<u64>) {
        let Some(end) = end else {
            self.unavailable_since.get_or_insert_with(Instant::now);
            return;
        };
        self.end = end;
        // Otherwise, the next fetch decides.
        if end <= self.next {
            self.unavailable_since = None;
        }
    }

    /// Orders the partitions by their next match. Returns `None` at the end.
    pub(super) fn rank(&self) -> Option<(i64, bool)> {
        self.buffer
            .front()
            .map(|it| (it.time, false))
            .or(self.needs_fetch().then_some((self.time, true)))
    }
}

impl Source {
    /// Fetches once, and keeps at most `room` matches and about as many bytes.
    pub(super) async fn fill(
        self: &Arc<Self>,
        cursor: &mut Cursor,
        room: (u64, usize),
    ) -> Result<(), FillError> {
        let bytes = if self.search.is_selective() {
            SEARCH_FETCH_BYTES
        } else {
            room.1.min(SEARCH_FETCH_BYTES)
        };
        let place = (&*self.topic, cursor.partition);
        let (plain, thread) = scan::fetch(&self.context, place, cursor.next, bytes).await?;
        if plain.next_offset.get() <= cursor.next {
            // A new leader may show less than the old one for a moment.
            return Err(BrokerError::NoLeader.into());
        }
        let known = self.decoders.load(&self.context, &plain.records).await;
        let (source, mut filled) =
            (Arc::clone(self), Cursor::new(cursor.partition, cursor.next, cursor.end));
        filled.time = cursor.time;
        *cursor = thread.run(move || source.examine(filled, &plain, &known, room)).await?;
        Ok(())
    }

    fn examine(
        &self,
        mut cursor: Cursor,
        plain: &PlainRecords,
        known: &Known,
        (records_max, bytes_max): (u64, usize),
    ) -> Result<Cursor, FillError> {
        let (mut text, mut matches) = (Vec::new(), Vec::new());
        cursor.next = plain.next_offset.get().min(cursor.end);
        let started = Instant::now();
        let records = plain.records.iter().take_while(|record| record.offset.get() < cursor.end);
        for (examined, record) in records.enumerate() {
            let is_full = text.len() >= bytes_max || matches.len() as u64 >= records_max;
            let is_late = examined > 0 && started.elapsed() >= limits::EXAMINE_TIME;
            let verdict =
                if is_full || is_late { None } else { self.search.matches(record, known) };
            let Some(is_match) = verdict else {
                if examined == 0 && !is_full {
                    return Err(FillError::NoSchema);
                }
                cursor.next = record.offset.get();
                break;
            };
            cursor.time = record.timestamp.as_millis();
            if is_match {
                let json =
                    RecordJson::new((&self.topic.name, cursor.partition), record, known, self.size);
                let start = text.len();
                serde_json::to_writer(&mut text, &json).expect("strings and numbers are JSON");
                text.push(b'\n');
                matches.push((record.offset.get(), cursor.time, start..text.len()));
            }
        }
        text.shrink_to_fit();
        // A read has many buffers, so the small ones count too.
        let counted = if text.is_empty() { 0 } else { text.len().max(UNCOUNTED_BYTES + 1) };
        let charge = self.context.account.take_now(counted).ok_or(BrokerError::Overloaded)?;
        let text = charged(text.into(), charge);
        let lines = matches.into_iter().map(|(offset, time, at)| Match {
            offset,
            time,
            line: text.slice(at),
        });
        Ok(Cursor { buffer: lines.collect(), ..cursor })
    }
}
