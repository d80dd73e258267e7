//! Reads the times of an input. Some dates depend on an option, or on the dates before them.

use clap::ValueEnum;
use duramen_client::Timestamp;
use duramen_types::time::{Reading, TimeError, show};

const DAY_MS: i64 = 86_400_000;

/// The number that spreadsheets have for 1 January 1970, and for 1 January 2100.
const SPREADSHEET_DAYS: std::ops::Range<i64> = 25_569..73_051;

/// Ten digits of a day's fraction are more precise than a millisecond.
const SCALE: i64 = 10_000_000_000;

/// How the dates of an input are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DateFormat {
    /// 4/1/2026 is 4 January.
    DayFirst,
    /// 4/1/2026 is 1 April.
    MonthFirst,
    /// A spreadsheet's number of days: 46085 is 4 March 2026.
    Excel,
}

/// Why a time cannot be read. The text completes a sentence that starts with the time.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DateError {
    #[error("{0}")]
    Time(TimeError),
    #[error("can mean {day_first} or {month_first}; add --date-format day-first or month-first")]
    Order { day_first: String, month_first: String },
    #[error(
        "has another order of day and month than the dates before it, so some of them may be wrong"
    )]
    Mixed,
    #[error("is not a date in the order of --date-format")]
    NotInOrder,
    #[error(
        "is {0} in a spreadsheet; add --date-format excel, or --timestamp-millis for a time in 1970"
    )]
    Spreadsheet(String),
    #[error("is not a spreadsheet's date from 1900-03-01 to 9999-12-31")]
    NotSpreadsheet,
}

impl From<TimeError> for DateError {
    fn from(error: TimeError) -> Self {
        Self::Time(error)
    }
}

/// How the times of an input are read.
#[derive(Clone, Debug, Default)]
pub(super) struct Times {
    are_millis: bool,
    format: Option<DateFormat>,
    /// Whether a date was possible only with its day first, or only with its month first.
    has_day_first: bool,
    has_month_first: bool,
    /// Whether the order of a date was taken from those before it.
    has_inferred: bool,
    /// Whether a number was too small for a spreadsheet's date.
    has_small_number: bool,
    /// The spellings that have had a note.
    explained: Vec<Option<&'static str>>,
}

impl Times {
    pub(super) fn new(are_millis: bool, format: Option<DateFormat>) -> Self {
        Self { are_millis, format, ..Self::default() }
    }

    /// Returns the time, and how it was understood unless its spelling was explained before.
    pub(super) fn read(&mut self, text: &str) -> Result<(Timestamp, Option<String>), DateError> {
        if self.are_millis
            && let Ok(millis) = text.parse()
        {
            return Ok((Timestamp::from_millis(millis), None));
        }
        let reading = self.reading(text.trim())?;
        if self.explained.contains(&reading.spelling) {
            return Ok((reading.at, None));
        }
        self.explained.push(reading.spelling);
        Ok((reading.at, reading.explain(text)))
    }

    fn reading(&mut self, text: &str) -> Result<Reading, DateError> {
        if let Some(date) = Numeric::split(text) {
            return self.ordered(text, &date);
        }
        let Some((days, time_ms)) = split_days(text) else { return Ok(Reading::parse(text)?) };
        if self.format == Some(DateFormat::Excel) {
            let at = spreadsheet_time(days, time_ms).ok_or(DateError::NotSpreadsheet)?;
            return Ok(Reading { at, spelling: Some("a spreadsheet's date") });
        }
        // Times since the start of a recording begin with a small number, and then pass this range.
        self.has_small_number |= (0..SPREADSHEET_DAYS.start).contains(&days);
        if SPREADSHEET_DAYS.contains(&days)
            && !self.has_small_number
            && let Some(at) = spreadsheet_time(days, time_ms)
        {
            return Err(DateError::Spreadsheet(show(at)));
        }
        Ok(Reading::parse(text)?)
    }

    fn ordered(&mut self, text: &str, date: &Numeric<'_>) -> Result<Reading, DateError> {
        let day_first = date.with_month(date.second, date.first);
        let month_first = date.with_month(date.first, date.second);
        let plain = |at| Reading { at, spelling: Some("a date") };
        match self.format {
            Some(DateFormat::DayFirst) => return day_first.map(plain).ok_or(DateError::NotInOrder),
            Some(DateFormat::MonthFirst) => {
                return month_first.map(plain).ok_or(DateError::NotInOrder);
            }
            // With points, the day is always first.
            _ if date.separator == '.' => return Ok(Reading::parse(text)?),
            _ => {}
        }
        let at = match (day_first, month_first) {
            (None, None) => return Err(TimeError::Unknown.into()),
            (Some(one), Some(other)) if one != other => return self.infer(one, other),
            (Some(at), Some(_)) => at,
            (Some(at), None) => {
                self.has_day_first = true;
                at
            }
            (None, Some(at)) => {
                self.has_month_first = true;
                at
            }
        };
        if self.has_inferred && self.has_day_first && self.has_month_first {
            return Err(DateError::Mixed);
        }
        Ok(plain(at))
    }

