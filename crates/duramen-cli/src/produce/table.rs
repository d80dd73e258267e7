//! Converts CSV to JSON Lines. Every value stays a text, so that ids keep their zeros and digits.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write};

use csv::{Reader, ReaderBuilder, StringRecord};
use duramen_command::input::{self, Input, NOT_UTF8};
use serde::Serializer as _;

use super::RECORD_BYTES_MAX;
use super::quotes::CheckedQuotes;

/// In order of preference; column names often contain commas.
const SEPARATORS: [u8; 4] = *b"\t;|,";

const NEEDS_HEADER: &str = "the first line must name each column once";

/// Returns the most frequent separator outside of quotes.
fn separator_of(header: &[u8]) -> Option<u8> {
    let count = |separator: &u8| {
        header.split(|it| *it == b'"').step_by(2).flatten().filter(|it| *it == separator).count()
    };
    SEPARATORS.into_iter().rev().filter(|it| count(it) > 0).max_by_key(count)
}

pub(super) fn looks_like_header(line: &[u8]) -> bool {
    separator_of(line).is_some()
}

/// Whether an input starts with two rows of the same width.
pub(super) fn looks_like_table(start: &[u8]) -> bool {
    separator_of(first_line(start)).is_some_and(|it| {
        matches!(
            ReaderBuilder::new().delimiter(it).from_reader(start).byte_records().next(),
            Some(Ok(_))
        )
    })
}

fn first_line(start: &[u8]) -> &[u8] {
    start.trim_ascii_start().split(|it| b"\r\n".contains(it)).next().unwrap_or_default()
}

struct Rows<'a> {
    reader: Reader<io::Take<CheckedQuotes<'a>>>,
    line: u64,
}

impl Rows<'_> {
    fn error(&self, problem: impl std::fmt::Display) -> io::Error {
        io::Error::other(format!("line {} of the CSV: {problem}", self.line))
    }

    /// Returns the next row that is not blank.
    fn next(&mut self) -> io::Result<Option<StringRecord>> {
        loop {
            let mut row = csv::ByteRecord::new();
            self.reader.get_mut().set_limit(RECORD_BYTES_MAX as u64);
            let has_row = self.reader.read_byte_record(&mut row);
            self.line = row.position().map_or(self.line, csv::Position::line);
            let has_row = has_row.map_err(|error| self.error(error))?;
            if self.reader.get_ref().limit() == 0 {
                return Err(self.error("a quote is not closed, or the row is too long"));
            }
            if !has_row {
                return Ok(None);
            }
            if !row.as_slice().trim_ascii().is_empty() {
                return StringRecord::from_byte_record(row)
                    .map(Some)
                    .map_err(|_| self.error(NOT_UTF8));
            }
        }
    }
}

/// Returns whether there were any rows after the header.
pub(super) fn to_lines(
    input: Input<'_>,
    separator: Option<u8>,
    mut output: impl Write,
) -> io::Result<bool> {
    let (start, input) = input::peek(input, |start| start.trim_ascii_start().contains(&b'\n'))?;
    let first = first_line(&start);
    // Excel's way to name the separator.
    let declared = first.strip_prefix(b"sep=").and_then(|it| it.first().copied());
    let separator = separator.or(declared).or_else(|| separator_of(first)).unwrap_or(b',');
    let input = CheckedQuotes::new(input, separator);
    let mut rows = Rows {
        reader: ReaderBuilder::new()
            .delimiter(separator)
            .has_headers(false)
            .flexible(true)
            .from_reader(input.take(0)),
        line: 1,
    };
    if declared.is_some() {
        rows.next()?;
    }
    let Some(header) = rows.next()? else { return Ok(false) };
    let names: Vec<_> = header.iter().map(str::trim).collect();
    let named: Vec<_> = names.iter().filter(|it| !it.is_empty()).collect();
    // A title has no separator, and would make one column of a table with semicolons.
    let is_title = |row: &StringRecord| names.len() == 1 && row[0].contains([';', '\t']);
    if BTreeSet::from_iter(&named).len() < named.len() {
        return Err(rows.error(NEEDS_HEADER));
    }
    let is_padded = header.len() > 1 && header.iter().skip(1).all(|it| it.starts_with(' '));
    let mut is_first = true;
    while let Some(mut row) = rows.next()? {
        if row == header && names.len() > 1 {
            return Err(rows.error("it repeats the header"));
        }
        if is_padded {
            row.trim();
        }
        if let Some(name) = names.iter().skip(row.len()).find(|it| !it.is_empty()) {
            return Err(rows.error(format_args!("the column {name:?} is missing")));
        }
        let is_unnamed = |(at, value): (usize, &str)| {
            !value.is_empty() && names.get(at).is_none_or(|it| it.is_empty())
        };
        if row.iter().enumerate().any(is_unnamed)
            || (std::mem::take(&mut is_first) && is_title(&row))
        {
            return Err(rows.error(format_args!(
                "a value has no column: {NEEDS_HEADER}, and a value with {:?} needs quotes",
                char::from(separator)
            )));
        }
        let mut line = Vec::new();
        serde_json::Serializer::new(&mut line)
            .collect_map(names.iter().zip(&row).filter(|(name, _)| !name.is_empty()))?;
        line.push(b'\n');
        output.write_all(&line)?;
    }
    Ok(!is_first)
}
