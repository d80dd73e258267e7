//! The spellings of a queue's settings. A value is stored as text that every version must read, so other
//! spellings are converted first.

use std::collections::BTreeMap;

use duramen_types::time::{TimeSpec, show};
use duramen_types::{Timestamp, parse_duration, parse_size, parse_stored_duration};

use crate::error::QueueError;
use crate::keys::{
    DEAD_RETENTION, DEDUP_WINDOW, IDLE_TIMEOUT, LEASE, MAX_LENGTH_BYTES, RETRY, START, Span, TTL,
    WORKER_TIMEOUT,
};
use crate::limits::SETTING_BYTES_MAX;

const SEPARATORS: [char; 3] = [' ', ',', ':'];

/// Returns the parts of a setting that may be durations.
#[must_use]
pub fn durations<'a>(key: &str, value: &'a str) -> Vec<&'a str> {
    if key == RETRY.name() {
        return value.split(SEPARATORS).filter(|it| !it.is_empty()).collect();
    }
    let is_duration = [LEASE, TTL, DEAD_RETENTION, DEDUP_WINDOW, WORKER_TIMEOUT, IDLE_TIMEOUT]
        .iter()
        .any(|it| it.name() == key);
    Vec::from_iter(is_duration.then(|| value.trim()))
}

/// Whether the stored spelling of the settings depends on the current time.
#[must_use]
pub fn has_relative_start(settings: &BTreeMap<String, String>) -> bool {
    let Some(start) = settings.get(START.name()) else { return false };
    start.len() <= SETTING_BYTES_MAX
        && crate::policy::start(start.trim()).is_none()
        && TimeSpec::parse(start).is_ok_and(|(time, _)| !matches!(time, TimeSpec::At(_)))
}

/// Converts settings to their stored spelling. What has it already, or is invalid, stays as it is.
///
/// # Errors
/// [`QueueError::Invalid`] if `start` is no time.
pub fn to_stored(
    mut settings: BTreeMap<String, String>,
    now: Timestamp,
) -> Result<BTreeMap<String, String>, QueueError> {
    for (key, value) in settings.iter_mut().filter(|(_, value)| value.len() <= SETTING_BYTES_MAX) {
        let parts = durations(key, value);
        if parts.iter().any(|it| respelled(it).is_some()) {
            *value = Vec::from_iter(
                parts.into_iter().map(|it| respelled(it).unwrap_or_else(|| it.to_owned())),
            )
            .join(" ");
        } else if key == MAX_LENGTH_BYTES.name()
            && let Ok(bytes) = parse_size(value)
        {
            *value = bytes.to_string();
        } else if key == START.name() && crate::policy::start(value.trim()).is_none() {
            let invalid = |problem| {
                QueueError::invalid(key, format!("expected latest, earliest or a time: {problem}"))
            };
            *value = show(TimeSpec::parse(value).map_err(invalid)?.0.resolve(now));
        }
    }
    Ok(settings)
}

fn respelled(text: &str) -> Option<String> {
    parse_stored_duration(text).err()?;
    Some(Span::Exact(parse_duration(text).ok()?).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_stored_as_older_nodes_read_them() {
        for (key, typed, stored) in [
            ("ttl", "7D", "604800s"),
            ("ttl", "3600", "3600"),
            ("lease", "1 min", "1 min"),
            ("retry", "list 1s,PT1M", "list 1s 60s"),
            ("max.length.bytes", "1.5kB", "1500"),
            ("start", "2018-02-03", "2018-02-03T00:00:00.000Z"),
            ("start", "earliest", "earliest"),
            ("label.a", "7D", "7D"),
        ] {
            let settings =
                to_stored([(key.to_owned(), typed.to_owned())].into(), Timestamp::EPOCH).unwrap();
            assert_eq!(settings[key], stored);
            crate::Policy::parse("q", &settings).unwrap();
        }
    }
}
