//! Writes a catalog: a backup in the tier that names objects instead of copying their records.

use std::num::NonZeroUsize;

use duramen_broker::TierOptions;
use duramen_client::{Client, ClientOptions};
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_types::{ClusterId, FeatureLevel, Timestamp};
use futures::future::LocalBoxFuture;

use super::progress::Progress;
use super::save::Scope;
use super::{SaveOptions, save};
use crate::archive::Archive;
use crate::archive::format::Manifest;
use crate::limits;

/// How current a catalog is.
#[derive(Clone, Copy, Debug)]
pub struct CatalogState {
    /// When it was written.
    pub time: Timestamp,
    /// Its partitions that were not available, or that end at an open transaction.
    pub stale_partitions: u32,
}

impl CatalogState {
    fn of(manifest: &Manifest) -> Self {
        let stale = manifest.partitions().filter(|(.., saved)| !saved.is_current()).count();
        Self {
            time: Timestamp::from_millis(manifest.time),
            stale_partitions: u32::try_from(stale).unwrap_or(u32::MAX),
        }
    }
}

/// Adds a catalog of the cluster at `address` and prunes old ones, unless the newest is younger
/// than the interval. Describes the newest. The future can block its thread.
///
/// `on_found` receives the previous catalog before the work begins, which may fail or take long.
pub fn update_catalogs<'a>(
    env: &'a Env,
    tier: &'a TierOptions,
    cluster: ClusterId,
    address: &'a str,
    on_found: &'a dyn Fn(CatalogState),
) -> LocalBoxFuture<'a, Result<CatalogState, CliError>> {
    Box::pin(async move {
        let archive = Archive::catalogs(&tier.store, &tier.url, cluster);
        if let Some(number) = archive.numbers().await?.pop_last() {
            let manifest = archive.read_manifest(number).await?;
            let time = manifest.time;
            if u128::from(env.clock.now().as_millis().abs_diff(time)) < tier.interval.as_millis() {
                return Ok(CatalogState::of(&manifest));
            }
            on_found(CatalogState::of(&manifest));
        }
        let options = ClientOptions {
            client_id: "duramen-catalog".into(),
            request_timeout: limits::CATALOG_CALL_TIMEOUT,
            ..ClientOptions::new([address])
        };
        let client = Box::pin(Client::with_env(env.clone(), options)).await?;
        if client.cluster_id() != cluster {
            return Err(CliError::Failed(format!("{address} belongs to another cluster")));
        }
        let options = SaveOptions {
            keep: kept(tier),
            last_stable: true,
            transaction_wait: Some(limits::BACKUP_TRANSACTION_WAIT),
            security: false,
        };
        // An earlier version would restore a stale partition without a warning.
        let level = client.admin().describe_cluster().await?.level;
        let scope = if level >= FeatureLevel::FOURTEEN.get() {
            Scope::Available(tier.interval.min(limits::CATALOG_CALL_TIMEOUT))
        } else {
            Scope::Everything
        };
        let progress = Progress::hidden();
        let saved = Box::pin(save::run(&client, &archive, &options, scope, env, &progress)).await?;
        let manifest = archive.read_manifest(saved.number).await?;
        Ok(CatalogState::of(&manifest))
    })
}

/// Returns how many catalogs stay. Their objects last for the grace period and three intervals.
fn kept(tier: &TierOptions) -> Option<NonZeroUsize> {
    let in_grace = tier.grace.as_millis() / tier.interval.as_millis().max(1);
    let in_grace = usize::try_from(in_grace).unwrap_or(usize::MAX);
    NonZeroUsize::new(in_grace.saturating_add(limits::CATALOGS_MIN).min(limits::CATALOGS_MAX))
}
