//! Reads the partitions of a trace in periods, the latest first, so that a search that reaches a limit
//! has seen the recent records of all of them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, Fetched, PartitionName, Position};
use duramen_metadata::Topic;
use duramen_report::time;
use duramen_types::{Offset, Timestamp};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout_at};

use super::findings::Findings;
use super::matching::Wanted;
use super::partitions::{self, Partition};
use crate::limits;
use crate::v1::Context;
use crate::v1::records::scan::{self, SEARCH_FETCH_BYTES, Thread};

/// How far the periods reach back, in seconds. A last one has all older records.
const PERIODS: [i64; 7] = [10, 60, 600, 3_600, 6 * 3_600, 86_400, 7 * 86_400];

/// Each may hold a fetch.
const PARTITIONS_IN_PARALLEL: usize = 8;

pub(super) struct Search {
    pub(super) context: Context,
    pub(super) wanted: Arc<Wanted>,
    pub(super) time_max: Duration,
    pub(super) bytes_max: u64,
    pub(super) findings: Arc<Findings>,
}

/// What is done in all partitions before the next one begins.
#[derive(Clone, Copy)]
enum Pass {
    /// Moves the start of the search to the first record with this time.
    BeginAt(Timestamp),
    /// Reads back to the first record with a time, or to the first one of all.
    BackTo(Option<Timestamp>),
    /// Reads the messages that only queues have.
    Queues,
    /// Reads the records after the start, because timestamps can be out of order.
    Later,
}

/// Why a search ends early.
pub(super) enum Limit {
    Time,
    Bytes,
    Messages,
}

/// Why the search of a partition ends early.
pub(super) enum Stop {
    Limit(Limit),
    Failed(BrokerError),
}

impl From<BrokerError> for Stop {
    fn from(error: BrokerError) -> Self {
        Self::Failed(error)
    }
}

impl Search {
    pub(super) async fn run(&self, topics: &[Arc<Topic>]) {
        self.findings.set_topics(topics.len());
        let deadline = Instant::now() + self.time_max;
        let patience = limits::LEADER_WAIT.min(self.time_max / 2);
        let surveying = partitions::survey(&self.context, topics, patience, &self.findings);
        let Ok(mut partitions) = timeout_at(deadline, surveying.boxed()).await else {
            return self.report(&Limit::Time, None);
        };
        let mut searched_since = None;
        for pass in self.passes() {
            let searching = timeout_at(deadline, self.search_all(partitions, pass).boxed());
            partitions = match searching.await.unwrap_or(Err(Limit::Time)) {
                Ok(readable) => readable,
                Err(limit) => return self.report(&limit, searched_since),
            };
            if let Pass::BackTo(start) = pass {
                searched_since = start;
            }
        }
    }

    fn passes(&self) -> Vec<Pass> {
        let Wanted { since, until, .. } = *self.wanted;
        let end = until.unwrap_or_else(|| self.context.broker.now());
        let mut passes = Vec::from_iter(until.map(Pass::BeginAt));
        for seconds in PERIODS {
            let start = Some(end.saturating_add_millis(-seconds * 1_000));
            if start > since {
                passes.push(Pass::BackTo(start));
            }
        }
        passes.extend([Pass::BackTo(since), Pass::Queues, Pass::Later]);
        passes
    }

    /// Returns the partitions that have not failed.
    async fn search_all(&self, all: Vec<Partition>, pass: Pass) -> Result<Vec<Partition>, Limit> {
        let searches = stream::iter(all).map(|mut partition| async move {
            let result = self.search(&mut partition, pass).await;
            (partition, result)
        });
        let mut searches = searches.buffer_unordered(PARTITIONS_IN_PARALLEL);
        let mut readable = Vec::new();
        while let Some((partition, result)) = searches.next().await {
            match result {
                Ok(()) => readable.push(partition),
                Err(Stop::Limit(limit)) => return Err(limit),
                Err(Stop::Failed(error)) => self.findings.add_unreadable(&partition.name, &error),
            }
        }
        Ok(readable)
    }

