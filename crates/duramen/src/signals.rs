//! Signals that ask the process to exit: SIGINT and SIGTERM.

use duramen_env::Env;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{CliError, FAILED};
use crate::{limits, output};

/// Receives these signals. Once created, they no longer kill the process.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Starts to handle the signals.
    pub(crate) fn new() -> Result<Self, CliError> {
        Ok(Self {
            interrupt: open(SignalKind::interrupt())?,
            terminate: open(SignalKind::terminate())?,
        })
    }

    /// Starts to handle the signals, and ends the process [`limits::SIGNAL_GRACE`] after the first
    /// one or at the second, even if the command is blocked in a write. The command must tolerate
    /// being killed.
    pub(crate) fn with_forced_exit(env: &Env) -> Result<Self, CliError> {
        let signals = Self::new()?;
        env.tasks.critical("forced-exit", Self::new()?.force_exit(env.clone())).detach();
        Ok(signals)
    }

    async fn force_exit(mut self, env: Env) {
        self.next().await;
        let _second = tokio::time::timeout(limits::SIGNAL_GRACE, self.next()).await;
        let note = env.tasks.blocking("last-note", || {
            output::note("error: interrupted; pending writes and commits did not finish in time");
        });
        let _printed = tokio::time::timeout(limits::LAST_NOTE_WAIT, note).await;
        std::process::exit(FAILED.into());
    }

    /// Completes `work`, unless a signal arrives first.
    pub(crate) async fn interruptible<T, E: Into<CliError>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CliError> {
        tokio::select! {
            done = work => done.map_err(Into::into),
            () = self.next() => Err(CliError::Interrupted),
        }
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Starts to handle one signal.
fn open(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|source| CliError::System { action: "handle signals", source })
}

/// Waits for SIGHUP. Returns `None` at once if the process ignores it, as it does under `nohup`.
pub(crate) async fn hangup() -> Option<()> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(ignored.trim(), 16).ok().filter(|ignored| ignored & 1 == 0)?;
    open(SignalKind::hangup()).ok()?.recv().await
}
