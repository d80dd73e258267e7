//! Finds the catalogs in a tier. Those of one cluster form an archive.

use std::path::Path;
use std::sync::Arc;

use duramen_command::error::CliError;
use duramen_env::store::Store;
use duramen_report::time;
use duramen_types::{ClusterId, Timestamp};

use super::Archive;
use super::format::MANIFESTS;

/// The archive's folder below the id of its cluster.
const FOLDER: &str = "catalog";

/// Whether a directory is a tier with catalogs, or a cluster's folder in such a tier.
pub(super) fn are_below(dir: &Path) -> bool {
    let has_catalogs = |dir: &Path| dir.join(FOLDER).join(MANIFESTS).is_dir();
    has_catalogs(dir)
        || dir.read_dir().into_iter().flatten().flatten().any(|it| has_catalogs(&it.path()))
}

fn location_of(tier: &str, cluster: ClusterId) -> String {
    format!("{}/{cluster}/{FOLDER}", tier.trim_end_matches('/'))
}

/// Splits `TIER/CLUSTER`.
fn split(location: &str) -> Option<(&str, ClusterId)> {
    let location = location.trim_end_matches('/');
    let (tier, cluster) = location.rsplit_once('/').unwrap_or((".", location));
    Some((tier, ClusterId::parse(cluster)?))
}

impl Archive {
    /// Returns a cluster's catalogs in the store of a tier.
    pub(crate) fn catalogs(store: &Arc<dyn Store>, tier: &str, cluster: ClusterId) -> Self {
        Self {
            folder: format!("{cluster}/{FOLDER}/"),
            tier: Some(tier.to_owned()),
            ..Self::new(location_of(tier, cluster), Arc::clone(store))
        }
    }

    /// Returns the store of the tier, if the archive is a folder in it.
    pub(crate) fn tier_store(&self) -> Option<Arc<dyn Store>> {
        if self.folder.is_empty() { None } else { Some(Arc::clone(&self.store)) }
    }

    /// Opens the backups at a location, or else the catalogs of each cluster there.
    pub(crate) async fn find(location: &str) -> Result<Vec<Self>, CliError> {
        let archive = Self::open(location)?.or_escaped().await?;
        if !archive.numbers().await?.is_empty() {
            let parent = location.trim_end_matches('/').strip_suffix(FOLDER).and_then(split);
            return Ok(vec![Self { tier: parent.map(|it| it.0.to_owned()), ..archive }]);
        }
        let folders = archive.store.folders().await;
        let folders = folders.map_err(|error| archive.failed("list", "", &error))?;
        let below = folders.iter().filter_map(|it| Some((location, ClusterId::parse(it)?)));
        let mut found = Vec::new();
        for (tier, cluster) in split(location).into_iter().chain(below) {
            let catalogs =
                Self::catalogs(&Self::open(tier)?.store, tier, cluster).or_escaped().await?;
            if !catalogs.numbers().await?.is_empty() {
                found.push(catalogs);
            }
        }
        if found.is_empty() {
            // This reports that there is no backup.
            archive.newest().await?;
            found.push(archive);
        }
        Ok(found)
    }

    /// Returns the only archive, apart from the catalogs of a restore's target. The error lists them.
    pub(crate) async fn choose(
        mut found: Vec<Self>,
        target: Option<ClusterId>,
    ) -> Result<Self, CliError> {
        if let Some(target) = target.filter(|_| found.len() > 1) {
            found.retain(|it| !it.location.ends_with(&location_of("", target)));
        }
        if found.len() == 1 {
            return Ok(found.remove(0));
        }
        let mut choices = Vec::new();
        for archive in found {
            let state = match archive.read_manifest(archive.newest().await?).await {
                Ok(manifest) => time::show(Timestamp::from_millis(manifest.time)),
                Err(_) => "not readable".to_owned(),
            };
            // An escaped location would not lead to the tier's objects.
            let cluster = archive.location.strip_suffix(FOLDER).and_then(split);
            let location = match (&archive.tier, cluster) {
                (Some(tier), Some((_, cluster))) => location_of(tier, cluster),
                _ => archive.location,
            };
            choices.push(format!("{location} ({state})"));
        }
        let choices = choices.join(", ");
        Err(CliError::Failed(format!("several clusters have catalogs; use one of {choices}")))
    }
}
