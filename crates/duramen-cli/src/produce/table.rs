//! Converts CSV to JSON Lines. Every value stays a text, so that ids keep their zeros and digits.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, Read as _, Write};

use clap::Args;
use csv::{Reader, ReaderBuilder, StringRecord};
use duramen_command::input::{self, Input, NOT_UTF8};
use duramen_command::output;
use duramen_report::numbers::count;
use serde::Serializer as _;

use super::cells::looks_like_data;
use super::quotes::CheckedQuotes;
use super::{RECORD_BYTES_MAX, preamble};

const NEEDS_HEADER: &str = "the first line must name each column once";

const NAME_COLUMNS: &str = "if there is no header, name the columns with --columns A,B,C";

/// The options for CSV.
#[derive(Clone, Debug, Args)]
pub(super) struct TableArgs {
    /// Character between the columns of CSV; default: the one of , ; | and \t that the header has
    #[arg(long, value_name = "CHARACTER", value_parser = parse_separator)]
    separator: Option<u8>,
    /// Names of the columns of CSV that has no header
    #[arg(long, value_name = "A,B,C", value_delimiter = ',')]
    columns: Vec<String>,
    /// Lines to skip at the start of CSV; default: the comments and titles above the header
    #[arg(long, value_name = "N")]
    skip_lines: Option<u32>,
}

impl TableArgs {
    /// Returns the name of an option that was given.
    pub(super) const fn first_given(&self) -> Option<&'static str> {
        if self.separator.is_some() {
            Some("--separator")
        } else if !self.columns.is_empty() {
            Some("--columns")
        } else if self.skip_lines.is_some() {
            Some("--skip-lines")
        } else {
            None
        }
    }

    /// Whether the options leave it open where the header is.
    const fn needs_guess(&self) -> bool {
        self.columns.is_empty() && self.skip_lines.is_none()
    }
}

fn parse_separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"\\t" => Ok(b'\t'),
        [only] => Ok(*only),
        _ => Err("must be one ASCII character, or \\t"),
    }
}

pub(super) fn looks_like_header(line: &[u8]) -> bool {
    preamble::separator(line, None).is_some()
}

