//! Checks the objects that a catalog names.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use duramen_broker::{remaining_tier, verify_tier};
use duramen_client::{Client, ErrorCode, Offset};
use duramen_command::error::CliError;
use duramen_env::Tasks;
use duramen_env::planted::{Planted, is_planted};
use duramen_env::rare::Rare;
use duramen_env::store::Store;
use duramen_metadata::TierConfig;
use duramen_store::Location;

use super::progress::Progress;
use super::report::{LeftOut, Missing};
use crate::archive::Archive;
use crate::archive::format::{Manifest, Objects, SavedTopic};

/// Fails if a topic has objects but no tier, because a restore could not adopt them.
pub(super) fn check_settings(manifest: &Manifest) -> Result<(), CliError> {
    for (topic, _, saved) in manifest.partitions() {
        if saved.objects.is_some() && !TierConfig::is_enabled(&topic.settings) {
            return Err(CliError::Failed(format!("the tier of {:?} was switched off", topic.name)));
        }
    }
    Ok(())
}

/// Reads all objects, and describes each missing or damaged one.
pub(super) async fn problems(
    archive: &Archive,
    manifest: &Manifest,
    progress: &Progress,
) -> Result<Vec<String>, CliError> {
    let lists = manifest
        .partitions()
        .filter_map(|(topic, id, saved)| Some((&topic.name, id, saved.objects.as_ref()?)));
    let lists: Vec<_> = lists.collect();
    if lists.is_empty() {
        return Ok(Vec::new());
    }
    let store = &*open_tier(archive)?;
    let found = progress.run_jobs("tiered partitions", lists, |(topic, id, objects)| async move {
        let problems = verify_tier(store, &objects.0, true).await.problems;
        Ok(problems.into_iter().map(|it| format!("{topic}-{id}: {it}")).collect::<Vec<_>>())
    });
    let found = found.await?;
    Ok(found.concat())
}

fn open_tier(archive: &Archive) -> Result<Arc<dyn Store>, CliError> {
    if let Some(store) = archive.tier_store() {
        return Ok(store);
    }
    let Some(tier) = archive.tier.as_deref().and_then(Location::parse) else {
        return Err(CliError::Failed("this catalog needs its tier: use the URL of --tier".into()));
    };
    duramen_store::open(&tier, &Tasks::real())
        .map_err(|error| CliError::Failed(format!("could not open {tier}: {error}")))
}

/// Lets each partition start at its first object that exists, and reports what is missing.
pub(super) async fn skip_gone(
    archive: &Archive,
    manifest: &mut Manifest,
    progress: &Progress,
) -> Result<Missing, CliError> {
    let mut missing = Missing::default();
    if manifest.partitions().all(|(.., saved)| saved.objects.is_none())
        || is_planted(Planted::RequireOldestObjects)
    {
        return Ok(missing);
    }
    let store = &*open_tier(archive)?;
    let all = manifest.topics.iter_mut().flat_map(|SavedTopic { name, partitions, .. }| {
        let name = name.as_str();
        (0_u32..).zip(partitions).map(move |(id, saved)| (name, id, saved))
    });
    let found = progress.run_jobs("tiered partitions", all, |(topic, id, saved)| async move {
        let Some(objects) = &saved.objects else { return Ok(None) };
        let remaining = remaining_tier(store, &objects.0, Offset::new(saved.start)).await;
        let failed = |error| CliError::Failed(format!("could not read {topic}-{id}: {error}"));
        Ok(Some(((topic, id), (saved, remaining.map_err(failed)?))))
    });
    let found: BTreeMap<_, _> = found.await?.into_iter().flatten().collect();
    for ((topic, partition), (saved, remaining)) in found {
        let range = |start, end| LeftOut { topic: topic.to_owned(), partition, start, end };
        let objects = Objects(Box::new(remaining.list));
        let start = objects.offsets().start;
        if start > saved.start {
            progress.warn(&format!(
                "{topic}-{partition} starts at offset {start} instead of {}, because its oldest \
                 objects are gone; groups and queues that are behind it continue there",
                saved.start
            ));
            Rare::RestoreSkipsObjects.reach();
            missing.gone.push(range(saved.start, start));
            saved.start = start;
            // A consumer whose offset is out of range may skip to the end.
            saved.groups.values_mut().for_each(|(offset, _)| *offset = start.max(*offset));
            // An earlier run may have adopted the objects, so even an empty list is sent.
            saved.objects = Some(objects);
        }
        for (Range { start, end }, error) in remaining.holes {
            progress.warn(&format!(
                "{topic}-{partition} cannot be read from offset {start} to before {end}: {error}; \
                 readers wait there until you put a copy back or move them"
            ));
            missing.unreadable.push(range(start.get(), end.get()));
        }
    }
    Ok(missing)
}

/// Fails unless the cluster can read the tier.
pub(super) async fn check_adoptable(
    client: &Client,
    archive: &Archive,
    manifest: &Manifest,
) -> Result<(), CliError> {
    let mut lists = manifest.partitions().filter_map(|(.., saved)| saved.objects.as_ref());
    let Some(objects) = lists.find(|it| !it.offsets().is_empty()) else {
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
