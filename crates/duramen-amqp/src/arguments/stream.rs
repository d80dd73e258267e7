//! The arguments of a stream, and of a consumer that reads from a position.

use std::collections::BTreeSet;

use amq_protocol::types::{AMQPValue, FieldTable};
use duramen_broker::labels::amqp::{AGE, MAX_AGE, age_ms};
use duramen_broker::{PlainRecord, Position};
use duramen_metadata::Settings;
use duramen_types::{Offset, Timestamp};

use super::{STORAGE_HINTS, given, invalid, number};
use crate::error::{Code, Failure};
use crate::format::{as_integer, as_text};
use crate::labels::{MAX_LENGTH_BYTES, QUEUE_TYPE};
use crate::limits;

const HINTS: [&str; 3] =
    ["x-stream-max-segment-size-bytes", "x-stream-filter-size-bytes", "x-initial-cluster-size"];

pub(crate) const OFFSET: &str = "x-stream-offset";
const FILTER: &str = "x-stream-filter";
const MATCH_UNFILTERED: &str = "x-stream-match-unfiltered";

/// The header that a filter compares.
const FILTER_VALUE: &str = "x-stream-filter-value";

/// Returns the labels for the arguments of a stream.
pub(super) fn labels(arguments: &FieldTable) -> Result<Settings, Failure> {
    let mut labels = Settings::new();
    for (name, value) in given(arguments) {
        let (key, value) = match name {
            "x-queue-type" => (QUEUE_TYPE, "stream".to_owned()),
            "x-max-length-bytes" => {
                (MAX_LENGTH_BYTES, number(name, value, 0, i64::MAX)?.to_string())
            }
            "x-max-age" => {
                let age = as_text(value).filter(|it| age_ms(it).is_some());
                (MAX_AGE, age.ok_or_else(|| invalid(name, AGE))?.to_owned())
            }
            _ if HINTS.contains(&name) || STORAGE_HINTS.contains(&name) => continue,
            _ if !name.starts_with("x-") => continue,
            _ => {
                let reason = format!("invalid arg '{name}' for a stream");
                return Err(Code::PreconditionFailed.because(reason));
            }
        };
        labels.insert(key.to_owned(), value);
    }
    Ok(labels)
}

/// Where a consumer begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Start {
    At(Position),
    /// This many milliseconds before now.
    Ago(i64),
}

/// What a consumer reads.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) start: Start,
    /// Without a value, it gets every message.
    filter: BTreeSet<Vec<u8>>,
    matches_unfiltered: bool,
}

impl Reading {
    pub(crate) fn parse(arguments: &FieldTable) -> Result<Self, Failure> {
        let start = Start::At(Position::Last(0));
        let mut reading = Self { start, filter: BTreeSet::new(), matches_unfiltered: false };
        for (name, value) in given(arguments) {
            match name {
                OFFSET => reading.start = parse_start(value)?,
                FILTER => reading.filter = parse_filter(value)?,
                MATCH_UNFILTERED => {
                    let flag = value.as_bool();
                    reading.matches_unfiltered = flag.ok_or_else(|| invalid(name, "a boolean"))?;
                }
                // Each consumer gets every message, and holds up no other.
                "x-priority" | "x-consumer-timeout" | "x-cancel-on-ha-failover" => {}
                _ if !name.starts_with("x-") => {}
                _ => return Err(Failure::unsupported(format!("the consumer argument '{name}'"))),
            }
        }
        Ok(reading)
    }

    pub(crate) fn selects(&self, record: &PlainRecord) -> bool {
        match record.header(FILTER_VALUE) {
            _ if self.filter.is_empty() => true,
            Some(value) => self.filter.contains(&value[..]),
            None => self.matches_unfiltered,
        }
    }
}

/// Whether a consumer names a position.
pub(crate) fn has_offset(arguments: &FieldTable) -> bool {
    given(arguments).any(|(name, _)| name == OFFSET)
}

fn parse_start(value: &AMQPValue) -> Result<Start, Failure> {
    if let AMQPValue::Timestamp(seconds) = value {
        let millis = i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
        return Ok(Start::At(Position::Timestamp(Timestamp::from_millis(millis))));
    }
    if let Some(offset) = as_integer(value) {
        return Ok(Start::At(Position::Offset(Offset::new(offset.max(0).unsigned_abs()))));
    }
    let expected = "first, last, next, an offset, a timestamp or an age such as 1h";
    match as_text(value).unwrap_or_default() {
        "first" => Ok(Start::At(Position::First)),
        "last" => Ok(Start::At(Position::Last(1))),
        "next" => Ok(Start::At(Position::Last(0))),
        text => age_ms(text).map(Start::Ago).ok_or_else(|| invalid(OFFSET, expected)),
    }
}

fn parse_filter(value: &AMQPValue) -> Result<BTreeSet<Vec<u8>>, Failure> {
    let values = match value {
        AMQPValue::FieldArray(all) => all.as_slice(),
        one => std::slice::from_ref(one),
    };
    let texts: Option<BTreeSet<Vec<u8>>> =
        values.iter().map(|it| Some(as_text(it)?.into())).collect();
    let bytes = |all: &BTreeSet<Vec<u8>>| all.iter().map(|it| it.len() + size_of_val(it)).sum();
    let most = limits::STREAM_FILTER_BYTES;
    let valid = texts.filter(|all| (0..=most).contains(&bytes(all)));
    valid.ok_or_else(|| invalid(FILTER, &format!("texts of up to {most} bytes together")))
}
