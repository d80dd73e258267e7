//! `duramen backup`, `duramen restore`, and `duramen verify` for backups.

mod check;
mod copy;
mod memory;
mod progress;
mod report;
mod restore;
mod save;

use std::num::{NonZeroU32, NonZeroUsize};

use clap::Args;

pub(crate) use self::check::verify;
pub use self::memory::{BackupError, MemoryArchive, SavedRange};
use self::progress::Progress;
use crate::archive::Archive;
use crate::connect::ClientArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::output;
use crate::signals::Signals;

const BACKUP_EXAMPLES: &str = "\
Examples:
  duramen backup /mnt/backups/duramen
  duramen backup s3://backups/duramen --keep 14 --json

Saves all topics, queues and offsets of consumer groups while the cluster runs. Users, ACLs and
quotas are not saved. Each run adds a numbered backup and copies only what is new, also after an
interruption. Run only one backup at a time for each destination.

S3 uses AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, or the machine's role. Other
providers need AWS_ENDPOINT_URL, and AWS_ALLOW_HTTP=true if they have no TLS.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  duramen restore /mnt/backups/duramen --servers new-1:7650
  duramen restore s3://backups/duramen --number 12 --replicas 3

Creates the saved topics and queues, none of which may exist. Records keep their offsets, so
consumers and workers continue. Clients cannot use the topics until the restore is complete. Run
the same command again to resume it. `duramen verify SOURCE` lists the backups with their numbers.";

/// Options of `duramen backup`.
#[derive(Debug, Args)]
#[command(after_help = BACKUP_EXAMPLES)]
pub(crate) struct BackupArgs {
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DEST")]
    destination: String,
    #[command(flatten)]
    options: SaveOptions,
    #[command(flatten)]
    client: ClientArgs,
}

/// How a backup is made.
#[derive(Clone, Debug, Default, Args)]
pub struct SaveOptions {
    /// Afterwards, delete all but this many backups; default: delete nothing
    #[arg(long, value_name = "N")]
    pub keep: Option<NonZeroUsize>,
}

/// Options of `duramen restore`.
#[derive(Debug, Args)]
#[command(after_help = RESTORE_EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    source: String,
    #[command(flatten)]
    options: RestoreOptions,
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
}

/// Runs `duramen backup`.
pub(crate) async fn backup(args: BackupArgs, context: Context) -> Result<(), CliError> {
    let work = async {
        let client = args.client.connect(&context).await?;
        let archive = Archive::create(&args.destination)?;
        let summary =
            save::run(&client, &archive, &args.options, &context.env, &Progress::shown()).await?;
        summary.print("saved", &context)
    };
    until_signal(&context, Box::pin(work)).await
}

/// Runs `duramen restore`.
pub(crate) async fn restore(args: RestoreArgs, context: Context) -> Result<(), CliError> {
    let work = async {
        let archive = Archive::open(&args.source)?;
        let number = args.options.number.unwrap_or(archive.newest().await?);
        let client = args.client.connect(&context).await?;
        let summary =
            restore::run(&client, &archive, number, &args.options, &Progress::shown()).await?;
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
