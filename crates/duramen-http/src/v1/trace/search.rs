//! Reads the partitions of a trace in periods, the latest first, so that a search that reaches a limit
//! has seen the newest records of all of them.

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, Fetched, PartitionName, Position};
use duramen_metadata::Topic;
use duramen_report::time;
use duramen_types::{Offset, Timestamp};
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout_at};

use super::findings::Findings;
use super::matching::Wanted;
use crate::limits;
use crate::v1::Context;
use crate::v1::nodes::count;
use crate::v1::partitions::partition_name;
use crate::v1::records::scan::{self, SEARCH_FETCH_BYTES, Thread};

/// How far the periods reach back, in minutes. The last period has all older records.
const PERIODS: [i64; 5] = [10, 60, 6 * 60, 24 * 60, 7 * 24 * 60];

/// Each may hold a fetch.
const PARTITIONS_IN_PARALLEL: usize = 8;

pub(super) struct Search {
    pub(super) context: Context,
    pub(super) wanted: Arc<Wanted>,
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
    pub(super) time_max: Duration,
    pub(super) bytes_max: u64,
    pub(super) findings: Arc<Findings>,
}

/// A partition that has unsearched records.
struct Unsearched {
    name: PartitionName,
    /// The offset after them, once it is known.
    end: Option<Offset>,
}

/// Why a search ends early.
enum Limit {
    Time,
    Bytes,
    Messages,
}

/// Why the search of a partition ends early.
enum Stop {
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
        let mut partitions = Vec::new();
        for topic in topics {
            for partition in 0..count(topic.partitions.len()) {
                let name = partition_name(&topic.name, topic.id, partition);
                partitions.push(Unsearched { name, end: None });
            }
        }
        let mut searched_since = None;
        for start in self.period_starts() {
            let searching = timeout_at(deadline, self.search_period(partitions, start));
            partitions = match searching.await.unwrap_or(Err(Limit::Time)) {
                Ok(rest) => rest,
                Err(limit) => return self.report(&limit, searched_since),
            };
            searched_since = start;
        }
    }

    /// `None` stands for the first record.
    fn period_starts(&self) -> Vec<Option<Timestamp>> {
        let end = self.until.unwrap_or_else(|| self.context.shared.env.clock.now());
        let starts = PERIODS.map(|minutes| Some(end.saturating_add_millis(-minutes * 60_000)));
        starts.into_iter().filter(|start| *start > self.since).chain([self.since]).collect()
    }

    /// Returns the partitions that have older records.
    async fn search_period(
        &self,
        partitions: Vec<Unsearched>,
        start: Option<Timestamp>,
    ) -> Result<Vec<Unsearched>, Limit> {
        let searches = stream::iter(partitions).map(|partition| async move {
            let result = self.search_back_to(&partition, start).await;
            (partition.name, result)
        });
        let mut searches = searches.buffer_unordered(PARTITIONS_IN_PARALLEL);
        let mut rest = Vec::new();
        while let Some((name, result)) = searches.next().await {
            match result {
                Ok(Some(end)) => rest.push(Unsearched { name, end: Some(end) }),
                Ok(None) | Err(Stop::Failed(BrokerError::UnknownTopic { .. })) => {}
                Err(Stop::Limit(limit)) => return Err(limit),
                Err(Stop::Failed(error)) => {
                    let place = place(&name);
                    self.findings.add_gap(format!("could not read {place}: {}", error.describe()));
                }
            }
        }
        Ok(rest)
    }

    /// Returns the offset at which the search began, if the partition may have older records.
    async fn search_back_to(
        &self,
        Unsearched { name, end }: &Unsearched,
        start: Option<Timestamp>,
    ) -> Result<Option<Offset>, Stop> {
        let first = self.locate(name, start.map_or(Position::First, Position::Timestamp)).await?;
        let mut end = *end;
        if let (None, Some(until)) = (end, self.until) {
            end = Some(self.locate(name, Position::Timestamp(until)).await?);
        }
        let mut log_start = Offset::ZERO;
        let mut next = first;
        while end.is_none_or(|end| next < end) {
            self.check_limits()?;
            let fetching = scan::fetch_batches(&self.context, name, next, SEARCH_FETCH_BYTES);
            let fetched = match fetching.await {
                Ok(fetched) => fetched,
                Err(BrokerError::Throttled(wait)) => {
                    sleep(wait.max(limits::LEADER_RETRY)).await;
                    continue;
                }
                Err(BrokerError::OffsetOutOfRange { log_start_offset, .. })
                    if log_start_offset > next =>
                {
                    next = log_start_offset;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            if end.is_none() && fetched.unstable_offsets() > 0 {
                let place = place(name);
                self.findings.add_gap(format!("an open transaction hides the end of {place}"));
            }
            log_start = fetched.log_start_offset;
            let end = *end.get_or_insert(fetched.high_watermark);
            let reached = self.examine(name, fetched, end).await?;
            if reached <= next && next < end {
                // A new leader may show less than the old one for a moment.
                sleep(limits::LEADER_RETRY).await;
            }
            next = next.max(reached);
        }
        self.check_matches()?;
        let older_end = first.min(end.unwrap_or(first));
        Ok((older_end > log_start).then_some(older_end))
    }

    async fn locate(&self, name: &PartitionName, at: Position) -> Result<Offset, BrokerError> {
        let Context { broker, session, .. } = &self.context;
        Ok(broker.log().locate_anywhere(session, (name, at), Duration::ZERO).await?.0)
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
        let mut examined = Thread::reserve(&self.context).await.run(examining).await?;
        for found in &mut examined.matches {
            found.message.topic.clone_from(&name.topic);
            found.message.partition = name.partition.get();
        }
        self.findings.add_read(examined.next.distance_from(start_offset), bytes, examined.matches);
        Ok(examined.next)
    }

    fn check_limits(&self) -> Result<(), Stop> {
        self.check_matches()?;
        if self.findings.progress().bytes >= self.bytes_max {
            return Err(Stop::Limit(Limit::Bytes));
        }
        Ok(())
    }

    fn check_matches(&self) -> Result<(), Stop> {
        if self.findings.progress().found > limits::TRACE_MESSAGES as u64 {
            return Err(Stop::Limit(Limit::Messages));
        }
        Ok(())
    }

    fn report(&self, limit: &Limit, searched_since: Option<Timestamp>) {
        let (amount, advice) = match limit {
            Limit::Time => (format!("{} s", self.time_max.as_secs()), "allow more seconds, or "),
            Limit::Bytes => (format!("{} bytes", self.bytes_max), "allow more bytes, or "),
            Limit::Messages => (format!("{} messages", limits::TRACE_MESSAGES), ""),
        };
        let covered = match searched_since {
            Some(since) => format!(", and has covered only the time since {}", time::show(since)),
            None => String::new(),
        };
        self.findings.add_stop(format!(
            "the search stopped at its limit of {amount}{covered}; \
             {advice}choose fewer topics or a shorter time"
        ));
    }
}

fn place(name: &PartitionName) -> String {
    format!("{}/{}", name.topic, name.partition)
}
