//! The words `NAME=VALUE` that replays and copies store in the metadata of committed offsets.

use std::str::FromStr;

use crate::{TimeRange, Timestamp};

/// Prefixes of the time range. The range is saved because a relative time, such as an hour ago, has
/// another value when a job resumes.
const SINCE: &str = "since=";
const UNTIL: &str = "until=";

/// Parses the word with this prefix.
pub(crate) fn field<T: FromStr>(metadata: &str, prefix: &str) -> Option<T> {
    metadata.split(' ').find_map(|word| word.strip_prefix(prefix))?.parse().ok()
}

/// Returns the words for a time range, each after a space.
pub(crate) fn format_times(times: TimeRange) -> String {
    let word = |prefix, time: Option<Timestamp>| {
        time.map_or_else(String::new, |time| format!(" {prefix}{}", time.as_millis()))
    };
    word(SINCE, times.since) + &word(UNTIL, times.until)
}

pub(crate) fn parse_times(metadata: &str) -> TimeRange {
    let time = |prefix| field(metadata, prefix).map(Timestamp::from_millis);
    TimeRange { since: time(SINCE), until: time(UNTIL) }
}
