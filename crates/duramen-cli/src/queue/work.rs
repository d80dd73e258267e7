//! `duramen queue work`: runs a command for each message.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use duramen_client::{
    HandlerError, Message, ProducerRecord, Queue, Settled, WorkCounts, WorkOptions, Worker,
};
use duramen_command::connect::connect;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::DEFAULT_SERVER;
use duramen_command::login::IDENTITY_ENVIRONMENT;
use duramen_command::signals::{self, Signals};
use duramen_command::{output, values};
use tokio::process::Command;
use tokio::sync::{SetOnce, watch};

use super::child::{Child, Outcome};
use super::message::{id_text, preview};
use crate::limits;

#[derive(Debug, Args)]
pub struct WorkArgs {
    /// The queue
    name: String,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Number of commands that run at the same time
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    concurrency: u16,
    /// While this worker is idle, those with a lower priority get no messages
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i32,
    /// Exit after this many deliveries
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this many seconds without a running command
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds)]
    idle_exit: Option<Duration>,
    /// Kill a command after this time, and retry its message
    #[arg(long, value_parser = values::duration, default_value = "1h")]
    timeout: Duration,
    /// Send the command's stdout as the reply to a request
    #[arg(long)]
    reply: bool,
    /// Store the command's stdout as a record of this topic, atomically with finishing the message
    #[arg(long, value_name = "TOPIC")]
    output: Option<String>,
    /// Addresses of some nodes; the others are discovered
    #[arg(long, env = "DURAMEN_SERVERS", value_delimiter = ',', value_name = "HOST:PORT")]
    #[arg(short = 'b', alias = "brokers")]
    #[arg(default_value = DEFAULT_SERVER)]
    servers: Vec<String>,
}

/// Runs the command.
pub(super) async fn run(args: WorkArgs, context: &Context) -> Result<(), CliError> {
    let client = connect(context, &args.servers, limits::WORK_CALL).await?;
    let queue = client.queue(&args.name).with_worker_priority(args.priority);
    queue.definition().await?;
    if let Some(topic) = &args.output {
        client.admin().describe_topic(topic).await?;
    }
    let options = WorkOptions {
        concurrency: args.concurrency.into(),
        // Starting a process takes longer than a delivery, so prefetching would gain little.
        prefetch: Some(0),
        handler_timeout: args.timeout,
        max_messages: args.count,
        ..WorkOptions::default()
    };
    let handler = Arc::new(Handler {
        args,
        queue: queue.clone(),
        json: context.json,
        running: watch::Sender::new(0),
        own_error: SetOnce::new(),
        is_killed: watch::Sender::new(false),
    });
    let signals = Signals::new()?;
    let shared = Arc::clone(&handler);
    let worker = queue.work(options, move |message| Arc::clone(&shared).handle(message))?;
    let counts = handler.supervise(worker, signals).await;
    if let Some(error) = handler.own_error.get() {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Ok(());
        }
        return Err(CliError::Failed(format!(
            "could not start {:?}: {error}; check the program's path and permissions, and use \
             `sh -c '...'` for shell syntax",
            handler.args.command[0]
        )));
    }
    let WorkCounts { done, retried, rejected, leases_lost } = counts?;
    if context.json {
        return output::json(&serde_json::json!({
            "queue": queue.name(), "done": done, "retried": retried, "rejected": rejected,
            "leases_lost": leases_lost,
        }));
    }
    output::note(&format!(
        "{done} done, {retried} retried, {rejected} rejected, {leases_lost} leases lost"
    ));
    Ok(())
}

/// The state that all deliveries share.
struct Handler {
    args: WorkArgs,
    queue: Queue,
    json: bool,
    /// The number of running commands.
    running: watch::Sender<usize>,
    /// The first failure to start the command, or to print its output. It ends the worker.
    own_error: SetOnce<io::Error>,
    /// Whether the user asked to kill the running commands.
    is_killed: watch::Sender<bool>,
}

impl Handler {
    /// Waits for a reason to exit, and then stops the worker.
    async fn supervise(
        &self,
        worker: Worker,
        mut signals: Signals,
    ) -> Result<WorkCounts, CliError> {
        let idle_exit = self.args.idle_exit;

        tokio::select! {
            // `stop` returns the same result.
            _ = worker.finished() => {}
            _ = self.own_error.wait() => {}
            drained = self.drained(idle_exit) => drained?,
            // The commands have their own process groups and would outlive a closed terminal.
            Some(()) = signals::hangup() => self.is_killed.send_modify(|is_killed| *is_killed = true),
            () = signals.next() => {
                if *self.running.borrow() > 0 {
                    output::note("waiting for running commands; press Ctrl-C again to kill them");
                }
            }
        }
        let mut stopping = pin!(worker.stop(self.args.timeout));
        loop {
            let grace = signals.grace().map(|grace| grace + limits::WORK_GRACE);
            tokio::select! {
                counts = &mut stopping => return Ok(counts?),
                () = idle(self.running.subscribe(), grace) => {
                    output::note("no answer from the cluster; messages may be delivered again");
                    return Err(CliError::Interrupted);
                }
                () = signals.next() => {}
            }
            if self.is_killed.send_replace(true) {
                return Err(CliError::Interrupted);
            }
        }
    }

