//! Prints tables with plain columns, so that `cut` and `awk` can process them.

use comfy_table::{Table, presets};
use duramen_report::escape;
pub use duramen_report::numbers::list;

use crate::error::CliError;
use crate::output;

/// Prints a table to stdout.
pub fn print(header: &[&str], rows: Vec<Vec<String>>) -> Result<(), CliError> {
    output::write(text(header, rows).as_bytes())
}

/// Formats a table, with a line break after each row. The cells are escaped.
pub fn text(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let escaped = |row: Vec<String>| row.into_iter().map(|cell| escape::line(&cell).into_owned());
    let rows = rows.into_iter().map(|row| escaped(row).collect::<Vec<_>>());
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header).add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.to_string().lines().flat_map(|row| [row.trim_end(), "\n"]).collect()
}

/// Formats a value, or returns a dash.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".into(), |value| value.to_string())
}
