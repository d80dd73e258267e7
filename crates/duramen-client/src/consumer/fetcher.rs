//! Fetches the records of one partition with a stream from its leader, or from a follower that the
//! leader names. If the stream ends, a new one is opened.
//!
//! `next` is the offset after the last queued record. Every stream starts there, so no record is
//! skipped or repeated. More credit is granted as the consumer reads data. A new stream starts with
//! a credit for the free space in the buffer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use duramen_env::panics::lock;
use duramen_proto::v1::{self, ErrorCode, fetch_response};
use duramen_record::{BatchError, split_batches};
use duramen_types::Offset;
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

use super::options::OutOfRange;
use super::slot::{Session, Slot, Wanted};
use crate::cluster::{Cluster, FetchStream, Node, PinnedTopic, Route};
use crate::failure::Failure;
use crate::retry::Backoff;
use crate::{ClientError, Start, limits};

/// Fetches the records of one partition.
pub(crate) struct Fetcher {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) topic: PinnedTopic,
    pub(crate) slot: Arc<Slot>,
    pub(crate) credit: Credit,
    pub(crate) out_of_range: OutOfRange,
}

/// Maximum number of queued and requested bytes for each of several partitions. It may change while
/// streams are open. If it grows, streams grant more credit at once; if it shrinks, they withhold
/// further credit first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Credit(Arc<AtomicU64>);

