//! Formats rates and sizes, and converts integers to floats.

use std::time::Duration;

/// Bytes per megabyte (decimal).
const MB: f64 = 1e6;

/// Converts an integer to the nearest float.
#[expect(clippy::cast_precision_loss, reason = "shown to people; 53 bits are enough for that")]
pub const fn float(number: u64) -> f64 {
    number as f64
}

/// Returns a rate per second; zero if no time has passed.
pub fn per_second(count: u64, time: Duration) -> f64 {
    let seconds = time.as_secs_f64();
    if seconds > 0.0 { float(count) / seconds } else { 0.0 }
}

/// Returns megabytes per second.
pub fn mb_per_second(bytes: u64, time: Duration) -> f64 {
    per_second(bytes, time) / MB
}

/// Rounds to two decimals, for JSON.
pub fn rounded(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

/// Formats an integer with thousands separators.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with its noun in singular or plural.
pub fn count(number: u64, what: &str) -> String {
    duramen_types::plural(grouped(number), what)
}

/// Formats a rate as an integer with thousands separators.
pub fn grouped_rate(rate: f64) -> String {
    let whole = format!("{:.0}", rate.max(0.0));
    whole.parse().map_or(whole, grouped)
}

/// Formats ids, separated by commas.
pub fn list<T: ToString>(ids: impl IntoIterator<Item = T>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    ids.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_use_singular_and_plural() {
        assert_eq!(count(1, "member"), "1 member");
        assert_eq!(count(1_200, "record"), "1,200 records");
    }

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!(grouped(0), "0");
        assert_eq!(grouped(999), "999");
        assert_eq!(grouped(1_000), "1,000");
        assert_eq!(grouped(1_234_567), "1,234,567");
        assert_eq!(grouped_rate(1234.6), "1,235");
    }

    #[test]
    fn rate_is_zero_without_elapsed_time() {
        assert!(per_second(5, Duration::ZERO) < f64::EPSILON);
        assert!((mb_per_second(3_000_000, Duration::from_secs(2)) - 1.5).abs() < 1e-9);
    }
}
