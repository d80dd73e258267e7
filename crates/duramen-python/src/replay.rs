//! The ranges of replays and copies: times, offsets, or offsets for each partition.

use std::collections::BTreeMap;

use duramen_client::{Client, ClientError, Consumer, ConsumerOptions, Env, Offset, PartitionId};
use duramen_client::{OffsetLimit, OffsetSelection, SelectedOffsets, Start, TimeRange};
use pyo3::prelude::*;
use pyo3::types::PyMapping;

use crate::arguments::{Any, Argument, Options, read};
use crate::error::invalid;

const YEAR_SECONDS: u64 = 365 * 24 * 3600;

/// One end of a range.
enum Limit {
    All(Start),
    Each(BTreeMap<PartitionId, Offset>),
}

impl Argument for Limit {
    fn read(name: &str, value: &Any<'_>) -> PyResult<Self> {
        if value.cast::<PyMapping>().is_err() {
            return read(name, value).map(Self::All);
        }
        let each: BTreeMap<PartitionId, Offset> = read(name, value)?;
        if each.is_empty() {
            return Err(invalid(name, "name at least one partition"));
        }
        Ok(Self::Each(each))
    }
}

impl Limit {
    fn offsets(&self) -> OffsetLimit {
        match self {
            Self::All(Start::Offset(offset)) => OffsetLimit::all(*offset),
            Self::All(_) => OffsetLimit::default(),
            Self::Each(offsets) => OffsetLimit { others: None, named: offsets.clone() },
        }
    }

    const fn has_offsets(&self) -> bool {
        matches!(self, Self::All(Start::Offset(_)) | Self::Each(_))
    }
}

pub(crate) struct Range {
    since: Limit,
    until: Limit,
    partitions: Option<Vec<PartitionId>>,
}

impl Range {
    pub(crate) fn parse(options: &mut Options<'_>) -> PyResult<Self> {
        let since = options.or("since", Limit::All(Start::First))?;
        let until = options.or("until", Limit::All(Start::Last(0)))?;
        let is_reversed = match (&since, &until) {
            (Limit::All(Start::Timestamp(since)), Limit::All(Start::Timestamp(until))) => {
                since > until
            }
            (_, until) => matches!(until, Limit::All(Start::First)),
        };
        if is_reversed {
            return Err(invalid("until", "not be before since"));
        }
        let partitions: Option<Vec<PartitionId>> = options.get("partitions")?;
        if partitions.as_ref().is_some_and(Vec::is_empty) {
            return Err(invalid("partitions", "name at least one partition; omit it for all"));
        }
        Ok(Self { since, until, partitions })
    }

    fn times(&self) -> TimeRange {
        let time = |limit: &Limit| match limit {
            Limit::All(Start::Timestamp(time)) => Some(*time),
            _ => None,
        };
        TimeRange { since: time(&self.since), until: time(&self.until) }
    }

    pub(crate) async fn open(self, client: &Client, topic: &str) -> Result<Consumer, ClientError> {
        let mut options = ConsumerOptions::default().between(self.times());
        if self.since.has_offsets() || self.until.has_offsets() {
            let selected = self.select(client, topic).await?;
            selected.check_start_retained()?;
            // Programs rely on an empty result for a single deleted end.
            if let Limit::Each(_) = self.until {
                selected.check_end_retained()?;
            }
            options = options.offsets(&selected.ranges());
        } else {
            options.partitions = self.partitions;
        }
        // Only offsets are resolved in advance. Retention may yet move the first record.
        if let Limit::All(start @ (Start::First | Start::Last(_) | Start::Timestamp(_))) =
            self.since
        {
            options.start = start;
            options.starts.clear();
        }
        client.consumer(topic, options).await
    }

    pub(crate) async fn copy(
        self,
        client: &Client,
        id: &str,
        source: &str,
        target: &str,
    ) -> Result<u64, ClientError> {
        if matches!(self.since, Limit::All(Start::Last(_))) {
            return Err(ClientError::InvalidOption { option: "since", rule: "cannot be 'latest'" });
        }
        if !self.since.has_offsets() && !self.until.has_offsets() && self.partitions.is_none() {
            return client.copy(id, source, target, self.times()).await;
        }
        if self.times() != TimeRange::default() {
            let rule = "a copy takes either times, or offsets and partitions";
            return Err(ClientError::InvalidOption { option: "since", rule });
        }
        client.copy_offsets(id, source, target, self.select(client, source).await?.ranges()).await
    }

    async fn select(&self, client: &Client, topic: &str) -> Result<SelectedOffsets, ClientError> {
        self.refuse_times(client, topic).await?;
        let selection = OffsetSelection {
            partitions: self.partitions.clone().unwrap_or_default(),
            from: self.since.offsets(),
            to: self.until.offsets(),
        };
        client.admin().select_offsets(topic, &selection).await
    }

    async fn refuse_times(&self, client: &Client, topic: &str) -> Result<(), ClientError> {
        for (option, limit) in [("since", &self.since), ("until", &self.until)] {
            if let Limit::All(Start::Offset(offset)) = *limit
                && looks_like_a_time(offset.get())
            {
                let found = client.admin().list_offsets(topic, &BTreeMap::new()).await?;
                if found.values().all(|found| found.high_watermark < offset) {
                    let rule = "a number is an offset; pass a datetime for a time";
                    return Err(ClientError::InvalidOption { option, rule });
                }
            }
        }
        Ok(())
    }
}

/// Whether a number is a recent time, in seconds or milliseconds since 1970.
fn looks_like_a_time(number: u64) -> bool {
    let now = Env::real().clock.now().as_millis().unsigned_abs() / 1_000;
    let recent = now.saturating_sub(10 * YEAR_SECONDS)..now + YEAR_SECONDS;
    recent.contains(&number) || recent.contains(&(number / 1_000))
}
