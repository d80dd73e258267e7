//! Finds the catalogs in a tier. Those of one cluster form an archive.

use std::path::Path;

use duramen_command::error::CliError;
use duramen_report::time;
use duramen_types::{ClusterId, Timestamp};

use super::format::MANIFESTS;
use super::{Archive, dir};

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
    /// Opens a cluster's catalogs for writing.
    pub(crate) fn create_catalogs(tier: &str, cluster: ClusterId) -> Result<Self, CliError> {
        // The tier's own directory is never created, because its mount may be missing.
        if let Some(base) = Self::open(tier)?.dir {
            dir::create_within(&base, &format!("{cluster}/{FOLDER}"))?;
        }
        Ok(Self { tier: Some(tier.to_owned()), ..Self::open(&location_of(tier, cluster))? })
    }

    /// Opens the backups at a location, or else the catalogs of each cluster there.
    pub(crate) async fn find(location: &str) -> Result<Vec<Self>, CliError> {
        let archive = Self::open(location)?;
        if !archive.numbers().await?.is_empty() {
            let parent = location.trim_end_matches('/').strip_suffix(FOLDER).and_then(split);
            return Ok(vec![Self { tier: parent.map(|it| it.0.to_owned()), ..archive }]);
        }
        let listed = archive.store.list_with_delimiter(None).await;
        let folders = listed.map_err(|error| archive.failed("list", "", &error))?.common_prefixes;
        let below =
            folders.iter().filter_map(|it| Some((location, ClusterId::parse(it.filename()?)?)));
        let mut found = Vec::new();
        for (tier, cluster) in split(location).into_iter().chain(below) {
            let place = location_of(tier, cluster);
            if archive.dir.is_some() && std::fs::exists(&place).is_ok_and(|exists| !exists) {
                continue;
            }
            let catalogs = Self { tier: Some(tier.to_owned()), ..Self::open(&place)? };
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
            choices.push(format!("{} ({state})", archive.location));
        }
        let choices = choices.join(", ");
        Err(CliError::Failed(format!("several clusters have catalogs; use one of {choices}")))
    }
}
