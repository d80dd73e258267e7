//! Tells the names of columns from data, by the look of the cells.

use csv::{ReaderBuilder, StringRecord};
use duramen_types::time::{Reading, TimeError};

/// What a cell looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Empty,
    Number,
    Time,
    Email,
    Text,
}

impl Kind {
    pub(super) fn of(cell: &str) -> Self {
        let cell = cell.trim();
        let digits = cell.trim_start_matches(['-', '+', '$', '€', '£']);
        let is_numeric = |it: char| it.is_ascii_digit() || it == '.' || it == ',';
        if cell.is_empty() {
            Self::Empty
        } else if digits.contains(|it: char| it.is_ascii_digit()) && digits.chars().all(is_numeric)
        {
            Self::Number
        } else if !matches!(Reading::parse(cell), Err(TimeError::Unknown)) {
            Self::Time
        } else if cell
            .split_once('@')
            .is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
        {
            Self::Email
        } else {
            Self::Text
        }
    }

    pub(super) const fn is_data(self) -> bool {
        !matches!(self, Self::Empty | Self::Text)
    }
}

/// How much a header looks like a row of data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Header {
    Names,
    /// Its numbers may be names, such as years.
    Doubtful,
    Data,
}

impl Header {
    /// Compares a header with the first row, if there is one.
    pub(super) fn judge(header: &StringRecord, row: Option<&StringRecord>) -> Self {
        let repeats = |column: usize| {
            let kind = Kind::of(&header[column]);
            let below = row.and_then(|it| it.get(column)).map_or(Kind::Empty, Kind::of);
            kind.is_data() && (below == kind || below == Kind::Empty)
        };
        if !(0..header.len()).any(repeats) {
            Self::Names
        } else if repeats(0) && !is_sequence(header) {
            Self::Data
        } else {
            Self::Doubtful
        }
    }
}

/// Whether the cells count up, as the default names of pandas do.
fn is_sequence(header: &StringRecord) -> bool {
    let numbers: Option<Vec<u32>> = header.iter().map(|it| it.trim().parse().ok()).collect();
    match numbers.as_deref() {
        None => false,
        Some([only]) => *only == 0,
        Some(all) => all.windows(2).all(|pair| pair[0].checked_add(1) == Some(pair[1])),
    }
}

pub(super) fn looks_like_names(cells: &StringRecord) -> bool {
    !cells.iter().any(|it| Kind::of(it).is_data())
}

/// Counts a separator outside of quotes.
pub(super) fn count(line: &[u8], separator: u8) -> usize {
    line.split(|it| *it == b'"').step_by(2).flatten().filter(|it| **it == separator).count()
}

/// Splits one line.
pub(super) fn cells(line: &[u8], separator: u8) -> StringRecord {
    let mut reader = ReaderBuilder::new().delimiter(separator).has_headers(false).from_reader(line);
    let first = reader.byte_records().next().and_then(Result::ok);
    StringRecord::from_byte_record_lossy(first.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_data_if_it_resembles_the_first_row() {
        for (header, row, expected) in [
            ("id,name", "1,Pen", Header::Names),
            ("country,2020-01-22", "Italy,5", Header::Names),
            ("@timestamp,v1.2", "2020-01-22,5", Header::Names),
            ("country,2019,2020", "Italy,5,7", Header::Doubtful),
            ("0,1,2", "5,7,9", Header::Doubtful),
            ("Pen,19.99", "Ink,5.00", Header::Doubtful),
            ("1001,Pen,19.99", "1002,Ink,5.00", Header::Data),
            ("4/1/2026,Pen", "4/2/2026,Ink", Header::Data),
            ("ada@example.com", "bob@example.com", Header::Data),
        ] {
            let [header, row] = [header, row].map(|it| cells(it.as_bytes(), b','));
            assert_eq!(Header::judge(&header, Some(&row)), expected, "{header:?}");
        }
    }
}
