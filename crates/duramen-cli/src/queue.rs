//! `duramen queue`: define, inspect and process queues.

mod change;
mod child;
mod describe;
pub(super) mod explain;
pub(super) mod message;
pub(super) mod peek;
mod remove;
mod request;
mod sessions;
mod work;

use clap::{Args, Subcommand};
use duramen_client::Queue;
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;

const CREATE: &str = "\
Examples:
  duramen queue create emails                              also creates the topic emails
  duramen queue create billing --topic orders --set start=earliest --set order=key
  duramen queue create jobs --topic jobs.high=8 --topic jobs.low --set 'retry=fixed 10s'

A queue starts at the end of its topics unless `start` is set. `duramen queue describe` lists all
settings.";

const LIST: &str = "\
Examples:
  duramen queue list
  duramen queue list --json | jq -r '.[].name'";

const DESCRIBE: &str = "\
Examples:
  duramen queue describe billing
  duramen queue describe billing --json | jq '[.partitions[].dead] | add'

The backlog consists of records that the queue has not examined yet. The queue examines records when
workers ask for messages.";

const ALTER: &str = "\
Examples:
  duramen queue alter billing --set max.deliveries=10 --reset lease
  duramen queue alter billing --topic refunds=2 --remove-topic orders --dry-run";

const DELETE: &str = "\
Examples:
  duramen queue delete billing --dry-run
  duramen queue delete billing";

const WORK: &str = "\
Examples:
  duramen queue work emails --concurrency 8 -- ./send-email
  duramen queue work billing --output receipts --idle-exit 10 -- jq -c '{id}'
  duramen queue work shout --reply -- tr a-z A-Z

The command reads the value from stdin. Its environment has DURAMEN_QUEUE, DURAMEN_TOPIC,
DURAMEN_PARTITION, DURAMEN_OFFSET, DURAMEN_KEY and DURAMEN_ATTEMPT.

Exit code 0 finishes the message. After exit code 75, a signal or the timeout, the message is
retried. Any other exit code makes it a dead letter, with the end of stderr as the error.

Ctrl-C waits for the running commands. A second Ctrl-C kills them.";

const REQUEST: &str = "\
Examples:
  duramen queue request shout hello
  duramen queue request resize --timeout 5s < large.png > small.png

A worker must reply within --timeout, such as `duramen queue work --reply`.";

const PEEK: &str = "\
Examples:
  duramen queue peek billing --count 10
  duramen queue peek billing --state waiting --where 'key == alice' --json

TIME is when the lease ends, when the message is due, or when it became a dead letter.";

const PURGE: &str = "\
Examples:
  duramen queue purge billing --dry-run
  duramen queue purge billing";

const RESET: &str = "\
Examples:
  duramen queue reset billing --to 2h --dry-run
  duramen queue reset billing --to earliest

Messages and dead letters before the new start are removed. All later records are delivered again.";

const CANCEL: &str = "\
Example:
  duramen queue cancel billing orders/0/42";

const EXPLAIN: &str = "\
Examples:
  duramen queue explain billing                  the next message of each partition
  duramen queue explain billing orders/0/42      one message and its deliveries";

const SESSIONS: &str = "\
Examples:
  duramen queue sessions checkout                the keys that have a state
  duramen queue sessions checkout order-17       one state, and the pending timeouts of a saga";

/// Queues.
#[derive(Debug, Subcommand)]
pub enum QueueCommand {
    /// Create a queue
    #[command(after_help = CREATE)]
    Create(change::CreateArgs),
    /// List the queues
    #[command(after_help = LIST)]
    List(ClientArgs),
    /// Show the message counts, workers and settings of a queue
    #[command(after_help = DESCRIBE)]
    Describe(QueueArgs),
    /// Change the topics or settings of a queue
    #[command(after_help = ALTER)]
    Alter(change::AlterArgs),
    /// Delete a queue and its dead letters permanently; its topics remain
    #[command(after_help = DELETE)]
    Delete(ChangeArgs),
    /// Run a command for each message
    #[command(after_help = WORK)]
    Work(work::WorkArgs),
    /// Send a message and print the worker's reply
    #[command(after_help = REQUEST)]
    Request(request::RequestArgs),
    /// Show messages without leasing them
    #[command(after_help = PEEK)]
    Peek(peek::PeekArgs),
    /// Remove all messages and dead letters; the records remain in their topics
    #[command(after_help = PURGE)]
    Purge(ChangeArgs),
    /// Restart a queue at a point in time
    #[command(after_help = RESET)]
    Reset(remove::ResetArgs),
    /// Remove one message, such as a scheduled one
    #[command(after_help = CANCEL)]
    Cancel(remove::CancelArgs),
    /// Show why a message is not delivered, or why a queue makes no progress
    #[command(after_help = EXPLAIN)]
    Explain(explain::ExplainArgs),
    /// Show the states of sessions and sagas without locking them
    #[command(after_help = SESSIONS)]
    Sessions(sessions::SessionsArgs),
}

/// Options of all commands for one queue.
#[derive(Debug, Args)]
pub struct QueueArgs {
    /// The queue
    name: String,
    #[command(flatten)]
    client: ClientArgs,
}

impl QueueArgs {
    /// Connects to the cluster, without checking that the queue exists.
    pub(super) async fn connect(&self, context: &Context) -> Result<Queue, CliError> {
        Ok(self.client.connect(context).await?.queue(&self.name))
    }
}

/// Options of all commands that change a queue.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    #[command(flatten)]
    pub(super) queue: QueueArgs,
    /// Show what would happen, without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    ask: ConfirmArgs,
}

impl ChangeArgs {
    /// Asks before messages are removed. The queue's name follows `action` in the question.
    pub(super) fn confirm(&self, action: &str) -> Result<(), CliError> {
        let ask = ConfirmArgs { yes: self.ask.yes || self.dry_run };
        self.queue.client.confirm(&format!("{action} queue {}", self.queue.name), ask)
    }
}

/// Runs one of the commands.
pub(crate) async fn run(command: QueueCommand, context: Context) -> Result<(), CliError> {
    match command {
        QueueCommand::Create(args) => change::create(args, &context).await,
        QueueCommand::List(args) => describe::list(&args, &context).await,
        QueueCommand::Describe(args) => describe::run(&args, &context).await,
        QueueCommand::Alter(args) => change::alter(args, &context).await,
        QueueCommand::Delete(args) => remove::delete(&args, &context).await,
        QueueCommand::Work(args) => work::run(args, &context).await,
        QueueCommand::Request(args) => request::run(args, &context).await,
        QueueCommand::Peek(args) => peek::run(args, &context).await,
        QueueCommand::Purge(args) => remove::purge(&args, &context).await,
        QueueCommand::Reset(args) => remove::reset(&args, &context).await,
        QueueCommand::Cancel(args) => remove::cancel(args, &context).await,
        QueueCommand::Explain(args) => explain::run(args, &context).await,
        QueueCommand::Sessions(args) => sessions::run(args, &context).await,
    }
}
