//! Converts times and durations.

use std::ops::RangeInclusive;
use std::time::Duration;

use duramen_queue::keys::Span;
use duramen_types::Timestamp;

use crate::error::CallError;
use crate::limits;

/// The years 1970 to 9999. Clients fail on later times, and some also on earlier ones.
const MILLIS: RangeInclusive<i64> = 0..=253_402_300_799_999;

pub(crate) fn to_wire(time: Timestamp) -> prost_types::Timestamp {
    let millis = time.as_millis().clamp(*MILLIS.start(), *MILLIS.end());
    let nanos = i32::try_from(millis % 1_000 * 1_000_000).unwrap_or(0);
    prost_types::Timestamp { seconds: millis / 1_000, nanos }
}

/// Rounds down to milliseconds, so that a seek skips no later message.
pub(crate) fn from_wire(time: prost_types::Timestamp) -> Timestamp {
    let whole = Timestamp::from_millis(time.seconds.saturating_mul(1_000));
    whole.saturating_add_millis(i64::from(time.nanos) / 1_000_000)
}

pub(crate) fn duration_to_wire(duration: Duration) -> Option<prost_types::Duration> {
    duration.min(limits::DURATION_MAX).try_into().ok()
}

/// Checks an optional duration of a request.
pub(crate) fn duration_within(
    field: &str,
    wire: Option<prost_types::Duration>,
    valid: RangeInclusive<Duration>,
) -> Result<Option<Duration>, CallError> {
    let Some(prost_types::Duration { seconds, nanos }) = wire else { return Ok(None) };
    let parts = u64::try_from(seconds).ok().zip(u32::try_from(nanos).ok());
    match parts.map(|(seconds, nanos)| Duration::new(seconds, nanos)) {
        Some(duration) if valid.contains(&duration) => Ok(Some(duration)),
        _ => {
            let [min, max] = [*valid.start(), *valid.end()].map(humantime::format_duration);
            Err(CallError::invalid(field, format_args!("must be between {min} and {max}")))
        }
    }
}

/// Checks an ack deadline. Returns `None` for 0.
pub(crate) fn deadline(field: &str, seconds: i32) -> Result<Option<Duration>, CallError> {
    let max = limits::DEADLINE_SECONDS_MAX;
    match u64::try_from(seconds) {
        Ok(seconds) if seconds <= max => Ok((seconds > 0).then(|| Duration::from_secs(seconds))),
        _ => Err(CallError::invalid(field, format_args!("must be between 0 and {max}"))),
    }
}

/// Formats a duration for a setting.
pub(crate) fn to_setting(duration: Duration) -> String {
    Span::Exact(duration).to_string()
}

/// Parses a duration of a setting: milliseconds, or a number with a unit.
pub(crate) fn from_setting(text: &str) -> Option<Duration> {
    // Labels can contain any text. A queue accepts no more digits in its own settings.
    if text.bytes().filter(u8::is_ascii_digit).count() > 14 {
        return None;
    }
    text.trim()
        .parse()
        .map(Duration::from_millis)
        .or_else(|_| duramen_types::parse_duration(text))
        .ok()
}

/// Parses the header `grpc-timeout`.
pub(crate) fn timeout(header: &[u8]) -> Option<Duration> {
    let (unit, digits) = header.split_last()?;
    let count = u64::from(str::from_utf8(digits).ok()?.parse::<u32>().ok()?);
    Some(match unit {
        b'H' => Duration::from_secs(count * 3_600),
        b'M' => Duration::from_secs(count * 60),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_has_a_form_in_json() {
        assert_eq!(duration_to_wire(Duration::MAX).unwrap().to_string(), "315576000000s");
    }

    #[test]
    fn extreme_times_are_clamped_or_rejected() {
        assert_eq!(to_wire(Timestamp::MIN), prost_types::Timestamp::default());
        assert_eq!(
            to_wire(Timestamp::from_millis(i64::MAX)).to_string(),
            "9999-12-31T23:59:59.999Z"
        );
        let wire = |seconds, nanos| from_wire(prost_types::Timestamp { seconds, nanos });
        assert_eq!(
            [wire(1, 1_999_999), wire(i64::MAX, 1 << 30)].map(Timestamp::as_millis),
            [1_001, i64::MAX]
        );
        for (seconds, nanos) in [(i64::MAX, i32::MAX), (-1, 0), (600, -1), (599, 0)] {
            let wire = Some(prost_types::Duration { seconds, nanos });
            assert!(duration_within("field", wire, limits::RETENTIONS).is_err());
        }
    }

    #[test]
    fn ack_deadline_is_at_most_ten_minutes() {
        let seconds = [-1, 0, 600, 601].map(|it| deadline("field", it).ok());
        assert_eq!(seconds, [None, Some(None), Some(Some(Duration::from_secs(600))), None]);
    }

    #[test]
    fn timeout_has_a_number_and_a_unit() {
        let millis =
            ["2M", "5000000u", "S", "", "1x"].map(|it| Some(timeout(it.as_bytes())?.as_millis()));
        assert_eq!(millis, [Some(120_000), Some(5_000), None, None, None]);
    }
}
