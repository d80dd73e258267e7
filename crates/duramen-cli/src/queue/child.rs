//! Runs the command of `queue work` for one message, and decides the message's outcome.

use std::io;
use std::process::{ExitStatus, Stdio};

use duramen_command::output;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{self, ChildStderr, ChildStdout, Command};

use crate::limits::{COMMAND_ERROR_BYTES, COMMAND_OUTPUT_BYTES_MAX};

/// The exit code for a temporary failure, `EX_TEMPFAIL` in sysexits.h.
const RETRY: i32 = 75;

/// The result of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The command succeeded. Contains its stdout, if that was a pipe.
    Done(Vec<u8>),
    /// The command failed temporarily with this error.
    Retry(String),
    /// The command failed permanently with this error.
    Reject(String),
}

/// A running command. Dropping it kills the command and the processes that the command started.
#[derive(Debug)]
pub(super) struct Child(process::Child);

impl Child {
    /// Starts a command in its own process group, which does not receive the terminal's Ctrl-C.
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).process_group(0).spawn().map(Self)
    }

    /// Writes the command's input and waits until the command has closed its pipes and exited.
    pub(super) async fn finish(mut self, input: &[u8]) -> io::Result<Outcome> {
        let stdin = self.0.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // A command does not have to read its input.
                drop(stdin.write_all(input).await);
            }
            Ok(())
        };
        let (stdout, stderr) =
            (read_stdout(self.0.stdout.take()), copy_stderr(self.0.stderr.take()));
        let ((), stdout, stderr) = tokio::try_join!(write, stdout, stderr)?;
        Ok(outcome(self.0.wait().await?, stdout, &stderr))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // The id is absent after `wait`, so it cannot belong to another process.
        let group = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        if let Some(Err(error)) = group.map(|group| kill_process_group(group, Signal::KILL)) {
            tracing::warn!(%error, "could not kill the command");
        }
    }
}

/// Reads up to one byte more than the limit. Closing the pipe then ends a command that writes more.
async fn read_stdout(stdout: Option<ChildStdout>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(stdout) = stdout {
        stdout.take(COMMAND_OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Copies the command's stderr to that of this process. Returns its end.
async fn copy_stderr(stderr: Option<ChildStderr>) -> io::Result<Vec<u8>> {
    let (mut end, mut buffer) = (Vec::new(), Vec::with_capacity(8 << 10));
    let Some(mut stderr) = stderr else { return Ok(end) };
    while stderr.read_buf(&mut buffer).await? > 0 {
        output::forward(&buffer).await;
        end.append(&mut buffer);
        end.drain(..end.len().saturating_sub(COMMAND_ERROR_BYTES));
    }
    Ok(end)
}

fn outcome(status: ExitStatus, stdout: Vec<u8>, stderr: &[u8]) -> Outcome {
    if stdout.len() > COMMAND_OUTPUT_BYTES_MAX {
        return Outcome::Reject(format!("stdout has more than {COMMAND_OUTPUT_BYTES_MAX} bytes"));
    }
    let exit = status.code().map_or_else(|| status.to_string(), |code| format!("exit code {code}"));
    let error = match String::from_utf8_lossy(stderr).trim() {
        "" => exit,
        stderr => format!("{exit}: {stderr}"),
    };
    match status.code() {
        Some(0) => Outcome::Done(stdout),
        Some(RETRY) | None => Outcome::Retry(error),
        Some(_) => Outcome::Reject(error),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn start(script: &str) -> Child {
        Child::start(Command::new("sh").args(["-c", script]).stdout(Stdio::piped())).unwrap()
    }

    /// Runs a script with more input than a pipe holds.
    async fn run(script: &str) -> Outcome {
        start(script).finish(&vec![7; COMMAND_OUTPUT_BYTES_MAX]).await.unwrap()
    }

    #[tokio::test]
    async fn exit_status_decides_the_outcome() {
        assert_eq!(run("printf a").await, Outcome::Done(b"a".into()));
        assert_eq!(run("exit 75").await, Outcome::Retry("exit code 75".into()));
        assert_eq!(run("kill -9 $$").await, Outcome::Retry("signal: 9 (SIGKILL)".into()));
        assert_eq!(run("exit 1").await, Outcome::Reject("exit code 1".into()));
    }

    #[tokio::test]
    async fn error_contains_only_the_end_of_stderr() {
        let outcome = run("printf 'first%1000s\\n' last >&2; exit 3").await;
        assert_eq!(outcome, Outcome::Reject("exit code 3: last".into()));
    }

    #[tokio::test]
    async fn command_with_too_much_output_is_rejected() {
        assert!(run("cat").await == Outcome::Done(vec![7; COMMAND_OUTPUT_BYTES_MAX]));
        for script in ["cat; echo", "exec yes"] {
            assert!(matches!(run(script).await, Outcome::Reject(_)), "{script}");
        }
    }

    #[tokio::test]
    async fn dropping_a_command_kills_its_children() {
        let mut child = start("sleep 60 & echo; wait");
        let mut stdout = child.0.stdout.take().unwrap();
        stdout.read_u8().await.unwrap();
        drop(child);
        // The pipe closes when both processes have exited.
        let closed = tokio::time::timeout(Duration::from_secs(30), stdout.read_u8()).await;
        assert_eq!(closed.unwrap().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
