//! Collects the log lines of the Rust client until a thread of Python passes them to `logging`.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use duramen_env::panics::lock;
use pyo3::prelude::*;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::runtime::process;

/// A program that makes no call for a long time gets only the newest lines.
const LINES_MAX: usize = 1_000;

/// The levels of `logging`.
const INFO: u8 = 20;
const WARNING: u8 = 30;

static IS_PENDING: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Not global, because a thread of the parent may hold the lock of its log during a fork.
    static LOG: Cell<Option<&'static Log>> = const { Cell::new(None) };
}

/// The unread lines of one process.
#[derive(Default)]
pub(crate) struct Log(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    unread: VecDeque<(u8, String)>,
    dropped: u64,
}

impl Log {
    /// Sends the lines of the current thread to this log.
    pub(crate) fn attach(&'static self) {
        LOG.set(Some(self));
    }

    fn push(&self, level: u8, text: String) {
        let mut lines = lock(&self.0);
        if lines.unread.len() == LINES_MAX {
            // Warnings outlast the other lines.
            let oldest = lines.unread.iter().position(|(level, _)| *level == INFO);
            lines.unread.remove(oldest.unwrap_or(0));
            lines.dropped += 1;
        }
        lines.unread.push_back((level, text));
        IS_PENDING.store(true, Ordering::Release);
    }
}

/// Whether there are unread lines. A call that would not wait then has to let Python read them.
pub(crate) fn is_pending() -> bool {
    IS_PENDING.load(Ordering::Acquire)
}

/// Removes and returns the unread lines with their levels.
#[pyfunction]
pub(crate) fn take_log() -> PyResult<Vec<(u8, String)>> {
    if !is_pending() {
        return Ok(Vec::new());
    }
    IS_PENDING.store(false, Ordering::SeqCst);
    let Lines { mut unread, dropped } = std::mem::take(&mut *lock(&process()?.log.0));
    if dropped > 0 {
        unread.push_front((INFO, format!("{dropped} older log lines were dropped")));
    }
    Ok(unread.into())
}

/// Starts to collect. Each extension module has its own copy of `tracing`.
pub(crate) fn install() {
    drop(tracing::subscriber::set_global_default(Collector));
}

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::INFO
            && metadata.target().starts_with("duramen")
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(Level::INFO.into())
    }

    fn event(&self, event: &Event<'_>) {
        let Some(log) = LOG.get() else { return };
        let mut line = Line::default();
        event.record(&mut line);
        let level = if *event.metadata().level() == Level::INFO { INFO } else { WARNING };
        log.push(level, line.message + &line.fields);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _written = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, "; {name}={value:?}"),
        };
    }
}