    /// Waits until the worker is idle. Fails if that is only because the cluster does not answer.
    async fn drained(&self, idle_exit: Option<Duration>) -> Result<(), CliError> {
        idle(self.running.subscribe(), idle_exit).await;
        self.queue.explain(None).await?;
        Ok(())
    }

    async fn handle(self: Arc<Self>, message: Message) -> Result<Settled, HandlerError> {
        let _running = Running::new(&self.running);
        let child = match Child::start(&mut self.command(&message)) {
            Ok(child) => child,
            Err(error) => return self.give_up(message, error).await,
        };
        let mut is_killed = self.is_killed.subscribe();
        let outcome = tokio::select! {
            outcome = child.finish(message.value.as_deref().unwrap_or_default()) => outcome?,
            _ = is_killed.wait_for(|is_killed| *is_killed) => {
                Outcome::Retry("the worker was interrupted".into())
            }
        };
        let (verb, settled, error) = match outcome {
            Outcome::Done(stdout) => return Ok(self.done(&message, stdout)),
            // The command has failed because it could not print, and so would the next ones.
            _ if output::is_closed() => {
                return self.give_up(message, io::ErrorKind::BrokenPipe.into()).await;
            }
            Outcome::Retry(error) => ("failed", Settled::retry(&error), error),
            Outcome::Reject(error) => ("rejected", Settled::reject(&error), error),
        };
        let (id, error) = (id_text(&message.id()), preview(Some(error.as_bytes())));
        let line = format!("{id}: attempt {} {verb}: {error}\n", message.attempt);
        output::forward(line.as_bytes()).await;
        Ok(settled)
    }

    /// Releases a message and ends the worker, after an error that is not the message's fault.
    async fn give_up(&self, message: Message, error: io::Error) -> Result<Settled, HandlerError> {
        drop(self.own_error.set(error));
        self.queue.settle(vec![message.release()]).await?;
        // The cluster ignores this failure, because the lease has ended.
        Err("could not run the command".into())
    }

    fn command(&self, message: &Message) -> Command {
        let mut command = Command::new(&self.args.command[0]);
        command
            .args(&self.args.command[1..])
            .env("DURAMEN_QUEUE", &self.args.name)
            .env("DURAMEN_TOPIC", &*message.topic)
            .env("DURAMEN_PARTITION", message.partition.to_string())
            .env("DURAMEN_OFFSET", message.offset.to_string())
            .env("DURAMEN_ATTEMPT", message.attempt.to_string());
        for variable in IDENTITY_ENVIRONMENT {
            command.env_remove(variable);
        }
        match message.key.as_deref().and_then(key_variable) {
            Some(key) => command.env("DURAMEN_KEY", key),
            None => command.env_remove("DURAMEN_KEY"),
        };
        if self.args.reply || self.args.output.is_some() {
            command.stdout(Stdio::piped());
        } else if self.json {
            command.stdout(io::stderr());
        }
        command
    }

    fn done(&self, message: &Message, stdout: Vec<u8>) -> Settled {
        let topic = self.args.output.as_ref().filter(|_| !stdout.is_empty());
        let record = ProducerRecord { key: message.key.clone(), ..ProducerRecord::new(stdout) };
        let settled = match topic {
            Some(topic) => Settled::done().send(topic, record.clone()),
            None => Settled::done(),
        };
        if self.args.reply { settled.reply(record) } else { settled }
    }
}

/// Counts a command as running until the handler returns or is dropped.
struct Running<'a>(&'a watch::Sender<usize>);

impl<'a> Running<'a> {
    fn new(running: &'a watch::Sender<usize>) -> Self {
        running.send_modify(|count| *count += 1);
        Self(running)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Returns when no command has run for the given time.
async fn idle(mut running: watch::Receiver<usize>, time: Option<Duration>) {
    let Some(time) = time else { return std::future::pending().await };
    loop {
        let is_idle = *running.borrow_and_update() == 0;
        if tokio::time::timeout(time, running.changed()).await.is_err() && is_idle {
            return;
        }
    }
}

/// Converts a key to the value of an environment variable. Returns `None` for a key that would
/// prevent the command from starting, because such a message would end every worker.
fn key_variable(key: &[u8]) -> Option<&OsStr> {
    (key.len() <= limits::KEY_VARIABLE_BYTES_MAX && !key.contains(&0))
        .then(|| OsStr::from_bytes(key))
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[test]
    fn key_that_does_not_fit_the_environment_is_omitted() {
        assert!(key_variable(&vec![0xff; limits::KEY_VARIABLE_BYTES_MAX]).is_some());
        assert!(key_variable(&vec![0xff; limits::KEY_VARIABLE_BYTES_MAX + 1]).is_none());
        assert!(key_variable(b"a\0b").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_starts_when_the_last_command_ends() {
        let (count, time) = (watch::Sender::new(0), Duration::from_secs(10));
        let mut idle = pin!(idle(count.subscribe(), Some(time)));
        let running = Running::new(&count);
        assert!(timeout(Duration::from_secs(25), &mut idle).await.is_err());
        drop(running);
        let ended = Instant::now();
        idle.await;
        assert_eq!(ended.elapsed(), time);
    }
}
