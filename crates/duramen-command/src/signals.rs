//! Signals that ask the process to exit: SIGINT and SIGTERM.

use std::time::Duration;

use duramen_env::Env;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{CliError, FAILED};
use crate::{limits, output};

/// Receives these signals. Once created, they no longer kill the process.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// The time for cleaning up that the last signal allows; `None` before the first signal.
    grace: Option<Duration>,
}

impl Signals {
    /// Starts to handle the signals.
    pub fn new() -> Result<Self, CliError> {
        Ok(Self {
            interrupt: open(SignalKind::interrupt())?,
            terminate: open(SignalKind::terminate())?,
            grace: None,
        })
    }

    /// Starts to handle the signals, and ends the process when it is [`overdue`](Self::overdue),
    /// even if the command is blocked in a write. The command must tolerate being killed.
    pub fn with_forced_exit(env: &Env) -> Result<Self, CliError> {
        let signals = Self::new()?;
        env.tasks.critical("forced-exit", Self::new()?.force_exit(env.clone())).detach();
        Ok(signals)
    }

    async fn force_exit(mut self, env: Env) {
        self.overdue().await;
        let note = env.tasks.blocking("last-note", || {
            output::note("error: interrupted; pending writes and commits did not finish in time");
        });
        let _printed = tokio::time::timeout(limits::LAST_NOTE_WAIT, note).await;
        std::process::exit(FAILED.into());
    }

    /// Completes `work`, unless a signal arrives first.
    pub fn interruptible<T, E: Into<CliError>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, CliError>> {
        // The futures of client calls are large.
        let work = Box::pin(work);
        async move {
            tokio::select! {
                done = work => done.map_err(Into::into),
                () = self.next() => Err(CliError::Interrupted),
            }
        }
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Like [`Self::next`], and returns which signal arrived.
    pub async fn next_kind(&mut self) -> SignalKind {
        let (kind, grace) = tokio::select! {
            _ = self.interrupt.recv() => (SignalKind::interrupt(), limits::INTERRUPT_GRACE),
            _ = self.terminate.recv() => (SignalKind::terminate(), limits::TERMINATE_GRACE),
        };
        self.grace = Some(grace);
        kind
    }

    /// Returns the time for cleaning up, if a signal has arrived.
    pub const fn grace(&self) -> Option<Duration> {
        self.grace
    }

    /// Waits for a signal unless one has arrived, then for its grace period or a second signal.
    pub async fn overdue(&mut self) {
        if self.grace.is_none() {
            self.next().await;
        }
        let _second = tokio::time::timeout(self.grace.unwrap_or_default(), self.next()).await;
    }
}

/// Starts to handle one signal.
fn open(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|source| CliError::System { action: "handle signals", source })
}

/// Waits for SIGHUP. Returns `None` at once if the process ignores it, as it does under `nohup`.
pub async fn hangup() -> Option<()> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(ignored.trim(), 16).ok().filter(|ignored| ignored & 1 == 0)?;
    open(SignalKind::hangup()).ok()?.recv().await
}
