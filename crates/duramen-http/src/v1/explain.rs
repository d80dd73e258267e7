//! Says why a group has not received a record: finds the record, then lets [`verdict`] judge it.

mod verdict;

use std::sync::Arc;
use std::time::Duration;

use duramen_broker::{BrokerError, Operation, PlainRecords, Position, Resource};
use duramen_metadata::Topic;
use duramen_record::partition_for_key;
use duramen_report::objects::{ExplanationJson, GroupJson};
use duramen_schema::Form;
use duramen_types::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::Instant;

use self::verdict::{Case, Finding, Presence, Record};
use super::list::within;
use super::nodes::count;
use super::offsets::{Located, Offsets};
use super::records::format::{Decoders, Known};
use super::records::scan::{self, SEARCH_FETCH_BYTES};
use super::records::search::Search;
use super::route::{Nothing, Reply};
use super::{ApiError, Context, groups};
use crate::limits;

/// The newest records of a partition that a search by key examines first. Each further window is
/// twice as large, up to the second number.
const WINDOW_RECORDS: (u64, u64) = (1_000, 256_000);

/// Without `key`, `offset` and `time`, the record is the oldest one that the group has not read.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Question {
    topic: String,
    group: String,
    /// The newest record with this key.
    key: Option<String>,
    /// Compares `key` with the decoded form of keys that have a schema.
    #[serde(default)]
    readable: bool,
    /// The record at this offset. It needs `partition` if the topic has several.
    offset: Option<u64>,
    /// The first record with this time or a later one.
    time: Option<String>,
    partition: Option<u32>,
    /// The time for the search of a key: 10 by default, at most 60.
    seconds: Option<u64>,
}

pub(super) async fn get(
    context: Context,
    question: Question,
    _: Nothing,
) -> Reply<ExplanationJson> {
    let Question { topic: name, key, offset, time, .. } = &question;
    if [key.is_some(), offset.is_some(), time.is_some()].into_iter().filter(|it| *it).count() > 1 {
        return Err(ApiError::invalid("use only one of key, offset and time"));
    }
    let (broker, session) = (&context.broker, &context.session);
    session.authorize(Operation::Read, Resource::Topic(name))?;
    let _slot = context.shared.start_read(session.name())?;
    let group = Box::pin(groups::describe(&context, &question.group)).await?;
    let finding = match broker.queues().look_up_topic(session, name)? {
        None => Finding::UnknownTopic,
        Some(topic) => match Box::pin(find(&context, &topic, &question, group.as_ref())).await {
            Err(error) if error.is_without_leader() => Finding::NoLeader(error.body.text),
            found => found?,
        },
    };
    Ok(Case { topic: name, name: &question.group, group: group.as_ref() }.explain(finding))
}

async fn find(
    context: &Context,
    topic: &Topic,
    question: &Question,
    group: Option<&GroupJson>,
) -> Reply<Finding> {
    let partitions = context.select(topic, question.partition)?;
    if let Some(key) = &question.key {
        let seconds = within("seconds", question.seconds, limits::SEARCH_SECONDS_MAX)?;
        let deadline =
            Instant::now() + Duration::from_secs(seconds.unwrap_or(limits::SEARCH_SECONDS));
        return by_key(context, topic, partitions, (key.as_str(), question.readable), deadline)
            .await;
    }
    if let Some(time) = &question.time {
        return by_time(context, topic, &partitions, context.time(time).await?).await;
    }
    let (partition, offset) = match (question.offset, &partitions[..]) {
        (Some(offset), [partition]) => (*partition, offset),
        (Some(_), _) => {
            return Err(ApiError::invalid(
                "an offset needs a partition, because the topic has several",
            ));
        }
        (None, _) => match oldest_unread(topic, &partitions, group) {
            Some(place) => place,
            None => return Ok(Finding::NothingUnread(question.partition)),
        },
    };
    let bounds = context.locate(topic, &[partition], Position::First).await?[&partition];
    let (presence, timestamp) = if offset >= bounds.high_watermark {
        (Presence::NotYet, None)
    } else if offset >= bounds.end {
        (Presence::Uncommitted, None)
    } else if offset < bounds.log_start {
        (Presence::Deleted, None)
    } else {
        match scan::record_at(context, topic, partition, offset).await? {
            Some(record) => (Presence::Present, Some(record.timestamp.as_millis())),
            // The group reads on after a gap, so its next offset is what matters.
            None if question.offset.is_none() => (Presence::Present, None),
            None if offset < bounds.compacted => (Presence::Compacted, None),
            None => (Presence::Aborted, None),
        }
    };
    Ok(Finding::Record(Record { partition, offset, timestamp, presence, bounds }))
}

/// Returns the next offset of the partition in which the group's records have waited longest.
fn oldest_unread(
    topic: &Topic,
    partitions: &[u32],
    group: Option<&GroupJson>,
) -> Option<(u32, u64)> {
    let behind = group?.partitions.iter().filter(|it| {
        it.partition.topic == topic.name
            && partitions.binary_search(&it.partition.partition).is_ok()
            && it.lag_records != Some(0)
    });
    let oldest = behind.max_by_key(|it| (it.lag_ms.is_none(), it.lag_ms))?;
    Some((oldest.partition.partition, oldest.committed.or(oldest.log_start_offset).unwrap_or(0)))
}

