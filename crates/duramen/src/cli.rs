//! The command line: global options and all commands.

use clap::{CommandFactory, Parser, Subcommand};

use crate::commands::{
    acl, backup, bench, certs, cluster, consume, dev, dlq, doctor, dump, explain, group, import,
    manual, node, produce, profile, queue, quota, replay, top, topic, txn, user, verify,
};
use crate::context::Context;
use crate::error::CliError;
use crate::global_args::GlobalArgs;
use crate::login::{Login, LoginArgs};
use crate::profiles::{Profile, environment};
use crate::server;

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
    Dev(dev::DevArgs),
    /// Run one node
    Server(server::ServerArgs),
    /// Check whether the node on this machine is ready
    Health(server::health::HealthArgs),
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Write records from a file or stdin
    Produce(produce::ProduceArgs),
    /// Read records
    Consume(consume::ConsumeArgs),
    /// Inspect and delete consumer groups, and reset their offsets
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List and abort the transactions of Kafka clients
    #[command(subcommand)]
    Txn(txn::TxnCommand),
    /// Create, inspect and process queues
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    /// Inspect, redrive and drop the dead letters of a queue
    #[command(subcommand)]
    Dlq(dlq::DlqCommand),
    /// Copy a range of records to another topic or to stdout
    Replay(replay::ReplayArgs),
    /// Copy topics and consumer groups from another system
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// Describe, balance, finalize and recover the cluster
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Check the cluster and say what needs attention
    Doctor(doctor::DoctorArgs),
    /// Say why a consumer group has not received a record
    Explain(explain::ExplainArgs),
    /// Watch rates, lag, leaders and disks
    Top(top::TopArgs),
    /// Save the servers and credentials of clusters under names
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// List and remove nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Manage users, passwords and API keys
    #[command(subcommand)]
    User(user::UserCommand),
    /// Grant, withdraw and explain permissions
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Limit the rates of users and clients
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Create and revoke certificates for TLS
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    /// Save topics, queues and offsets to a directory or to S3
    Backup(backup::BackupArgs),
    /// Restore a backup into a running cluster
    Restore(backup::RestoreArgs),
    /// Check the files of a data directory or a backup for damage
    Verify(verify::VerifyArgs),
    /// Show the contents of a segment file
    Dump(dump::DumpArgs),
    /// Measure throughput and latency
    #[command(subcommand)]
    Bench(bench::BenchCommand),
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
            Self::Dev(args) => Box::pin(dev::run(args, context)).await,
            Self::Server(args) => Box::pin(server::run(args, context)).await,
            Self::Health(args) => Box::pin(server::health::run(args, context)).await,
            Self::Topic(command) => Box::pin(topic::run(command, context)).await,
            Self::Produce(args) => Box::pin(produce::run(args, context)).await,
            Self::Consume(args) => Box::pin(consume::run(args, context)).await,
            Self::Group(command) => Box::pin(group::run(command, context)).await,
            Self::Queue(command) => Box::pin(queue::run(command, context)).await,
            Self::Dlq(command) => Box::pin(dlq::run(command, context)).await,
            Self::Replay(args) => Box::pin(replay::run(args, context)).await,
            Self::Import(command) => Box::pin(import::run(command, context)).await,
            Self::Cluster(command) => Box::pin(cluster::run(command, context)).await,
            Self::Node(command) => Box::pin(node::run(command, context)).await,
            Self::User(command) => Box::pin(user::run(command, context)).await,
            Self::Acl(command) => Box::pin(acl::run(command, context)).await,
            Self::Quota(command) => Box::pin(quota::run(command, context)).await,
            Self::Txn(command) => Box::pin(txn::run(command, context)).await,
            Self::Doctor(args) => Box::pin(doctor::run(args, context)).await,
            Self::Explain(args) => Box::pin(explain::run(args, context)).await,
            Self::Top(args) => Box::pin(top::run(args, context)).await,
            Self::Profile(command) => profile::run(command, &context),
            Self::Certs(command) => certs::run(command, &context),
            Self::Backup(args) => Box::pin(backup::backup(args, context)).await,
            Self::Restore(args) => Box::pin(backup::restore(args, context)).await,
            Self::Verify(args) => Box::pin(verify::run(args, &context)).await,
            Self::Completions(args) => args.run(Cli::command()),
            Self::Man(args) => args.run(Cli::command()),
            Self::Dump(args) => dump::run(&args, &context),
            Self::Bench(command) => Box::pin(bench::run(command, context)).await,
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
