//! Reads all backups of an archive, and reports damage and missing records.

use std::collections::{BTreeMap, BTreeSet};

use duramen_command::context::Context;
use duramen_command::error::{CliError, full_text};
use duramen_command::output;
use duramen_queue::PageOutline;
use duramen_record::Batch;
use duramen_types::Offset;
use serde::Serialize;

use super::progress::Progress;
use super::report::Summary;
use super::{needs, objects};
use crate::archive::Archive;
use crate::archive::format::{Chunk, Content, SECURITY, decode_security};

/// The result of checking an archive.
#[derive(Default, Serialize)]
pub(super) struct Findings {
    sound: bool,
    backups: Vec<Summary>,
    /// The numbers of the backups with a problem.
    damaged: Vec<u32>,
    pub(super) problems: Vec<String>,
    /// What a sound backup lacks, or may lack.
    warnings: Vec<String>,
}

/// Runs `duramen verify` for an archive.
pub(crate) async fn verify(location: &str, context: &Context) -> Result<(), CliError> {
    let archive = Archive::choose(Archive::find(location).await?, None).await?;
    let found = run(&archive, &Progress::shown()).await?;
    if context.json {
        output::json(&found)?;
    } else {
        let advice = if archive.tier.is_some() {
            "replace damaged objects with copies, and delete damaged files below catalog/"
        } else {
            "delete any damaged files, and the next backup copies what the cluster still has"
        };
        let verdict = if found.sound {
            "no damage".to_owned()
        } else {
            format!(
                "damaged backups: {:?}; {advice}; a file may be sound if the store denied access or \
                 did not answer, so keep it and verify again",
                found.damaged
            )
        };
        let backups = found.backups.iter().map(Summary::to_string);
        let warnings = found.warnings.iter().map(|text| format!("warning: {text}"));
        let mut lines = backups.chain(warnings).chain(found.problems).chain([verdict]);
        lines.try_for_each(|line| output::line(&line))?;
    }
    if found.sound { Ok(()) } else { Err(CliError::Reported) }
}

pub(super) async fn run(archive: &Archive, progress: &Progress) -> Result<Findings, CliError> {
    let newest = archive.newest().await?;
    // Older catalogs may be pruned during the check, and their objects may expire.
    let numbers =
        if archive.tier.is_some() { BTreeSet::from([newest]) } else { archive.numbers().await? };
    // The problem of each file that was read, if it has one.
    let mut checked = BTreeMap::<String, Option<String>>::new();
    // The result of `check` for the sound files.
    let mut offsets = BTreeMap::<Content, u64>::new();
    let mut found = Findings::default();
    for number in numbers {
        let manifest = match archive.read_manifest(number).await {
            Ok(manifest) => manifest,
            Err(error) => {
                found.problems.push(error.full_text());
                found.damaged.push(number);
                continue;
            }
        };
        let files = manifest.files();
        let unread = files.iter().filter(|(path, _)| !checked.contains_key(*path));
        let results = progress.run_jobs("files", unread, |(path, content)| async move {
            progress.add(content.bytes as usize);
            Ok((path, *content, check(archive, path, *content).await))
        });
        let results = results.await?;
        for (path, content, result) in results {
            checked.insert(path.clone(), result.as_ref().err().map(CliError::full_text));
            offsets.extend(result.ok().flatten().map(|offset| (content, offset)));
        }
        let offset_of = |content: Content| offsets.get(&content).copied();
        let losses = needs::describe_losses(&manifest, offset_of);
        let bad = objects::problems(archive, &manifest, progress).await?;
        if !losses.is_empty() || !bad.is_empty() || files.keys().any(|path| checked[path].is_some())
        {
            found.damaged.push(number);
        }
        found
            .problems
            .extend(losses.iter().map(|it| format!("backup {number} is incomplete: {it}")));
        found.problems.extend(bad);
        let doubts = needs::describe_possible_losses(&manifest, offset_of, |it| {
            offset_of(it.content).unwrap_or(0)
        });
        let warnings = needs::describe_left_out(&manifest).into_iter().chain(doubts);
        found.warnings.extend(warnings.map(|text| format!("backup {number}: {text}")));
        found.backups.push(Summary::of(number, &manifest, None));
    }
    found.problems.extend(checked.into_values().flatten());
    found.sound = found.damaged.is_empty();
    Ok(found)
}

