//! The command line: global options and all commands.

use clap::{CommandFactory, Parser, Subcommand};
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::global_args::GlobalArgs;
use duramen_command::login::{Login, LoginArgs};
use duramen_command::profiles::{Profile, environment};
use duramen_command::run::Run as _;

use crate::manual;

const EXAMPLES: &str = "\
Examples:
  duramen dev                                          three nodes on this machine
  duramen topic create quakes --partitions 6 --replicas 3
  duramen produce quakes --file quakes.ndjson --key-field id
  duramen consume quakes --last 3

Exit codes: 0 done, 1 failed, 2 wrong usage. Results go to stdout; progress and logs to stderr.";

/// A distributed, replicated log in one binary. Acknowledged records are on a majority of disks.
#[derive(Debug, Parser)]
#[command(name = "duramen", version, after_help = EXAMPLES)]
#[command(propagate_version = true, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Reads the certificates and credentials if the command connects to an existing cluster.
    pub(crate) fn load_login(&self, profile: &Profile) -> Result<Login, CliError> {
        let advice = match &self.command {
            Command::Server(_) => "a server needs --tls-dir",
            Command::Health(_) => "use the server's --tls-dir",
            Command::Dev(_) => "use --secure",
            Command::Bench(command) if command.starts_cluster() => "use --secure, or --servers",
            Command::Completions(_)
            | Command::Man(_)
            | Command::Certs(_)
            | Command::Profile(_)
            | Command::Verify(_)
            | Command::Dump(_) => {
                return Ok(Login::default());
            }
            _ => return profile.login(self.login.clone(), environment),
        };
        if self.login != LoginArgs::default() {
            let rule = "these options for TLS and credentials are for connecting to a cluster";
            return Err(CliError::Usage(format!("{rule}; {advice}")));
        }
        Ok(Login::default())
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local cluster without any configuration
    Dev(duramen_dev::DevArgs),
    /// Run one node
    Server(duramen_server::ServerArgs),
    /// Check whether the node on this machine is ready
    Health(duramen_server::HealthArgs),
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(duramen_cli::TopicCommand),
    /// Write records from a file or stdin
    Produce(duramen_cli::ProduceArgs),
    /// Read records
    Consume(duramen_cli::ConsumeArgs),
    /// Inspect and delete consumer groups, and reset their offsets
    #[command(subcommand)]
    Group(duramen_cli::GroupCommand),
    /// List and abort transactions
    #[command(subcommand)]
    Txn(duramen_cli::TxnCommand),
    /// Register, check, print and delete schemas
    #[command(subcommand)]
    Schema(duramen_cli::SchemaCommand),
    /// Create, inspect and process queues
    #[command(subcommand)]
    Queue(duramen_cli::QueueCommand),
    /// Inspect, redrive and drop the dead letters of a queue
    #[command(subcommand)]
    Dlq(duramen_cli::DlqCommand),
    /// Copy a range of records to another topic or to stdout
    Replay(duramen_copy::ReplayArgs),
    /// Copy topics and consumer groups from another system
    #[command(subcommand)]
    Import(duramen_copy::ImportCommand),
    /// Describe, balance, finalize and recover the cluster
    #[command(subcommand)]
    Cluster(duramen_cli::ClusterCommand),
    /// Check the cluster and say what needs attention
    Doctor(duramen_cli::DoctorArgs),
    /// Say why a consumer group has not received a record
    Explain(duramen_cli::ExplainArgs),
    /// Follow a conversation through all topics and queues
    Trace(duramen_cli::TraceArgs),
    /// Watch rates, lag, leaders and disks
    Top(duramen_cli::TopArgs),
    /// Save the servers and credentials of clusters under names
    #[command(subcommand)]
    Profile(duramen_cli::ProfileCommand),
    /// List and remove nodes
    #[command(subcommand)]
    Node(duramen_cli::NodeCommand),
    /// Manage users, passwords and API keys
    #[command(subcommand)]
    User(duramen_cli::UserCommand),
    /// Grant, withdraw and explain permissions
    #[command(subcommand)]
    Acl(duramen_cli::AclCommand),
    /// Limit the rates of users and clients
    #[command(subcommand)]
    Quota(duramen_cli::QuotaCommand),
    /// Create and revoke certificates for TLS
    #[command(subcommand)]
    Certs(duramen_cli::CertsCommand),
    /// Save topics, queues and offsets to a directory or to S3
    Backup(duramen_copy::BackupArgs),
    /// Restore a backup or a tier into a running cluster
    Restore(duramen_copy::RestoreArgs),
    /// Check the files of a data directory, a backup or a tier for damage
    Verify(duramen_copy::VerifyArgs),
    /// Show the contents of a segment file or journal
    Dump(duramen_copy::DumpArgs),
    /// Measure throughput and latency
    #[command(subcommand)]
    Bench(duramen_dev::BenchCommand),
    /// Print a script that completes commands in a shell
    Completions(manual::CompletionsArgs),
    /// Write a manual page for each command
    Man(manual::ManArgs),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, context: Context) -> Result<(), CliError> {
        // A server reads its log settings from its configuration. Other commands use the flags.
        if !matches!(self, Self::Server(_)) {
            context.init_logging()?;
        }
        match self {
            Self::Dev(args) => args.run(context).await,
            Self::Server(args) => args.run(context).await,
            Self::Health(args) => args.run(context).await,
            Self::Topic(command) => command.run(context).await,
            Self::Produce(args) => args.run(context).await,
            Self::Consume(args) => args.run(context).await,
            Self::Group(command) => command.run(context).await,
            Self::Queue(command) => command.run(context).await,
            Self::Dlq(command) => command.run(context).await,
            Self::Replay(args) => args.run(context).await,
            Self::Import(command) => command.run(context).await,
            Self::Cluster(command) => command.run(context).await,
            Self::Node(command) => command.run(context).await,
            Self::User(command) => command.run(context).await,
            Self::Acl(command) => command.run(context).await,
            Self::Quota(command) => command.run(context).await,
            Self::Txn(command) => command.run(context).await,
            Self::Schema(command) => command.run(context).await,
            Self::Doctor(args) => args.run(context).await,
            Self::Explain(args) => args.run(context).await,
            Self::Trace(args) => args.run(context).await,
            Self::Top(args) => args.run(context).await,
            Self::Profile(command) => command.run(context).await,
            Self::Certs(command) => command.run(context).await,
            Self::Backup(args) => args.run(context).await,
            Self::Restore(args) => args.run(context).await,
            Self::Verify(args) => args.run(context).await,
            Self::Completions(args) => args.run(Cli::command()),
            Self::Man(args) => args.run(Cli::command()),
            Self::Dump(args) => args.run(context).await,
            Self::Bench(command) => command.run(context).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_examples() {
        let mut without = Vec::new();
        let mut waiting = vec![Cli::command()];
        while let Some(command) = waiting.pop() {
            let has_children = command.get_subcommands().next().is_some();
            if !has_children && command.get_after_help().is_none() {
                without.push(command.get_name().to_owned());
            }
            waiting.extend(command.get_subcommands().cloned());
        }
        assert_eq!(without, Vec::<String>::new());
    }

    #[test]
    fn global_options_may_follow_the_command() {
        let cli = Cli::parse_from(["duramen", "topic", "list", "--json"]);
        assert!(cli.global.json);
    }

    #[test]
    fn invalid_usage_has_exit_code_2() {
        let error = Cli::try_parse_from(["duramen", "topic", "create"]).unwrap_err();
        assert_eq!(error.exit_code(), 2);
    }

    #[test]
    fn man_writes_pages_for_nested_commands() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("man1");
        let cli = Cli::parse_from(["duramen", "man", dir.to_str().unwrap()]);
        let Command::Man(args) = cli.command else { panic!("{cli:?}") };
        args.run(Cli::command()).unwrap();
        let page = std::fs::read_to_string(dir.join("duramen-topic-create.1")).unwrap();
        assert!(page.contains(r"\-\-partitions"), "{page}");
    }
}
