//! Parses and formats points in time.

use std::time::Duration;

use duramen_types::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;

/// A point in time on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSpec {
    /// An absolute time.
    At(Timestamp),
    /// A time relative to now, in the past.
    Ago(Duration),
}

/// An invalid time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a time; use RFC 3339 (2018-02-01T12:00:00Z), a date (2018-02-01, in UTC), \
     milliseconds since 1970, or a time ago such as 15m or 2days"
)]
pub struct TimeError {
    text: String,
}

impl TimeSpec {
    /// Parses RFC 3339, a date or a date and time without a time zone (both in UTC), milliseconds
    /// since 1970, or a duration before now (`15m`, `2h 30m ago`).
    pub fn parse(text: &str) -> Result<Self, TimeError> {
        let trimmed = text.trim();
        if let Some(at) = parse_instant(trimmed) {
            return Ok(Self::At(at));
        }
        let ago = trimmed.strip_suffix("ago").unwrap_or(trimmed).trim_end();
        match duramen_types::parse_duration(ago) {
            Ok(duration) if !ago.is_empty() => Ok(Self::Ago(duration)),
            _ => Err(TimeError { text: text.to_owned() }),
        }
    }

    /// Converts this to an absolute time.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::At(at) => at,
            Self::Ago(ago) => {
                let millis = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
                now.saturating_add_millis(millis.saturating_neg())
            }
        }
    }
}

/// Parses an absolute time.
pub fn parse_instant(text: &str) -> Option<Timestamp> {
    if let Ok(millis) = text.parse::<i64>() {
        return Some(Timestamp::from_millis(millis));
    }
    if let Ok(instant) = text.parse::<jiff::Timestamp>() {
        return Some(from_jiff(instant));
    }
    let civil = text.parse::<DateTime>().ok();
    let civil = civil.or_else(|| Some(text.parse::<Date>().ok()?.at(0, 0, 0, 0)))?;
    civil.to_zoned(TimeZone::UTC).ok().map(|zoned| from_jiff(zoned.timestamp()))
}

fn from_jiff(instant: jiff::Timestamp) -> Timestamp {
    // Round down, so that a record at exactly this time is not considered older.
    let millis = instant.as_millisecond();
    let is_cut = instant.subsec_nanosecond() % 1_000_000 < 0;
    Timestamp::from_millis(if is_cut { millis - 1 } else { millis })
}

/// Formats a time as RFC 3339 in UTC with milliseconds. Returns the plain number if the year is out
/// of range.
pub fn show(timestamp: Timestamp) -> String {
    let millis = timestamp.as_millis();
    match jiff::Timestamp::from_millisecond(millis) {
        Ok(instant) => format!("{instant:.3}"),
        Err(_) => millis.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Option<i64> {
        match TimeSpec::parse(text) {
            Ok(TimeSpec::At(at)) => Some(at.as_millis()),
            _ => None,
        }
    }

    #[test]
    fn rfc_3339_is_parsed() {
        assert_eq!(at("2018-01-31T01:49:59.650Z"), Some(1_517_363_399_650));
        assert_eq!(at("2018-01-31T02:49:59.650+01:00"), Some(1_517_363_399_650));
        assert_eq!(at("1969-12-31T23:59:59.999Z"), Some(-1));
        assert_eq!(at("1969-12-31T23:59:59.9995Z"), Some(-1));
    }

    #[test]
    fn dates_start_at_midnight_utc() {
        assert_eq!(at("2018-02-01"), Some(1_517_443_200_000));
        assert_eq!(at("2018-02-01T12:00"), Some(1_517_486_400_000));
        assert_eq!(at("2018-02-01 12:00:00"), Some(1_517_486_400_000));
    }

    #[test]
    fn plain_number_is_in_milliseconds() {
        assert_eq!(at("1517363399650"), Some(1_517_363_399_650));
        assert_eq!(at("-5"), Some(-5));
        assert_eq!(at("2018"), Some(2018), "not a year");
    }

    #[test]
    fn duration_is_relative_to_now() {
        let now = Timestamp::from_millis(10_000_000);
        let ago = |text: &str| TimeSpec::parse(text).unwrap().resolve(now).as_millis();
        assert_eq!(ago("15m"), 10_000_000 - 15 * 60 * 1000);
        assert_eq!(ago("1h 30m ago"), 10_000_000 - 90 * 60 * 1000);
        assert_eq!(ago("250ms"), 10_000_000 - 250);
    }

    #[test]
    fn error_for_an_invalid_time_describes_valid_ones() {
        for wrong in ["", "ago", "yesterday", "2018-13-01", "1x", "18446744073709551615s1000ms"] {
            assert!(TimeSpec::parse(wrong).is_err(), "{wrong}");
        }
        let error = TimeSpec::parse("yesterday").unwrap_err().to_string();
        assert!(error.starts_with("\"yesterday\" is not a time; use RFC 3339"));
    }

    #[test]
    fn formatted_time_can_be_parsed() {
        assert_eq!(show(Timestamp::from_millis(1_517_363_399_650)), "2018-01-31T01:49:59.650Z");
        assert_eq!(show(Timestamp::MIN), i64::MIN.to_string());
    }
}
