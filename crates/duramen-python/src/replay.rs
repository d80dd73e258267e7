//! The ranges of replays and copies: times, offsets, or offsets for each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use duramen_client::{Client, ClientError, Consumer, ConsumerOptions, Env, Offset, PartitionId};
use duramen_client::{PartitionOffsets, Start, TimeRange};
use pyo3::prelude::*;
use pyo3::types::PyMapping;

use crate::arguments::{Any, Argument, Options, read};
use crate::error::invalid;

const YEAR_SECONDS: u64 = 365 * 24 * 3600;

type Offsets = BTreeMap<PartitionId, (Bound<Offset>, Bound<Offset>)>;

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
    fn offset(&self, partition: PartitionId) -> Option<Offset> {
        match self {
            Self::All(Start::Offset(offset)) => Some(*offset),
            Self::All(_) => None,
            Self::Each(offsets) => offsets.get(&partition).copied(),
        }
    }

    const fn has_offsets(&self) -> bool {
        matches!(self, Self::All(Start::Offset(_)) | Self::Each(_))
    }

    fn partitions(&self) -> Vec<PartitionId> {
        let Self::Each(offsets) = self else { return Vec::new() };
        offsets.keys().copied().collect()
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
            (Limit::All(Start::Offset(since)), Limit::All(Start::Offset(until))) => since > until,
            (Limit::All(Start::Timestamp(since)), Limit::All(Start::Timestamp(until))) => {
                since > until
            }
            (_, until) => matches!(until, Limit::All(Start::First)),
        };
        if is_reversed {
            return Err(invalid("until", "not be before since"));
        }
        let named = BTreeSet::from_iter([since.partitions(), until.partitions()].concat());
        let mut partitions: Option<Vec<PartitionId>> = options.get("partitions")?;
        match &partitions {
            Some(chosen) if chosen.is_empty() => {
                return Err(invalid("partitions", "name at least one partition; omit it for all"));
            }
            Some(chosen) if !named.is_subset(&chosen.iter().copied().collect()) => {
                return Err(invalid("partitions", "include those in since and until"));
            }
            None if !named.is_empty() => partitions = Some(named.into_iter().collect()),
            _ => {}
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
            let offsets = self.offsets(client, topic).await?;
            options = options.offsets(&client.admin().resolve_offsets(topic, offsets).await?);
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
        client.copy_offsets(id, source, target, self.offsets(client, source).await?).await
    }

    /// Returns the range of each partition. An offset for all partitions may exceed the shorter ones.
    async fn offsets(&self, client: &Client, topic: &str) -> Result<Offsets, ClientError> {
        let asked = self.partitions.iter().flatten().map(|id| (*id, Start::Last(0))).collect();
        let found = client.admin().list_offsets(topic, &asked).await?;
        self.refuse_times(&found)?;
        // The longest partition comes last, and names the valid range.
        let mut found = Vec::from_iter(found);
        found.sort_by_key(|(_, found)| found.high_watermark);
        let mut offsets = Offsets::new();
        let mut too_short = Vec::new();
        for (partition, PartitionOffsets { high_watermark, .. }) in found {
            let start = self.since.offset(partition).map_or(Bound::Unbounded, Bound::Included);
            let end = self.until.offset(partition).map_or(Bound::Unbounded, Bound::Excluded);
            let mut bounds = (start, end);
            if matches!(self.since, Limit::All(Start::Offset(since)) if since > high_watermark) {
                // The offset may exist behind an open transaction.
                match client.admin().resolve_offsets(topic, [(partition, bounds)]).await {
                    Ok(_) => {}
                    Err(error @ ClientError::OffsetOutOfRange { .. }) => {
                        too_short.push(error);
                        bounds = (Bound::Included(high_watermark), Bound::Excluded(high_watermark));
                    }
                    Err(error) => return Err(error),
                }
            }
            offsets.insert(partition, bounds);
        }
        if too_short.len() == offsets.len()
            && let Some(error) = too_short.pop()
        {
            return Err(error);
        }
        Ok(offsets)
    }

    fn refuse_times(
        &self,
        found: &BTreeMap<PartitionId, PartitionOffsets>,
    ) -> Result<(), ClientError> {
        let longest = found.values().map(|found| found.high_watermark).max().unwrap_or_default();
        for (option, limit) in [("since", &self.since), ("until", &self.until)] {
            if let Limit::All(Start::Offset(offset)) = *limit
                && offset > longest
                && looks_like_a_time(offset.get())
            {
                let rule = "a number is an offset; pass a datetime for a time";
                return Err(ClientError::InvalidOption { option, rule });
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