async fn by_time(
    context: &Context,
    topic: &Topic,
    partitions: &[u32],
    time: Timestamp,
) -> Reply<Finding> {
    let all = context.locate(topic, partitions, Position::Timestamp(time)).await?;
    let found =
        all.iter().filter(|(_, it)| it.timestamp.is_some()).min_by_key(|(_, it)| it.timestamp);
    let Some((&partition, &bounds)) = found else {
        let what = format!("a time of {} or later", duramen_report::time::show(time));
        // Later records would still be there.
        let kept = all.iter().map(|(id, it)| {
            (*id, if it.log_start < it.end { Located { log_start: 0, ..*it } } else { *it })
        });
        return Ok(missing(what, &kept.collect()));
    };
    let (offset, timestamp) = (bounds.offset, bounds.timestamp);
    let presence = match scan::record_at(context, topic, partition, offset).await? {
        Some(_) => Presence::Present,
        None if offset < bounds.compacted => Presence::Compacted,
        None => Presence::Aborted,
    };
    Ok(Finding::Record(Record { partition, offset, timestamp, presence, bounds }))
}

/// Searches the key's usual partition first. Some clients hash keys differently, and any producer
/// can choose a partition, so the others follow.
async fn by_key(
    context: &Context,
    topic: &Topic,
    mut partitions: Vec<u32>,
    (key, is_readable): (&str, bool),
    deadline: Instant,
) -> Reply<Finding> {
    let wanted = Arc::new(Key::new(key, is_readable)?);
    let usual = partition_for_key(key.as_bytes(), count(topic.partitions.len())).get();
    partitions.sort_by_key(|partition| *partition != usual);
    let mut all = context.locate_now(topic, &partitions, Position::First).await?;
    let mut examined = 0;
    for partition in partitions {
        if !all.contains_key(&partition) {
            all.append(&mut context.locate(topic, &[partition], Position::First).await?);
        }
        let bounds = all[&partition];
        let (mut end, mut window) = (bounds.end, WINDOW_RECORDS.0);
        while end > bounds.log_start {
            let start = end.saturating_sub(window).max(bounds.log_start);
            match newest(context, (topic, partition), start..end, &wanted, deadline).await {
                Ok(None) => {}
                Ok(Some((offset, time))) => {
                    let presence = Presence::Present;
                    return Ok(Finding::Record(Record {
                        partition,
                        offset,
                        timestamp: Some(time),
                        presence,
                        bounds,
                    }));
                }
                Err(BrokerError::Deadline(_)) => {
                    let total = all.values().map(|it| it.end.saturating_sub(it.log_start)).sum();
                    return Ok(Finding::Incomplete { examined, total });
                }
                Err(error) => return Err(error.into()),
            }
            (examined, end, window) =
                (examined + (end - start), start, WINDOW_RECORDS.1.min(2 * window));
        }
    }
    Ok(missing(format!("the key {key:?}"), &all))
}

/// Returns the offset and the time of the last record with a key in a range.
async fn newest(
    context: &Context,
    place: (&Topic, u32),
    mut range: std::ops::Range<u64>,
    key: &Arc<Key>,
    deadline: Instant,
) -> Result<Option<(u64, i64)>, BrokerError> {
    let mut found = None;
    while !range.is_empty() {
        if Instant::now() >= deadline {
            return Err(BrokerError::Deadline(Duration::ZERO));
        }
        let (plain, thread) =
            match scan::fetch(context, place, range.start, SEARCH_FETCH_BYTES).await {
                Err(BrokerError::Throttled(_)) => {
                    tokio::time::sleep(limits::BURST_INTERVAL).await;
                    continue;
                }
                fetched => fetched?,
            };
        let known = match &key.decoders {
            Some(decoders) => decoders.load(context, &plain.records).await,
            None => Known::default(),
        };
        let (key, end) = (Arc::clone(key), range.end);
        let (last, next) = thread.run(move || key.examine(&plain, &known, end)).await;
        if next <= range.start {
            tokio::time::sleep(limits::BURST_INTERVAL).await;
        }
        found = last.or(found);
        range.start = next;
    }
    Ok(found)
}

/// The key that a question names.
struct Key {
    search: Search,
    /// Absent if keys are compared as they are stored.
    decoders: Option<Decoders>,
}

impl Key {
    fn new(text: &str, is_readable: bool) -> Result<Self, BrokerError> {
        let form = if is_readable { Form::Readable } else { Form::Underlying };
        let search = Search::new(Some(text.to_owned()), None, form)?;
        Ok(Self { search, decoders: is_readable.then(Decoders::default) })
    }

    /// Returns the offset and time of the last match before `end`, and the next offset to examine.
    /// Stops early when its time is up, or at a key whose schema is unavailable.
    fn examine(&self, plain: &PlainRecords, known: &Known, end: u64) -> (Option<(u64, i64)>, u64) {
        let (mut last, started) = (None, Instant::now());
        for record in plain.records.iter().take_while(|it| it.offset.get() < end) {
            let offset = record.offset.get();
            let Some(is_match) = self.search.matches(record, known) else { return (last, offset) };
            if is_match {
                last = Some((offset, record.timestamp.as_millis()));
            }
            if self.decoders.is_some() && started.elapsed() >= limits::EXAMINE_TIME {
                return (last, offset + 1);
            }
        }
        (last, plain.next_offset.get())
    }
}

fn missing(what: String, all: &Offsets) -> Finding {
    let sum = |count: fn(&Located) -> u64| all.values().map(count).sum();
    Finding::Missing {
        what,
        partitions: all.len() as u64,
        deleted: sum(|it| it.log_start),
        held_back: sum(|it| it.high_watermark.saturating_sub(it.end)),
    }
}
