//! Logging to stderr. Each event is one line, and its fields are escaped.

mod topic_names;

use std::fmt;
use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use duramen_report::escape;
use serde::{Deserialize, Serialize};
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::writer::MakeWriterExt as _;

use self::topic_names::NamedTopics;
pub use self::topic_names::name_topics;
use crate::error::CliError;
use crate::output;

const LEVELS: &str = "the levels are off, error, warn, info, debug and trace";

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The logging options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// The filter; `None` = use RUST_LOG or the default.
    pub filter: Option<String>,
    /// The format; `None` = text.
    pub format: Option<LogFormat>,
}

/// Initializes logging. Must be called only once.
pub fn init(options: &LogOptions, default: &str) -> Result<(), CliError> {
    let from_env = std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|text| !text.is_empty());
    let text = options.filter.clone().or(from_env).unwrap_or_else(|| default.to_owned());
    // For a level that is compiled out, the parser would print advice for programmers.
    let available =
        if STATIC_MAX_LEVEL == LevelFilter::INFO { up_to_info(&text) } else { text.clone() };
    let filter = EnvFilter::try_new(&available).map_err(|error| {
        CliError::Usage(format!(
            "{text:?} is not a valid log filter ({error}); use a level such as info"
        ))
    })?;
    let lines =
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(io::stderr().is_terminal());
    let started = match options.format.unwrap_or_default() {
        LogFormat::Text => {
            lines.fmt_fields(EscapedFields).with_writer(named(io::stderr)).try_init()
        }
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .with_writer(named(|| EscapedJson(io::stderr())))
            .try_init(),
    };
    started.map_err(|error| CliError::Failed(format!("could not start logging: {error}")))?;
    for word in text.split(',').filter(|it| is_unknown_word(it)) {
        warn_unfiltered(
            options,
            &format!(
                "`{word}` is not a log level, so it selects only a module of that name; {LEVELS}"
            ),
        );
    }
    if available != text {
        tracing::warn!("this build has no levels below info, so the log filter is {available}");
    }
    Ok(())
}

/// Whether a directive is a single word that is neither a level nor one of our targets.
fn is_unknown_word(directive: &str) -> bool {
    let word = directive.trim();
    let is_target = ["duramen", "audit"].iter().any(|it| word.starts_with(*it));
    !is_target && !word.contains(['=', ':', '[', ']']) && word.parse::<LevelFilter>().is_err()
}

/// Writes a warning that the filter cannot hide.
fn warn_unfiltered(options: &LogOptions, message: &str) {
    let line = match options.format.unwrap_or_default() {
        LogFormat::Text => format!("warning: {message}"),
        LogFormat::Json => serde_json::json!({ "level": "WARN", "message": message }).to_string(),
    };
    output::note(&line);
}

/// Replaces the levels `debug` and `trace` in a filter with `info`.
fn up_to_info(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
        directives.push(match level.parse::<LevelFilter>() {
            Ok(level) if level > LevelFilter::INFO => format!("{target}info"),
            // A target alone stands for all levels.
            Err(_) if target.is_empty() => format!("{directive}=info"),
            _ => directive.to_owned(),
        });
    }
    directives.join(",")
}

/// Names topics, except in the audit log, which must repeat a client's words exactly.
fn named<W: Write + 'static>(open: fn() -> W) -> impl for<'a> MakeWriter<'a> {
    open.with_filter(|event| event.target() == "audit").or_else(move || NamedTopics(open()))
}

/// Formats the message and the fields of a text line.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// Escapes the hidden characters that JSON allows. Each write must be a whole event.
struct EscapedJson<W>(W);

impl<W: Write> Write for EscapedJson<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape::bytes(event).as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    const NAME: &str = "a\nERROR \x1b[2J\u{9b}\u{202e}";

    #[test]
    fn levels_that_are_compiled_out_become_info() {
        assert_eq!(
            up_to_info("debug,h2=off,duramen=TRACE,debug=warn,audit"),
            "info,h2=off,duramen=info,debug=warn,audit=info"
        );
    }

    #[test]
    fn event_is_one_line_without_hidden_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let open = || std::fs::OpenOptions::new().append(true).open(file.path()).unwrap();
        let log = || tracing::error!(name = %NAME, "about {NAME}");
        let start = || tracing_subscriber::fmt().with_ansi(false);
        let text = start().fmt_fields(EscapedFields).with_writer(Mutex::new(open()));
        tracing::subscriber::with_default(text.finish(), log);
        let json = start().json().flatten_event(true).with_writer(Mutex::new(EscapedJson(open())));
        tracing::subscriber::with_default(json.finish(), log);

        let written = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<_> = written.lines().collect();
        assert_eq!(lines.len(), 2, "{written:?}");
        assert!(!lines.concat().contains(escape::is_hidden), "{written:?}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(lines[1]).unwrap()["name"], NAME);
    }
}