/// Whether an input starts with two rows of the same width.
pub(super) fn looks_like_table(start: &[u8]) -> bool {
    preamble::separator(first_line(start), None).is_some_and(|it| {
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
    /// The lines before those of the reader.
    skipped: u64,
    line: u64,
}

impl Rows<'_> {
    fn error(&self, problem: impl std::fmt::Display) -> io::Error {
        io::Error::other(format!("line {} of the CSV: {problem}", self.skipped + self.line))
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

/// Skips what precedes the table, and chooses the separator.
fn open<'a>(
    mut input: Input<'a>,
    options: &TableArgs,
    has_tabs: bool,
) -> io::Result<(Rows<'a>, u8)> {
    let mut skipped = u64::from(options.skip_lines.unwrap_or(0));
    for done in 0..skipped {
        if input.skip_until(b'\n')? == 0 {
            let lines = count(done, "line");
            return Err(io::Error::other(format!("it has only {lines}: lower --skip-lines")));
        }
    }
    if skipped > 0 && input.fill_buf()?.is_empty() {
        return Err(io::Error::other(
            "--skip-lines has skipped all of it; only a line feed ends a line",
        ));
    }
    let given = options.separator.or(has_tabs.then_some(b'\t'));
    let is_enough = |start: &[u8]| {
        if options.columns.is_empty() {
            preamble::is_enough(start, given)
        } else {
            start.trim_ascii_start().contains(&b'\n')
        }
    };
    let (start, mut input) = input::peek(input, is_enough)?;
    let (positions, lines): (Vec<_>, Vec<_>) = preamble::lines(&start).unzip();
    // Excel's way to name the separator.
    let declared = first_line(&start).strip_prefix(b"sep=").and_then(|it| it.first().copied());
    let mut first = usize::from(declared.is_some());
    if options.needs_guess()
        && let length @ 1.. = preamble::length(&lines[first..], given.or(declared))
    {
        output::note(&format!(
            "skipped {} above the header, starting with {}; the columns are {}; --skip-lines sets \
             another number",
            count(length as u64, "line"),
            quoted(lines[first]),
            quoted(lines.get(first + length).copied().unwrap_or_default()),
        ));
        first += length;
    }
    if first > 0 {
        let position = positions.get(first).copied().unwrap_or(start.len());
        skipped += memchr::memchr_iter(b'\n', &start[..position]).count() as u64;
        input.consume(position);
    }
    let separator = options
        .separator
        .or(declared)
        .unwrap_or_else(|| guess_separator(&lines[first..], has_tabs));
    let reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .from_reader(CheckedQuotes::new(input, separator).take(0));
    Ok((Rows { reader, skipped, line: 1 }, separator))
}

/// Warns if another separator is possible.
fn guess_separator(lines: &[&[u8]], has_tabs: bool) -> u8 {
    let header = lines.first().copied().unwrap_or_default();
    let row = lines.get(1).copied();
    let separator = match preamble::separator(header, row) {
        Some(found) if !has_tabs => found,
        // TSV has always stood for CSV as well.
        Some(found) if !header.contains(&b'\t') => {
            let found_text = char::from(found);
            output::note(&format!(
                "warning: the first line has no tab, so the columns are split at {found_text:?}; \
                 for one column, add --separator '\\t'"
            ));
            return found;
        }
        _ if has_tabs => b'\t',
        _ => b',',
    };
    if let Some(other) = row.and_then(|row| preamble::rival(header, row, separator)) {
        output::note(&format!(
            "warning: the columns are split at {:?}, not at {:?}; --separator chooses one, and \
             --skip-lines skips a title",
            char::from(separator),
            char::from(other),
        ));
    }
    separator
}

/// Quotes the start of a line for a message.
fn quoted(line: &[u8]) -> String {
    format!("{:?}", format!("{:.60}", String::from_utf8_lossy(line)))
}

/// Returns the names of the columns, and the first row.
fn read_header(
    rows: &mut Rows<'_>,
    options: &TableArgs,
) -> io::Result<Option<(StringRecord, Option<StringRecord>)>> {
    if !options.columns.is_empty() {
        let header = StringRecord::from(options.columns.clone());
        if has_duplicates(&header) {
            return Err(io::Error::other("--columns must name each column once"));
        }
        return Ok(Some((header, rows.next()?)));
    }
    let Some(header) = rows.next()? else { return Ok(None) };
    if has_duplicates(&header) {
        return Err(rows.error(format_args!("{NEEDS_HEADER}; without a header, use --columns")));
    }
    let row = rows.next()?;
    if options.needs_guess() {
        let shown = quoted(Vec::from_iter(&header).join(", ").as_bytes());
        if looks_like_data(&header, row.as_ref()) {
            output::note(&format!(
                "warning: the first row, {shown}, looks like data; {NAME_COLUMNS}"
            ));
        } else if header[0].starts_with("# ") {
            output::note(&format!(
                "warning: the columns are {shown}; if that is a comment, use --skip-lines"
            ));
        }
    }
    Ok(Some((header, row)))
}

fn has_duplicates(header: &StringRecord) -> bool {
    let mut seen = BTreeSet::new();
    header.iter().map(str::trim).any(|name| !name.is_empty() && !seen.insert(name))
}

/// Returns whether there were any rows after the header.
pub(super) fn to_lines(
    input: Input<'_>,
    options: &TableArgs,
    has_tabs: bool,
    mut output: impl Write,
) -> io::Result<bool> {
    let (mut rows, separator) = open(input, options, has_tabs)?;
    let Some((header, mut next)) = read_header(&mut rows, options)? else { return Ok(false) };
    let names: Vec<_> = header.iter().map(str::trim).collect();
    // A title has no separator, and would make one column of a table with semicolons.
    let is_title = |row: &StringRecord| {
        names.len() == 1 && options.first_given().is_none() && row[0].contains([';', '\t'])
    };
    let needs_names =
        if options.columns.is_empty() { NEEDS_HEADER } else { "--columns must name each column" };
    let spaced = if options.columns.is_empty() { Some(&header) } else { next.as_ref() };
    let is_padded =
        spaced.is_some_and(|it| it.len() > 1 && it.iter().skip(1).all(|it| it.starts_with(' ')));
    let mut is_first = true;
    while let Some(mut row) = next {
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
        if row.iter().enumerate().any(is_unnamed) || (is_first && is_title(&row)) {
            let hint = if is_first { "; --skip-lines skips a title" } else { "" };
            return Err(rows.error(format_args!(
                "a value has no column: {needs_names}, and a value with {:?} needs quotes{hint}",
                char::from(separator)
            )));
        }
        let mut line = Vec::new();
        serde_json::Serializer::new(&mut line)
            .collect_map(names.iter().zip(&row).filter(|(name, _)| !name.is_empty()))?;
        line.push(b'\n');
        output.write_all(&line)?;
        is_first = false;
        next = rows.next()?;
    }
    Ok(!is_first)
}
