//! Turns the input into lines in a thread of its own. Arrays and tables become JSON Lines.

use std::io::{self, Read, Write};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use duramen_command::input::{self, Input};
use duramen_command::limits::INPUT_BYTES;
use duramen_command::output;
use duramen_env::Tasks;
use serde::de::IgnoredAny;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::mpsc;

use super::json_values;
use super::table::{self, TableArgs};

/// The pieces that the thread reads ahead.
const PIECES: usize = 64;

/// What the options say about the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Raw,
    /// Lines, for lack of any option. Other input gets a warning.
    Plain,
    Lines,
    /// JSON Lines, an array or indented values. A line that is an array is a record unless objects are needed.
    Json {
        needs_objects: bool,
    },
    JsonOrTable {
        needs_objects: bool,
    },
    /// An array, or JSON values of several lines.
    Values,
    /// CSV, or TSV.
    Table {
        has_tabs: bool,
    },
}

impl Layout {
    /// Decides by the start of the input between the layouts that the options allow.
    fn resolve(self, start: &[u8]) -> io::Result<Self> {
        let start = start.trim_ascii_start();
        let first = start.split(|it| *it == b'\n').next().unwrap_or_default();
        let is_whole = first.len() < start.len();
        let is_json = matches!(first, [b'[' | b'{', ..]);
        let is_indented = is_json
            && is_whole
            && serde_json::from_slice::<IgnoredAny>(first).is_err_and(|it| it.is_eof());
        let is_array = first.starts_with(b"[");
        let has_only_returns = !is_whole && first.trim_ascii_end().contains(&b'\r');
        let warning = match self {
            Self::Json { needs_objects } | Self::JsonOrTable { needs_objects }
                if is_indented || (is_array && needs_objects) || (is_json && has_only_returns) =>
            {
                return Ok(Self::Values);
            }
            Self::JsonOrTable { .. } if !is_json && table::looks_like_header(first) => {
                return Ok(Self::Table { has_tabs: false });
            }
            Self::Lines if has_only_returns => return Err(io::Error::other(ONLY_RETURNS)),
            Self::Plain | Self::Lines if first.contains(&0) => {
                "the input has NUL bytes, so it may not be UTF-8 text; for binary lines, use --raw"
            }
            Self::Plain if has_only_returns => ONLY_RETURNS,
            Self::Plain | Self::Json { .. }
                if is_array && (is_indented || first[1..].trim_ascii_start().starts_with(b"{")) =>
            {
                "each line is one record; for the elements of a JSON array, use --format array"
            }
            Self::Plain if is_indented => {
                "each line is one record; for indented JSON, use --format json"
            }
            Self::Plain if !is_json && table::looks_like_table(start) => {
                "each line is one record; for CSV with a header, use --format csv"
            }
            _ => return Ok(self),
        };
        output::note(&format!("warning: {warning}"));
        Ok(self)
    }
}

const ONLY_RETURNS: &str =
    r"the input has carriage returns but no line feeds: convert it with tr '\r' '\n', or use --raw";

/// The converted input. An error arrives in its place, so that no incomplete line is taken for the last one.
pub(super) struct Source {
    pieces: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
    layout: Arc<OnceLock<Layout>>,
}

impl Source {
    pub(super) fn start(
        tasks: &Tasks,
        file: impl Read + Send + 'static,
        wanted: Layout,
        options: TableArgs,
    ) -> Self {
        let (sender, pieces) = mpsc::channel(PIECES);
        let source = Self { pieces, current: Bytes::new(), layout: Arc::default() };
        let found = Arc::clone(&source.layout);
        tasks.blocking_detached("produce-input", move || {
            let converted = open(file, wanted).and_then(|(input, layout)| {
                found.get_or_init(|| layout);
                convert(input, layout, layout != wanted, &options, Sink(&sender))
            });
            if let Err(error) = converted {
                drop(sender.blocking_send(Err(error)));
            }
        });
        source
    }

    /// What a line stands for in the user's file.
    pub(super) fn unit(&self) -> &'static str {
        match self.layout.get() {
            Some(Layout::Values) => "JSON value",
            Some(Layout::Table { .. }) => "CSV row",
            _ => "line",
        }
    }
}

fn open<'a>(file: impl Read + 'a, wanted: Layout) -> io::Result<(Input<'a>, Layout)> {
    if wanted == Layout::Raw {
        return Ok((input::raw(file), wanted));
    }
    // Among plain lines, a blank one is a record that must not wait for the next.
    let skips_blanks = !matches!(wanted, Layout::Plain | Layout::Lines);
    let has_line =
        |start: &[u8]| if skips_blanks { start.trim_ascii_start() } else { start }.contains(&b'\n');
    let (start, input) = input::peek(input::decode(file)?, has_line)?;
    Ok((input, wanted.resolve(&start)?))
}

/// Writes the lines of an input. `is_guess` says that no option has named its layout.
fn convert(
    mut input: Input<'_>,
    layout: Layout,
    is_guess: bool,
    options: &TableArgs,
    mut sink: Sink<'_>,
) -> io::Result<()> {
    match layout {
        Layout::Values => json_values::to_lines(input, !is_guess, sink),
        Layout::Table { has_tabs } => {
            let has_rows = table::to_lines(input, options, has_tabs, sink)?;
            if is_guess && !has_rows {
                return Err(io::Error::other(
                    "its only line is not JSON; for a CSV header without rows, use --format csv",
                ));
            }
            Ok(())
        }
        _ => io::copy(&mut io::BufReader::with_capacity(INPUT_BYTES, &mut input), &mut sink)
            .map(drop),
    }
}

impl AsyncRead for Source {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.current.is_empty()
            && let Some(piece) = ready!(self.pieces.poll_recv(context))
        {
            self.current = piece?;
        }
        let count = self.current.len().min(buffer.remaining());
        buffer.put_slice(&self.current.split_to(count));
        Poll::Ready(Ok(()))
    }
}

struct Sink<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(INPUT_BYTES)];
        self.0
            .blocking_send(Ok(Bytes::copy_from_slice(piece)))
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
