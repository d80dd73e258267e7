//! `duramen group`: inspects consumer groups, resets their offsets and deletes them.

pub(crate) mod describe;
mod explain;
mod list;
mod offsets;
mod remove;
mod replay;
mod reset;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use duramen_client::{GroupPhase, NamedPartition};
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::partitions::topic_text;
use duramen_command::values;
use duramen_report::numbers::count;
use duramen_report::objects::PlaceJson;
use duramen_types::time::TimeSpec;

const LIST: &str = "\
Examples:
  duramen group list
  duramen group list --json | jq -r '.groups[] | select(.phase != \"stable\").group'";

const DESCRIBE: &str = "\
Examples:
  duramen group describe billing
  duramen group describe billing --json | jq .lag_records";

const MEMBERS: &str = "\
Example:
  duramen group members billing";

const EXPLAIN: &str = "\
Examples:
  duramen group explain billing
  duramen group explain billing --topic quakes --partition 3

Lists the reasons why the group makes no progress, each with a suggested remedy.";

const RESET: &str = "\
Examples:
  duramen group reset billing --to-earliest --dry-run
  duramen group reset billing --shift -100 --topic quakes
  duramen group reset billing --to-offset 42 --topic quakes --partition 3
  duramen group reset billing --to-time 2018-02-01T12:00:00Z
  duramen group reset billing --from-file offsets.json

This works while members are reading: they continue at the new offsets, and records that were read
before can no longer be committed. Offsets are limited to the retained range of a partition; the
table shows where a different one was requested. The group may never have read the topic before.";

const DELETE: &str = "\
Examples:
  duramen group delete billing
  duramen group delete billing --offsets --topic quakes
  duramen group delete billing --offsets --topic quakes --partition 3";

const REMOVE: &str = "\
Example:
  duramen group remove billing 9b2f7c4e-5d0a-4c9e-8f57-0c1d2e3f4a5b

The member is removed as if its session had expired, and others take over its partitions at once.
If its process is still running, it joins again, so stop it first if you do not want that.";

const EXPORT: &str = "\
Examples:
  duramen group export billing > offsets.json
  duramen group import billing-2 offsets.json";

const IMPORT: &str = "\
Examples:
  duramen group import billing offsets.json
  duramen group export billing | duramen group import billing-2 - --dry-run

The same as: duramen group reset GROUP --from-file FILE";

const REPLAY: &str = "\
Examples:
  duramen group replay billing quakes --since 2018-02-01 --until 2018-02-02
  duramen group replay billing quakes --from-offset 100 --to-offset 200 --rate 50 --json
  duramen group replay billing quakes --partition 3 --id again

Writes the range to stdout without changing the group's offsets. Until the replay is complete, its
progress is committed in a separate group, GROUP.replay.ID. After an interruption, the same command
continues and ends where the first run would have. After a crash, some records may be repeated.";

/// Consumer groups.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups
    #[command(after_help = LIST)]
    List(ListArgs),
    /// Show a group and its progress in each partition
    #[command(after_help = DESCRIBE)]
    Describe(NameArgs),
    /// Show the members of a group and their partitions
    #[command(after_help = MEMBERS)]
    Members(NameArgs),
    /// Explain why a group makes no progress, and suggest a remedy
    #[command(after_help = EXPLAIN)]
    Explain(ExplainArgs),
    /// Change the committed offsets of a group, even while it is reading
    #[command(after_help = RESET)]
    Reset(ResetArgs),
    /// Delete a group without members, or some of its committed offsets
    #[command(after_help = DELETE)]
    Delete(DeleteArgs),
    /// Remove a member as if its session had expired
    #[command(after_help = REMOVE)]
    Remove(RemoveArgs),
    /// Write the committed offsets of a group to stdout as JSON
    #[command(after_help = EXPORT)]
    Export(NameArgs),
    /// Set the committed offsets of a group to exported ones
    #[command(after_help = IMPORT)]
    Import(ImportArgs),
    /// Read a range of a topic again without affecting the group
    #[command(after_help = REPLAY)]
    Replay(replay::ReplayArgs),
}

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct NameArgs {
    /// The group
    group: String,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The group
    group: String,
    /// Explain only partitions of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Explain only this partition
    #[arg(long, short, requires = "topic")]
    partition: Option<u32>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true))]
