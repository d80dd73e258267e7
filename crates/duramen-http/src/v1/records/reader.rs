//! Merges the partitions of a read into one stream of lines.
//!
//! A position is reported only after all matches before it, so a read that continues there repeats
//! and misses nothing.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use duramen_broker::{BrokerError, ErrorCode, Position};
use duramen_metadata::Topic;
use duramen_report::objects::ErrorJson;
use duramen_types::ErrorKind;
use futures::{StreamExt as _, stream};
use http::Response;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::cursor::{Cursor, FillError, Source};
use super::format::{Decoders, RecordJson, Size};
use super::search::Search;
use crate::limits;
use crate::v1::route::{Output, Reply, streamed};
use crate::v1::{ApiError, Context};

/// Output after which the reader waits for its client.
const CHUNK_BYTES: usize = 64 << 10;

/// Fetches of one read at the same time. Each may hold a megabyte.
const FETCHES_IN_PARALLEL: usize = 4;

/// When a read ends, and what it leaves out.
#[derive(Debug)]
pub(super) struct Stop {
    pub(super) follows: bool,
    pub(super) sample: Option<usize>,
    pub(super) records: Option<usize>,
    pub(super) time: Option<Duration>,
}

pub(in crate::v1) struct Reader {
    source: Arc<Source>,
    cursors: Vec<Cursor>,
    stop: Stop,
    pub(super) is_events: bool,
    pub(super) adds_partitions: bool,
    pub(super) held_back: u64,
    /// Whether the last fetch found no memory. The buffers are then sent before the next fetch,
    /// even if another partition has older records.
    must_drain: bool,
    started: Instant,
    /// When the ends were last looked up.
    polled: Instant,
    /// The sum of the positions, without the offsets that were examined.
    base: u64,
    matched: u64,
    skipped: u64,
    /// The last progress line, and its time.
    reported: (Progress, Instant),
    output: Vec<Bytes>,
}

/// A line that is not a record.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Status {
    Progress(Progress),
    /// The last line, unless the connection breaks.
    End {
        /// `end`, `limit`, `time` or `error`.
        reason: &'static str,
        #[serde(flatten)]
        progress: Progress,
        error: Option<ErrorJson>,
    },
}

/// Totals since the start of the request. Offsets without a record count as records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
struct Progress {
    examined: u64,
    /// The records that were sent.
    matched: u64,
    /// The records that `sample` left out, or that were deleted before they were read.
    skipped: u64,
    remaining: u64,
    /// Further offsets that cannot be read before an open transaction ends.
    held_back: u64,
    /// The partitions that a tail has not been able to read for five seconds, usually for lack of a
    /// leader. It keeps trying.
    unavailable: Vec<u32>,
    /// Where another read can continue.
    position: String,
}

impl Reader {
    pub(super) fn new(
        (context, _slot): (Context, Arc<()>),
        topic: Arc<Topic>,
        cursors: Vec<Cursor>,
        (search, size): (Search, Size),
        stop: Stop,
    ) -> Self {
        let (now, decoders) = (Instant::now(), Decoders::default());
        Self {
            source: Arc::new(Source { context, topic, search, size, decoders, _slot }),
            base: cursors.iter().map(|cursor| cursor.next).sum(),
            cursors,
            stop,
            is_events: false,
            adds_partitions: false,
            held_back: 0,
            must_drain: false,
            started: now,
            polled: now,
            matched: 0,
            skipped: 0,
            reported: (Progress::default(), now),
            output: Vec::new(),
        }
    }

    /// Returns the next output, and the reader unless it has ended.
    async fn step(mut self) -> (Vec<Bytes>, Option<Self>) {
        let (reason, error) = match Box::pin(self.advance()).await {
            Ok(None) => {
                let (progress, waited) = (self.progress(), self.reported.1.elapsed());
                let is_news = progress != self.reported.0 && waited >= limits::BURST_INTERVAL;
                if is_news || waited >= limits::IDLE_INTERVAL {
                    self.reported = (progress.clone(), Instant::now());
                    self.send_status("progress", &Status::Progress(progress));
                }
                return (std::mem::take(&mut self.output), Some(self));
            }
            Ok(Some(reason)) => (reason, None),
            Err(error) => ("error", Some(error.body)),
        };
        self.send_status("end", &Status::End { reason, progress: self.progress(), error });
        (self.output, None)
    }

