//! Applies `--filter`, which has the language of the console's search, to records.

use bytes::Bytes;
use duramen_client::ConsumerRecord;
use duramen_queue::Filter;
use duramen_record::PlainRecord;
use duramen_report::spelling;

use crate::error::CliError;
use crate::render::Shown;

/// Selects records. Without a filter, it selects all of them and copies nothing.
#[derive(Debug)]
pub struct RecordFilter(Option<Filter>);

impl RecordFilter {
    /// Parses the value of `--filter`.
    pub fn parse(text: Option<&str>) -> Result<Self, CliError> {
        let parsed = text.map(|text| Filter::parse_search(text, true)).transpose();
        parsed.map(Self).map_err(|error| CliError::Usage(error.to_string()))
    }

    /// Whether a record matches as it is stored.
    pub fn matches_stored(&self, record: &ConsumerRecord) -> bool {
        self.0.is_none() || self.matches(&Shown::owned(record))
    }

    /// Whether a record matches as it is printed.
    pub fn matches(&self, record: &Shown<'_>) -> bool {
        let Some(filter) = &self.0 else { return true };
        let headers = record.headers.iter().map(|&(name, value)| {
            (String::from_utf8_lossy(name).into_owned(), value.map(Bytes::copy_from_slice))
        });
        let plain = PlainRecord {
            key: record.key.map(Bytes::copy_from_slice),
            headers: headers.collect(),
            ..PlainRecord::default()
        };
        filter.matches_with(&plain, &|path| match path {
            "" => record.value.map(Bytes::copy_from_slice),
            path => field(record.value.inspect(|it| warn_of_schema(it))?, path).map(Bytes::from),
        })
    }
}

/// Returns a field of a JSON text as it is written, but a string without its quotes.
fn field(json: &[u8], path: &str) -> Option<String> {
    let text = path.split('.').try_fold(str::from_utf8(json).ok()?, spelling::child)?;
    Some(serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned()))
}

/// A value in the registry's format has no fields until it is decoded.
fn warn_of_schema(value: &[u8]) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    if let [0, _, _, _, _, ..] = value {
        WARNED.call_once(|| crate::output::note("warning: a value seems to have a schema; only `consume --decode` lets --filter see its fields"));
    }
}