pub struct ResetArgs {
    /// The group
    group: String,
    /// Reset to this offset in the partitions of a topic
    #[arg(long, value_name = "N", group = "target", requires = "topic")]
    to_offset: Option<u64>,
    /// Reset to the first retained record
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the end
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Reset to the first record with this timestamp or a later one
    #[arg(long, value_name = "TIME", group = "target", value_parser = values::time)]
    to_time: Option<TimeSpec>,
    /// Move forward by this number of records, or back if negative
    #[arg(long, value_name = "N", group = "target", allow_negative_numbers = true)]
    shift: Option<i64>,
    /// Commit the current offsets again
    #[arg(long, group = "target")]
    to_current: bool,
    /// Reset to the offsets in an exported file; - is stdin
    #[arg(long, value_name = "FILE", group = "target")]
    from_file: Option<PathBuf>,
    #[command(flatten)]
    how: HowArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Common options of resets and imports.
#[derive(Debug, Args)]
pub(crate) struct HowArgs {
    /// Reset only partitions of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Reset only this partition
    #[arg(long, short, requires = "topic")]
    partition: Option<u32>,
    /// Show the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Apply the changes even if members join or leave at the same time; default: plan them again
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The group
    group: String,
    /// File written by `duramen group export`; - is stdin
    file: PathBuf,
    #[command(flatten)]
    how: HowArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The group
    group: String,
    /// Delete only committed offsets, in partitions that no member reads
    #[arg(long, requires = "topic")]
    offsets: bool,
    /// Delete the offsets of this topic
    #[arg(long, requires = "offsets")]
    topic: Option<String>,
    /// Delete only the offset of this partition
    #[arg(long, short, requires = "offsets")]
    partition: Option<u32>,
    #[command(flatten)]
    ask: ConfirmArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The group
    group: String,
    /// Member id or instance id
    member: String,
    /// Has no effect, because this command does not ask for confirmation
    #[arg(long = "yes", short = 'y')]
    _yes: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs one of the commands.
pub(crate) async fn run(command: GroupCommand, context: Context) -> Result<(), CliError> {
    match command {
        GroupCommand::List(args) => list::run(&args, &context).await,
        GroupCommand::Describe(args) => describe::run(&args, &context).await,
        GroupCommand::Members(args) => describe::members(&args, &context).await,
        GroupCommand::Explain(args) => explain::run(&args, &context).await,
        GroupCommand::Reset(args) => reset::run(&args, &context).await,
        GroupCommand::Delete(args) => remove::delete(&args, &context).await,
        GroupCommand::Remove(args) => remove::remove(&args, &context).await,
        GroupCommand::Export(args) => offsets::export(&args, &context).await,
        GroupCommand::Replay(args) => replay::run(&args, &context).await,
        GroupCommand::Import(args) => reset::import(&args, &context).await,
    }
}

/// Returns the name of a phase.
const fn phase(phase: GroupPhase) -> &'static str {
    match phase {
        GroupPhase::Unknown => "unknown",
        GroupPhase::Empty => "empty",
        GroupPhase::Assigning => "assigning",
        GroupPhase::Reconciling => "reconciling",
        GroupPhase::Stable => "stable",
    }
}

fn place_json(named: &NamedPartition) -> PlaceJson {
    PlaceJson { topic: topic_text(named), partition: named.partition.get() }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(subcommand)]
        command: GroupCommand,
    }

    fn parse(line: &str) -> Result<GroupCommand, String> {
        let words = std::iter::once("group").chain(line.split(' '));
        let parsed = Line::try_parse_from(words);
        parsed.map(|line| line.command).map_err(|error| error.to_string())
    }

    #[test]
    fn reset_requires_exactly_one_target() {
        assert!(parse("reset g").is_err());
        assert!(parse("reset g --to-earliest --to-latest").is_err());
        assert!(parse("reset g --to-offset 5").is_err(), "offsets of topics differ");
        assert!(parse("reset g --to-earliest --partition 5").is_err());
        let Ok(GroupCommand::Reset(args)) = parse("reset g --shift -5 --dry-run") else {
            panic!("a shift may go back")
        };
        assert_eq!((args.shift, args.how.dry_run), (Some(-5), true));
    }

    #[test]
    fn delete_requires_a_complete_selection() {
        assert!(parse("delete g").is_ok());
        assert!(parse("delete g --topic t").is_err());
        assert!(parse("delete g --offsets").is_err());
        assert!(parse("delete g --offsets --topic t --partition 1").is_ok());
    }
}
