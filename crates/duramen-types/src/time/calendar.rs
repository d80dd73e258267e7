//! Times that are written with a date.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;

use super::{Reading, TimeError, show};
use crate::Timestamp;

/// A text that fits two of these with different results is ambiguous.
const DATES: [&str; 13] = [
    "%Y-%m-%d", "%Y/%m/%d", "%Y.%m.%d", "%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y",
    "%d %b %Y", "%d %B %Y", "%d-%b-%Y", "%b %d %Y", "%B %d %Y",
];

const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

/// The output of `date -u`.
const DATE_COMMAND: &str = "%a %b %e %H:%M:%S UTC %Y";

pub(super) fn parse(text: &str) -> Result<Reading, TimeError> {
    if let Some(at) = iso(text) {
        return Ok(Reading { at, spelling: None });
    }
    let plain = text.replace(", ", " ");
    let mut all: Vec<_> = DATES.iter().filter_map(|date| with_date(date, &plain)).collect();
    all.extend(DateTime::strptime(DATE_COMMAND, text).ok().and_then(in_utc));
    // That standard takes the name of an unknown zone for UTC.
    let has_known_zone = text.ends_with("GMT") || text.ends_with(|it: char| it.is_ascii_digit());
    all.extend(
        rfc2822::DateTimeParser::new()
            .parse_timestamp(text)
            .ok()
            .filter(|_| has_known_zone)
            .map(rounded),
    );
    all.dedup();
    match all[..] {
        [] => Err(TimeError::Unknown),
        [at] => Ok(Reading { at, spelling: Some("a date") }),
        [one, other, ..] => Err(TimeError::Ambiguous([one, other].map(show))),
    }
}

pub(super) fn iso(text: &str) -> Option<Timestamp> {
    if let Ok(instant) = text.parse() {
        return Some(rounded(instant));
    }
    in_utc(text.parse().ok().or_else(|| Some(text.parse::<Date>().ok()?.at(0, 0, 0, 0)))?)
}

/// Reads a date in one format, then an optional time of day, then an optional zone.
fn with_date(format: &str, text: &str) -> Option<Timestamp> {
    let (fields, length) = strtime::BrokenDownTime::parse_prefix(format, text).ok()?;
    // With two digits for the year, any of the three numbers could be the year.
    let date = fields.to_date().ok().filter(|it| it.year() >= 1000)?;
    let rest = text.get(length..)?;
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix([' ', 'T'])? };
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'U', 'G']).unwrap_or(rest.len()));
    let time = match clock.trim() {
        "" => Time::midnight(),
        clock => CLOCKS.iter().find_map(|it| Time::strptime(it, clock).ok())?,
    };
    let offset = zone.replace("UTC", "").replace("GMT", "");
    iso(&format!("{date}T{time}{}", offset.trim()))
}

fn in_utc(civil: DateTime) -> Option<Timestamp> {
    civil.to_zoned_datetime(TimeZone::UTC).ok().map(|zoned| rounded(zoned.timestamp()))
}

/// Rounds down, so that a record at exactly this time is not considered older.
fn rounded(instant: jiff::Timestamp) -> Timestamp {
    let is_cut = instant.subsec_nanosecond() % 1_000_000 < 0;
    Timestamp::from_millis(instant.as_millisecond() - i64::from(is_cut))
}
