//! Shows the durations and sizes in a topic's settings with units, in a form that `--config` accepts.

use duramen_metadata::{ConfigKey, InertKey};

const DURATIONS: [(u64, &str); 5] =
    [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];

const SIZES: [(u64, &str); 9] = [
    (1 << 40, "TiB"),
    (1_000_000_000_000, "TB"),
    (1 << 30, "GiB"),
    (1_000_000_000, "GB"),
    (1 << 20, "MiB"),
    (1_000_000, "MB"),
    (1 << 10, "KiB"),
    (1_000, "kB"),
    (1, "B"),
];

/// Returns a stored value for people.
pub(super) fn show(key: &str, value: &str) -> String {
    if value.parse() == Ok(i64::MAX) {
        return "unlimited".to_owned();
    }
    if let Some(total) = key.strip_prefix("local.")
        && value == "-2"
    {
        return format!("-2 (as {total})");
    }
    let units: &[_] = match key.rsplit('.').next() {
        Some("ms") => &DURATIONS,
        Some("bytes") => &SIZES,
        _ => &[],
    };
    let shown = match value.parse::<u64>() {
        Ok(0) => None,
        Ok(number) => units
            .iter()
            .find(|(size, _)| number.is_multiple_of(*size))
            .map(|(size, unit)| format!("{}{unit}", number / size)),
        Err(_) => Some("unlimited".to_owned()),
    };
    shown.filter(|it| canonical(key, it).as_deref() == Some(value)).unwrap_or(value.to_owned())
}

fn canonical(key: &str, text: &str) -> Option<String> {
    match ConfigKey::parse(key) {
        Ok(key) => key.canonical(text).ok(),
        Err(_) => InertKey::find(key)?.canonical(text).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_has_the_largest_unit_that_keeps_it_exact() {
        for (key, value, expected) in [
            ("retention.ms", "31536000000", "365d"),
            ("retention.ms", "90000", "90s"),
            ("retention.ms", "30", "30ms"),
            ("retention.ms", "-1", "unlimited"),
            ("retention.bytes", "-1", "unlimited"),
            ("retention.bytes", "1500000000", "1500MB"),
            ("segment.bytes", "268435456", "256MiB"),
            ("max.message.bytes", "1048588", "1048588B"),
            ("local.retention.ms", "-2", "-2 (as retention.ms)"),
            ("min.compaction.lag.ms", "0", "0"),
            ("cleanup.policy", "delete", "delete"),
            ("label.pubsub.ms", "1000", "1000"),
        ] {
            assert_eq!(show(key, value), expected, "{key}");
        }
    }
}
