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

/// Whether a header resembles the first row, if there is one. It may still be a header, such as years.
pub(super) fn looks_like_data(header: &StringRecord, row: Option<&StringRecord>) -> bool {
    header.iter().enumerate().any(|(column, name)| {
        let kind = Kind::of(name);
        let below = row.and_then(|it| it.get(column)).map_or(Kind::Empty, Kind::of);
        kind.is_data() && (below == kind || below == Kind::Empty)
    })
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
            ("id,name", "1,Pen", false),
            ("country,2020-01-22", "Italy,5", false),
            ("@timestamp,v1.2", "2020-01-22,5", false),
            ("country,2019,2020", "Italy,5,7", true),
            ("0,1,2", "5,7,9", true),
            ("Pen,19.99", "Ink,5.00", true),
            ("1001,Pen,19.99", "1002,Ink,5.00", true),
            ("4/1/2026,Pen", "4/2/2026,Ink", true),
            ("ada@example.com", "bob@example.com", true),
        ] {
            let [header, row] = [header, row].map(|it| cells(it.as_bytes(), b','));
            assert_eq!(looks_like_data(&header, Some(&row)), expected, "{header:?}");
        }
    }
}
