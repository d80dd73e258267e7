//! Writes a number with its noun.

use std::fmt::Display;

/// Returns a text such as "1 record" or "2 entries".
#[must_use]
pub fn plural(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    if number == "1" {
        return format!("1 {noun}");
    }
    match noun.strip_suffix("ry") {
        Some(stem) => format!("{number} {stem}ries"),
        None => format!("{number} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11].map(|it| plural(it, "key")), ["0 keys", "1 key", "11 keys"]);
        assert_eq!([1, 2].map(|it| plural(it, "entry")), ["1 entry", "2 entries"]);
    }
}
