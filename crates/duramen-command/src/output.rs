//! The only module that writes to stdout and stderr. Results go to stdout, everything else to
//! stderr.
//!
//! Text is escaped here, so that no name or error from a client can control the terminal.

use std::io::{self, IsTerminal as _, Write};
use std::sync::LazyLock;

use duramen_report::escape;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;

use crate::error::CliError;

/// Writes data, such as records, to stdout: unchanged to a file or a pipe, and escaped to a terminal.
pub fn write(bytes: &[u8]) -> Result<(), CliError> {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    if *IS_TERMINAL { unescaped(escape::bytes(bytes).as_bytes()) } else { unescaped(bytes) }
}

/// Writes bytes to stdout that may control the terminal. The caller escapes all foreign text.
pub fn unescaped(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(failed)
}

/// Writes a line to stdout. Line feeds are escaped, except for empty lines before and after it.
pub fn line(text: &str) -> Result<(), CliError> {
    multiline(&one_line(text))
}

/// Writes several lines to stdout. The caller escapes the line feeds of foreign text.
pub fn multiline(text: &str) -> Result<(), CliError> {
    unescaped(format!("{}\n", escape::multiline(text)).as_bytes())
}

fn one_line(text: &str) -> String {
    let (before, rest) = text.split_at(text.len() - text.trim_start_matches('\n').len());
    let (line, after) = rest.split_at(rest.trim_end_matches('\n').len());
    format!("{before}{}{after}", escape::line(line))
}

/// Writes a value to stdout as one line of JSON.
pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<(), CliError> {
    multiline(&serde_json::to_string(value).map_err(|error| failed(error.into()))?)
}

/// Writes a line to stderr. Errors are ignored, because they could not be reported anywhere.
pub fn note(text: &str) {
    multiline_note(&one_line(text));
}

/// Writes several lines to stderr. The caller escapes the line feeds of foreign text. Errors are
/// ignored.
pub fn multiline_note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{}", escape::multiline(text)));
}

/// Writes a question to stderr, without a line break. Errors are ignored.
pub(crate) fn prompt(text: &str) {
    drop(write!(io::stderr().lock(), "{}", escape::line(text)));
}

/// Writes the output of the user's own program to stderr, unchanged and without blocking other
/// tasks if its reader is slow. Errors are ignored.
pub async fn forward(bytes: &[u8]) {
    let mut stderr = tokio::io::stderr();
    drop(stderr.write_all(bytes).await);
    drop(stderr.flush().await);
}

fn failed(error: io::Error) -> CliError {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return CliError::OutputClosed;
    }
    CliError::System { action: "write to stdout", source: error }
}

/// Whether the reader of stdout has exited, as `head` does.
pub fn is_closed() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::ERR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_start_a_line_of_its_own() {
        assert_eq!(one_line("\na\n  try: b\x1b\n"), "\na\\n  try: b\\u001b\n");
        assert_eq!(["", "\n"].map(one_line), ["", "\n"]);
    }
}
