//! Times that are numbers. The number of digits tells the unit for all times from 1973 to 2286.

use super::{Reading, TimeError, calendar, show};
use crate::Timestamp;

/// The spelling of a number that is too small to have any other unit.
pub(super) const SMALL: &str = "milliseconds since 1970";

/// Returns `None` if the text is no number.
pub(super) fn parse(text: &str) -> Option<Result<Reading, TimeError>> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number: i64 =
        whole.parse().ok().filter(|_| fraction.bytes().all(|it| it.is_ascii_digit()))?;
    let digits = number.checked_ilog10().map_or(0, |it| it + 1);
    let (millis, spelling) = match (digits, compact_date(text)) {
        (12, Some(date)) => {
            return Some(Err(TimeError::Ambiguous(
                [date, Timestamp::from_millis(number)].map(show),
            )));
        }
        (_, Some(date)) => (date.as_millis(), Some("a date")),
        (1..=8, _) if !fraction.trim_end_matches('0').is_empty() => return None,
        (1..=8, _) => (number, Some(SMALL)),
        (9 | 10, _) => (
            number * 1_000 + format!("{fraction:0<3.3}").parse::<i64>().ok()?,
            Some("seconds since 1970"),
        ),
        (15 | 16, _) if !is_end_of_time(number) => {
            (number / 1_000, Some("microseconds since 1970"))
        }
        (18 | 19, _) if !is_end_of_time(number) => {
            (number / 1_000_000, Some("nanoseconds since 1970"))
        }
        _ if number < -1 => (number, Some("milliseconds before 1970")),
        (0 | 12 | 13, _) => (number, None),
        _ => (number, Some("milliseconds")),
    };
    Some(Ok(Reading { at: Timestamp::from_millis(millis), spelling }))
}

/// Programs write "never" as the end of the year 9999, as nines, or as the largest number.
fn is_end_of_time(millis: i64) -> bool {
    (253_370_764_800_000..=253_402_300_800_000).contains(&millis)
        || millis == i64::MAX
        || millis.to_string().bytes().all(|it| it == b'9')
}

/// Reads `YYYYMMDD`, and `HHMM` or `HHMMSS` after it.
fn compact_date(text: &str) -> Option<Timestamp> {
    let (date, clock) = text
        .split_at_checked(8)
        .filter(|(date, clock)| ("19".."22").contains(date) && matches!(clock.len(), 0 | 4 | 6))?;
    calendar::iso(&format!("{date}T{clock:0<6}"))
}
