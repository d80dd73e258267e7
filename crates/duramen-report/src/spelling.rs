//! Finds the parts of a JSON text as they are written, so that numbers keep their digits.
//!
//! The feature `raw_value` of `serde_json` would do this too. But with it, a `Value` takes an object with
//! a certain key for JSON inside a string, and parses that without the limit on nesting.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

const SPACES: [char; 4] = [' ', '\t', '\n', '\r'];

/// Returns a value without the spaces around it.
///
/// # Errors
/// The text is not one value.
pub fn value(text: &str) -> serde_json::Result<&str> {
    serde_json::from_str::<IgnoredAny>(text)?;
    Ok(text.trim_matches(SPACES))
}

/// Returns the items of an array, or `None` for any other text.
#[must_use]
pub fn items(text: &str) -> Option<Vec<&str>> {
    parts(value(text).ok()?.strip_prefix('[')?)
}

/// Returns the members of an object, or `None` for any other text. Of two with one name, the last counts.
#[must_use]
pub fn members(text: &str) -> Option<BTreeMap<String, &str>> {
    let parts = parts(value(text).ok()?.strip_prefix('{')?)?;
    let (pairs, _) = parts.as_chunks::<2>();
    pairs.iter().map(|[name, value]| Some((serde_json::from_str(name).ok()?, *value))).collect()
}

/// Returns the member with a name, or the item with a number.
#[must_use]
pub fn child<'a>(parent: &'a str, name: &str) -> Option<&'a str> {
    if parent.trim_start_matches(SPACES).starts_with('[') {
        return items(parent)?.get(name.parse::<usize>().ok()?).copied();
    }
    members(parent)?.remove(name)
}

/// Splits a valid array or object, after its first character, into names and values.
fn parts(mut rest: &str) -> Option<Vec<&str>> {
    let mut all = Vec::new();
    loop {
        rest = rest.trim_start_matches(|it| SPACES.contains(&it) || it == ',' || it == ':');
        if rest.starts_with([']', '}']) {
            return Some(all);
        }
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        let (part, later) = rest.split_at_checked(values.byte_offset())?;
        all.push(part);
        rest = later;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_keep_their_spelling() {
        let text = r#" {"a": 1, "b\n" : [1.10, "],", {"c":null},1e999 ], "a":true} "#;
        assert_eq!(child(text, "a"), Some("true"));
        let array = child(text, "b\n").unwrap();
        assert_eq!(items(array).unwrap(), ["1.10", r#""],""#, r#"{"c":null}"#, "1e999"]);
        assert_eq!((child(array, "3"), child(array, "4")), (Some("1e999"), None));
        assert_eq!((items("[]"), members("{ }")), (Some(Vec::new()), Some(BTreeMap::new())));
        for invalid in ["[1,]", "[1] 2", r#"{"a"}"#, "1", ""] {
            assert_eq!((items(invalid), members(invalid)), (None, None), "{invalid}");
        }
    }

    #[test]
    fn no_key_makes_a_value_parse_a_string_again() {
        let text = r#"{"$serde_json::private::RawValue":"[1]"}"#;
        assert!(serde_json::from_str::<serde_json::Value>(text).unwrap().is_object());
    }
}
