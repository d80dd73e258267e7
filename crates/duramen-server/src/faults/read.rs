//! Reads the keys of a table in a plan. Every error contains the line and, for unknown names, the
//! most similar valid one.

use std::ops::Range;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::draw::MILLION;

/// The minimum similarity for suggesting a name.
const NEAR: f64 = 0.7;

/// Why a plan is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The file is not valid TOML.
    #[error("{message}")]
    Syntax {
        /// The position and the reason.
        message: String,
    },
    /// An unknown name.
    #[error("line {line}: unknown {what} {found:?}{}; valid: {known}", nearest(.near))]
    Unknown {
        /// The line, starting at 1.
        line: usize,
        /// The kind of name.
        what: &'static str,
        /// The name.
        found: String,
        /// The most similar valid name, if there is a similar one.
        near: Option<String>,
        /// The valid names.
        known: String,
    },
    /// An invalid value.
    #[error("line {line}: {key} must be {expected}, not {found}")]
    Value {
        /// The line, starting at 1.
        line: usize,
        /// The key.
        key: String,
        /// A description of valid values.
        expected: String,
        /// The value.
        found: String,
    },
    /// A required key is missing.
    #[error("line {line}: {key} is missing: {why}")]
    Missing {
        /// The line of the table, starting at 1.
        line: usize,
        /// The key.
        key: &'static str,
        /// The purpose of the key.
        why: &'static str,
    },
    /// The plan contains no faults.
    #[error("the plan contains no [[fault]]; --faults-example prints an example")]
    Empty,
}

fn nearest(near: &Option<String>) -> String {
    near.as_ref().map_or_else(String::new, |near| format!(", did you mean {near}?"))
}

/// Creates an error for an unknown name, with the most similar valid one.
pub(super) fn unknown(
    line: usize,
    what: &'static str,
    found: &str,
    known: &[&'static str],
) -> PlanError {
    let likeness = |name: &&&str| strsim::jaro_winkler(name, found);
    let near = known.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    let near = near.filter(|name| likeness(name) > NEAR).map(|name| (*name).to_owned());
    PlanError::Unknown { line, what, found: found.to_owned(), near, known: known.join(", ") }
}

/// Returns the line of a byte position, starting at 1.
pub(super) fn line_of(text: &str, position: usize) -> usize {
    text.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1
}

/// A table of a plan.
pub(super) struct Table<'a> {
    text: &'a str,
    span: Range<usize>,
    table: &'a DeTable<'a>,
}

impl<'a> Table<'a> {
    /// Creates a table with its position in the text.
    pub(super) fn new(text: &'a str, span: Range<usize>, table: &'a DeTable<'a>) -> Self {
        Self { text, span, table }
    }

    /// The line of the table.
    pub(super) fn line(&self) -> usize {
        line_of(self.text, self.span.start)
    }

    /// Rejects all other keys.
    pub(super) fn only(&self, known: &[&'static str]) -> Result<(), PlanError> {
        for key in self.table.keys() {
            let name = key.get_ref().as_ref();
            if !known.contains(&name) {
                return Err(unknown(line_of(self.text, key.span().start), "key", name, known));
            }
        }
        Ok(())
    }

    fn find(&self, name: &str) -> Option<&'a Spanned<DeValue<'a>>> {
        let mut entries = self.table.iter();
        entries.find(|(key, _)| key.get_ref().as_ref() == name).map(|(_, value)| value)
    }

    /// Whether the key exists.
    pub(super) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Returns the line of a key's value, or of the table if the key is missing.
    pub(super) fn line_of(&self, name: &str) -> usize {
        self.find(name).map_or(self.line(), |value| line_of(self.text, value.span().start))
    }

    /// Creates an error for a key's value.
    pub(super) fn wrong(&self, key: &str, expected: impl Into<String>) -> PlanError {
        let found = self.find(key).and_then(|value| self.text.get(value.span()));
        PlanError::Value {
            line: self.line_of(key),
            key: key.to_owned(),
            expected: expected.into(),
            found: found.unwrap_or("nothing").to_owned(),
        }
    }

    /// Reads a string.
    pub(super) fn string(&self, key: &str) -> Result<Option<&'a str>, PlanError> {
        let Some(value) = self.find(key) else { return Ok(None) };
        value.get_ref().as_str().map(Some).ok_or_else(|| self.wrong(key, "a string"))
    }

    /// Reads a list of strings, or a single one.
    pub(super) fn strings(&self, key: &str) -> Result<Option<Vec<&'a str>>, PlanError> {
        let Some(value) = self.find(key) else { return Ok(None) };
        let value = value.get_ref();
        let items = match value.as_array() {
            Some(items) => items.iter().map(|item| item.get_ref().as_str()).collect(),
            None => value.as_str().map(|item| vec![item]),
        };
        items.map(Some).ok_or_else(|| self.wrong(key, "a list of strings"))
    }

    /// Reads an integer of at least 1.
    pub(super) fn count(&self, key: &str) -> Result<Option<u64>, PlanError> {
        let Some(value) = self.find(key) else { return Ok(None) };
        let number = value.get_ref().as_integer();
        let number = number.and_then(|n| u64::from_str_radix(n.as_str(), n.radix()).ok());
        let number = number.filter(|number| *number > 0);
        number.map(Some).ok_or_else(|| self.wrong(key, "an integer of at least 1"))
    }

    /// Reads a number between 0 and 1, in millionths.
    pub(super) fn share(&self, key: &str) -> Result<Option<u32>, PlanError> {
        let Some(value) = self.find(key) else { return Ok(None) };
        let text = match value.get_ref() {
            DeValue::Integer(number) => number.as_str(),
            DeValue::Float(number) => number.as_str(),
            _ => "",
        };
        let share = text.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
        // Use `Duration` for the conversion: microseconds correspond to millionths.
        let share = share.map(|share| Duration::from_secs_f64(share).as_micros());
        let share = share.and_then(|ppm| u32::try_from(ppm).ok()).filter(|ppm| *ppm <= MILLION);
        share.map(Some).ok_or_else(|| self.wrong(key, "a number between 0 and 1"))
    }

    /// Reads a duration such as "200ms".
    pub(super) fn duration(&self, key: &str) -> Result<Option<Duration>, PlanError> {
        let Some(value) = self.find(key) else { return Ok(None) };
        let duration = value.get_ref().as_str().and_then(parse_duration);
        duration
            .map(Some)
            .ok_or_else(|| self.wrong(key, r#"a duration such as "200ms" or "1m 30s""#))
    }

    /// Reads a duration, or a pair of minimum and maximum.
    pub(super) fn range(&self, key: &str) -> Result<Option<(Duration, Duration)>, PlanError> {
        let Some(texts) = self.strings(key)? else { return Ok(None) };
        let times: Option<Vec<_>> = texts.iter().map(|text| parse_duration(text)).collect();
        let range = match times.as_deref() {
            Some([time]) => Some((*time, *time)),
            Some([low, high]) if low <= high => Some((*low, *high)),
            _ => None,
        };
        let expected = r#"a duration such as "200ms", or two: ["20ms", "200ms"]"#;
        range.map(Some).ok_or_else(|| self.wrong(key, expected))
    }

    /// Whether the value is an integer.
    pub(super) fn is_number(&self, key: &str) -> bool {
        self.find(key).is_some_and(|value| value.get_ref().is_integer())
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    duramen_types::parse_duration(text).ok()
}
