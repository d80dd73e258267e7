//! Opens a consumer for a range of offsets or times.

use duramen_client::{
    Client, ClientError, Consumer, ConsumerOptions, PartitionId, Start, TimeRange,
};
use pyo3::prelude::*;

use crate::arguments::Options;
use crate::error::invalid;

pub(crate) struct Range {
    since: Start,
    until: Start,
    partitions: Option<Vec<PartitionId>>,
}

impl Range {
    pub(crate) fn parse(options: &mut Options<'_>) -> PyResult<Self> {
        let since = options.or("since", Start::First)?;
        let until = options.or("until", Start::Last(0))?;
        let is_reversed = match (since, until) {
            (Start::Offset(since), Start::Offset(until)) => since > until,
            (Start::Timestamp(since), Start::Timestamp(until)) => since > until,
            _ => until == Start::First,
        };
        if is_reversed {
            return Err(invalid("until", "not be before since"));
        }
        Ok(Self { since, until, partitions: options.get("partitions")? })
    }

    pub(crate) async fn open(self, client: &Client, topic: &str) -> Result<Consumer, ClientError> {
        let time = |bound| if let Start::Timestamp(time) = bound { Some(time) } else { None };
        let times = TimeRange { since: time(self.since), until: time(self.until) };
        let mut options = ConsumerOptions::default().between(times).start(self.since);
        options.partitions = self.partitions;
        if let Start::Offset(until) = self.until {
            // A consumer would wait for a shorter partition to reach the offset.
            let admin = client.admin();
            let partitions = match options.partitions.take() {
                Some(chosen) => chosen,
                None => {
                    admin.describe_topic(topic).await?.partitions.iter().map(|it| it.id).collect()
                }
            };
            let ends = partitions.iter().map(|id| (*id, Start::Last(0))).collect();
            for (id, found) in admin.list_offsets(topic, &ends).await? {
                options = options.until(id, until.min(found.high_watermark));
            }
            options.partitions = Some(partitions);
        }
        client.consumer(topic, options).await
    }
}