    /// Reads for about one burst. Returns the reason if the read has ended.
    async fn advance(&mut self) -> Reply<Option<&'static str>> {
        let is_idle = self.first().is_none();
        // The backlog of other partitions must not delay the retry of a failed one.
        let is_retry_due = self.polled.elapsed() >= limits::BURST_INTERVAL
            && self.cursors.iter().any(|it| it.unavailable_since.is_some() && it.next >= it.end);
        if self.stop.follows && (is_idle || is_retry_due || self.stop.sample.is_some()) {
            sleep_until(self.polled + limits::BURST_INTERVAL).await;
            self.poll_ends().await?;
        }
        let mut sample = VecDeque::new();
        let merged = self.merge(&mut sample).await;
        self.matched += sample.len() as u64;
        // The position is already after these records, so their events have no ids.
        sample.into_iter().for_each(|line| self.send(String::new(), line));
        merged
    }

    async fn merge(&mut self, sample: &mut VecDeque<Bytes>) -> Reply<Option<&'static str>> {
        let (pause, mut bytes) = (Instant::now() + limits::BURST_INTERVAL, 0);
        loop {
            let first = self.first();
            if first.is_none() && !self.stop.follows {
                return Ok(Some("end"));
            } else if self.stop.records.is_some_and(|most| self.matched >= most as u64) {
                return Ok(Some("limit"));
            } else if self.stop.time.is_some_and(|most| self.started.elapsed() >= most) {
                return Ok(Some("time"));
            }
            let Some(first) = first.filter(|_| bytes < CHUNK_BYTES) else { return Ok(None) };
            match (self.cursors[first].buffer.pop_front(), self.stop.sample) {
                (None, _) if Instant::now() >= pause => return Ok(None),
                (None, _) => self.fetch().await?,
                (Some(found), Some(most)) => {
                    sample.push_back(found.line);
                    self.skipped +=
                        sample.drain(..sample.len().saturating_sub(most)).count() as u64;
                }
                (Some(found), None) => {
                    (bytes, self.matched) = (bytes + found.line.len(), self.matched + 1);
                    let id = if self.is_events {
                        format!("id: {}\n", self.position())
                    } else {
                        String::new()
                    };
                    self.send(id, found.line);
                }
            }
        }
    }

    fn first(&self) -> Option<usize> {
        let ranks = self.cursors.iter().enumerate().filter_map(|(at, it)| Some((it.rank()?, at)));
        let is_deferred = |needs_fetch: bool| self.must_drain && needs_fetch;
        ranks.min_by_key(|&(rank, _)| (is_deferred(rank.1), rank)).map(|(_, at)| at)
    }

    /// Looks for new records and partitions. This also notices a withdrawn permission.
    async fn poll_ends(&mut self) -> Reply<()> {
        self.polled = Instant::now();
        let Source { context, topic, search, .. } = &*self.source;
        let current = super::open_topic(context)?;
        if self.adds_partitions && current.id == topic.id {
            let added = context.select(&current, None)?.into_iter().skip(self.cursors.len());
            self.cursors.extend(added.take(1).map(|partition| Cursor::new(partition, 0, 0)));
            if self.cursors.len() > limits::READ_PARTITIONS_MAX {
                self.cursors.pop();
                return Err(ApiError::invalid(
                    "the topic now has too many partitions for one read",
                ));
            }
        }
        let partitions: Vec<_> = self.cursors.iter().map(|cursor| cursor.partition).collect();
        let found = context.locate_now(topic, &partitions, Position::First).await?;
        self.held_back = found
            .values()
            .map(|it| it.high_watermark.saturating_sub(it.end))
            .fold(0, u64::saturating_add);
        let newest = self.stop.sample.filter(|_| !search.is_selective());
        for cursor in &mut self.cursors {
            cursor.set_end(found.get(&cursor.partition).map(|it| it.end));
            if let Some(count) = newest.filter(|_| cursor.buffer.is_empty()) {
                let jump = cursor.end.saturating_sub(count as u64).saturating_sub(cursor.next);
                cursor.next += jump;
                (self.base, self.skipped) = (self.base + jump, self.skipped + jump);
            }
        }
        Ok(())
    }

    /// Fills the buffers of some partitions, beginning with the one that delays the merge.
    async fn fetch(&mut self) -> Reply<()> {
        let left = self.stop.records.map(|most| (most as u64).saturating_sub(self.matched));
        let room = (left.unwrap_or(u64::MAX), limits::READ_BUFFER_BYTES / self.cursors.len());
        let mut empty: Vec<_> = self.cursors.iter_mut().filter(|it| it.needs_fetch()).collect();
        empty.sort_by_key(|cursor| cursor.time);
        empty.truncate(FETCHES_IN_PARALLEL);
        let fills: Vec<_> = empty.iter_mut().map(|cursor| self.source.fill(cursor, room)).collect();
        let started = Instant::now();
        let results = futures::future::join_all(fills).await;
        let mut delay = Duration::ZERO;
        self.must_drain = false;
        for (cursor, result) in empty.into_iter().zip(results) {
            let error = match result {
                Ok(()) => continue,
                Err(FillError::Broker(error)) => error,
                Err(FillError::NoSchema) => {
                    let text = "the filter needs a schema that is currently not available";
                    return Err(ApiError::new(ErrorCode::Unavailable, text));
                }
            };
            // A tail retries for a while, but unreadable records must not look like an idle topic.
            if matches!(error, BrokerError::Tier { .. })
                && cursor.unreadable_since.get_or_insert_with(Instant::now).elapsed()
                    >= limits::LEADER_WAIT
            {
                return Err(error.into());
            }
            match error {
                BrokerError::OffsetOutOfRange { log_start_offset: first, .. }
                    if first.get() > cursor.next =>
                {
                    let jump = first.get() - std::mem::replace(&mut cursor.next, first.get());
                    (self.base, self.skipped) = (self.base + jump, self.skipped + jump);
                }
                BrokerError::Throttled(_) => delay = limits::BURST_INTERVAL,
                // The next poll of the ends retries the partition.
                _ if self.stop.follows && error.kind() == ErrorKind::Retry => {
                    cursor.end = cursor.next;
                    cursor.unavailable_since.get_or_insert(started);
                }
                BrokerError::NoLeader | BrokerError::UnknownOutcome
                    if cursor.unreadable_since.get_or_insert(started).elapsed()
                        < limits::LEADER_WAIT =>
                {
                    delay = limits::LEADER_RETRY;
                }
                BrokerError::NoLeader | BrokerError::UnknownOutcome => {
                    let name = format!("{}/{}", self.source.topic.name, cursor.partition);
                    let text = format!("could not read {name}: no leader has answered");
                    return Err(ApiError::new(ErrorCode::Unavailable, text));
                }
                BrokerError::Overloaded => self.must_drain = true,
                _ => return Err(error.into()),
            }
        }
        if self.must_drain && self.cursors.iter().all(|cursor| cursor.buffer.is_empty()) {
            return Err(BrokerError::Overloaded.into());
        }
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    fn position(&self) -> String {
        let pairs = self.cursors.iter().map(|it| format!("{}:{}", it.partition, it.position()));
        duramen_report::numbers::list(pairs)
    }

    fn progress(&self) -> Progress {
        let unavailable = self.cursors.iter().filter(|it| it.is_unavailable());
        Progress {
            examined: self
                .cursors
                .iter()
                .map(Cursor::position)
                .sum::<u64>()
                .saturating_sub(self.base),
            matched: self.matched,
            skipped: self.skipped,
            remaining: self.cursors.iter().map(|it| it.end.saturating_sub(it.position())).sum(),
            held_back: self.held_back,
            unavailable: unavailable.map(|it| it.partition).collect(),
            position: self.position(),
        }
    }

    fn send_status(&mut self, event: &str, status: &Status) {
        let line = serde_json::to_string(status).unwrap_or_default() + "\n";
        self.send(format!("event: {event}\nid: {}\n", self.position()), line.into());
    }

    /// Adds a line to the output. Only a server-sent event has `fields`.
    fn send(&mut self, fields: String, line: Bytes) {
        if self.is_events {
            self.output.extend([(fields + "data: ").into(), line, "\n".into()]);
        } else {
            self.output.push(line);
        }
    }
}

impl Output for Reader {
    fn respond(self, _: &Context) -> Reply<Response<Body>> {
        let kind = if self.is_events { "text/event-stream" } else { "application/x-ndjson" };
        // A step runs to its end before its output is offered, so a stalled client holds no thread.
        let steps =
            stream::unfold(Some(self), async |reader: Option<Self>| Some(reader?.step().await));
        Ok(streamed(kind, Body::from_stream(steps.flat_map(stream::iter).map(Ok::<_, Infallible>))))
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        let kinds = [generator.subschema_for::<RecordJson>(), generator.subschema_for::<Status>()];
        let line = json!({"schema": {"description": "Each line, or the data of each event", "oneOf": kinds}});
        json!({"application/x-ndjson": line, "text/event-stream": line})
    }
}