    async fn search(&self, partition: &mut Partition, pass: Pass) -> Result<(), Stop> {
        let Partition { name, offsets, searched } = partition;
        match pass {
            Pass::BeginAt(time) => {
                let start = self.locate(name, time).await?.min(offsets.end);
                *searched = start..start;
            }
            Pass::BackTo(_) if searched.start <= offsets.start => {}
            Pass::BackTo(time) => {
                let start = match time {
                    Some(time) => self.locate(name, time).await?.min(searched.start),
                    None => offsets.start,
                };
                self.read(name, start..searched.start).await?;
                searched.start = start;
            }
            Pass::Queues => self.read_queues(name, offsets.clone()).await?,
            Pass::Later => self.read(name, searched.end..offsets.end).await?,
        }
        self.check_matches()
    }

    async fn locate(&self, name: &PartitionName, time: Timestamp) -> Result<Offset, BrokerError> {
        let Context { broker, session, .. } = &self.context;
        let place = (name, Position::Timestamp(time));
        Ok(broker.log().locate_anywhere(session, place, Duration::ZERO).await?.0)
    }

    async fn read(&self, name: &PartitionName, range: Range<Offset>) -> Result<(), Stop> {
        let mut next = range.start;
        while next < range.end {
            self.check_limits()?;
            let position = Position::Offset(next);
            match scan::fetch_batches(&self.context, name, position, SEARCH_FETCH_BYTES).await {
                Ok(fetched) if fetched.next_offset > next => {
                    next = self.examine(name, fetched, range.end).await?;
                }
                // A new leader may show less than the old one for a moment.
                Ok(_) => sleep(limits::LEADER_RETRY).await,
                Err(BrokerError::Throttled(wait)) => sleep(wait.max(limits::LEADER_RETRY)).await,
                Err(BrokerError::OffsetOutOfRange { log_start_offset, .. })
                    if log_start_offset > next =>
                {
                    next = log_start_offset;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the offset up to which the records are examined.
    async fn examine(
        &self,
        name: &PartitionName,
        fetched: Fetched,
        end: Offset,
    ) -> Result<Offset, BrokerError> {
        let Fetched { batches, start_offset, next_offset, charge, .. } = fetched;
        let bytes = batches.iter().map(|it| it.len()).sum();
        let wanted = Arc::clone(&self.wanted);
        let examining = move || {
            let _charge = charge;
            wanted.examine(batches, start_offset..next_offset.min(end))
        };
        let examined = Thread::reserve(&self.context).await.run(examining).await?;
        let records = examined.next.distance_from(start_offset);
        self.findings.add_read(name, records, bytes, examined.matches);
        Ok(examined.next)
    }

    pub(super) fn check_limits(&self) -> Result<(), Stop> {
        self.check_matches()?;
        if self.findings.progress().bytes >= self.bytes_max {
            return Err(Stop::Limit(Limit::Bytes));
        }
        Ok(())
    }

    fn check_matches(&self) -> Result<(), Stop> {
        if self.findings.has_too_many() {
            return Err(Stop::Limit(Limit::Messages));
        }
        Ok(())
    }

    fn report(&self, limit: &Limit, searched_since: Option<Timestamp>) {
        let amount = match limit {
            Limit::Time => format!("{} s", self.time_max.as_secs()),
            Limit::Bytes => format!("{} bytes", self.bytes_max),
            Limit::Messages => format!("{} messages", limits::TRACE_MESSAGES),
        };
        let covered = match searched_since {
            Some(since) => format!(", and has gone back only to {}", time::show(since)),
            None => String::new(),
        };
        self.findings.add_stop(format!(
            "the search stopped at its limit of {amount}{covered}; choose fewer topics or another time"
        ));
    }
}
