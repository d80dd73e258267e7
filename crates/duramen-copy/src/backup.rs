//! `duramen backup`, `duramen restore`, and `duramen verify` for backups.

mod catalog;
mod check;
mod copy;
mod image;
mod memory;
mod needs;
mod objects;
mod outage;
mod progress;
mod readers;
mod report;
mod restore;
mod save;
mod security;
mod selection;
mod stale;
mod topology;
mod transactions;

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use clap::Args;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::signals::Signals;
use duramen_command::{output, values};

pub use self::catalog::{CatalogState, update_catalogs};
pub(crate) use self::check::verify;
pub use self::memory::{BackupError, MemoryArchive, SavedRange, Staleness};
use self::progress::Progress;
use self::save::Scope;
use crate::archive::Archive;

const BACKUP_EXAMPLES: &str = "\
Examples:
  duramen backup /mnt/backups/duramen
  duramen backup s3://backups/duramen --keep 14 --security --json
  duramen backup s3://backups/users --security-only

Saves all topics, queues and offsets of consumer groups while the cluster runs. Each run adds a
numbered backup and copies only what is new, also after an interruption. Run only one backup at a
time for each destination.

The backup waits for open transactions, and fails if one stays open. With --last-stable, it ends
that partition before the transaction instead. The committed records behind the transaction are
then missing, and the programs that wrote them do not write them again after a restore.

S3 uses AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, or the machine's role. Other
providers need AWS_ENDPOINT_URL, and AWS_ALLOW_HTTP=true if they have no TLS.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  duramen restore /mnt/backups/duramen --servers new-1:7650
  duramen restore s3://backups/duramen --number 12 --replicas 3
  duramen restore /mnt/backups/duramen --topic orders --topic invoices
  duramen restore s3://backups/users --security-only

Creates the saved topics, or those named with --topic, with their queues and group offsets. None of
these topics may exist. Records keep their offsets, so consumers and workers continue. Clients
cannot use the topics until the restore is complete. Run the same command again to resume it.
`duramen verify SOURCE` lists the backups with their numbers.

SOURCE can also be the --tier of another cluster. The new cluster must run with the same --tier,
and adopts the objects of tiered topics without copying them.";

/// Options of `duramen backup`.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_EXAMPLES)]
pub struct BackupArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DEST")]
    destination: String,
    #[command(flatten)]
    options: SaveOptions,
    /// Save only users, API keys, ACLs and quotas; such backups need a destination of their own
    #[arg(long, conflicts_with_all = ["last_stable", "transaction_wait"])]
    security_only: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// How a backup is made.
#[derive(Clone, Debug, Default, Args)]
pub struct SaveOptions {
    /// Afterwards, delete all but this many backups and the newest whole one; default: delete nothing
    #[arg(long, value_name = "N")]
    pub keep: Option<NonZeroUsize>,
    /// Also save users, API keys, ACLs and quotas, including the hashes of passwords
    #[arg(long)]
    pub security: bool,
    /// If a transaction stays open, save its partitions only up to its first record
    #[arg(long)]
    pub last_stable: bool,
    /// How long to wait for an open transaction; default: 75s, or 10s with --last-stable
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    pub transaction_wait: Option<Duration>,
}

/// Options of `duramen restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    source: String,
    #[command(flatten)]
    options: RestoreOptions,
    /// Add only the saved users, API keys, ACLs and quotas, and leave all topics as they are
    #[arg(long, conflicts_with_all = ["topics", "replicas"])]
    security_only: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// What is restored, and how.
#[derive(Clone, Debug, Default, Args)]
pub struct RestoreOptions {
    /// The number of the backup; default: the newest
    #[arg(long, value_name = "N")]
    pub number: Option<u32>,
    /// Replicas per partition; default: as saved, but at most one per node
    #[arg(long, value_name = "N")]
    pub replicas: Option<NonZeroU32>,
    /// Restore only this topic, with its queues and group offsets; can be repeated
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Do not restore queues
    #[arg(long)]
    pub no_queues: bool,
    /// Do not restore the offsets of consumer groups
    #[arg(long)]
    pub no_groups: bool,
    /// Also add the saved users, API keys, ACLs and quotas; existing ones stay as they are
    #[arg(long)]
    pub security: bool,
}

/// Runs `duramen backup`.
pub(crate) async fn backup(args: BackupArgs, context: Context) -> Result<(), CliError> {
    let work = async {
        let client = args.client.connect(&context).await?;
        let archive = Archive::create(&args.destination)?.or_escaped().await?;
        if !archive.make_private() {
            output::note("warning: other users can read the destination, and chmod has no effect");
        }
        let scope = if args.security_only { Scope::Security } else { Scope::Everything };
        let summary =
            save::run(&client, &archive, &args.options, scope, &context.env, &Progress::shown())
                .await?;
        summary.print("saved", &context)
    };
    until_signal(&context, Box::pin(work)).await
}

/// Runs `duramen restore`.
pub(crate) async fn restore(args: RestoreArgs, context: Context) -> Result<(), CliError> {
    let work = async {
        let (found, mut wanted) = (Archive::find(&args.source).await?, args.options.number);
        if let [archive] = found.as_slice() {
            // A wrong number is reported without a cluster.
            archive.select(wanted).await?;
        }
        let client = args.client.connect(&context).await?;
        let archive = Archive::choose(found, Some(client.cluster_id())).await?;
        if wanted.is_none() && archive.tier.is_some() {
            wanted = restore::begun_catalog(&client, &archive).await?;
        }
        let number = archive.select(wanted).await?;
        let summary = if args.security_only {
            restore::security_only(&client, &archive, number, &Progress::shown()).await?
        } else {
            restore::run(&client, &archive, number, &args.options, &Progress::shown()).await?
        };
        summary.print("restored", &context)
    };
    until_signal(&context, Box::pin(work)).await
}

async fn until_signal(
    context: &Context,
    work: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    let mut signals = Signals::with_forced_exit(&context.env)?;
    tokio::select! {
        done = work => done,
        () = signals.next() => {
            output::note("run the same command again to resume");
            Err(CliError::Interrupted)
        }
    }
}
