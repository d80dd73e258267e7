//! What only the filter of a search has: plain words and comparisons.

use std::cmp::Ordering;

use bytes::Bytes;
use duramen_record::PlainRecord;
use duramen_types::time::Reading;

/// From here on, neighbouring integers become the same float.
const EXACT_FLOATS: f64 = 9e15;

/// Returns the words in lower case, unless the text was probably meant as an expression.
pub(super) fn words(text: &str) -> Option<Vec<String>> {
    let word = |word: &str| {
        let is_syntax = word.contains(['=', '<', '>', '|', '('])
            || ["&&", "contains", "icontains", "starts_with"].contains(&word)
            || ["value.", "header."].iter().any(|it| word.starts_with(it));
        (!is_syntax).then(|| word.trim_matches(['"', '\'']).to_lowercase())
    };
    text.split_whitespace().map(word).collect()
}

/// Whether each word is in the key, the value or the value of a header, in any case.
pub(super) fn has_words(words: &[String], record: &PlainRecord, value: Option<&Bytes>) -> bool {
    let parts = record.headers.iter().flat_map(|it| &it.1).chain(&record.key).chain(value);
    let text: String = parts.map(|it| String::from_utf8_lossy(it).to_lowercase() + "\n").collect();
    words.iter().all(|word| text.contains(word))
}

/// Converts text to lower case. The final sigma becomes the usual one, so that parts of words match.
pub(super) fn lower_case(text: &[u8]) -> String {
    String::from_utf8_lossy(text).to_lowercase().replace('ς', "σ")
}

/// Compares two numbers, two times, or two other texts.
pub(super) fn compare(found: &[u8], wanted: &str) -> Option<Ordering> {
    let found = str::from_utf8(found).ok()?;
    let (one, other) = match (number(found), number(wanted)) {
        (Some(one), Some(other)) if found != wanted => (one, other),
        (Some(_), None) | (None, Some(_)) => return None,
        _ => return Some(compare_times(found, wanted).unwrap_or_else(|| found.cmp(wanted))),
    };
    if let (Ok(one), Ok(other)) = (found.parse::<i128>(), wanted.parse()) {
        return Some(one.cmp(&other));
    }
    one.partial_cmp(&other).filter(|order| order.is_ne() || one.abs() < EXACT_FLOATS)
}

/// The stored one must start with its year. They are compared to the millisecond.
fn compare_times(found: &str, wanted: &str) -> Option<Ordering> {
    let found = Some(found).filter(|it| it.get(4..5) == Some("-") && it.len() < 64)?;
    Some(Reading::parse(found).ok()?.at.cmp(&Reading::parse(wanted).ok()?.at))
}

/// As in JSON, a number has no leading zeros.
fn number(text: &str) -> Option<f64> {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    text.parse().ok().filter(|_| matches!(digits, [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.', ..]))
}