impl Credit {
    /// Divides a buffer between this many partitions. Returns whether each of them now has more
    /// than before.
    pub(crate) fn share(&self, buffer_bytes: usize, partitions: usize) -> bool {
        let share = u64::try_from(buffer_bytes / partitions.max(1)).unwrap_or(u64::MAX);
        let share = share.clamp(limits::CREDIT_BYTES_MIN, limits::CREDIT_BYTES_MAX);
        self.0.swap(share, Ordering::Relaxed) < share
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Why a stream ended.
enum Stop {
    /// The consumer wants another position.
    Other,
    /// The partition has reached its end position.
    End,
    /// The next stream goes to another node.
    Move(Source),
    /// The stream failed or was rejected.
    Failed(Failure),
}

/// Where a stream is opened.
enum Source {
    /// At the leader, which may name a follower in the client's rack.
    Nearest,
    /// At this address.
    Follower(Arc<str>),
    /// At the leader, because the follower has failed.
    Leader,
}

/// The credit of one stream.
struct Grants {
    /// The partition's total limit that this stream has applied.
    whole: u64,
    /// Bytes that were consumed or discarded, but not granted again yet.
    due: u64,
}

impl Grants {
    fn send(&mut self, whole: u64, stream: &FetchStream) {
        if whole >= self.whole {
            self.due += whole - self.whole;
            self.whole = whole;
        } else {
            let less = self.due.min(self.whole - whole);
            self.due -= less;
            self.whole -= less;
        }
        // Wait until the amount is worth a message. If other grants are pending, this one is
        // included in the next.
        if self.due > 0 && self.due >= self.whole / 4 && stream.grant(self.due) {
            self.due = 0;
        }
    }
}

/// The progress within a session.
struct Progress {
    session: Session,
    next: Offset,
    /// Whether this session has queued any data.
    begun: bool,
    route: Route,
    source: Source,
    /// The time of the first failure since the last successful response.
    failing_since: Option<Instant>,
    /// The address of the last attempt.
    asked: Arc<str>,
    cause: Cause,
    redirects: u32,
    unknown_topic: u32,
    damaged: u32,
    /// Whether the node has had no room for the last fetch in its shared streams.
    was_overloaded: bool,
    backoff: Backoff,
}

/// The failure that the warning about a slow read names.
#[derive(Default)]
struct Cause {
    address: Arc<str>,
    /// The node's reason, as the end of the warning.
    reason: String,
}

impl Progress {
    fn note(&mut self, failure: &Failure) {
        let mut reason = String::new();
        if let Failure::Refused(error) = failure {
            // After a failure of the leader, the other nodes are asked, and only point back to it.
            let is_redirect = error.code() == ErrorCode::NotLeader && error.leader.is_some();
            if !is_redirect {
                reason = format!(": {}", error.message.escape_debug());
            } else if self.failing_since.is_some() {
                return;
            }
        }
        self.failing_since.get_or_insert_with(Instant::now);
        self.cause = Cause { address: Arc::clone(&self.asked), reason };
    }
}

impl Fetcher {
    /// Runs until it is cancelled together with its consumer.
    pub(crate) async fn run(self) {
        loop {
            let session = self.slot.wanted_session().await;
            self.run_session(session).await;
        }
    }

    async fn run_session(&self, session: Session) {
        let mut progress = Progress {
            session,
            next: session.begin,
            begun: false,
            route: Route::default(),
            source: Source::Nearest,
            failing_since: None,
            asked: Arc::default(),
            cause: Cause::default(),
            redirects: 0,
            unknown_topic: 0,
            damaged: 0,
            was_overloaded: false,
            backoff: Backoff::default(),
        };
        loop {
            match self.run_stream(&mut progress).await {
                Stop::Other => return,
                Stop::End => return self.slot.finish(session, None),
                Stop::Move(source) => progress.source = source,
                Stop::Failed(_) if matches!(progress.source, Source::Follower(_)) => {
                    progress.source = Source::Leader
                }
                Stop::Failed(failure) => {
                    progress.note(&failure);
                    let recovered = tokio::select! {
                        recovered = self.recover(&mut progress, failure) => recovered,
                        () = self.replaced(session) => return,
                    };
                    if let Err(error) = recovered {
                        return self.slot.finish(session, Some(error));
                    }
                }
            }
        }
    }

    /// Waits until the consumer wants another session.
    async fn replaced(&self, session: Session) {
        while self.slot.is_current(session) {
            self.slot.changed().await;
        }
    }

    /// Runs one stream until it ends.
    async fn run_stream(&self, progress: &mut Progress) -> Stop {
        let (whole, credit) = loop {
            let whole = self.credit.get();
            let free = whole.saturating_sub(self.slot.recount());
            if free > 0 {
                break (whole, free);
            }
            self.slot.changed().await;
            if !self.slot.is_current(progress.session) {
                return Stop::Other;
            }
        };
        let partition = self.slot.partition();
        let address = match &progress.source {
            Source::Follower(address) => Arc::clone(address),
            Source::Nearest | Source::Leader => {
                progress.route.next(&self.cluster, &self.topic, partition)
            }
        };
        let node = self.cluster.node(&address);
        if progress.failing_since.is_some_and(|since| since.elapsed() >= limits::SLOW_CALL) {
            let Cause { address, reason } = &progress.cause;
            self.cluster
                .node(address)
                .warn_slow(&format!("read {}-{partition}{reason}", self.topic.name));
        }
        progress.asked = Arc::clone(&address);
        tracing::debug!(
            topic = %self.topic.name, %partition, %address, next = %progress.next, "fetching"
        );
        let start =
            v1::FetchStreamRequest { start: Some(self.request(progress)), credit_bytes: credit };
        let is_alone = std::mem::take(&mut progress.was_overloaded);
        let opening = async {
            if is_alone {
                node.fetch_alone(start).await
            } else {
                node.fetch(&self.cluster.env, start).await
            }
        };
        let timeout = self.cluster.options.request_timeout / limits::ATTEMPTS_PER_CALL;
        let opened = tokio::select! {
            opened = tokio::time::timeout(timeout, Box::pin(opening)) => opened,
            () = self.replaced(progress.session) => return Stop::Other,
        };
        match opened {
            Ok(Ok(answers)) => {
                let grants = Grants { whole, due: 0 };
                let has_rack = !lock(&self.cluster.rack).is_empty();
                self.read(
                    progress,
                    &node,
                    answers,
                    grants,
                    has_rack.then(|| Instant::now() + limits::RACK_RECHECK),
                )
                .await
            }
            Ok(Err(status)) => Stop::Failed(node.failure(&status)),
            Err(_elapsed) => Stop::Failed(Failure::Lost(node.no_answer())),
        }
    }

    fn request(&self, progress: &Progress) -> v1::FetchRequest {
        let max_bytes = limits::FETCH_BYTES.min(self.credit.get());
        v1::FetchRequest {
            topic: self.topic.name.to_string(),
            topic_id: self.topic.id_bytes(),
            partition: self.slot.partition().get(),
            position: Some(Start::Offset(progress.next).into()),
            max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            format: v1::FetchFormat::Batches.into(),
            metadata_index: self.cluster.metadata_index(),
            rack: match progress.source {
                Source::Leader => String::new(),
                _ => lock(&self.cluster.rack).clone(),
            },
            ..v1::FetchRequest::default()
        }
    }

    async fn read(
        &self,
        progress: &mut Progress,
        node: &Node,
        mut answers: FetchStream,
        mut grants: Grants,
        recheck: Option<Instant>,
    ) -> Stop {
        loop {
            match self.slot.wanted(progress.session) {
                Wanted::Other => return Stop::Other,
                Wanted::More(bytes) => grants.due += bytes,
            }
            grants.send(self.credit.get(), &answers);
            let answer = tokio::select! {
                answer = answers.message() => answer,
                () = self.slot.changed() => continue,
                Some(()) = OptionFuture::from(recheck.map(sleep_until)) => {
                    return Stop::Move(Source::Nearest);
                }
            };
            match answer {
                Ok(Some(answer)) => match self.accept(progress, answer) {
                    Ok(wasted) => {
                        grants.due += wasted;
                        progress.failing_since = None;
                    }
                    Err(stop) => return stop,
                },
                Ok(None) => return Stop::Failed(Failure::Lost(node.stream_ended())),
                Err(status) => {
                    return Stop::Failed(node.failure(&status));
                }
            }
        }
    }

    /// Queues the data of a response. Returns the number of bytes that were discarded.
    fn accept(&self, progress: &mut Progress, answer: v1::FetchResponse) -> Result<u64, Stop> {
        let fail = |error| Stop::Failed(Failure::Final(error));
        if !answer.topic_id.is_empty() && answer.topic_id != self.topic.id.as_bytes()[..] {
            return Err(fail(self.topic.recreated(&answer.topic_id)));
        }
        if let Some(node) = answer.nearer_node {
            let is_expected = matches!(progress.source, Source::Nearest);
            (progress.failing_since, progress.route.failures) = (None, 0);
            return Err(Stop::Move(if is_expected {
                Source::Follower(node.address.into())
            } else {
                Source::Leader
            }));
        }
        self.slot.saw_high_watermark(Offset::new(answer.high_watermark));
        let mut wasted = 0;
        match answer.data {
            Some(fetch_response::Data::Error(error)) => {
                return Err(Stop::Failed(Failure::Refused(Box::new(error))));
            }
            Some(fetch_response::Data::Records(_)) => {
                return Err(fail(ClientError::Protocol { what: "records instead of batches" }));
            }
            None => {}
            Some(fetch_response::Data::Batches(bytes)) => {
                let from = progress.next.max(Offset::new(answer.start_offset));
                progress.next = from;
                for batch in split_batches(bytes) {
                    let batch = batch.and_then(|batch| {
                        batch.view().verify_checksum()?;
                        Ok(batch)
                    });
                    let batch =
                        batch.map_err(|source| fail(self.corrupt(progress.next, source)))?;
                    self.cluster.monitor.records_fetched.add(batch.header().record_count.into());
                    self.cluster.monitor.bytes_fetched.add(batch.bytes().len() as u64);
                    let next = batch.header().next_offset();
                    if next <= progress.next {
                        wasted += batch.bytes().len() as u64;
                        continue;
                    }
                    let from = progress.next;
                    if !self.slot.push(progress.session, batch, from) {
                        return Err(Stop::Other);
                    }
                    progress.next = next;
                    progress.begun = true;
                    if self.slot.end().is_some_and(|end| progress.next >= end) {
                        return Err(Stop::End);
                    }
                }
                progress.next = progress.next.max(Offset::new(answer.next_offset));
                self.slot.fetched_until(progress.session, progress.next);
                progress.route.failures = 0;
                progress.redirects = 0;
                progress.unknown_topic = 0;
                progress.backoff.reset();
            }
        }
        if self.slot.end().is_some_and(|end| progress.next >= end) {
            return Err(Stop::End);
        }
        Ok(wasted)
    }

    fn corrupt(&self, offset: Offset, source: BatchError) -> ClientError {
        ClientError::CorruptBatch {
            topic: Arc::clone(&self.topic.name),
            partition: self.slot.partition(),
            offset,
            source,
        }
    }

    /// Prepares for another stream, or returns the final error.
    async fn recover(&self, progress: &mut Progress, failure: Failure) -> Result<(), ClientError> {
        let partition = self.slot.partition();
        tracing::debug!(topic = %self.topic.name, %partition, ?failure, "fetch stream ended");
        if failure.code() == Some(ErrorCode::OffsetOutOfRange) {
            return self.out_of_range(progress, &failure).await;
        }
        if failure.code() == Some(ErrorCode::UnknownTopic) {
            progress.unknown_topic += 1;
        }
        progress.was_overloaded = failure.code() == Some(ErrorCode::Overloaded);
        progress.damaged = if failure.is_damage() { progress.damaged + 1 } else { 0 };
        if !failure.is_transient()
            || progress.unknown_topic > limits::UNKNOWN_TOPIC_RETRIES
            || progress.damaged > limits::DAMAGED_ANSWERS_MAX
        {
            return Err(self.topic.error(partition, failure));
        }
        let redirected = self.cluster.follow_redirect(&self.topic, partition, &failure);
        if redirected && progress.redirects < limits::REDIRECTS_AT_ONCE {
            progress.redirects += 1;
            progress.route.failures = 0;
            return Ok(());
        }
        let wait = progress.backoff.next(self.cluster.random()).max(failure.wait());
        tokio::time::sleep(wait).await;
        if failure.is_about_load() {
            return Ok(());
        }
        progress.route.failures += 1;
        match self.cluster.refresh(&self.topic).await {
            Err(
                error @ (ClientError::TopicRecreated { .. } | ClientError::UnknownTopic { .. }),
            ) => Err(error),
            Err(error) if error.is_about_access() => Err(error),
            Err(error) => {
                tracing::debug!(%error, "could not refresh the metadata");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Handles a position outside of the partition's retained range, depending on the options.
    async fn out_of_range(
        &self,
        progress: &mut Progress,
        failure: &Failure,
    ) -> Result<(), ClientError> {
        let partition = self.slot.partition();
        // The first retained record has changed since it was looked up.
        let moved = progress.session.at_first && !progress.begun;
        let start = match self.out_of_range {
            _ if moved => Start::First,
            OutOfRange::First => Start::First,
            OutOfRange::Last => Start::Last(0),
            OutOfRange::Error => {
                let Failure::Refused(error) = failure else { return Ok(()) };
                return Err(ClientError::OffsetOutOfRange {
                    topic: Arc::clone(&self.topic.name),
                    partition,
                    offset: progress.next,
                    log_start_offset: error.log_start_offset.map(Offset::new),
                    high_watermark: error.high_watermark.map(Offset::new),
                });
            }
        };
        let wait = progress.backoff.next(self.cluster.random());
        tokio::time::sleep(wait).await;
        let asked = [(partition, start)].into();
        let found = self.cluster.list_offsets(&self.topic, &asked).await?;
        let from = progress.next;
        progress.next = found.get(&partition).map_or(progress.next, |found| found.offset);
        self.slot.jumped(progress.session, from, progress.next);
        if !moved {
            let topic = &self.topic.name;
            let to = progress.next;
            tracing::warn!("{topic}-{partition} has no offset {from}; continuing at {to}");
        }
        Ok(())
    }
}
