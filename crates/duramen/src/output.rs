//! The only module that writes to stdout and stderr. Results go to stdout, everything else to
//! stderr.

use std::io::{self, Write};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use tokio::io::AsyncWriteExt as _;

use crate::error::CliError;

/// Writes bytes to stdout.
pub(crate) fn write(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(failed)
}

/// Writes a line to stdout.
pub(crate) fn line(text: &str) -> Result<(), CliError> {
    write(format!("{text}\n").as_bytes())
}

/// Writes a value to stdout as one line of JSON.
pub(crate) fn json<T: Serialize + ?Sized>(value: &T) -> Result<(), CliError> {
    let mut bytes = serde_json::to_vec(value).map_err(|error| failed(error.into()))?;
    bytes.push(b'\n');
    write(&bytes)
}

/// Writes a line to stderr. Errors are ignored, because they could not be reported anywhere.
pub(crate) fn note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}

/// Writes a question to stderr, without a line break. Errors are ignored.
pub(crate) fn prompt(text: &str) {
    drop(write!(io::stderr().lock(), "{text}"));
}

/// Writes bytes to stderr without blocking other tasks if its reader is slow. Errors are ignored.
pub(crate) async fn forward(bytes: &[u8]) {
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
pub(crate) fn is_closed() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().contains(PollFlags::ERR)
}

/// Replaces line feeds and other control characters, which would disturb a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
