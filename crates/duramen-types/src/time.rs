//! Parses points in time as people and programs write them. A time without a zone is in UTC.

mod calendar;
mod number;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::{Timestamp, explain_duration, parse_duration};

const DAY_MS: i64 = 86_400_000;

/// A point in time, which may depend on the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// An absolute time.
    At(Timestamp),
    /// This long before now.
    Ago(Duration),
    /// This long after now.
    In(Duration),
    /// Midnight in UTC, this many days after that of today.
    Day(i8),
}

/// Why a text is not a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeError {
    /// It has no known spelling.
    Unknown,
    /// It can mean either of these.
    Ambiguous([String; 2]),
}

/// An absolute time, and how it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The time.
    pub at: Timestamp,
    /// What the text was taken for; `None` for ISO 8601 and plausible milliseconds.
    pub spelling: Option<&'static str>,
}

impl Reading {
    /// Parses an absolute time.
    ///
    /// # Errors
    /// [`TimeError`].
    pub fn parse(text: &str) -> Result<Self, TimeError> {
        number::parse(text.trim()).unwrap_or_else(|| calendar::parse(text.trim()))
    }

    /// Says how the text was understood, if its spelling is unusual.
    #[must_use]
    pub fn explain(&self, text: &str) -> Option<String> {
        Some(format!("{text:?} is read as {}: {}", self.spelling?, show(self.at)))
    }
}

impl TimeSpec {
    /// Parses an absolute time, `now`, `today`, `yesterday`, `tomorrow`, `15m`, `15m ago` or `in 15m`. Also
    /// says how an unusual text was understood.
    ///
    /// # Errors
    /// A sentence that says what is expected.
    pub fn parse(text: &str) -> Result<(Self, Option<String>), String> {
        let error = match Reading::parse(text) {
            // Unlike in data, so small a number is a year, or a duration without its unit.
            Ok(Reading { at, spelling: Some(number::SMALL) }) => {
                let number = at.as_millis();
                TimeError::Ambiguous([
                    if (1970..3000).contains(&number) {
                        format!("{number}-01-01")
                    } else {
                        format!("{number}s ago")
                    },
                    show(at),
                ])
            }
            Ok(reading) => return Ok((Self::At(reading.at), reading.explain(text))),
            Err(error) => error,
        };
        relative(text.trim()).ok_or_else(|| match error {
            TimeError::Unknown => format!("{text:?} {error}, or a time ago such as 15m or 2days"),
            TimeError::Ambiguous(_) => format!("{text:?} {error}"),
        })
    }

    /// Converts this to an absolute time.
    #[must_use]
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        match self {
            Self::At(at) => at,
            Self::Ago(duration) => now.saturating_add_millis(-millis(duration)),
            Self::In(duration) => now.saturating_add_millis(millis(duration)),
            Self::Day(days) => now.saturating_add_millis(
                i64::from(days) * DAY_MS - now.as_millis().rem_euclid(DAY_MS),
            ),
        }
    }
}

fn relative(text: &str) -> Option<(TimeSpec, Option<String>)> {
    if let Some((days, _)) =
        (-1..).zip(["yesterday", "today", "tomorrow"]).find(|(_, it)| text.eq_ignore_ascii_case(it))
    {
        return Some((TimeSpec::Day(days), Some(format!("{text:?} begins at midnight in UTC"))));
    }
    if text.eq_ignore_ascii_case("now") {
        return Some((TimeSpec::In(Duration::ZERO), None));
    }
    // This would be a time of day, not a duration.
    if text.contains(':') {
        return None;
    }
    let text = text.strip_prefix("now").unwrap_or(text).trim_start();
    if let Some(length) = text.strip_prefix("in ").or_else(|| text.strip_prefix('+')) {
        return Some((TimeSpec::In(parse_duration(length).ok()?), explain_duration(length)));
    }
    let length = text.strip_suffix("ago").or_else(|| text.strip_prefix('-')).unwrap_or(text).trim();
    Some((TimeSpec::Ago(parse_duration(length).ok()?), explain_duration(length)))
}

/// Completes a sentence that starts with the text.
impl std::fmt::Display for TimeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown => f.write_str(
                "is not a time; use RFC 3339 (2018-02-01T12:00:00Z), a date (2018-02-01, in UTC), \
                 seconds or milliseconds since 1970",
            ),
            Self::Ambiguous([one, other]) => {
                write!(f, "can mean {one} or {other}; write one of these")
            }
        }
    }
}

/// Formats a time as RFC 3339 in UTC with milliseconds. Returns the plain number if the year is out
/// of range.
#[must_use]
pub fn show(timestamp: Timestamp) -> String {
    let millis = timestamp.as_millis();
    match jiff::Timestamp::from_millisecond(millis) {
        Ok(instant) => format!("{instant:.3}"),
        Err(_) => millis.to_string(),
    }
}
