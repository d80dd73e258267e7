//! Reads, searches and follows the records of a topic.

mod cursor;
pub(super) mod format;
mod reader;
pub(super) mod scan;
pub(super) mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, ErrorCode, Operation, PlainRecord, Position, Resource};
use duramen_metadata::Topic;
use duramen_schema::Form;
use duramen_types::Offset;
use http::header::ACCEPT;
use schemars::JsonSchema;
use serde::Deserialize;

use self::cursor::Cursor;
use self::format::{Decoders, RecordJson, Size};
use self::reader::{Reader, Stop};
use self::search::Search;
use super::list::within;
use super::offsets::Located;
use super::route::{Nothing, Raw, Reply};
use super::{ApiError, Context};
use crate::limits;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReadQuery {
    /// Starts at this offset in each partition. By default, a read starts at the first record.
    offset: Option<u64>,
    /// Starts this many records before the end of each partition.
    last: Option<u64>,
    /// Reads only records with this time or a later one: RFC 3339, milliseconds, or an age (`15m`).
    since: Option<String>,
    /// Reads only records before this time.
    until: Option<String>,
    /// Lets `key` and `filter` see decoded keys, Protobuf and logical types, and take 2.0 for 2.
    #[serde(default)]
    readable: bool,
    /// Continues an earlier read, whose other parameters should be repeated.
    position: Option<String>,
    /// Partitions and ranges, such as `0,2,5-9`: at most 256. By default, all.
    partition: Option<String>,
    /// Only records with exactly this key.
    key: Option<String>,
    /// Plain words, or an expression such as `value.mag > 2 && header.source exists`.
    filter: Option<String>,
    /// The number of records: at most 10,000. By default 100, and with `follow` unlimited.
    limit: Option<usize>,
    /// Stops after this time: at most 60. By default 10, and with `follow` unlimited.
    seconds: Option<u64>,
    /// Waits for new records at the end.
    #[serde(default)]
    follow: bool,
    /// With `follow`: sends only this many of the newest records four times a second.
    sample: Option<usize>,
    /// Does not cut keys, values and headers to 4 KiB.
    #[serde(default)]
    full: bool,
}