    /// Chooses the order of the earlier dates.
    fn infer(
        &mut self,
        day_first: Timestamp,
        month_first: Timestamp,
    ) -> Result<Reading, DateError> {
        let (at, spelling) = match (self.has_day_first, self.has_month_first) {
            (true, false) => (day_first, "a date with the day first, like those before it"),
            (false, true) => (month_first, "a date with the month first, like those before it"),
            _ => {
                return Err(DateError::Order {
                    day_first: show(day_first),
                    month_first: show(month_first),
                });
            }
        };
        self.has_inferred = true;
        Ok(Reading { at, spelling: Some(spelling) })
    }
}

/// A date of three numbers that ends with its year.
struct Numeric<'a> {
    first: &'a str,
    second: &'a str,
    separator: char,
    year: &'a str,
    /// The time of day and the zone.
    rest: &'a str,
}

impl<'a> Numeric<'a> {
    fn split(text: &'a str) -> Option<Self> {
        let separator = text.chars().take(3).find(|it| ['/', '-', '.'].contains(it))?;
        let (first, rest) = text.split_once(separator)?;
        let (second, rest) = rest.split_once(separator)?;
        let (year, rest) = rest.split_at_checked(4)?;
        let is_valid = [first, second, year].into_iter().all(is_digits) && second.len() <= 2;
        is_valid.then_some(Self { first, second, separator, year, rest })
    }

    fn with_month(&self, month: &str, day: &str) -> Option<Timestamp> {
        let text = format!("{}/{month:0>2}/{day:0>2}{}", self.year, self.rest);
        Some(Reading::parse(&text).ok()?.at)
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

/// Reads a number as days, and its fraction as milliseconds of a day.
fn split_days(text: &str) -> Option<(i64, i64)> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let fraction: i64 = format!("{fraction:0<10.10}").parse().ok()?;
    Some((whole.parse().ok()?, (fraction * DAY_MS + SCALE / 2) / SCALE))
}

/// Earlier numbers are off by one, because Excel takes 1900 for a leap year.
fn spreadsheet_time(days: i64, time_ms: i64) -> Option<Timestamp> {
    if !(61..=2_958_465).contains(&days) {
        return None;
    }
    Some(Timestamp::from_millis((days - SPREADSHEET_DAYS.start) * DAY_MS + time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last time, or the first error.
    fn last(format: Option<DateFormat>, texts: &[&str]) -> String {
        let mut times = Times::new(false, format);
        let mut found = String::new();
        for text in texts {
            match times.read(text) {
                Ok((at, _)) => found = show(at),
                Err(error) => return error.to_string(),
            }
        }
        found
    }

    #[test]
    fn order_of_day_and_month_follows_the_option_or_the_earlier_dates() {
        let (day, month) = (Some(DateFormat::DayFirst), Some(DateFormat::MonthFirst));
        for (format, texts, expected) in [
            (None, &["3/31/2026", "4/1/2026"][..], "2026-04-01T00:00"),
            (None, &["31-03-2026", "04-01-2026 1:05 PM"], "2026-01-04T13:05"),
            (None, &["3/3/2026", "4/1/2026"], "add --date-format"),
            (None, &["31.3.2026", "4/1/2026"], "add --date-format"),
            (None, &["3/31/2026", "31/3/2026"], "2026-03-31T00:00"),
            (None, &["3/31/2026", "31/3/2026", "4/1/2026"], "add --date-format"),
            (None, &["3/31/2026", "4/1/2026", "31/3/2026"], "another order"),
            (None, &["3/31/2026", "4.1.2026"], "2026-01-04T00:00"),
            (None, &["13/13/2026"], "is not a time"),
            (day, &["4/1/2026"], "2026-01-04T00:00"),
            (month, &["4.1.2026"], "2026-04-01T00:00"),
            (month, &["2026-01-04"], "2026-01-04T00:00"),
            (day, &["3/31/2026"], "not a date in the order"),
        ] {
            assert!(last(format, texts).contains(expected), "{texts:?}: {}", last(format, texts));
        }
    }

    #[test]
    fn number_of_a_spreadsheet_is_no_time_in_1970() {
        let excel = Some(DateFormat::Excel);
        for (format, texts, expected) in [
            (None, &["46085"][..], "is 2026-03-04T00:00:00.000Z in a spreadsheet"),
            (None, &["0", "30000"], "1970-01-01T00:00:30.000Z"),
            (None, &["46085.5"], "is 2026-03-04T12:00:00.000Z in a spreadsheet"),
            (None, &["1000", "46085"], "1970-01-01T00:00:46.085Z"),
            (excel, &["46085,75"], "2026-03-04T18:00:00.000Z"),
            (excel, &["46085.333333333336"], "2026-03-04T08:00:00.000Z"),
            (excel, &["2026-03-04"], "2026-03-04T00:00:00.000Z"),
            (excel, &["60"], "not a spreadsheet's date"),
            (excel, &["9223372036854775807"], "not a spreadsheet's date"),
        ] {
            assert!(last(format, texts).contains(expected), "{texts:?}: {}", last(format, texts));
        }
    }
}
