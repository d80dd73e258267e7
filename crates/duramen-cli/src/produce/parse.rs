//! Converts a line to a record with key, timestamp and headers.

use bytes::Bytes;
use clap::ValueEnum;
use duramen_client::{PartitionId, ProducerRecord, RecordHeader};
use duramen_command::input::NOT_UTF8;
use duramen_command::output;

use super::dates::{DateError, Times};
use super::{field, saved};

/// The format of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LineFormat {
    /// Any text.
    Lines,
    /// A JSON value; blank lines are skipped.
    Json,
    /// A record as `consume --json` prints it; blank lines are skipped.
    Records,
    /// One JSON array; each element is a record.
    Array,
    /// A header and rows; each row becomes a JSON object of strings.
    Csv,
    /// The same with tabs between the columns.
    Tsv,
}

/// What happens to a carriage return at the end of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Returns {
    Removed,
    /// It is kept, with a warning about the first one.
    Reported,
    Kept,
}

/// Why a line cannot be converted to a record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LineError {
    #[error("not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error("not JSON: {0}")]
    Foreign(&'static str),
    #[error("not a record as `consume --json` prints it: {0}")]
    NotRecord(serde_json::Error),
    #[error("{NOT_UTF8}")]
    NotText,
    #[error("there is no field {field:?}; {advice}")]
    NoField { field: String, advice: String },
    #[error("field {field:?} cannot be used as a key; it must be a string, number or null")]
    NoKey { field: String },
    #[error("field {field:?}: {found:.100} {problem}")]
    NoTime { field: String, found: String, problem: DateError },
    #[error("there is no {separator:?} between key and value")]
    NoSeparator { separator: String },
}

/// Converts lines to records.
#[derive(Debug)]
pub(crate) struct LineParser {
    pub(super) format: LineFormat,
    pub(super) key: Option<Bytes>,
    pub(super) empty_as_null: bool,
    pub(super) key_field: Option<String>,
    pub(super) timestamp_field: Option<String>,
    pub(super) key_separator: Option<String>,
    pub(super) headers: Vec<RecordHeader>,
    pub(super) partition: Option<PartitionId>,
    pub(super) returns: Returns,
    pub(super) times: Times,
}

impl LineParser {
    /// Converts a line to a record. Returns `None` for a line to skip.
    pub(crate) fn parse(&mut self, line: Bytes) -> Result<Option<ProducerRecord>, LineError> {
        let line = self.trim(line);
        let mut record = ProducerRecord {
            partition: self.partition,
            headers: self.headers.clone(),
            ..ProducerRecord::default()
        };
        match self.format {
            LineFormat::Lines
                if line.trim_ascii().is_empty() && self.split(line.clone()).is_err() =>
            {
                return Ok(None);
            }
            LineFormat::Lines => {
                let (key, value) = self.split(line)?;
                record.key = key;
                record.value = (!(self.empty_as_null && value.is_empty())).then_some(value);
            }
            _ if line.trim_ascii().is_empty() => return Ok(None),
            LineFormat::Records => {
                record = saved::parse(&line).map_err(LineError::NotRecord)?;
                record.partition = self.partition.or(record.partition);
                record.headers.extend_from_slice(&self.headers);
            }
            LineFormat::Json | LineFormat::Array | LineFormat::Csv | LineFormat::Tsv => {
                let json = duramen_report::spelling::value(
                    str::from_utf8(&line).map_err(|_| LineError::NotText)?,
                )
                .map_err(|error| not_json(&line, error))?;
                if let Some(field) = &self.key_field {
                    record.key = field::key(json, field)?;
                }
                if let Some(field) = &self.timestamp_field {
                    record.timestamp = field::timestamp(json, field, &mut self.times)?;
                }
                record.value = Some(line);
            }
        }
        record.key = self.key.clone().or(record.key);
        Ok(Some(record))
    }

    fn trim(&mut self, line: Bytes) -> Bytes {
        if self.returns == Returns::Removed {
            // Joined files have several byte-order marks.
            let rest = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
            return line.slice_ref(rest.strip_suffix(b"\r").unwrap_or(rest));
        }
        if self.returns == Returns::Reported && line.ends_with(b"\r") {
            self.returns = Returns::Kept;
            output::note(
                "warning: values end with a carriage return; --format lines removes it, and --raw keeps it silently",
            );
        }
        line
    }

    fn split(&self, line: Bytes) -> Result<(Option<Bytes>, Bytes), LineError> {
        let Some(separator) = &self.key_separator else { return Ok((None, line)) };
        let place = memchr::memmem::find(&line, separator.as_bytes())
            .ok_or_else(|| LineError::NoSeparator { separator: separator.clone() })?;
        Ok((Some(line.slice(..place)), line.slice(place + separator.len()..)))
    }
}