/// Parses the parameters of a read. Returns whether they are valid.
#[cfg(feature = "fuzz")]
#[must_use]
pub fn read_search(bytes: &[u8]) -> bool {
    let Ok(query) = serde_urlencoded::from_bytes::<ReadQuery>(bytes) else { return false };
    let search = Search::new(query.key, query.filter.as_deref(), Form::Readable);
    let record = PlainRecord { value: Some(r#"{"a":[{"b":1}]}"#.into()), ..PlainRecord::default() };
    search.map(|search| search.matches(&record, &format::Known::default())).is_ok()
        && query.partition.as_deref().is_none_or(|text| parse_partitions(text).is_some())
        && query.position.as_deref().is_none_or(|text| parse_position(text).is_some())
}

pub(super) async fn read(context: Context, mut query: ReadQuery, _: Nothing) -> Reply<Reader> {
    let header = |name: &str| context.headers.get(name).and_then(|value| value.to_str().ok());
    let is_events = header(ACCEPT.as_str()).is_some_and(|it| it.contains("text/event-stream"));
    query.position = header("last-event-id").map(str::to_owned).or(query.position);
    let stop = query.stop()?;
    let search = query.search(&context).await?;
    let topic = open_topic(&context)?;
    let partitions = match &query.partition {
        Some(text) => parse_partitions(text),
        None => Some(context.select(&topic, None)?)
            .filter(|all| all.len() <= limits::READ_PARTITIONS_MAX),
    };
    let partitions = partitions.ok_or_else(|| {
        let most = limits::READ_PARTITIONS_MAX;
        ApiError::invalid(format_args!(
            "partition must select 1 to {most} partitions, as in 0,2,5-9"
        ))
    })?;
    context.select(&topic, partitions.last().copied())?;
    let resumed = query.position.as_deref().map(|text| {
        parse_position(text)
            .ok_or_else(|| ApiError::invalid("position must be that of an earlier read"))
    });
    let resumed = resumed.transpose()?;
    let position = match (query.last, search.since) {
        _ if resumed.is_some() => Position::First,
        (Some(last), _) => Position::Last(last),
        (_, Some(since)) => Position::Timestamp(since),
        _ => Position::First,
    };
    let slot = context.shared.start_read(context.session.name())?;
    let (mut cursors, mut held_back) = (Vec::new(), 0_u64);
    let located = context.locate(&topic, &partitions, position).await?;
    if let Some(offset) = query.offset.filter(|_| resumed.is_none())
        && let Some(longest) = located.values().max_by_key(|it| it.high_watermark)
    {
        existing(offset, longest)?;
    }
    for (partition, found) in located {
        let next = match (&resumed, query.offset) {
            (Some(resumed), _) => {
                resumed.get(&partition).map_or(Ok(found.offset), |it| existing(*it, &found))?
            }
            (_, Some(offset)) if query.partition.is_some() => {
                existing(offset, &found)?.max(found.log_start)
            }
            (_, Some(offset)) if offset > found.high_watermark => found.end,
            (_, Some(offset)) => offset.max(found.log_start),
            _ => found.offset,
        };
        held_back = held_back.saturating_add(found.high_watermark.saturating_sub(found.end));
        cursors.push(Cursor::new(partition, next, found.end));
    }
    let size = if query.full { Size::Whole } else { Size::Preview };
    let mut reader = Reader::new((context, slot), topic, cursors, (search, size), stop);
    (reader.is_events, reader.adds_partitions) = (is_events, query.partition.is_none());
    reader.held_back = held_back;
    Ok(reader)
}

impl ReadQuery {
    async fn search(&self, context: &Context) -> Reply<Search> {
        let form = if self.readable { Form::Readable } else { Form::Underlying };
        let mut search = Search::new(self.key.clone(), self.filter.as_deref(), form)?;
        search.since = context.optional_time(self.since.as_deref()).await?;
        search.until = context.optional_time(self.until.as_deref()).await?;
        if search.until.is_some() && search.since > search.until {
            return Err(ApiError::invalid("the end time (until) is before the start (since)"));
        }

        Ok(search)
    }

    fn stop(&self) -> Reply<Stop> {
        if [self.offset.is_some(), self.last.is_some(), self.since.is_some()]
            .map(u8::from)
            .iter()
            .sum::<u8>()
            > 1
        {
            return Err(ApiError::invalid("use only one of offset, last and since"));
        }
        if self.sample.is_some() && (!self.follow || self.limit.is_some()) {
            return Err(ApiError::invalid("sample needs follow, and excludes limit"));
        }
        let limit = within("limit", self.limit, limits::READ_RECORDS_MAX)?;
        let seconds = within("seconds", self.seconds, limits::SEARCH_SECONDS_MAX)?;
        Ok(Stop {
            follows: self.follow,
            sample: within("sample", self.sample, limits::READ_RECORDS_MAX)?,
            records: limit.or((!self.follow).then_some(limits::ROWS)),
            time: seconds
                .or((!self.follow).then_some(limits::SEARCH_SECONDS))
                .map(Duration::from_secs),
        })
    }
}

/// Rejects an offset after the end of its partition.
fn existing(offset: u64, found: &Located) -> Reply<u64> {
    if offset > found.high_watermark {
        let [offset, log_start_offset, high_watermark] =
            [offset, found.log_start, found.high_watermark].map(Offset::new);
        return Err(
            BrokerError::OffsetOutOfRange { offset, log_start_offset, high_watermark }.into()
        );
    }
    Ok(offset)
}

/// Parses a list such as `0,2,5-9`. The result is ordered.
fn parse_partitions(text: &str) -> Option<Vec<u32>> {
    let mut all = BTreeSet::new();
    for part in text.splitn(limits::READ_PARTITIONS_MAX, ',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<u32>().ok()?..=last.trim().parse().ok()?;
        all.extend(Some(range).filter(|it| !it.is_empty())?.take(limits::READ_PARTITIONS_MAX + 1));
        if all.len() > limits::READ_PARTITIONS_MAX {
            return None;
        }
    }
    Some(all.into_iter().collect())
}

/// Parses partitions with their next offsets, such as `0:400,1:380`.
fn parse_position(text: &str) -> Option<BTreeMap<u32, u64>> {
    let pair = |part: &str| {
        let (partition, offset) = part.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    text.splitn(limits::READ_PARTITIONS_MAX, ',').map(pair).collect()
}

fn open_topic(context: &Context) -> Reply<Arc<Topic>> {
    let name: String = context.path("topic")?;
    context.session.authorize(Operation::Read, Resource::Topic(&name))?;
    context.topic(&name)
}

pub(super) async fn one(context: Context, _: Nothing, _: Nothing) -> Reply<RecordJson> {
    let record = find(&context).await?;
    let known = Decoders::default().load(&context, std::slice::from_ref(&record)).await;
    let (topic, partition): (String, _) = (context.path("topic")?, context.path("partition")?);
    let formatting = move || RecordJson::new((&topic, partition), &record, &known, Size::Whole);
    Ok(scan::Thread::reserve(&context).await.run(formatting).await)
}

pub(super) async fn value(context: Context, _: Nothing, _: Nothing) -> Reply<Raw> {
    Ok(Raw(find(&context).await?.value.unwrap_or_default()))
}

async fn find(context: &Context) -> Reply<PlainRecord> {
    let (topic, offset) = (open_topic(context)?, context.path("offset")?);
    let _slot = context.shared.start_read(context.session.name())?;
    let found = scan::record_at(context, &topic, context.path("partition")?, offset).await?;
    found.ok_or_else(|| {
        ApiError::new(ErrorCode::OffsetOutOfRange, format!("there is no record at offset {offset}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_limited_in_partitions_records_and_time() {
        assert_eq!(parse_partitions("5-7,0,6").unwrap(), [0, 5, 6, 7]);
        let most = limits::READ_PARTITIONS_MAX;
        assert_eq!(parse_partitions(&format!("1-{most}")).unwrap().len(), most);
        for wrong in [&format!("0-{most}"), "0-4294967295", "", "2-1", "-1"] {
            assert_eq!(parse_partitions(wrong), None, "{wrong}");
        }
        let is_valid =
            |text: String| serde_urlencoded::from_str::<ReadQuery>(&text).unwrap().stop().is_ok();
        let (records, seconds) = (limits::READ_RECORDS_MAX as u64, limits::SEARCH_SECONDS_MAX);
        for (name, most) in
            [("limit", records), ("follow=true&sample", records), ("seconds", seconds)]
        {
            assert_eq!(
                [0, most, most + 1].map(|it| is_valid(format!("{name}={it}"))),
                [false, true, false]
            );
        }
    }
}
