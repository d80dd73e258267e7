//! Shows the progress of work on a backup.

use duramen_command::error::CliError;
use duramen_command::limits::SPINNER_TICK;
use duramen_command::output;
use duramen_report::escape;
use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::{ProgressBar, ProgressStyle};

use crate::limits;

/// Counts the copied bytes, and tells the user what happens.
pub(super) struct Progress {
    bar: ProgressBar,
    is_shown: bool,
}

impl Progress {
    /// Prints notes on stderr, and a spinner if that is a terminal.
    pub(super) fn shown() -> Self {
        let template = "{spinner} {msg}: {decimal_bytes}, {decimal_bytes_per_sec}";
        let style = ProgressStyle::with_template(template);
        let bar = ProgressBar::new_spinner()
            .with_style(style.unwrap_or(ProgressStyle::default_spinner()));
        bar.enable_steady_tick(SPINNER_TICK);
        Self { bar, is_shown: true }
    }

    /// Logs the notes, and starts no thread.
    pub(super) fn hidden() -> Self {
        Self { bar: ProgressBar::hidden(), is_shown: false }
    }

    pub(super) fn add(&self, bytes: usize) {
        self.bar.inc(bytes as u64);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bar.position()
    }

    /// Names the current step.
    pub(super) fn show(&self, step: String) {
        self.bar.set_message(escape::line(&step).into_owned());
    }

    pub(super) fn note(&self, text: &str) {
        if self.is_shown {
            self.bar.suspend(|| output::note(text));
        } else {
            tracing::info!("{text}");
        }
    }

    /// Reports what a backup or a restore lacks.
    pub(super) fn warn(&self, text: &str) {
        if self.is_shown {
            self.note(text);
        } else {
            tracing::warn!("{text}");
        }
    }

    /// Runs a few jobs at a time and shows how many are done. Returns their results in any order.
    pub(super) async fn run_jobs<I, T, F: Future<Output = Result<T, CliError>>>(
        &self,
        what: &str,
        items: impl IntoIterator<Item = I>,
        job: impl Fn(I) -> F,
    ) -> Result<Vec<T>, CliError> {
        self.run_at_once(limits::BACKUP_JOBS, what, items, job).await
    }

    /// Like [`Self::run_jobs`], with this many jobs at a time.
    pub(super) async fn run_at_once<I, T, F: Future<Output = Result<T, CliError>>>(
        &self,
        count: usize,
        what: &str,
        items: impl IntoIterator<Item = I>,
        job: impl Fn(I) -> F,
    ) -> Result<Vec<T>, CliError> {
        let items: Vec<I> = items.into_iter().collect();
        let (total, mut results) = (items.len(), Vec::new());
        let mut jobs = futures::stream::iter(items).map(job).buffer_unordered(count);
        loop {
            self.show(format!("{} of {total} {what}", results.len()));
            let Some(result) = jobs.try_next().await? else { return Ok(results) };
            results.push(result);
        }
    }
}
