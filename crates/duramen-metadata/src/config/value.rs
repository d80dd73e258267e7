//! Parses the durations of settings.

/// Parses a number of milliseconds or a duration such as `7d` or `1h 30m`.
pub(super) fn parse_millis(text: &str) -> Option<u64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok();
    }
    // Settings are stored, and older nodes reject more digits.
    if text.bytes().filter(u8::is_ascii_digit).count() > 19 {
        return None;
    }
    u64::try_from(duramen_types::parse_duration(text).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units_from_milliseconds_to_years() {
        assert_eq!(parse_millis("250"), Some(250));
        assert_eq!(parse_millis("250ms"), Some(250));
        assert_eq!(parse_millis("1h 30m"), Some(5_400_000));
        assert_eq!(parse_millis("7d"), Some(604_800_000));
        for bad in ["", "-1", "d", "7 moons", "99999999999999999999"] {
            assert_eq!(parse_millis(bad), None, "{bad}");
        }
    }

    #[test]
    fn duration_that_overflows_is_rejected() {
        assert_eq!(parse_millis("18446744073709551615s 1000ms"), None);
    }
}