/// For the fuzzer: whether any parser accepts a line.
#[cfg(feature = "fuzz")]
pub(crate) fn fuzz(line: &Bytes) -> bool {
    let parser = |format, field: Option<&str>| LineParser {
        format,
        key: None,
        empty_as_null: false,
        key_field: field.map(str::to_owned),
        timestamp_field: field.map(|_| "time".to_owned()),
        key_separator: field.map(|_| ":".to_owned()),
        headers: vec![],
        partition: None,
        returns: Returns::Removed,
        times: Times::default(),
    };
    let fields = [None, Some("id"), Some("/in/k")];
    let parsers = fields
        .into_iter()
        .flat_map(|field| [parser(LineFormat::Lines, field), parser(LineFormat::Json, field)])
        .chain([parser(LineFormat::Records, None)]);
    parsers
        .map(|mut parser| parser.parse(line.clone()))
        .filter(|parsed| matches!(parsed, Ok(Some(_))))
        .count()
        > 1
}

/// Names the usual mistakes, for which the parser only says what it has expected.
fn not_json(line: &[u8], error: serde_json::Error) -> LineError {
    let (before, rest) = line.split_at(error.column().saturating_sub(1).min(line.len()));
    LineError::Foreign(match (before.trim_ascii(), rest) {
        _ if !error.is_syntax() => return error.into(),
        (_, [b'`', ..]) => "remove the code fence of Markdown",
        (_, [b'#' | b'/', ..]) => "remove the comment",
        ([.., b','], [b'}' | b']', ..]) => "remove the comma after the last item",
        (_, [b'N', b'a', b'N', ..] | [b'I', b'n', b'f', b'i', ..]) => {
            "write null for NaN and Infinity"
        }
        (_, [b'\'', ..]) => "strings need double quotes",
        ([], _) => "it is plain text; remove titles and notes above the data",
        _ => return error.into(),
    })
}

#[cfg(test)]
mod tests {
    use duramen_client::Timestamp;

    use super::*;

    const LINE: &str = r#" {"id":"uw61","n":7,"time":1517363399650,"at":"2018-01-31T01:49:59.650Z","no":null,"in":{"k":"deep"}} "#;

    fn json(key: Option<&str>, timestamp: Option<&str>) -> LineParser {
        LineParser {
            format: LineFormat::Json,
            key: None,
            empty_as_null: false,
            key_field: key.map(str::to_owned),
            timestamp_field: timestamp.map(str::to_owned),
            key_separator: None,
            headers: vec![],
            partition: None,
            returns: Returns::Removed,
            times: Times::default(),
        }
    }

    fn parsed(parser: &mut LineParser, line: &str) -> ProducerRecord {
        parser.parse(Bytes::from(line.to_owned())).unwrap().unwrap()
    }

    #[test]
    fn value_is_the_unchanged_line() {
        let record = parsed(&mut json(Some("id"), Some("time")), LINE);
        assert_eq!(record.value.as_deref(), Some(LINE.as_bytes()));
        assert_eq!(record.key.as_deref(), Some(&b"uw61"[..]));
        assert_eq!(record.timestamp, Some(Timestamp::from_millis(1_517_363_399_650)));
    }

    #[test]
    fn key_can_be_a_number_or_a_nested_field() {
        assert_eq!(parsed(&mut json(Some("n"), None), LINE).key.as_deref(), Some(&b"7"[..]));
        assert_eq!(parsed(&mut json(Some("/in/k"), None), LINE).key.as_deref(), Some(&b"deep"[..]));
        assert_eq!(parsed(&mut json(Some("no"), None), LINE).key, None);
    }

    #[test]
    fn timestamp_can_be_a_string() {
        let record = parsed(&mut json(None, Some("at")), LINE);
        assert_eq!(record.timestamp, Some(Timestamp::from_millis(1_517_363_399_650)));
        assert_eq!(parsed(&mut json(None, Some("no")), LINE).timestamp, None);
    }

    #[test]
    fn missing_or_invalid_fields_are_errors() {
        let error = |mut parser: LineParser, line: &str| {
            parser.parse(Bytes::from(line.to_owned())).unwrap_err().to_string()
        };
        assert!(error(json(Some("idd"), None), LINE).contains("no field \"idd\""));
        assert!(error(json(Some("in"), None), LINE).contains("cannot be used as a key"));
        assert!(error(json(None, Some("id")), LINE).contains("is not a time"));
        assert!(error(json(None, None), "{").contains("not JSON"));
    }

    #[test]
    fn blank_lines_between_json_are_skipped() {
        assert!(json(None, None).parse(Bytes::from_static(b" \r")).unwrap().is_none());
    }

    #[test]
    fn plain_line_is_a_value_with_an_optional_key() {
        let mut parser = LineParser { format: LineFormat::Lines, ..json(None, None) };
        assert_eq!(parsed(&mut parser, "").value.as_deref(), Some(&b""[..]));
        parser.key_separator = Some("::".into());
        let record = parsed(&mut parser, "a::b::c");
        assert_eq!(record.key.as_deref(), Some(&b"a"[..]));
        assert_eq!(record.value.as_deref(), Some(&b"b::c"[..]));
        assert!(parser.parse(Bytes::from_static(b"ab")).is_err());
    }
}
