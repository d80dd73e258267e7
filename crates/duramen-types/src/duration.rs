//! Parses durations such as `1h 30m`.

use std::time::Duration;

use humantime::DurationError;

/// The longest duration. Adding it to an `Instant` cannot overflow.
const LONGEST: Duration = Duration::from_millis(u64::MAX);

/// Parses numbers with units, and returns their sum.
///
/// # Errors
/// If the text is invalid, or if the milliseconds do not fit 64 bits.
#[expect(clippy::disallowed_methods, reason = "this is the safe wrapper")]
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    // `humantime` panics if several parts add up to exactly 2^64 seconds. One part cannot.
    let (mut rest, mut sum) = (text, Duration::ZERO);
    while !rest.is_empty() {
        let after_number = rest.trim_start_matches(|it: char| !it.is_alphabetic());
        let next = after_number.trim_start_matches(|it: char| !it.is_ascii_digit());
        sum = sum.saturating_add(humantime::parse_duration(&rest[..rest.len() - next.len()])?);
        rest = next;
    }
    if sum > LONGEST { Err(DurationError::NumberOverflow) } else { humantime::parse_duration(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_added_up_to_a_limit() {
        let millis = |text| parse_duration(text).ok().map(|it| it.as_millis());
        assert_eq!(millis("0"), Some(0));
        assert_eq!(millis(" 1h 30 min1.5s 2000µs "), Some(5_401_502));
        assert_eq!(millis("18446744073709551s 615ms"), Some(u64::MAX.into()));
        for text in [
            "",
            "5",
            "1s 0",
            "é",
            "18446744073709551s 616ms",
            "18446744073709551615s1000ms",
            "18446744073709551615s 1000.0000001ms",
            "584542046090y 19767615s 500ms 500ms",
        ] {
            assert_eq!(millis(text), None, "{text}");
        }
    }
}