/// Checks a file. Returns the first offset that a page needs, or the end of the last batch of a
/// chunk from which compaction has visibly removed records.
async fn check(archive: &Archive, path: &str, content: Content) -> Result<Option<u64>, CliError> {
    let file = archive.read(path, content).await?;
    let offset = if let Some((_, chunk)) = Chunk::from_path(path) {
        let last =
            |all: Vec<Batch>| Some(all.into_iter().rfind(is_compacted)?.header().next_offset());
        chunk.batches(file).map(last)
    } else if path.starts_with(SECURITY) {
        decode_security(&file).map(|_| None)
    } else {
        PageOutline::of(&file).map(|page| page.first_needed).map_err(|error| full_text(&error))
    };
    Ok(offset.map_err(|problem| archive.damaged(path, &problem))?.map(Offset::get))
}

/// The batches that replace markers, aborted batches and merged runs have no timestamp.
fn is_compacted(batch: &Batch) -> bool {
    let header = batch.header();
    let is_replacement = header.record_count == 0 && header.base_timestamp.as_millis() == -1;
    header.record_count < header.offset_count() && !is_replacement
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use duramen_record::remove_records;

    use super::*;
    use crate::archive::format::{EXAMPLE, Manifest, Removed, page_path, partition_dir};
    use crate::packer::tests::{empty, full};

    /// Checks a backup of the offsets 5 to 8 whose queue has its frontier at 6.
    async fn findings(first: &[u8], before: Option<Removed>, compacted: u64) -> Findings {
        let mut manifest = Manifest::decode(&Manifest::with_header(EXAMPLE.as_bytes())).unwrap();
        let (archive, topic) = (Archive::in_memory(), &mut manifest.topics[0]);
        let file = Bytes::from([first, full(7..9).bytes()].concat());
        let page = Bytes::from_static(&[0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 0]);
        let chunk = Chunk { start: 5, end: 9, last_batch: 0, content: Content::of(&file) };
        let saved = &mut topic.partitions[0];
        (saved.chunks, saved.before, saved.compacted) = (vec![chunk], before, compacted);
        saved.ledgers.insert("q".into(), vec![Content::of(&page)]);
        archive.write(&chunk.path(&partition_dir(&topic.id, 0)), file).await.unwrap();
        archive.write(&page_path(Content::of(&page)), page).await.unwrap();
        archive.complete(1, &manifest).await.unwrap();
        run(&archive, &Progress::hidden()).await.unwrap()
    }

    #[tokio::test]
    async fn backup_without_the_records_of_its_ledger_is_damaged_or_doubtful() {
        let (removed, aborted) = (remove_records(full(5..7).header()).unwrap(), empty(5..7));
        let before = |compacted| Some(Removed { compacted, start: 5, tombstones: 0 });
        let lossy = findings(aborted.bytes(), before(0), 7).await;
        assert_eq!((lossy.sound, lossy.damaged, lossy.problems.len()), (false, vec![1], 1));
        assert!(lossy.problems[0].contains("queue \"q\" in t-0 needs the offsets 6 to 6"));
        let old = findings(&removed, None, 0).await;
        assert!(old.sound && old.warnings.len() == 1 && old.warnings[0].contains("queue \"q\""));
        for (before, compacted) in [(before(7), 7), (None, 0)] {
            let found = findings(aborted.bytes(), before, compacted).await;
            assert!(found.sound && found.warnings.is_empty() && found.problems.is_empty());
        }
    }
}
