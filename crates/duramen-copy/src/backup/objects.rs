//! Checks the objects that a catalog names.

use duramen_broker::verify_tier;
use duramen_client::{Client, ErrorCode};
use duramen_command::error::CliError;
use duramen_env::Tasks;
use duramen_metadata::TierConfig;
use duramen_report::numbers::count;
use duramen_store::Location;

use super::progress::Progress;
use crate::archive::Archive;
use crate::archive::format::Manifest;
use crate::limits;

/// Fails if a topic has objects but no tier, because a restore could not adopt them.
pub(super) fn check_settings(manifest: &Manifest) -> Result<(), CliError> {
    for (topic, _, saved) in manifest.partitions() {
        if saved.objects.is_some() && !TierConfig::is_enabled(&topic.settings) {
            return Err(CliError::Failed(format!("the tier of {:?} was switched off", topic.name)));
        }
    }
    Ok(())
}

/// Describes each missing or damaged object. Reads their records only with `is_deep`.
pub(super) async fn problems(
    archive: &Archive,
    manifest: &Manifest,
    is_deep: bool,
    progress: &Progress,
) -> Result<Vec<String>, CliError> {
    let lists = manifest
        .partitions()
        .filter_map(|(topic, id, saved)| Some((&topic.name, id, saved.objects.as_ref()?)));
    let lists: Vec<_> = lists.collect();
    if lists.is_empty() {
        return Ok(Vec::new());
    }
    let Some(tier) = archive.tier.as_deref().and_then(Location::parse) else {
        return Err(CliError::Failed("this catalog needs its tier: use the URL of --tier".into()));
    };
    let store = duramen_store::open(&tier, &Tasks::real())
        .map_err(|error| CliError::Failed(format!("could not open {tier}: {error}")))?;
    let store = &*store;
    let found = progress.run_jobs("tiered partitions", lists, |(topic, id, objects)| async move {
        let problems = verify_tier(store, &objects.0, is_deep).await.problems;
        Ok(problems.into_iter().map(|it| format!("{topic}-{id}: {it}")).collect::<Vec<_>>())
    });
    let found = found.await?;
    Ok(found.concat())
}

/// Fails unless all objects exist and the cluster can read them.
pub(super) async fn check_adoptable(
    client: &Client,
    archive: &Archive,
    manifest: &Manifest,
    progress: &Progress,
) -> Result<(), CliError> {
    let problems = problems(archive, manifest, false, progress).await?;
    if !problems.is_empty() {
        problems.iter().take(limits::OBJECTS_SHOWN).for_each(|text| progress.note(text));
        return Err(CliError::Failed(format!(
            "the catalog names {}: restore a newer catalog, or other topics with --topic",
            count(problems.len() as u64, "expired or unreadable object")
        )));
    }
    let Some(objects) = manifest.partitions().find_map(|(.., saved)| saved.objects.as_ref()) else {
        return Ok(());
    };
    let (list, tier) = (objects.0.encode(), archive.tier.as_deref().unwrap_or_default());
    client.backup().check_objects(&list).await.map_err(|error| match error.code() {
        Some(ErrorCode::InvalidRequest) => CliError::Failed(format!(
            "the cluster cannot adopt the objects in {tier}: use a new cluster with this --tier, or \
             restore other topics with --topic ({error})"
        )),
        _ => error.into(),
    })
}
