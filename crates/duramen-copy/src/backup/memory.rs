//! Backups in memory, for tests that run a whole cluster in one thread.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use duramen_broker::TierOptions;
use duramen_client::Client;
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_types::ClusterId;

use super::progress::Progress;
use super::{RestoreOptions, SaveOptions, check, restore, save};
use crate::archive::Archive;

/// A destination of backups in memory. Clones share their files.
///
/// The methods run the code of the commands, but print nothing and start no task or thread.
#[derive(Clone, Debug)]
pub struct MemoryArchive(Arc<Archive>);

/// What a backup has of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedRange {
    /// The topic's name.
    pub topic: String,
    /// The partition's number.
    pub partition: u32,
    /// The saved offsets.
    pub offsets: Range<u64>,
    /// The committed offset of each group.
    pub groups: BTreeMap<String, u64>,
}

/// What a backup admits to have taken from an earlier one.
#[derive(Clone, Copy, Debug)]
pub struct Staleness {
    /// Whether a partition has not answered.
    pub has_stale_partitions: bool,
    /// Whether a coordinator of groups has not answered.
    pub has_stale_groups: bool,
}

/// The message with which the command would fail.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackupError(String);

impl MemoryArchive {
    /// Creates an empty archive.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Archive::in_memory()))
    }

    /// Opens the catalogs of a cluster in a simulated tier.
    #[must_use]
    pub fn catalogs(tier: &TierOptions, cluster: ClusterId) -> Self {
        Self(Arc::new(Archive::catalogs(&tier.store, &tier.url, cluster)))
    }

    /// Returns the number of the newest backup.
    ///
    /// # Errors
    /// [`BackupError`] if there is no backup.
    pub async fn newest(&self) -> Result<u32, BackupError> {
        self.0.newest().await.map_err(failed)
    }

    /// Adds a backup as `duramen backup` does, and returns its number.
    ///
    /// # Errors
    /// [`BackupError`]. Earlier backups stay intact.
    pub async fn save(
        &self,
        env: &Env,
        client: &Client,
        options: &SaveOptions,
    ) -> Result<u32, BackupError> {
        let progress = Progress::hidden();
        let saved =
            Box::pin(save::run(client, &self.0, options, save::Scope::Everything, env, &progress))
                .await;
        Ok(saved.map_err(failed)?.number)
    }

    /// Checks all backups as `duramen verify` does, and returns their problems.
    ///
    /// # Errors
    /// [`BackupError`] if there is no backup.
    pub async fn verify(&self) -> Result<Vec<String>, BackupError> {
        Ok(check::run(&self.0, &Progress::hidden()).await.map_err(failed)?.problems)
    }

    /// Restores a backup as `duramen restore` does.
    ///
    /// # Errors
    /// [`BackupError`]. Another call resumes the restore.
    pub async fn restore(
        &self,
        client: &Client,
        options: &RestoreOptions,
    ) -> Result<(), BackupError> {
        let number = options.number.unwrap_or(self.0.newest().await.map_err(failed)?);
        let progress = Progress::hidden();
        let restored = Box::pin(restore::run(client, &self.0, number, options, &progress)).await;
        restored.map(drop).map_err(failed)
    }

    /// Returns what a backup has of each partition.
    ///
    /// # Errors
    /// [`BackupError`] if there is no such backup.
    pub async fn ranges(&self, number: u32) -> Result<Vec<SavedRange>, BackupError> {
        let manifest = self.0.read_manifest(number).await.map_err(failed)?;
        let ranges = manifest.partitions().map(|(topic, partition, saved)| SavedRange {
            topic: topic.name.clone(),
            partition,
            offsets: saved.start..saved.end,
            groups: saved.groups.iter().map(|(name, it)| (name.clone(), it.0)).collect(),
        });
        Ok(ranges.collect())
    }

    /// Tells which parts of a backup are older than the backup.
    ///
    /// # Errors
    /// Its manifest cannot be read.
    pub async fn staleness(&self, number: u32) -> Result<Staleness, BackupError> {
        let manifest = self.0.read_manifest(number).await.map_err(failed)?;
        Ok(Staleness {
            has_stale_partitions: manifest.partitions().any(|(.., saved)| saved.stale.is_some()),
            has_stale_groups: manifest.stale_groups.is_some(),
        })
    }
}

impl Default for MemoryArchive {
    fn default() -> Self {
        Self::new()
    }
}

fn failed(error: CliError) -> BackupError {
    BackupError(error.full_text())
}
