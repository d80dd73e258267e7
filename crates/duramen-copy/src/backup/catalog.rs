//! Writes a catalog: a backup in the tier that names objects instead of copying their records.

use std::num::NonZeroUsize;

use duramen_broker::TierOptions;
use duramen_client::{Client, ClientOptions};
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_types::{ClusterId, Timestamp};
use futures::future::LocalBoxFuture;

use super::progress::Progress;
use super::{SaveOptions, save};
use crate::archive::Archive;
use crate::limits;

/// Adds a catalog of the cluster at `address` and prunes old ones, unless the newest is younger
/// than the interval. Returns the time of the newest. The future can block its thread.
pub fn update_catalogs<'a>(
    env: &'a Env,
    tier: &'a TierOptions,
    cluster: ClusterId,
    address: &'a str,
) -> LocalBoxFuture<'a, Result<Timestamp, CliError>> {
    Box::pin(async move {
        let archive = Archive::create_catalogs(&tier.url, cluster)?;
        if let Some(number) = archive.numbers().await?.pop_last() {
            let time = archive.read_manifest(number).await?.time;
            if u128::from(env.clock.now().as_millis().abs_diff(time)) < tier.interval.as_millis() {
                return Ok(Timestamp::from_millis(time));
            }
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
        let options = SaveOptions { keep: kept(tier), ..SaveOptions::default() };
        let progress = Progress::hidden();
        let saved = Box::pin(save::run(&client, &archive, &options, env, &progress)).await?;
        let manifest = archive.read_manifest(saved.number).await?;
        Ok(Timestamp::from_millis(manifest.time))
    })
}

/// Returns how many catalogs stay. Their objects last for the grace period and three intervals.
fn kept(tier: &TierOptions) -> Option<NonZeroUsize> {
    let in_grace = tier.grace.as_millis() / tier.interval.as_millis().max(1);
    let in_grace = usize::try_from(in_grace).unwrap_or(usize::MAX);
    NonZeroUsize::new(in_grace.saturating_add(limits::CATALOGS_MIN).min(limits::CATALOGS_MAX))
}
