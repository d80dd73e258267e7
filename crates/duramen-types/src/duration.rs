//! Parses durations such as `1h 30m`.

use std::time::Duration;

use humantime::DurationError;

/// The longest duration. Adding it to an `Instant` cannot overflow.
const LONGEST: Duration = Duration::from_millis(u64::MAX);

/// Parses a duration as people write it: `1h 30m`, `7D`, `2 Hours and 5 Minutes`, `PT90S` or `01:30:00`.
///
/// # Errors
/// A sentence that says what is expected.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_stored_duration(text).or_else(|error| {
        if let [first, second] = text.trim().split(':').collect::<Vec<_>>()[..] {
            return Err(format!(
                "it can mean {first}h {second}m or {first}m {second}s: write one of these"
            ));
        }
        parse_stored_duration(&respell(text)?).map_err(|_| error.to_string())
    })
}

fn respell(typed: &str) -> Result<String, &'static str> {
    let text = typed.trim().to_lowercase();
    if let [start, minutes, seconds] = text.split(':').collect::<Vec<_>>()[..] {
        // In .NET, a point follows the days.
        return Ok(format!("{}h {minutes}m {seconds}s", start.replace('.', "d ")));
    }
    if let Some(iso) = text.strip_prefix('p') {
        let (days, clock) = iso.split_once('t').unwrap_or((iso, ""));
        return Ok(format!("{}{clock}", days.replace('m', "M")));
    }
    let units: Vec<_> = typed.split(|it: char| !it.is_alphabetic()).collect();
    let has_unit =
        |letters: &str| units.iter().any(|it| it.starts_with(|first| letters.contains(first)));
    if units.contains(&"M") && has_unit("yYwWdD") && !has_unit("hH") {
        return Err("M can mean months or minutes: write months or min");
    }
    Ok(text.replace(", ", " ").replace(" and ", " "))
}

/// Says how a duration was understood, if its spelling is unusual or misleading.
#[must_use]
pub fn explain_duration(text: &str) -> Option<String> {
    let words = describe_duration(parse_duration(text).ok()?);
    match parse_stored_duration(text) {
        Ok(_) if text.contains('M') => {
            Some(format!("{text:?} is {words}: M means months, and m minutes"))
        }
        Ok(_) => None,
        Err(_) => Some(format!("{text:?} is {words}")),
    }
}

/// Returns a duration in words, with at most one decimal: `3.6 seconds`.
#[must_use]
pub fn describe_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let units = [("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000)];
    let (name, size) =
        units.into_iter().find(|(_, size)| millis >= *size).unwrap_or(("millisecond", 1));
    match (millis * 10 + size / 2) / size {
        10 => format!("1 {name}"),
        tenths if tenths % 10 == 0 => format!("{} {name}s", tenths / 10),
        tenths => format!("{}.{} {name}s", tenths / 10, tenths % 10),
    }
}

/// Parses numbers with units, and returns their sum. Settings are stored in this spelling, which every
/// version reads.
///
/// # Errors
/// If the text is invalid, or if the milliseconds do not fit 64 bits.
#[expect(clippy::disallowed_methods, reason = "this is the safe wrapper")]
pub fn parse_stored_duration(text: &str) -> Result<Duration, DurationError> {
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
            "6M 2W",
            "18446744073709551s 616ms",
            "18446744073709551615s1000ms",
            "18446744073709551615s 1000.0000001ms",
            "584542046090y 19767615s 500ms 500ms",
        ] {
            assert_eq!(millis(text), None, "{text}");
        }
    }

    #[test]
    fn usual_spellings_are_accepted_and_explained() {
        for (text, words) in [
            ("1H", "1 hour"),
            ("7D", "7 days"),
            ("7.00:00:00", "7 days"),
            ("5m and 30s", "5.5 minutes"),
            ("1H30M", "1.5 hours"),
            ("PT3.6S", "3.6 seconds"),
            ("P1DT12H", "1.5 days"),
            ("P1M", "30.4 days"),
            ("00:02:30", "2.5 minutes"),
            ("2 Hours and 30 Minutes", "2.5 hours"),
        ] {
            assert_eq!(explain_duration(text), Some(format!("{text:?} is {words}")));
        }
        assert_eq!(explain_duration("10m"), None);
        assert_eq!(
            explain_duration("10M").unwrap(),
            r#""10M" is 304.4 days: M means months, and m minutes"#
        );
        assert!(parse_duration("1:30").unwrap_err().contains("1h 30m or 1m 30s"));
        assert!(["1,5h", "1Y6M", "P"].iter().all(|it| parse_duration(it).is_err()));
    }
}
